//! Acknowledgements for messages that this connection has not delivered yet. The device received
//! these messages on an earlier connection.

use std::collections::BTreeSet;

use crate::limits::EARLY_ACK_SEQS_MAX;

#[derive(Debug, Default)]
pub(super) struct EarlyAcks {
    up_to_seq: u64,
    seqs: BTreeSet<u64>,
}

impl EarlyAcks {
    /// Remembers the acknowledged seqs above `delivered_up_to`. If there are too many, the highest
    /// seqs are dropped: the device acknowledges their messages again when they are delivered.
    pub(super) fn add(&mut self, up_to_seq: u64, seqs: &[u64], delivered_up_to: u64) {
        self.up_to_seq = self.up_to_seq.max(up_to_seq);
        if !self.seqs.is_empty() {
            self.seqs = self.seqs.split_off(&delivered_up_to.saturating_add(1).max(self.up_to_seq));
        }
        self.seqs.extend(seqs.iter().filter(|seq| **seq > delivered_up_to));
        while self.seqs.len() > EARLY_ACK_SEQS_MAX {
            self.seqs.pop_last();
        }
    }

    /// Whether every remembered seq is at or below `delivered_up_to`.
    pub(super) fn are_all_delivered(&self, delivered_up_to: u64) -> bool {
        self.up_to_seq <= delivered_up_to
            && self.seqs.last().is_none_or(|last| *last <= delivered_up_to)
    }

    /// Whether the device has acknowledged `seq`. Forgets `seq` if it was acknowledged
    /// individually.
    pub(super) fn take(&mut self, seq: u64) -> bool {
        self.seqs.remove(&seq) || seq <= self.up_to_seq
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_and_single_seqs_are_remembered_within_bounds() {
        let mut early = EarlyAcks::default();
        early.add(10, &[5, 12, 15], 7);
        assert!(early.take(8) && early.take(10) && early.take(12));
        assert!(!early.take(11) && !early.take(12));
        let many: Vec<u64> = (100..100 + 2 * EARLY_ACK_SEQS_MAX as u64).collect();
        early.add(0, &many, 99);
        assert!(early.seqs.len() <= EARLY_ACK_SEQS_MAX && early.take(100));
    }
}
