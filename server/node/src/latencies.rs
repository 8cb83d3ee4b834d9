//! Counts latencies in buckets, from which quantiles are read.

use std::time::Duration;

/// Each doubling of a latency has 2^3 buckets, so a quantile is off by an eighth at most.
const BUCKET_BITS: u32 = 3;
const BUCKETS: usize = (u32::BITS as usize) << BUCKET_BITS;

/// The number of calls in each bucket.
#[derive(Clone)]
pub(crate) struct LatencyCounts([u32; BUCKETS]);

impl Default for LatencyCounts {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl LatencyCounts {
    pub(crate) fn add(&mut self, latency: Duration, calls: u32) {
        let bucket = bucket_of(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
        self.0[bucket] = self.0[bucket].saturating_add(calls);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (count, added) in self.0.iter_mut().zip(&other.0) {
            *count = count.saturating_add(*added);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().copied().map(u64::from).sum()
    }

    /// 0 if there are no calls.
    pub(crate) fn quantile_us(&self, percent: u64) -> u32 {
        let rank = (self.total() * percent).div_ceil(100).max(1);
        let mut seen = 0;
        let bucket = self.0.iter().position(|count| {
            seen += u64::from(*count);
            seen >= rank
        });
        bucket.map_or(0, lowest_us_of)
    }
}

/// A bucket is the position of the highest bit of a latency, followed by the next bits.
fn bucket_of(us: u32) -> usize {
    let us = us.max(1 << BUCKET_BITS);
    let fraction = (us >> (us.ilog2() - BUCKET_BITS)) - (1 << BUCKET_BITS);
    ((us.ilog2() << BUCKET_BITS) + fraction) as usize
}

fn lowest_us_of(bucket: usize) -> u32 {
    let highest_bit = bucket as u32 >> BUCKET_BITS;
    let fraction = bucket as u32 % (1 << BUCKET_BITS);
    ((1 << BUCKET_BITS) + fraction) << highest_bit.saturating_sub(BUCKET_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_begins_at_most_an_eighth_below_its_latencies() {
        for us in (8..100_000).chain([u32::MAX]) {
            let lowest = lowest_us_of(bucket_of(us));
            assert!(bucket_of(us) < BUCKETS && lowest <= us && us - lowest <= us / 8, "{us}");
        }
        assert_eq!(lowest_us_of(bucket_of(0)), 8, "0 would mean that there was no call");
    }
}
