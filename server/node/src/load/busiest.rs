//! Finds the names with the most requests, in bounded memory.

use std::{
    cmp::Reverse,
    collections::HashMap,
    hash::{BuildHasherDefault, DefaultHasher, Hash},
};

/// At this many names, the less busy half is forgotten. A name that stands out keeps its whole count.
const NAMES_MAX: usize = 1_024;

/// The hasher has no random seed, so that names with equal counts keep their order between reports.
pub(super) struct BusiestCounts<N>(HashMap<N, u64, BuildHasherDefault<DefaultHasher>>);

impl<N> Default for BusiestCounts<N> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<N: Eq + Hash> BusiestCounts<N> {
    pub(super) fn add(&mut self, name: N, requests: u64) {
        if self.0.len() >= NAMES_MAX {
            self.keep_busiest(NAMES_MAX / 2);
        }
        let count = self.0.entry(name).or_default();
        *count = count.saturating_add(requests);
    }

    pub(super) fn keep_busiest(&mut self, len: usize) {
        self.0 = HashMap::from_iter(std::mem::take(self).into_busiest(len));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&N, u64)> {
        self.0.iter().map(|(name, requests)| (name, *requests))
    }

    /// At most `len` names with their requests, the busiest first.
    pub(super) fn into_busiest(self, len: usize) -> Vec<(N, u64)> {
        let mut counts = Vec::from_iter(self.0);
        counts.sort_by_key(|(_, requests)| Reverse(*requests));
        counts.truncate(len);
        counts
    }
}

/// Adds up the counts of equal names, and returns the `len` busiest.
pub(super) fn sum_busiest<N: Eq + Hash>(
    counts: impl IntoIterator<Item = (N, u64)>,
    len: usize,
) -> Vec<(N, u64)> {
    let mut sums = BusiestCounts::default();
    for (name, requests) in counts {
        sums.add(name, requests);
    }
    sums.into_busiest(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_name_keeps_its_count_among_many_others() {
        let mut counts = BusiestCounts::default();
        for name in 1..=100_000 {
            counts.add(name, 1);
            if name % 100 == 0 {
                counts.add(0, 1);
            }
            assert!(counts.0.len() <= NAMES_MAX);
        }
        assert_eq!(counts.into_busiest(1), [(0, 1_000)]);
    }
}
