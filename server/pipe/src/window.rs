//! The messages that a connection has handed out, and that its gateway has not acknowledged.

use std::collections::VecDeque;

/// An empty window keeps no buffer, because most connections are idle.
#[derive(Default)]
pub(crate) struct DeliveryWindow {
    /// Ascending.
    seqs: VecDeque<u64>,
}

/// What an `ack` line removes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum AckTarget {
    Seq(u64),
    UpTo(u64),
}

impl DeliveryWindow {
    pub(crate) fn len(&self) -> usize {
        self.seqs.len()
    }

    pub(crate) fn hand_out(&mut self, seq: u64) {
        self.seqs.push_back(seq);
    }

    /// Returns false, and changes nothing, unless the target's seq is in the window.
    pub(crate) fn acknowledge(&mut self, target: AckTarget) -> bool {
        let (AckTarget::Seq(seq) | AckTarget::UpTo(seq)) = target;
        let Ok(index) = self.seqs.binary_search(&seq) else { return false };
        match target {
            AckTarget::Seq(_) => drop(self.seqs.remove(index)),
            AckTarget::UpTo(_) => drop(self.seqs.drain(..=index)),
        }
        if self.seqs.is_empty() {
            self.seqs = VecDeque::new();
        }
        true
    }
}
