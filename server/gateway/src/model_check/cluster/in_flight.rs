//! Messages between the processes of the model.

use switchboard_api::v1::{ItemStatus, RelayedItem, SessionInfo, deliver_request};
use switchboard_engine as engine;

use crate::connection::{FetchedPage, PageRequest, ReceiptBatch};

/// A message that has not arrived yet. `connection` is the index of the connection that the message
/// belongs to.
#[derive(Debug)]
pub(super) enum InFlightMessage {
    Claim { connection: usize },
    Claimed { connection: usize, claimed: engine::internal::ClaimReply },
    Push { gateway_id: u32, push: deliver_request::Push },
    Replaced { session: SessionInfo },
    Fetch { connection: usize, request: PageRequest },
    Page { connection: usize, id: u64, page: FetchedPage },
    Ack { connection: usize, id: u64, ack: engine::internal::Ack },
    Acked { connection: usize, id: u64, status: ItemStatus },
    Receipts { connection: usize, id: u64, batch: ReceiptBatch },
    ReceiptsStored { connection: usize, id: u64 },
    Relayed(RelayedItem),
    Release { epoch: u64 },
}

impl InFlightMessage {
    /// Whether the model delivers this message without delay. These are the messages whose timing
    /// matters least for the checked properties. If `all_messages_are_slow` is set, no message
    /// arrives at once.
    pub(super) fn is_fast(&self) -> bool {
        !matches!(
            self,
            Self::Claimed { .. }
                | Self::Push { .. }
                | Self::Replaced { .. }
                | Self::Relayed(_)
                | Self::Fetch { .. }
                | Self::Page { .. }
        )
    }
}
