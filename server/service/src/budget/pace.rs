//! Counts what a connection has moved, and the transfers for which the node waits.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use super::PerShare;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransferDirection {
    Incoming,
    Outgoing,
}

/// One direction of a connection.
#[derive(Default)]
pub(super) struct Pace {
    moved_bytes: AtomicU64,
    /// The number of transfers that have room in each share.
    transfers: PerShare<AtomicUsize>,
}

impl Pace {
    pub(super) fn add_moved(&self, bytes: u64) {
        self.moved_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn moved_bytes(&self) -> u64 {
        self.moved_bytes.load(Relaxed)
    }

    pub(super) fn has_transfer_in(&self, shares: PerShare<bool>) -> bool {
        self.select(shares).any(|transfers| transfers.load(Relaxed) > 0)
    }

    pub(super) fn select(&self, shares: PerShare<bool>) -> impl Iterator<Item = &AtomicUsize> {
        let all = self.transfers.iter().zip(shares);
        all.filter_map(|(transfers, is_selected)| is_selected.then_some(transfers))
    }
}
