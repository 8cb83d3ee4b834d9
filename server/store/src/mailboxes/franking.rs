//! Tags messages on their way to the recipient, who can then prove them in a report. A tag is not
//! stored: a push and a fetch compute the same one.

use bytes::Bytes;
use switchboard_api::franking::{FrankedDelivery, KEY_BYTES, commitment_of};
use switchboard_engine::Shard;

/// What a tag needs to know of a message.
pub(super) struct FrankedMessage {
    commitment: [u8; KEY_BYTES],
    sender: Bytes,
    pub(super) recipient: Bytes,
}

impl FrankedMessage {
    /// `None` if the body has no commitment.
    pub(super) fn new(sender: &Bytes, recipient: &Bytes, body: &[u8]) -> Option<Self> {
        let commitment = *commitment_of(body)?;
        Some(Self { commitment, sender: sender.clone(), recipient: recipient.clone() })
    }

    pub(super) fn tag(&self, shard: &Shard, enqueued_at_ms: u64) -> Bytes {
        let Self { commitment, sender, recipient } = self;
        let delivery = FrankedDelivery { commitment, sender, recipient, enqueued_at_ms };
        Bytes::copy_from_slice(&delivery.tag(&shard.franking_secret()))
    }
}
