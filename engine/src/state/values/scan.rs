//! Lists values by prefix. A page has expired values too, which bounds the work for it.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::table::ValueTable;
use crate::{
    limits::{VALUE_BUCKETS, VALUE_PAGE_MAX},
    value::{ValueInfo, ValueKey, ValueRecord},
};

/// Values with a common prefix. The caller leaves out those that have expired.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ValuePage {
    /// At most 1,024.
    pub values: Vec<ValueInfo>,
    /// Whether the scan has to continue after the last of `values`.
    pub more: bool,
}

impl ValuePage {
    fn collect<'a>(mut records: impl Iterator<Item = &'a ValueRecord>, max: usize) -> Self {
        let page = records.by_ref().take(max.clamp(1, VALUE_PAGE_MAX));
        Self { values: page.cloned().map(ValueInfo).collect(), more: records.next().is_some() }
    }
}

impl ValueTable {
    pub(crate) fn scan_bucket(
        &self,
        bucket: usize,
        prefix: &ValueKey,
        after: Option<&ValueKey>,
        max: usize,
    ) -> ValuePage {
        ValuePage::collect(self.range(bucket, prefix, after), max)
    }

    /// Merges all buckets in order of keys.
    pub(crate) fn scan(
        &self,
        prefix: &ValueKey,
        after: Option<&ValueKey>,
        max: usize,
    ) -> ValuePage {
        if prefix.has_user() {
            return self.scan_bucket(prefix.bucket(), prefix, after, max);
        }
        let mut buckets: Vec<_> =
            (0..VALUE_BUCKETS).map(|bucket| self.range(bucket, prefix, after).peekable()).collect();
        let mut heads: BinaryHeap<_> = (0..VALUE_BUCKETS)
            .filter_map(|bucket| Some(Reverse((buckets[bucket].peek().copied()?.name(), bucket))))
            .collect();
        let merged = std::iter::from_fn(|| {
            let Reverse((_, bucket)) = heads.pop()?;
            let record = buckets[bucket].next();
            heads.extend(buckets[bucket].peek().copied().map(|it| Reverse((it.name(), bucket))));
            record
        });
        ValuePage::collect(merged, max)
    }
}
