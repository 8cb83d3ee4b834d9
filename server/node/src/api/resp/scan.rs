//! `SCAN` and `DBSIZE`.
//!
//! A cursor counts the buckets of all shards, and a reply has whole buckets. So a cursor is a small
//! number that every node understands, and a scan returns no key twice. After a split, the same
//! number stands for an earlier place, so the scan repeats keys and misses none.

use bytes::Bytes;
use switchboard_api::v1::{ScanShardRequest, ValueRef};
use switchboard_engine::limits::{VALUE_BUCKETS, VALUE_PAGE_MAX};

use super::{
    glob,
    replies::{RespError, RespReply, parse_number},
    session::RespSession,
    step::{RespResult, RespStep},
};
use crate::{errors, store_node::StoreNode};

const BUCKETS: u64 = VALUE_BUCKETS as u64;

pub(super) fn scan(session: &mut RespSession, cursor: &[u8], options: &[Bytes]) -> RespResult<()> {
    let cursor = str::from_utf8(cursor).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or(RespError::new("ERR invalid cursor"))?;
    let (mut pattern, mut count, mut wants_strings) = (Bytes::from_static(b"*"), 10, true);
    for option in options.chunks(2) {
        let [name, argument] = option else { return Err(RespError::SYNTAX) };
        match &name.to_ascii_lowercase()[..] {
            b"match" => pattern = argument.clone(),
            b"count" if parse_number(argument)? > 0 => count = parse_number(argument)? as usize,
            b"type" => wants_strings = argument.eq_ignore_ascii_case(b"string"),
            _ => return Err(RespError::SYNTAX),
        }
    }
    let cursor = if wants_strings { cursor } else { u64::MAX };
    let (store, pattern) = (session.store.clone(), session.key(&pattern)?);
    let page = async move {
        store
            .replicas
            .read_shards(|| list_keys(&store, pattern.clone(), cursor, count.min(VALUE_PAGE_MAX)))
            .await
    };
    session.push(RespStep::Run(Box::pin(page)))
}

async fn list_keys(
    store: &StoreNode,
    pattern: ValueRef,
    mut cursor: u64,
    count: usize,
) -> RespResult {
    let key = pattern.key.slice(..glob::literal_prefix_len(&pattern.key));
    let prefix = ValueRef { key, ..pattern.clone() };
    let end = u64::from(store.values.shards_of_prefix(&prefix)?.end) * BUCKETS;
    let (mut keys, mut after) = (Vec::new(), None);
    while cursor < end && (keys.len() < count || after.is_some()) {
        let (shard, bucket) = ((cursor / BUCKETS) as u32, Some((cursor % BUCKETS) as u32));
        let (prefix, limit) =
            (Some(prefix.clone()), count.saturating_sub(keys.len()).max(1) as u32);
        let part = store
            .values
            .scan_shard(ScanShardRequest {
                shard,
                prefix,
                after,
                limit,
                bucket,
                ..Default::default()
            })
            .await?;
        keys.extend(part.values.into_iter().map(|value| value.key));
        (cursor, after) =
            (u64::from(shard) * BUCKETS + u64::from(part.next_bucket), part.next_after);
    }
    // A long pattern can take a millisecond for a long key.
    let matching = tokio::task::spawn_blocking(move || {
        keys.into_iter()
            .filter(|key| glob::matches(&pattern.key, key))
            .map(RespReply::text)
            .collect()
    });
    let keys = matching.await.map_err(|error| errors::internal(error.to_string()))?;
    let next = if cursor < end { cursor } else { 0 };
    Ok(RespReply::Array(vec![RespReply::text(next.to_string()), RespReply::Array(keys)]))
}

pub(super) fn count_keys(session: &mut RespSession) -> RespResult<()> {
    let (store, all) = (session.store.clone(), session.key(&Bytes::new())?);
    session.push(RespStep::Run(Box::pin(async move {
        store.replicas.read_shards(|| add_counts(&store, &all)).await
    })))
}

async fn add_counts(store: &StoreNode, all: &ValueRef) -> RespResult {
    let mut count = 0;
    for shard in store.values.shards_of_prefix(all)? {
        let request = ScanShardRequest { shard, prefix: Some(all.clone()), ..Default::default() };
        count += store.values.scan_shard(request).await?.count;
    }
    Ok(RespReply::Integer(count.cast_signed()))
}
