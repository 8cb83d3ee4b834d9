//! The responses that have one result for each item.

use std::sync::Arc;

use switchboard_api::v1::{self, ItemStatus, locate_response};

use crate::nodes::PlainLocation;

/// A response with one result for each item of its request.
pub(crate) trait BatchResponse {
    type ItemResult;

    fn into_results(self) -> Vec<Self::ItemResult>;

    /// The result of an item that no node has answered.
    fn unavailable_result() -> Self::ItemResult;

    /// The result of an item that was refused at the memory limit.
    fn memory_full_result() -> Self::ItemResult {
        Self::unavailable_result()
    }

    /// For a response that follows a lost attempt. OVERLOADED would promise that an item has had no
    /// effect, so such items become UNAVAILABLE.
    fn replace_overloaded_with_unavailable(&mut self) {}
}

macro_rules! batch_responses {
    ($($response:ident($module:ident $(, $memory_flag:ident)?),)*) => {$(
        impl BatchResponse for v1::$response {
            type ItemResult = v1::$module::Result;

            fn into_results(self) -> Vec<Self::ItemResult> {
                self.results
            }

            fn replace_overloaded_with_unavailable(&mut self) {
                for result in &mut self.results {
                    if result.status() == ItemStatus::Overloaded {
                        result.set_status(ItemStatus::Unavailable);
                    }
                }
            }

            #[allow(clippy::needless_update, reason = "some results have only a status")]
            fn memory_full_result() -> Self::ItemResult {
                let status = ItemStatus::Overloaded.into();
                Self::ItemResult { status, $($memory_flag: true,)? ..Default::default() }
            }

            #[allow(clippy::needless_update, reason = "some results have only a status")]
            fn unavailable_result() -> Self::ItemResult {
                Self::ItemResult { status: ItemStatus::Unavailable.into(), ..Default::default() }
            }
        }
    )*};
}

batch_responses! {
    AckResponse(ack_response),
    EnqueueResponse(enqueue_response, is_memory_full),
    CancelClaimResponse(cancel_claim_response),
    ChangeAccessResponse(change_access_response),
    ChargeResponse(charge_response),
    CheckAccessResponse(check_access_response),
    ClaimResponse(claim_response, is_memory_full),
    EraseResponse(erase_response),
    ForgetPushTokenResponse(forget_push_token_response),
    GetValuesResponse(get_values_response),
    ReleaseResponse(release_response),
    RevokeResponse(revoke_response),
    StatResponse(stat_response),
    UnregisterResponse(unregister_response),
    WriteValuesResponse(write_values_response),
}

impl BatchResponse for v1::LocateResponse {
    type ItemResult = PlainLocation;

    fn into_results(self) -> Vec<PlainLocation> {
        let gateways: Arc<[v1::GatewayName]> = self.gateways.into();
        let with_names = |result| PlainLocation { result, gateways: gateways.clone() };
        self.results.into_iter().map(with_names).collect()
    }

    fn unavailable_result() -> PlainLocation {
        let status = ItemStatus::Unavailable.into();
        let result = locate_response::Result { status, ..Default::default() };
        PlainLocation { result, ..PlainLocation::default() }
    }
}
