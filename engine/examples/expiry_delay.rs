//! Measures how late an expiry is reported behind 300,000 others, and what a client feels meanwhile.
//!
//! ```text
//! cargo run --profile dist -p switchboard-engine --example expiry_delay -- [READS/S] [WRITES/S]
//! ```
//! The store is in the system's temporary directory, and syncs each write.

use std::{
    error::Error,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use switchboard_engine::{Batch, Clock as _, Expiry, Options, Store, SystemClock, ValueChange};

const COUNTERS: u64 = 300_000;
const COUNTERS_PER_BATCH: u64 = 100;
/// The counters expire within one second, after this time.
const SET_UP_MS: u64 = 15_000;

/// Calls `call` at a steady rate from `start_ms` on. Returns the sorted times that the calls took.
#[expect(clippy::disallowed_methods, reason = "a client that keeps a rate")]
fn run_client(rate: u32, start_ms: u64, is_done: &AtomicBool, call: impl Fn()) -> Vec<Duration> {
    let mut times = Vec::new();
    let mut due_at = SystemClock.monotonic();
    while rate > 0 && !is_done.load(Ordering::Relaxed) {
        thread::sleep(due_at.saturating_sub(SystemClock.monotonic()));
        due_at += Duration::from_secs(1) / rate;
        let began_at = SystemClock.monotonic();
        call();
        if SystemClock.unix_ms() >= start_ms {
            times.push(SystemClock.monotonic() - began_at);
        }
    }
    times.sort_unstable();
    times
}

fn print_times(name: &str, times: &[Duration]) {
    if let Some(p99) = times.get(times.len() * 99 / 100) {
        println!("{} {name}: p50 {:.1?}, p99 {p99:.1?}", times.len(), times[times.len() / 2]);
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let read_rate = std::env::args().nth(1).map_or(Ok(0), |it| it.parse())?;
    let write_rate = std::env::args().nth(2).map_or(Ok(0), |it| it.parse())?;
    let dir = tempfile::tempdir()?;
    let store = Store::open(&dir, Options::default())?;
    let start_ms = SystemClock.unix_ms() + SET_UP_MS;
    for first in (0..COUNTERS).step_by(COUNTERS_PER_BATCH as usize) {
        let mut batch = Batch::new();
        for number in first..first + COUNTERS_PER_BATCH {
            batch.put(format!("visits:{number}"), "1", Expiry::AtMs(start_ms + number % 1_000));
        }
        store.values().apply(&batch)?;
    }
    let expiry_ms = start_ms + 1_500;
    store.put("session", "ann", Expiry::AtMs(expiry_ms))?;
    if SystemClock.unix_ms() >= start_ms {
        return Err("the disk is too slow: counters have expired during the set-up".into());
    }

    let watch = store.values().watch("session")?;
    let is_done = AtomicBool::new(false);
    let read = || drop(store.get("other").expect("a read"));
    let write = || _ = store.put("other", "v", None).expect("a write");
    thread::scope(|scope| {
        let reads = scope.spawn(|| run_client(read_rate, start_ms, &is_done, read));
        let writes = scope.spawn(|| run_client(write_rate, start_ms, &is_done, write));
        let change = watch.wait(Duration::MAX);
        let delay_ms = SystemClock.unix_ms() - expiry_ms;
        is_done.store(true, Ordering::Relaxed);
        assert!(matches!(change, Ok(Some((ValueChange::Expired, _)))));
        println!("the event came after {delay_ms} ms");
        print_times("reads", &reads.join().expect("the reader"));
        print_times("writes", &writes.join().expect("the writer"));
    });
    Ok(())
}
