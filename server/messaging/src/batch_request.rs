//! What all requests with items of many users have in common.

use switchboard_api::{rpc::NodeRequest, v1::ItemStatus};
use switchboard_node::HoldRule;

/// A request with items of many users. The field `split` in the table of rpcs implements this.
pub trait BatchRequest: NodeRequest + Clone + Sync {
    type Item: Clone + Send + Sync;
    type ItemResult: Clone + Default + Send;

    fn items_mut(&mut self) -> &mut Vec<Self::Item>;
    fn user(item: &Self::Item) -> &[u8];
    fn hold_rule(&self) -> HoldRule;
    fn into_results(response: Self::Response) -> Vec<Self::ItemResult>;
    fn into_response(results: Vec<Self::ItemResult>) -> Self::Response;
    fn status(result: &Self::ItemResult) -> ItemStatus;

    /// True if a leader has decided on the item, although its status is UNAVAILABLE.
    fn is_decided(result: &Self::ItemResult) -> bool;

    /// Tells the leader that the client has sent this request before.
    fn mark_as_repeat(&mut self);

    /// Builds an item result that contains only `status`.
    fn status_only_result(status: ItemStatus) -> Self::ItemResult;
}

macro_rules! impl_batch_request {
    (@is_decided ClaimRequest $result:ident) => { $result.is_overtaken };
    // These two were applied, but a gateway has not closed the connections yet.
    (@is_decided RevokeRequest $result:ident) => { $result.revoked_at_ms > 0 };
    (@is_decided EraseRequest $result:ident) => { $result.devices > 0 };
    (@is_decided $batch:ident $result:ident) => { false };
    (@mark_as_repeat ClaimRequest $item:ident) => { $item.waited_ms = $item.waited_ms.max(1) };
    (@mark_as_repeat $batch:ident $item:ident) => {};
    (
        $batch:ident.$items:ident[$item_type:ty] $item:ident ($user:expr) $results:ident
        $request:ident ($rule:expr)
    ) => {
        #[allow(unused_variables, reason = "most rules are the same for all requests")]
        impl $crate::batch_request::BatchRequest for v1::$batch {
            type Item = $item_type;
            type ItemResult = v1::$results::Result;

            fn items_mut(&mut self) -> &mut Vec<Self::Item> {
                &mut self.$items
            }

            fn user($item: &Self::Item) -> &[u8] {
                $user
            }

            fn hold_rule(&self) -> switchboard_node::HoldRule {
                let $request = self;
                $rule
            }

            fn into_results(response: Self::Response) -> Vec<Self::ItemResult> {
                response.results
            }

            fn into_response(results: Vec<Self::ItemResult>) -> Self::Response {
                Self::Response { results }
            }

            fn status(result: &Self::ItemResult) -> v1::ItemStatus {
                result.status()
            }

            fn is_decided(result: &Self::ItemResult) -> bool {
                impl_batch_request!(@is_decided $batch result)
            }

            fn mark_as_repeat(&mut self) {
                for item in &mut self.$items {
                    impl_batch_request!(@mark_as_repeat $batch item);
                }
            }

            #[allow(clippy::needless_update, reason = "some results have only a status")]
            fn status_only_result(status: v1::ItemStatus) -> Self::ItemResult {
                Self::ItemResult { status: status.into(), ..Default::default() }
            }
        }
    };
}
pub(crate) use impl_batch_request;
