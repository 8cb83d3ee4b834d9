//! Calls that overlap, or whose futures are dropped.

use std::{cell::Cell, pin::pin, time::Duration};

use futures::{
    FutureExt as _,
    future::{join_all, try_join_all},
};
use switchboard_replicated::{AsyncValues, Batch, Expiry, Value, ValueChange};
use tokio::task::yield_now;

use super::Handles;
use crate::copies::{HOUR, read};

fn append(old: Option<&[u8]>) -> Option<Vec<u8>> {
    Some([old.unwrap_or_default(), b"x"].concat())
}

/// Polls a call once, lets other tasks run `pauses` times, and drops it.
async fn abandon(call: impl Future, pauses: usize) {
    let mut call = pin!(call);
    call.as_mut().now_or_never();
    for _ in 0..pauses {
        yield_now().await;
    }
}

pub(super) async fn check_dropped_writes([values, ..]: &Handles) {
    let values = values.of_user("bob");
    let large = "x".repeat(5_000);
    for pauses in [0, 2] {
        abandon(values.put("login", &large, None), pauses).await;
        values.delete("login").await.unwrap();
        assert_eq!(read(&values, "login").await, None);

        abandon(values.apply(Batch::new().put("a", "", None).put("b", "", None)), pauses).await;
        let count = values.count().await.unwrap();
        assert_eq!(values.delete_all().await.unwrap(), count);

        abandon(values.put("login", &large, None), pauses).await;
        let was_seen = read(&values, "login").await.is_some();
        assert_eq!(values.delete("login").await.unwrap(), was_seen);

        abandon(values.update("login", None, |_| Some(&large)), pauses).await;
        abandon(values.get("other"), pauses).await;
        values.update("login", None, |_| Some("last")).await.unwrap();
        assert_eq!(read(&values, "login").await.as_deref(), Some("last"));
        assert_eq!(values.delete_all().await.unwrap(), 1);
    }
}

pub(super) async fn check_sliding_read_beside_writes([writer, reader, _]: &Handles) {
    let read_expiry = async || reader.get("s").await.unwrap().unwrap().info().expires_at_ms();
    for _ in 0..2 {
        writer.put("s", "tea", HOUR).await.unwrap();
        let first_ms = read_expiry().await.unwrap();
        let change = writer.update("s", Expiry::Keep, append);
        tokio::try_join!(change, reader.get_sliding("s", 2 * HOUR)).unwrap();
        assert!(read_expiry().await.unwrap() >= first_ms + 3_600_000);
        assert_eq!(read(reader, "s").await.as_deref(), Some("teax"));

        tokio::try_join!(writer.delete("s"), reader.get_sliding("s", 3 * HOUR)).unwrap();
        assert_eq!(read(reader, "s").await, None, "a renewal does not undo a logout");
    }
}

pub(super) async fn check_sliding_reads_write_rarely([values, ..]: &Handles) {
    let two_weeks = 14 * 24 * HOUR;
    let mut watch = values.watch("rare").await.unwrap();
    values.put("rare", "v", two_weeks).await.unwrap();
    // Asking for a minute more is like asking a minute later.
    for minutes in 1..=100 {
        values
            .get_sliding("rare", two_weeks + Duration::from_mins(minutes))
            .await
            .unwrap()
            .unwrap();
    }
    values.get_sliding("rare", two_weeks + 4 * HOUR).await.unwrap().unwrap();
    values.delete("rare").await.unwrap();
    for change in [ValueChange::Written, ValueChange::Touched, ValueChange::Deleted] {
        assert_eq!(watch.wait().await.unwrap().change, change);
    }
}

pub(super) async fn check_many_updates_of_one_key(handles: &Handles) {
    const UPDATES: usize = 45;
    let attempts = Cell::new(0);
    let change = |old: Option<&[u8]>| {
        attempts.update(|count| count + 1);
        append(old)
    };
    let updates = handles.iter().cycle().map(|values| values.update("list", None, change));
    try_join_all(updates.take(UPDATES)).await.unwrap();
    assert_eq!(handles[0].get("list").await.unwrap().unwrap().len(), UPDATES);
    assert!(attempts.get() <= 4 * UPDATES, "{attempts:?} attempts");
}

pub(super) async fn check_fair_updates(handles: &Handles) {
    const UPDATES: usize = 90;
    let count_own_updates = async |values: &AsyncValues| {
        let mut count = 1;
        while values.update("list", None, append).await.unwrap().unwrap().len() < UPDATES {
            count += 1;
            yield_now().await;
        }
        count
    };
    let counts = join_all(handles.iter().map(count_own_updates)).await;
    println!("three updaters have completed {counts:?}");
    assert!(counts.iter().all(|count| *count >= UPDATES / 6), "{counts:?}");
}

/// Each batch writes the key `a`, and replaces a token whose key is that value.
pub(super) async fn check_scan_beside_batches([writer, reader, _]: &Handles) {
    let writer = writer.of_user("ann");
    let reader = reader.of_user("ann");
    let is_done = Cell::new(false);
    let rotate = async {
        for number in 1..20 {
            let token = [b't', number];
            let mut batch = Batch::new();
            batch.put("a", token, None).delete([b't', number - 1]).put(token, "", None);
            writer.apply(&batch).await.unwrap();
        }
        is_done.set(true);
    };
    let scan = async {
        while !is_done.get() {
            let page = reader.scan("", None, 100).await.unwrap();
            assert!(page.len() != 1, "a part of a batch is missing");
            assert!(page.iter().map(Value::version).is_sorted());
            yield_now().await;
        }
    };
    tokio::join!(rotate, scan);
}

pub(super) async fn check_watch_beside_a_burst([values, other, _]: &Handles) {
    const KEYS: usize = 10_000;
    // The values of a user are in one shard, and one entry removes them all.
    let values = values.of_user("bob");
    let mut watch = other.of_user("bob").watch("").await.unwrap();
    for first in (0..KEYS).step_by(1_000) {
        let mut batch = Batch::new();
        for number in first..first + 1_000 {
            batch.put(number.to_string(), "a session of some length", None);
        }
        values.apply(&batch).await.unwrap();
    }
    assert_eq!(values.delete_all().await.unwrap(), KEYS as u64);
    for change in [ValueChange::Written, ValueChange::Deleted] {
        for _ in 0..KEYS {
            assert_eq!(watch.wait().await.unwrap().change, change);
        }
    }
}
