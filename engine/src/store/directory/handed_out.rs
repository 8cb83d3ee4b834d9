//! Remembers which seqs a connection has handed out, so that no other seq can acknowledge its messages.

use std::collections::VecDeque;

/// A connection that never acknowledges forgets its oldest seqs beyond this number.
const OPEN_SEQS_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct HandedOutSeqs {
    /// Ascending. The first one is not acknowledged.
    open: VecDeque<OpenSeq>,
}

#[derive(Debug)]
struct OpenSeq {
    seq: u64,
    is_acknowledged: bool,
}

impl HandedOutSeqs {
    pub(super) fn add(&mut self, seq: u64) {
        if self.open.len() == OPEN_SEQS_MAX {
            self.open.pop_front();
        }
        self.open.push_back(OpenSeq { seq, is_acknowledged: false });
    }

    pub(super) fn is_open(&self, seq: u64) -> bool {
        self.find(seq).is_some()
    }

    pub(super) fn note_ack(&mut self, seq: u64) {
        if let Some(index) = self.find(seq) {
            self.open[index].is_acknowledged = true;
        }
        self.note_ack_up_to(0);
    }

    pub(super) fn note_ack_up_to(&mut self, seq: u64) {
        while self.open.pop_front_if(|open| open.is_acknowledged || open.seq <= seq).is_some() {}
        if self.open.is_empty() {
            // An idle connection keeps no buffer.
            self.open = VecDeque::new();
        }
    }

    fn find(&self, seq: u64) -> Option<usize> {
        self.open.binary_search_by_key(&seq, |open| open.seq).ok()
    }
}
