//! The commands for a whole database: `SCAN`, `KEYS`, `DBSIZE` and the flushes.
//!
//! A cursor counts the buckets of all shards, and a reply has whole buckets. So a cursor is a small
//! number that every node understands, and a scan returns no key twice. After a split, the same
//! number stands for an earlier place, so the scan repeats keys and misses none.

use bytes::Bytes;
use switchboard_engine::{
    ValueKind,
    internal::{
        ValueKey,
        limits::{VALUE_BUCKETS, VALUE_PAGE_MAX},
    },
};
use switchboard_node::{
    EventKind, ListedValue, NewEvent, ShardScan, StoreNode, key_in_scope, limits::SCAN_THREADS_MAX,
};
use switchboard_process::budget::{BudgetFull, Charge};
use tokio::sync::Semaphore;

use crate::{
    RespError, RespReply, glob,
    limits::{RESP_COMMAND_BYTES_MAX, RESP_DATABASES},
    plan::CommandPlan,
    replies::parse_number,
    results::{RespResult, name_kind},
    server::{RespServer, namespace_of_database},
    session::RespSession,
};

const BUCKETS: u64 = VALUE_BUCKETS as u64;

/// The arguments of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.
#[derive(Clone)]
pub(super) struct ScanOptions {
    cursor: u64,
    count: usize,
    pub(super) pattern: Bytes,
    /// As `TYPE` names it.
    kind: Option<Bytes>,
    pub(super) omits_values: bool,
    pub(super) omits_scores: bool,
}

impl ScanOptions {
    /// `words` are the cursor and the options of a scan within one value.
    pub(super) fn parse_for_value(kind: ValueKind, words: &[Bytes]) -> RespResult<Self> {
        let options = Self::parse(&words[0], &words[1..])?;
        let is_misplaced = options.kind.is_some()
            || (options.omits_values && kind != ValueKind::Hash)
            || (options.omits_scores && kind != ValueKind::SortedSet);
        if is_misplaced { Err(RespError::SYNTAX) } else { Ok(options) }
    }

    fn parse(cursor: &[u8], words: &[Bytes]) -> RespResult<Self> {
        let cursor = str::from_utf8(cursor).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or(RespError::new("ERR invalid cursor"))?;
        let pattern = Bytes::from_static(b"*");
        let mut words = words.iter();
        let mut options = Self {
            cursor,
            count: 10,
            pattern,
            kind: None,
            omits_values: false,
            omits_scores: false,
        };
        while let Some(name) = words.next() {
            let mut argument = || words.next().cloned().ok_or(RespError::SYNTAX);
            match &name.to_ascii_lowercase()[..] {
                b"match" => options.pattern = argument()?,
                b"count" => match parse_number(&argument()?)? {
                    count @ 1.. => options.count = VALUE_PAGE_MAX.min(count as usize),
                    _ => return Err(RespError::SYNTAX),
                },
                b"type" => options.kind = Some(argument()?),
                b"novalues" => options.omits_values = true,
                b"noscores" => options.omits_scores = true,
                _ => return Err(RespError::SYNTAX),
            }
        }
        Ok(options)
    }
}

pub(super) fn scan(plan: &mut CommandPlan, cursor: &[u8], options: &[Bytes]) -> RespResult<()> {
    let options = ScanOptions::parse(cursor, options)?;
    if options.omits_values || options.omits_scores {
        return Err(RespError::SYNTAX);
    }
    let store = plan.server.store.clone();
    let pattern = plan.key(&options.pattern)?;
    plan.run_on_database(Box::pin(async move {
        store.replicas.read_shards(|| list_page(&store, &pattern, &options)).await
    }))
}

fn find_prefix(pattern: &ValueKey) -> RespResult<ValueKey> {
    let literal = &pattern.key()[..glob::literal_prefix_len(pattern.key())];
    Ok(key_in_scope(pattern, literal)?)
}

static MATCHING_THREADS: Semaphore = Semaphore::const_new(SCAN_THREADS_MAX);

async fn keep_matching(pattern: &ValueKey, values: Vec<ListedValue>) -> RespResult<Vec<Bytes>> {
    let pattern = pattern.clone();
    let keys = values.into_iter().map(|value| value.key);
    // A long pattern can take many milliseconds for a long key.
    let _permit = MATCHING_THREADS.acquire().await;
    let matching = move || keys.filter(|key| glob::matches(pattern.key(), key)).collect();
    tokio::task::spawn_blocking(matching).await.map_err(|it| RespError::new(format!("ERR {it}")))
}

