//! Publishes the events of deleted and expired keys, as `notify-keyspace-events` asks.
//!
//! While a node has a subscriber for such events, it follows the removals in all shards, and publishes
//! them to its own subscribers. The setting is a value of the store, so it holds for all nodes.
//!
//! If the node loses track of the removals, it closes the connections of these subscribers.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::StreamExt as _;
use switchboard_engine::{
    Expiry, ValueChange,
    internal::{ValueKey, ValueOperation, WriteValue},
};
use switchboard_node::{ChangedValue, StoreNode, ValueResult, WatchFilter};
use tokio_util::sync::CancellationToken;

use crate::{
    RespError, glob,
    limits::{RESP_DATABASES, RETRY_AFTER, VALUE_CHANGES_MAX},
    results::RespResult,
    server::{
        RespServer,
        channels::{Channels, KEY_EVENT_PREFIX, KeyEventTask, NameKind},
        namespace_of_database,
    },
};

/// The name of the setting for the events of keys, and the key of its value.
pub const SETTING: &str = "notify-keyspace-events";
/// The Redis port keeps its settings as values in this namespace.
pub const SETTINGS_NAMESPACE: &str = "redis-settings";
/// The letters of the setting, in the order in which Redis shows them. `l`, `z`, `t`, `d` and `e` stand
/// for the events of types and of evictions, which never occur here.
const LETTERS: &[u8] = b"AglzxetdKE";
/// While keys only expire, their events may follow a setting that was read this long ago.
const EXPIRY_SETTING_AGE_MAX: Duration = Duration::from_millis(100);

fn name_of_setting() -> ValueResult<ValueKey> {
    Ok(ValueKey::new(&[], SETTINGS_NAMESPACE.as_bytes(), SETTING.as_bytes())?)
}

pub(crate) async fn read_setting(store: &StoreNode) -> ValueResult<Bytes> {
    Ok(store.values.get_value(&name_of_setting()?).await?.map(|it| it.data).unwrap_or_default())
}

pub(crate) fn write_setting(letters: &[u8]) -> RespResult<WriteValue> {
    if !letters.iter().all(|letter| LETTERS.contains(letter)) {
        return Err(RespError::new(format!(
            "ERR CONFIG SET failed (possibly related to argument '{SETTING}') - Switchboard has events \
             only for deleted and expired keys: use 'K', 'E', 'g', 'x' or 'A'"
        )));
    }
    let shown = Bytes::from(normalize_letters(&String::from_utf8_lossy(letters)));
    Ok(WriteValue::new(name_of_setting()?, ValueOperation::Put(shown), Expiry::Never))
}

/// Returns the accepted letters as `CONFIG SET` stores them: `A` replaces those in lower case.
#[must_use]
pub fn normalize_letters(letters: &str) -> String {
    let accepted = LETTERS.iter().copied().map(char::from);
    let present = accepted.filter(|letter| letters.contains(*letter));
    present.filter(|letter| letter.is_ascii_uppercase() || !letters.contains('A')).collect()
}

/// Whether a subscription may get events.
pub(crate) fn may_match(kind: NameKind, name: &[u8]) -> bool {
    let literal = &name[..glob::literal_prefix_len(name)];
    match kind {
        NameKind::Channel => name.starts_with(KEY_EVENT_PREFIX),
        NameKind::Pattern => {
            name.starts_with(KEY_EVENT_PREFIX) || KEY_EVENT_PREFIX.starts_with(literal)
        }
        NameKind::ShardChannel => false,
    }
}

