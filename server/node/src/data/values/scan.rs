//! Lists values by prefix. The leaders return keys, which are merged; then the page's data is read.

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use switchboard_api::v1::{self, ItemStatus};
use switchboard_engine::{
    Command, ShardRange, ValueInfo,
    limits::{VALUE_BUCKETS, VALUE_PAGE_MAX},
};
use switchboard_raft::{Group, shard_of};
use tonic::{Code, Status};

use super::{Values, describe_with_key, engine_key, is_expired, retry::RetrySchedule};
use crate::{
    errors,
    limits::{SCAN_SHARDS_IN_FLIGHT_MAX, VALUE_PAGE_DEFAULT},
};

impl Values {
    /// The shards that can have values under a prefix.
    pub(crate) fn shards_of_prefix(&self, prefix: &v1::ValueRef) -> Result<Range<u32>, Status> {
        self.check_format_supports_values()?;
        let count = self.replicas.shard_count().ok_or_else(errors::not_initialized)?;
        let of_user = shard_of(&prefix.user, count);
        Ok(if prefix.user.is_empty() { 0..count } else { of_user..of_user + 1 })
    }

    pub(crate) async fn scan_values(
        &self,
        request: v1::ScanValuesRequest,
    ) -> Result<v1::ScanValuesResponse, Status> {
        self.replicas.read_shards(|| self.scan_page(request.clone())).await
    }

    async fn scan_page(
        &self,
        request: v1::ScanValuesRequest,
    ) -> Result<v1::ScanValuesResponse, Status> {
        let (prefix, after) = (request.prefix.unwrap_or_default(), request.after);
        let limit = if request.limit == 0 { VALUE_PAGE_DEFAULT } else { request.limit };
        let limit = limit.min(VALUE_PAGE_MAX as u32);
        let scan = |shard| {
            let (prefix, after) = (Some(prefix.clone()), after.clone());
            self.scan_shard(v1::ScanShardRequest {
                shard,
                prefix,
                after,
                limit,
                ..Default::default()
            })
        };
        let shards = stream::iter(self.shards_of_prefix(&prefix)?);
        let mut parts = shards.map(scan).buffer_unordered(SCAN_SHARDS_IN_FLIGHT_MAX);
        let mut page = v1::ScanValuesResponse::default();
        while let Some(part) = parts.next().await {
            let part = part?;
            // The page ends where the first shard has stopped.
            page.next_after = page.next_after.into_iter().chain(part.next_after).min();
            page.values.extend(part.values);
            page.values.retain(|it| page.next_after.as_ref().is_none_or(|end| it.key <= end));
            page.values.sort_by(|one, other| one.key.cmp(&other.key));
            shorten(&mut page, limit as usize);
        }
        if !request.without_data {
            self.add_data(&prefix, &mut page).await?;
        }
        Ok(page)
    }

    async fn add_data(
        &self,
        scope: &v1::ValueRef,
        page: &mut v1::ScanValuesResponse,
    ) -> Result<(), Status> {
        let name = |it: &v1::StoredValue| v1::ValueRef { key: it.key.clone(), ..scope.clone() };
        let keys = page.values.iter().map(name).collect();
        let results = self.get_values(v1::GetValuesRequest { keys, ..Default::default() }).await?;
        if results.iter().any(|it| it.status() == ItemStatus::Unavailable) {
            return Err(errors::no_leader_of_value());
        }
        shorten(page, results.iter().take_while(|it| it.status() == ItemStatus::Ok).count());
        let listed = std::mem::take(&mut page.values).into_iter().zip(results);
        page.values.extend(
            listed.filter_map(|(listed, read)| {
                Some(v1::StoredValue { key: listed.key, ..read.value? })
            }),
        );
        Ok(())
    }

    pub(crate) async fn scan_shard(
        &self,
        mut request: v1::ScanShardRequest,
    ) -> Result<v1::ScanShardResponse, Status> {
        let mut schedule = RetrySchedule::start();
        loop {
            request.shards = self.replicas.shard_count().unwrap_or(0);
            let answer_here = |request| self.scan_shard_locally(request);
            match self.forwarder.ask_shard_leader(request.shard, request.clone(), answer_here).await
            {
                Err(status) if status.code() == Code::Unavailable && schedule.wait().await => {}
                answer => return answer,
            }
        }
    }