async fn list_page(store: &StoreNode, pattern: &ValueKey, options: &ScanOptions) -> RespResult {
    let prefix = find_prefix(pattern)?;
    let mut cursor = options.cursor;
    let end = u64::from(store.values.shards_of_prefix(&prefix)?.end) * BUCKETS;
    let mut values = Vec::new();
    let mut after = None;
    while cursor < end && (values.len() < options.count || after.is_some()) {
        let shard = (cursor / BUCKETS) as u32;
        let bucket = Some((cursor % BUCKETS) as u32);
        let limit = options.count.saturating_sub(values.len()).max(1) as u32;
        let request = ShardScan { after, limit, bucket, ..ShardScan::new(shard, prefix.clone()) };
        let part = store.values.scan_shard(request).await?;
        values.extend(part.listing.values);
        (cursor, after) =
            (u64::from(shard) * BUCKETS + u64::from(part.next_bucket), part.listing.next_after);
    }
    if let Some(kind) = &options.kind {
        values.retain(|it| kind.eq_ignore_ascii_case(name_kind(it.view.kind).as_bytes()));
    }
    let keys = keep_matching(pattern, values).await?.into_iter().map(RespReply::text).collect();
    let next = if cursor < end { cursor } else { 0 };
    Ok(RespReply::Array(vec![RespReply::text(next.to_string()), RespReply::Array(keys)]))
}

/// `KEYS` reads page after page, so it pauses nobody.
pub(super) fn list_all(plan: &mut CommandPlan, pattern: &Bytes) -> RespResult<()> {
    let server = plan.server.clone();
    let pattern = plan.key(pattern)?;
    plan.run_on_database(Box::pin(async move {
        server.store.replicas.read_shards(|| list_shards(&server, &pattern)).await
    }))
}

async fn list_shards(server: &RespServer, pattern: &ValueKey) -> RespResult {
    let store = &server.store;
    let prefix = find_prefix(pattern)?;
    let bytes_max = server.reply_bytes_max().min(RESP_COMMAND_BYTES_MAX);
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut charge = Charge::new(&server.shared_account, 0);
    for shard in store.values.shards_of_prefix(&prefix)? {
        let limit = VALUE_PAGE_MAX as u32;
        let mut next = Some(ShardScan { limit, ..ShardScan::new(shard, prefix.clone()) });
        while let Some(request) = next {
            let page = store.values.scan_shard(request.clone()).await?.listing;
            next = page.next_after.map(|after| ShardScan { after: Some(after), ..request });
            for key in keep_matching(pattern, page.values).await? {
                bytes += key.len();
                // A key from another node shares the buffer of its whole page.
                keys.push(RespReply::text(Bytes::copy_from_slice(&key)));
            }
            if bytes > bytes_max {
                let limit = format!("ERR the keys have more than {bytes_max} bytes: use SCAN");
                return Err(RespError::new(limit));
            }
            charge.set_bytes(bytes + size_of_val(&keys[..]));
            if !store.budget.has_room_for(0) {
                return Err(RespError::new(format!("TRYAGAIN {BudgetFull}, or use SCAN")));
            }
        }
    }
    Ok(RespReply::Array(keys))
}

pub(super) fn count_keys(plan: &mut CommandPlan) -> RespResult<()> {
    let store = plan.server.store.clone();
    let all = plan.key(&Bytes::new())?;
    plan.run_on_database(Box::pin(async move {
        store.replicas.read_shards(|| add_counts(&store, &all)).await
    }))
}

async fn add_counts(store: &StoreNode, all: &ValueKey) -> RespResult {
    let mut count = 0;
    for shard in store.values.shards_of_prefix(all)? {
        let request = ShardScan::new(shard, all.clone());
        count += store.values.scan_shard(request).await?.count;
    }
    Ok(RespReply::Integer(count.cast_signed()))
}

pub(super) fn flush(session: &mut RespSession, is_all: bool, options: &[Bytes]) -> RespResult<()> {
    let caller = session.describe_client();
    let plan = &mut session.plan;
    let is_mode = |it: &Bytes| matches!(&it.to_ascii_lowercase()[..], b"sync" | b"async");
    if options.len() > 1 || !options.iter().all(is_mode) {
        return Err(RespError::SYNTAX);
    }
    let namespaces = if is_all {
        (0..RESP_DATABASES).map(namespace_of_database).collect()
    } else {
        vec![namespace_of_database(plan.database.into())]
    };
    let text = if is_all {
        "FLUSHALL: empty all databases".to_owned()
    } else {
        format!("FLUSHDB: empty database {}", plan.database)
    };
    let store = plan.server.store.clone();
    plan.run_on_database(Box::pin(async move {
        let flushed = store.values.flush(&namespaces).await;
        let error = flushed.as_ref().err().map(ToString::to_string).unwrap_or_default();
        store.history.record(NewEvent { error, ..EventKind::Flush.event(text).by(caller) });
        flushed?;
        Ok(RespReply::OK)
    }))
}