/// Starts the task, unless it runs.
pub(crate) fn follow(server: &RespServer) -> Arc<KeyEventTask> {
    let mut running = server.channels.key_events.lock();
    if let Some(task) = running.upgrade() {
        return task;
    }
    let store = server.store.clone();
    let channels = server.channels.clone();
    let has_started = CancellationToken::new();
    let stop = store.shutdown.token().child_token();
    let task = Arc::new(KeyEventTask {
        has_started: has_started.clone(),
        budget: store.replicas.raft().log().budget().clone(),
        _stop: stop.clone().drop_guard(),
    });
    *running = Arc::downgrade(&task);
    let tasks = store.shutdown.background().until(&stop);
    let state = (store, channels, has_started, Bytes::new());
    tasks.start_borrowing("key_events", state, |(store, channels, has_started, letters)| {
        Box::pin(publish_until_gap(store, channels, has_started, letters))
    });
    task
}

/// Closes the subscribers once they may have missed an event, also after a panic.
async fn publish_until_gap(
    store: &StoreNode,
    channels: &Channels,
    has_started: &CancellationToken,
    letters: &mut Bytes,
) {
    let has_gap = |letters: &Bytes| has_started.is_cancelled() && !letters.is_empty();
    while !has_gap(letters) {
        let ended = publish_removals(store, channels, has_started, letters).await;
        tracing::debug!(?ended, "events of keys are interrupted");
        if !has_gap(letters) {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
    // The next subscriber starts a new task, and waits until that follows the removals.
    *channels.key_events.lock() = Weak::new();
    channels.close_subscribers(|kind, name, _| may_match(kind, name));
}

/// Keeps `letters` at the setting as it was last read.
async fn publish_removals(
    store: &StoreNode,
    channels: &Channels,
    has_started: &CancellationToken,
    letters: &mut Bytes,
) -> ValueResult<()> {
    *letters = read_setting(store).await.unwrap_or(letters.clone());
    let removals = store.values.watch_values(None, WatchFilter::Removals, Vec::new()).await?;
    let mut removals = removals.ready_chunks(VALUE_CHANGES_MAX);
    has_started.cancel();
    let databases = Vec::from_iter((0..RESP_DATABASES).map(namespace_of_database));

    // The time of the last read, while only expiries have come with it and after it.
    let mut read_for_expiries_at: Option<Instant> = None;
    while let Some(mut chunk) = removals.next().await {
        if !are_all_expiries(&chunk) {
            read_for_expiries_at = None;
        }
        // Each read counts as a client's load, and many would slow down a backlog of expiries.
        if read_for_expiries_at.is_none_or(|at| at.elapsed() >= EXPIRY_SETTING_AGE_MAX) {
            // Read after the removals, so a setting holds for each removal that followed it. The
            // removals that come meanwhile share the read.
            let mut read = std::pin::pin!(read_setting(store));
            *letters = loop {
                tokio::select! {
                    biased;
                    read = &mut read => break read.unwrap_or(letters.clone()),
                    Some(more) = removals.next(), if chunk.len() < VALUE_CHANGES_MAX => chunk.extend(more),
                }
            };
            read_for_expiries_at = are_all_expiries(&chunk).then(Instant::now);
        }
        for removal in chunk {
            let removal = removal?;
            if let Some(database) = databases.iter().position(|it| *it == removal.namespace) {
                publish_removal(channels, letters, database, &removal);
            }
        }
    }
    Ok(())
}

fn are_all_expiries(removals: &[ValueResult<ChangedValue>]) -> bool {
    removals.iter().flatten().all(|removal| removal.change == ValueChange::Expired)
}

fn publish_removal(channels: &Channels, letters: &[u8], database: usize, removal: &ChangedValue) {
    let key = &removal.value.key;
    let (event, letter) = match removal.change {
        ValueChange::Deleted => ("del", b'g'),
        ValueChange::Expired => ("expired", b'x'),
        _ => return,
    };
    if !letters.contains(&letter) && !letters.contains(&b'A') {
        return;
    }
    if letters.contains(&b'K') {
        let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
        channels.deliver(NameKind::Channel, &channel, event.as_bytes());
    }
    if letters.contains(&b'E') {
        let channel = format!("__keyevent@{database}__:{event}");
        channels.deliver(NameKind::Channel, channel.as_bytes(), key);
    }
}
