//! Publishes the events of deleted and expired keys, as `notify-keyspace-events` asks.
//!
//! While a node has a subscriber for such events, it follows the removals in all shards, and publishes
//! them to its own subscribers. The setting is a value of the store, so it holds for all nodes.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use switchboard_api::v1::{
    ValueRef, ValueWrite, WatchValuesRequest, WatchValuesResponse, watch_values_response::Change,
};
use switchboard_redis::RespError;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{
    channels::{Channels, KeyEventTask, NameKind},
    glob,
    results::RespResult,
    server::{RespServer, namespace_of_database},
};
use crate::{
    limits::{RESP_DATABASES, RETRY_AFTER, VALUE_CHANGES_MAX},
    store_node::StoreNode,
};

pub(super) const SETTING: &str = "notify-keyspace-events";
/// All channels of events begin with this.
const CHANNEL_START: &[u8] = b"__key";
/// The letters of the setting, in the order in which Redis shows them. `l`, `z`, `t`, `d` and `e` stand
/// for types and for evictions, which never occur here.
const LETTERS: &[u8] = b"AglzxetdKE";

fn name_of_setting() -> ValueRef {
    ValueRef { namespace: Bytes::from_static(b"redis-settings"), ..ValueRef::new(SETTING) }
}

pub(super) async fn read_setting(store: &StoreNode) -> Result<Bytes, Status> {
    Ok(store.values.get_value(name_of_setting()).await?.map(|it| it.data).unwrap_or_default())
}

pub(super) fn write_setting(letters: &[u8]) -> RespResult<ValueWrite> {
    if !letters.iter().all(|letter| LETTERS.contains(letter)) {
        return Err(RespError::new(format!(
            "ERR CONFIG SET failed (possibly related to argument '{SETTING}') - Switchboard has events \
             only for deleted and expired keys: use 'K', 'E', 'g', 'x' or 'A'"
        )));
    }
    let is_shown = |letter: &&u8| {
        letters.contains(letter) && (letter.is_ascii_uppercase() || !letters.contains(&b'A'))
    };
    Ok(ValueWrite::put(name_of_setting(), Vec::from_iter(LETTERS.iter().filter(is_shown).copied())))
}

/// Whether a subscription may get events.
pub(super) fn may_match(kind: NameKind, name: &[u8]) -> bool {
    let literal = &name[..glob::literal_prefix_len(name)];
    name.starts_with(CHANNEL_START)
        || (matches!(kind, NameKind::Pattern) && CHANNEL_START.starts_with(literal))
}

/// Starts the task, unless it runs.
pub(super) fn follow(server: &RespServer) -> Arc<KeyEventTask> {
    let mut running = server.channels.key_events.lock();
    if let Some(task) = running.upgrade() {
        return task;
    }
    let (store, channels) = (server.store.clone(), server.channels.clone());
    let (has_started, stop) = (CancellationToken::new(), store.shutdown.token().child_token());
    let task = Arc::new(KeyEventTask {
        has_started: has_started.clone(),
        _stop: stop.clone().drop_guard(),
    });
    *running = Arc::downgrade(&task);
    server.store.shutdown.spawn(stop.run_until_cancelled_owned(async move {
        loop {
            let ended = publish_removals(&store, &channels, &has_started).await;
            tracing::debug!(?ended, "events of keys are interrupted");
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }));
    task
}

async fn publish_removals(
    store: &StoreNode,
    channels: &Channels,
    has_started: &CancellationToken,
) -> Result<(), Status> {
    let request = WatchValuesRequest { all_removals: true, ..Default::default() };
    let all_shards = || store.values.shards_of_prefix(&ValueRef::default());
    let mut removals =
        store.watches.watch_shards(request, all_shards).await?.ready_chunks(VALUE_CHANGES_MAX);
    has_started.cancel();
    let databases = Vec::from_iter((0..RESP_DATABASES).map(namespace_of_database));
    let mut letters = Bytes::new();
    while let Some(mut chunk) = removals.next().await {
        // Read after the removals, so a setting holds for each removal that followed it. The watch
        // would overflow if it were not read meanwhile.
        let mut read = std::pin::pin!(read_setting(store));
        let mut later = Vec::new();
        letters = loop {
            tokio::select! {
                biased;
                read = &mut read => break read.unwrap_or(letters),
                Some(more) = removals.next() => later.extend(more),
            }
        };
        chunk.append(&mut later);
        for removal in chunk {
            let removal = removal?;
            if let Some(database) = databases.iter().position(|it| *it == removal.namespace) {
                publish_removal(channels, &letters, database, &removal);
            }
        }
    }
    Ok(())
}

fn publish_removal(
    channels: &Channels,
    letters: &[u8],
    database: usize,
    removal: &WatchValuesResponse,
) {
    let (event, letter, key) = match (removal.change(), &removal.value) {
        (Change::Deleted, Some(value)) => ("del", b'g', &value.key),
        (Change::Expired, Some(value)) => ("expired", b'x', &value.key),
        _ => return,
    };
    if !letters.contains(&letter) && !letters.contains(&b'A') {
        return;
    }
    if letters.contains(&b'K') {
        let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
        channels.deliver(&channel, event.as_bytes());
    }
    if letters.contains(&b'E') {
        channels.deliver(format!("__keyevent@{database}__:{event}").as_bytes(), key);
    }
}
