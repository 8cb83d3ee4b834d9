//! Counts and lists the values of one replica, and keeps a page within its bounds.

use bytes::Bytes;
use switchboard_engine::{
    ValueInfo,
    internal::{
        KeyRouting, Shard, ShardRange, ValueKey,
        limits::{VALUE_BUCKETS, VALUE_PAGE_MAX},
    },
};

use super::{
    error::ValueResult,
    is_expired,
    view::{ListedValue, NamespaceTotals, ShardPage, ShardScan, ValueListing, key_in_scope},
};
use crate::limits::VALUE_PAGE_KEY_BYTES;

pub(super) fn shorten(page: &mut ValueListing, len: usize) {
    if page.values.len() > len {
        page.values.truncate(len);
        page.next_after = page.values.last().map(|value| value.key.clone());
    }
}

/// Keeps the keys of a page within the size of a response.
pub(super) fn shorten_long_keys(page: &mut ValueListing) {
    let mut bytes = 0;
    let last = page.values.iter().position(|value| {
        bytes += value.key.len();
        bytes > VALUE_PAGE_KEY_BYTES
    });
    if let Some(last) = last {
        shorten(page, last + 1);
    }
}

pub(super) struct ScannedReplica<'a> {
    pub(super) shard: &'a Shard,
    pub(super) range: ShardRange,
    pub(super) routing: KeyRouting,
    pub(super) now_ms: u64,
    /// During a split, the replica has the values of two shards.
    pub(super) is_splitting: bool,
}

impl ScannedReplica<'_> {
    pub(super) fn count(&self, scan: &ShardScan, page: &mut ShardPage) -> ValueResult<()> {
        let Self { shard, range, now_ms, is_splitting, .. } = *self;
        page.count = if scan.limit == 0 && is_splitting {
            shard.count_values_in(range, &scan.prefix)
        } else {
            shard.count_values(&scan.prefix)
        };
        for namespace in &scan.namespaces {
            let all = ValueKey::new(&[], namespace, &[])?;
            let stats = shard.namespace_stats(&all);
            let values =
                if is_splitting { shard.count_values_in(range, &all) } else { stats.values };
            let mean_expiry_ms = (stats.expiry_sum_ms / u128::from(stats.expiring.max(1))) as u64;
            page.namespaces.push(NamespaceTotals {
                values,
                expiring: stats.expiring * values / stats.values.max(1),
                mean_ttl_ms: mean_expiry_ms.saturating_sub(now_ms),
            });
        }
        Ok(())
    }

    pub(super) fn list_namespaces(&self, scan: &ShardScan) -> ValueResult<Vec<Bytes>> {
        let (user, ..) = scan.prefix.parts();
        let after = scan.after.as_ref().map(|name| ValueKey::new(user, name, &[])).transpose()?;
        let namespaces = self.shard.list_namespaces(&scan.prefix, after.as_ref(), self.now_ms);
        Ok(namespaces.take(VALUE_PAGE_MAX).map(Bytes::from).collect())
    }

    /// Returns true if it has left out a value whose expiry the log has not passed yet.
    pub(super) fn list(&self, scan: &ShardScan, page: &mut ShardPage) -> ValueResult<bool> {
        let Self { shard, range, now_ms, .. } = *self;
        let prefix = &scan.prefix;
        let limit = scan.limit as usize;
        let (user, ..) = prefix.parts();
        let logged_ms = shard.log_time_ms();
        let is_in_range =
            |info: &&ValueInfo| !user.is_empty() || range.contains(self.routing.of_key(info.key()));
        let mut after = scan.after.as_ref().map(|key| key_in_scope(prefix, key)).transpose()?;
        let mut hides_expired = false;
        let mut key_bytes = 0;
        page.next_bucket = scan.bucket.unwrap_or(0);
        while page.listing.values.len() < limit && (page.next_bucket as usize) < VALUE_BUCKETS {
            let after = after.take();
            let bucket = page.next_bucket as usize;
            let found = match scan.bucket {
                Some(_) => shard.scan_value_bucket(bucket, prefix, after.as_ref(), VALUE_PAGE_MAX),
                None => shard.scan_values(prefix, after.as_ref(), limit),
            };
            for info in found.values.iter().filter(is_in_range) {
                if is_expired(info, now_ms) {
                    hides_expired |= !is_expired(info, logged_ms);
                } else {
                    page.listing.values.push(ListedValue::new(info, now_ms));
                    key_bytes += info.key().len();
                }
                if key_bytes > VALUE_PAGE_KEY_BYTES {
                    page.listing.next_after = Some(Bytes::copy_from_slice(info.key()));
                    return Ok(hides_expired);
                }
            }
            let last = if found.more { found.values.last() } else { None };
            page.listing.next_after = last.map(|info| Bytes::copy_from_slice(info.key()));
            if found.more || scan.bucket.is_none() {
                break;
            }
            page.next_bucket += 1;
        }
        Ok(hides_expired)
    }
}
