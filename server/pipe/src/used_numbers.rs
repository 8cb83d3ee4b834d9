//! Tells a connection that has ended from one that has never existed.

use std::collections::BTreeMap;

use crate::limits::USED_RANGES_MAX;

/// A set of numbers. At its limit, it also gains numbers that were not added, but it loses none.
#[derive(Default)]
pub(crate) struct UsedNumbers {
    /// The last number of each range, by its first.
    ranges: BTreeMap<u64, u64>,
}

impl UsedNumbers {
    pub(crate) fn contains(&self, number: u64) -> bool {
        self.ranges.range(..=number).next_back().is_some_and(|(_, last)| number <= *last)
    }

    pub(crate) fn insert(&mut self, number: u64) {
        match self.ranges.range_mut(..=number).next_back() {
            Some((_, last)) if number <= last.saturating_add(1) => *last = number.max(*last),
            _ => _ = self.ranges.insert(number, number),
        }
        if self.ranges.len() > USED_RANGES_MAX
            && let Some((first, _)) = self.ranges.pop_first()
            && let Some((_, last)) = self.ranges.pop_first()
        {
            self.ranges.insert(first, last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_needs_one_range_and_scattered_numbers_stay_within_the_limit() {
        let mut used = UsedNumbers::default();
        (1..=100).for_each(|number| used.insert(number));
        assert_eq!(used.ranges.len(), 1);
        assert!(!used.contains(0) && !used.contains(101));

        let mut scattered = (0..USED_RANGES_MAX as u64 + 10).map(|count| u64::MAX - 2 * count);
        scattered.clone().for_each(|number| used.insert(number));
        assert_eq!(used.ranges.len(), USED_RANGES_MAX);
        assert!(scattered.all(|number| used.contains(number)));
        assert!(!used.contains(u64::MAX - 1));
    }
}