    pub(crate) async fn scan_shard_locally(
        &self,
        request: v1::ScanShardRequest,
    ) -> Result<v1::ScanShardResponse, Status> {
        let is_splitting = self.replicas.active_split().is_some();
        let format = self.replicas.active_format();
        let (shard, can_write) = (request.shard, !self.replicas.is_disk_almost_full());
        let scan = move |group: &Group, range| {
            let (response, hides_expired) = scan_replica(group, range, is_splitting, request)?;
            let tick = (hides_expired && can_write).then(|| group.propose(vec![Command::Tick]));
            Ok::<_, Status>((response, tick))
        };
        let (response, tick) = self.replicas.read_shard_on_leader(shard, scan).await??;
        if let Some(tick) = tick {
            // The log must pass the expiry first, so that no slower clock brings the value back.
            let tick = tick.map_err(|_| errors::no_leader_of_value())?;
            tick.await.map_err(|_| errors::no_leader_of_value())?;
        }
        Ok(v1::ScanShardResponse { format, ..response })
    }
}

fn shorten(page: &mut v1::ScanValuesResponse, len: usize) {
    if page.values.len() > len {
        page.values.truncate(len);
        page.next_after = page.values.last().map(|it| it.key.clone());
    }
}

/// Also returns whether it has left out a value whose expiry the log has not passed yet.
fn scan_replica(
    group: &Group,
    range: ShardRange,
    is_splitting: bool,
    request: v1::ScanShardRequest,
) -> Result<(v1::ScanShardResponse, bool), Status> {
    if request.shards != range.shards() {
        return Err(errors::shard_was_split());
    }
    let (scope, limit) = (request.prefix.unwrap_or_default(), request.limit as usize);
    let prefix = engine_key(&scope, &scope.key)?;
    let mut after = request.after.map(|key| engine_key(&scope, &key)).transpose()?;
    let (shard, now_ms) =
        (group.shard(), group.known_time_ms().ok_or_else(errors::no_leader_of_value)?);
    let is_in_range = |it: &&ValueInfo| !scope.user.is_empty() || range.contains(it.key());
    let count = if limit == 0 && is_splitting {
        shard.count_values_in(range, &prefix)
    } else {
        shard.count_values(&prefix)
    };
    let next_bucket = request.bucket.unwrap_or(0);
    let mut response = v1::ScanShardResponse { count, next_bucket, ..Default::default() };
    for namespace in request.namespaces {
        let all = engine_key(&v1::ValueRef { namespace, ..Default::default() }, &[])?;
        let stats = shard.namespace_stats(&all);
        let values = if is_splitting { shard.count_values_in(range, &all) } else { stats.values };
        let mean_expiry_ms = (stats.expiry_sum_ms / u128::from(stats.expiring.max(1))) as u64;
        response.namespaces.push(v1::scan_shard_response::NamespaceTotals {
            values,
            // During a split, the totals are those of two shards.
            expiring: stats.expiring * values / stats.values.max(1),
            mean_ttl_ms: mean_expiry_ms.saturating_sub(now_ms),
        });
    }
    let (logged_ms, mut hides_expired) = (shard.log_time_ms(), false);
    while response.values.len() < limit && (response.next_bucket as usize) < VALUE_BUCKETS {
        let (after, bucket) = (after.take(), response.next_bucket as usize);
        let page = match request.bucket {
            Some(_) => shard.scan_value_bucket(bucket, &prefix, after.as_ref(), VALUE_PAGE_MAX),
            None => shard.scan_values(&prefix, after.as_ref(), limit),
        };
        hides_expired |=
            page.values.iter().any(|it| is_expired(it, now_ms) && !is_expired(it, logged_ms));
        let live = page.values.iter().filter(is_in_range).filter(|it| !is_expired(it, now_ms));
        response.values.extend(live.map(|it| describe_with_key(it, now_ms)));
        let last = page.values.last().filter(|_| page.more);
        response.next_after = last.map(|it| Bytes::copy_from_slice(it.key()));
        if page.more || request.bucket.is_none() {
            break;
        }
        response.next_bucket += 1;
    }
    Ok((response, hides_expired))
}
