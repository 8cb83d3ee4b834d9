//! Lists and counts values across shards. The leaders return keys, which are merged. Then the data is
//! read.

use std::ops::Range;

use bytes::Bytes;
use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use switchboard_engine::internal::{ShardRange, ValueKey, limits::VALUE_PAGE_MAX};
use switchboard_raft::{Group, shard_of};

use super::{
    NodeValues,
    error::{ValueCallError, ValueResult},
    forwarding::forward_scan,
    scan::{ScannedReplica, shorten, shorten_long_keys},
    view::{
        DataSelection, ListedValue, NamespaceListing, ShardPage, ShardScan, ValueListing,
        key_in_scope,
    },
};
use crate::{
    cluster::{holding::RetrySchedule, replicas::pass_time},
    errors,
    limits::VALUE_RESPONSE_BYTES,
};

/// How many shards one scan asks at the same time.
const SCAN_SHARDS_IN_FLIGHT_MAX: usize = 4;

impl NodeValues {
    /// The shards that can have values under a prefix.
    pub fn shards_of_prefix(&self, prefix: &ValueKey) -> ValueResult<Range<u32>> {
        self.replicas.check_serving()?;
        let count = self.replicas.shard_count().ok_or_else(errors::not_initialized)?;
        let (user, ..) = prefix.parts();
        let of_user = shard_of(user, count);
        Ok(if user.is_empty() { 0..count } else { of_user..of_user + 1 })
    }

