//! The set in which the acknowledgement tracker keeps its seqs.

/// A sorted vector is fast enough, because the delivery window bounds the number of seqs. A B-tree
/// would make the web package larger.
#[derive(Debug, Default)]
pub(super) struct SeqSet {
    /// Ascending.
    seqs: Vec<u64>,
}

impl SeqSet {
    pub(super) fn is_empty(&self) -> bool {
        self.seqs.is_empty()
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        self.seqs.binary_search(&seq).is_ok()
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.seqs.first().copied()
    }

    pub(super) fn insert(&mut self, seq: u64) {
        if let Err(position) = self.seqs.binary_search(&seq) {
            self.seqs.insert(position, seq);
        }
    }

    /// Returns whether the set had the seq.
    pub(super) fn remove(&mut self, seq: u64) -> bool {
        let Ok(position) = self.seqs.binary_search(&seq) else { return false };
        self.seqs.remove(position);
        true
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.seqs.retain(|seq| is_kept(*seq));
    }

    /// Removes and returns the lowest seqs.
    pub(super) fn take_first(&mut self, count_max: usize) -> Vec<u64> {
        let rest = self.seqs.split_off(count_max.min(self.seqs.len()));
        std::mem::replace(&mut self.seqs, rest)
    }
}