    /// Returns a page of the values under `prefix`, in byte order.
    pub fn scan_values<'a>(
        &'a self,
        prefix: &'a ValueKey,
        after: Option<Bytes>,
        limit: usize,
        selection: &'a DataSelection,
    ) -> BoxFuture<'a, ValueResult<ValueListing>> {
        Box::pin(async move {
            let limit = limit.min(VALUE_PAGE_MAX) as u32;
            let scan = ShardScan { after, limit, ..ShardScan::new(0, prefix.clone()) };
            let listing = self.replicas.read_shards(|| self.merge_shards(&scan)).await?;
            match selection {
                DataSelection::Nothing => Ok(listing),
                _ => self.add_data(prefix, listing, selection).await,
            }
        })
    }

    /// Counts the values with the user and the namespace of `scope`, whose key is empty.
    pub fn count_values(&self, scope: ValueKey) -> BoxFuture<'_, ValueResult<u64>> {
        let scan = ShardScan::new(0, scope);
        Box::pin(async move { self.replicas.read_shards(|| self.add_up_shards(&scan)).await })
    }

    async fn add_up_shards(&self, scan: &ShardScan) -> ValueResult<u64> {
        let mut parts = self.scan_each_shard(scan)?;
        let mut count = 0;
        while let Some(part) = parts.next().await {
            count += part?.count;
        }
        Ok(count)
    }

    /// Returns a page of the namespaces of the user of `scope`.
    pub(crate) fn scan_namespaces(
        &self,
        scope: ValueKey,
        after: Option<Bytes>,
    ) -> BoxFuture<'_, ValueResult<NamespaceListing>> {
        let scan = ShardScan { after, lists_namespaces: true, ..ShardScan::new(0, scope) };
        Box::pin(async move { self.replicas.read_shards(|| self.merge_namespaces(&scan)).await })
    }

    async fn merge_namespaces(&self, scan: &ShardScan) -> ValueResult<NamespaceListing> {
        let mut parts = self.scan_each_shard(scan)?;
        let mut namespaces = Vec::new();
        while let Some(part) = parts.next().await {
            namespaces.extend(part?.listed_namespaces);
            namespaces.sort_by(|one, other| one.len().cmp(&other.len()).then(one.cmp(other)));
            namespaces.dedup();
            namespaces.truncate(VALUE_PAGE_MAX);
        }
        let next_after = namespaces.get(VALUE_PAGE_MAX - 1).cloned();
        Ok(NamespaceListing { namespaces, next_after })
    }

    /// Makes `scan` in each shard of its prefix.
    fn scan_each_shard<'a>(
        &'a self,
        scan: &'a ShardScan,
    ) -> ValueResult<BoxStream<'a, ValueResult<ShardPage>>> {
        let shards = stream::iter(self.shards_of_prefix(&scan.prefix)?);
        let parts = shards.map(|shard| self.scan_shard(ShardScan { shard, ..scan.clone() }));
        Ok(parts.buffer_unordered(SCAN_SHARDS_IN_FLIGHT_MAX).boxed())
    }

    async fn merge_shards(&self, scan: &ShardScan) -> ValueResult<ValueListing> {
        let mut parts = self.scan_each_shard(scan)?;
        let mut page = ValueListing::default();
        while let Some(part) = parts.next().await {
            let part = part?.listing;
            // The page ends where the first shard has stopped.
            page.next_after = page.next_after.into_iter().chain(part.next_after).min();
            page.values.extend(part.values);
            page.values.retain(|value| page.next_after.as_ref().is_none_or(|end| value.key <= end));
            page.values.sort_by(|one, other| one.key.cmp(&other.key));
            shorten(&mut page, scan.limit as usize);
            shorten_long_keys(&mut page);
        }
        Ok(page)
    }

    async fn add_data(
        &self,
        scope: &ValueKey,
        mut page: ValueListing,
        selection: &DataSelection,
    ) -> ValueResult<ValueListing> {
        let keys = page.values.iter().map(|value| key_in_scope(scope, &value.key));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let results = self.get_values(&keys, selection).await;
        let is_full = |result: &ValueResult<_>| matches!(result, Err(ValueCallError::ResponseFull));
        shorten(&mut page, results.iter().position(is_full).unwrap_or(results.len()));
        // A large hash or set gets a page of its own. With other keys, it could exceed a response.
        let large_position = results.iter().position(|result| match result {
            Ok(Some(view)) => view.data.len() > VALUE_RESPONSE_BYTES,
            _ => false,
        });
        if let Some(position) = large_position {
            shorten(&mut page, position.max(1));
        }
        let (user, ..) = scope.parts();
        for (listed, result) in std::mem::take(&mut page.values).into_iter().zip(results) {
            let current = result?;
            let has_changed =
                current.as_ref().is_none_or(|view| view.version != listed.view.version);
            page.values.extend(current.map(|view| ListedValue { key: listed.key.clone(), view }));
            // The change may belong to a batch, which may have added keys that the listing lacks.
            if has_changed && !user.is_empty() {
                page.next_after = Some(listed.key);
                break;
            }
        }
        Ok(page)
    }

    /// Asks the leader of the shard, and waits through an election.
    pub fn scan_shard(&self, scan: ShardScan) -> BoxFuture<'_, ValueResult<ShardPage>> {
        Box::pin(async move {
            let mut schedule = RetrySchedule::start();
            loop {
                let shards = self.replicas.shard_count().unwrap_or(0);
                let replica = self.replicas.shard_replica(scan.shard);
                let page = match self.leaders.remote_shard_leader(scan.shard, replica.as_deref()) {
                    Some(node) => forward_scan(&self.peers, node, scan.clone(), shards).await,
                    None => self.scan_shard_here(scan.clone(), shards).await,
                };
                match page {
                    Err(error) if error.is_unavailable() && schedule.wait().await => {}
                    page => return page.map_err(ValueCallError::after_retries),
                }
            }
        })
    }

    /// `shards` is the number of shards that the caller knows.
    pub(crate) async fn scan_shard_here(
        &self,
        scan: ShardScan,
        shards: u32,
    ) -> ValueResult<ShardPage> {
        let is_splitting = self.replicas.active_split().is_some();
        let can_write = !self.replicas.is_disk_almost_full();
        let mut page = ShardPage::default();
        let shard = scan.shard;
        let routing = self.key_placement().routing;
        let read = move |group: &Group, range: ShardRange| -> ValueResult<_> {
            if shards != range.shards() {
                return Err(errors::shard_was_split().into());
            }
            let now_ms = group.known_time_ms().ok_or(ValueCallError::NoLeader)?;
            let replica =
                ScannedReplica { shard: group.shard(), range, routing, now_ms, is_splitting };
            if scan.lists_namespaces {
                page.listed_namespaces = replica.list_namespaces(&scan)?;
                return Ok((page, None));
            }
            replica.count(&scan, &mut page)?;
            let hides_expired = replica.list(&scan, &mut page)?;
            Ok((page, (hides_expired && can_write).then_some((group.id(), now_ms))))
        };
        let (page, time_to_pass) = self.replicas.read_shard_on_leader(shard, read).await??;
        if let Some((group, now_ms)) = time_to_pass {
            // The log must pass the expiry first, so that no slower clock brings the value back.
            let group = self.replicas.raft().group(group).ok_or(ValueCallError::NoLeader)?;
            pass_time(&group, now_ms).await.map_err(|_| ValueCallError::NoLeader)?;
        }
        Ok(page)
    }
}
