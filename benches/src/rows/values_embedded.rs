//! C19: puts and gets of random keys in one process. A million keys have 256 bytes and an expiry each.
//!
//! The peers are fjall and redb, as `peers/embedded_values.rs` configures them. The target holds against
//! each. Gets do not depend on the durability, so they are measured once. Growth compares with a tenth
//! of the keys. Last, all keys expire within one second, while a thread puts and gets another key. Its
//! puts free the expired values.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use switchboard_engine::{Durability, Expiry, ManualClock, Options, Store};

use crate::callers::measure_threads;
use crate::entry::{ReportEntry, cost, load};
use crate::measure::{Throughput, percentile};
use crate::peers::PeerOutcome;
use crate::peers::bare_writer::BareWriter;
use crate::peers::value_store::{ExpiringStore, VALUE};
use crate::probe;
use crate::run::BenchRun;
use crate::workload::{STAMP_MS, user};

const KEYS: u64 = 1_000_000;
/// Each commit of random keys makes redb write most of its tree again.
const FILL_BATCHES: u64 = 4;
const SECONDS: u64 = 2;
/// Puts and bare writes take turns, this many at a time, because the speed of a disk varies.
const WRITES_PER_TURN: u64 = 50;
/// Long enough to include checkpoints and compactions.
const MAPPED_SECONDS: u64 = 5;
const TIMED_ONE_IN: u64 = 31;
const SYNCED_PUTS: u64 = 10_000;
const THREADS: u64 = 32;
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The id, the description and the target of each load.
const LOADS: [(&str, &str, Option<f64>); 4] = [
    ("get", "gets, one thread", Some(4.0)),
    ("mapped", "puts that return before the sync, one thread", Some(3.0)),
    ("synced", "synced puts, one thread", None),
    ("threads", "synced puts, 32 threads", None),
];

/// In the order of [`LOADS`].
type LoadFigures = [Throughput; LOADS.len()];

/// Arguments of the probe.
#[derive(Serialize, Deserialize)]
pub(super) struct EmbeddedRun {
    dir: PathBuf,
    is_quick: bool,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let arguments = EmbeddedRun { dir: run.dir().into(), is_quick: run.is_quick() };
    probe::run_embedded("values-embedded", &arguments)
}

pub(super) fn run_probe(arguments: &EmbeddedRun) -> Result<Vec<ReportEntry>> {
    let run = BenchRun::new(arguments.dir.clone(), arguments.is_quick)?;
    measure_million(&run)
}

fn measure_million(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let keys = run.scaled(KEYS);
    let few = measure_store::<Store>(run, keys / 10)?;
    let own = measure_store::<Store>(run, keys)?;
    let growth = vec![
        ReportEntry::tenfold_growth("C19.growth.get", "get", few[0], own[0]),
        ReportEntry::tenfold_growth("C19.growth.mapped", "mapped put", few[1], own[1]),
        ReportEntry::tenfold_growth("C19.growth.synced", "synced put", few[3], own[3]),
        compare_with_bare_sync(run)?,
    ];
    let expiry = measure_expiry(run, keys)?;
    Ok([compare_with_peers(run, keys, &own), growth, expiry].concat())
}

fn compare_with_peers(run: &BenchRun, keys: u64, own: &LoadFigures) -> Vec<ReportEntry> {
    let [fjall, redb] = measure_peers(run, keys);
    let peers = [PeerOutcome::new("fjall", fjall), PeerOutcome::new("redb", redb)];
    let mut entries = Vec::new();
    for (index, (id, description, times)) in LOADS.into_iter().enumerate() {
        for peer in &peers {
            let mut entry = load(&format!("C19.{id}.{}", peer.name), description, own[index]);
            entry.peer_load = peer.figures.as_ref().ok().map(|loads| loads[index]);
            let entry = entry.peer(peer, |loads| loads[index].per_second);
            entries.push(if let Some(times) = times {
                entry.target_times_peer(times)
            } else {
                entry
            });
        }
    }
    entries
}

/// Puts and bare writes take turns. The bare writes bypass the page cache if they can, as the log's do.
fn compare_with_bare_sync(run: &BenchRun) -> Result<ReportEntry> {
    let scratch = run.scratch_dir()?;
    let store = Store::open(scratch.path().join("store"), Options::default())?;
    let mut bare = BareWriter::new(scratch.path(), true)
        .or_else(|_| BareWriter::new(&scratch.path().join("store"), false))?;
    let mut puts = Vec::new();
    while (puts.len() as u64) < run.scaled(SYNCED_PUTS) {
        bare.write(WRITES_PER_TURN)?;
        for _ in 0..WRITES_PER_TURN {
            let key = puts.len() as u64;
            let started = Instant::now();
            store.put_values(key..key + 1)?;
            puts.push(started.elapsed());
        }
    }
    let [put, bare] =
        [puts, bare.latencies].map(|mut it| percentile(&mut it, 0.5).as_secs_f64() * 1e6);
    let entry = cost("C19.bare", "a synced put, p50", put, "us");
    Ok(entry.baseline("bare write and sync of 4 KiB", bare).target_times_peer(1.15))
}

#[cfg(feature = "peers")]
fn measure_peers(run: &BenchRun, keys: u64) -> [Result<LoadFigures>; 2] {
    use crate::peers::embedded_values::{FjallValues, RedbValues};
    [measure_store::<FjallValues>(run, keys), measure_store::<RedbValues>(run, keys)]
}

#[cfg(not(feature = "peers"))]
fn measure_peers(_: &BenchRun, _: u64) -> [Result<LoadFigures>; 2] {
    std::array::from_fn(|_| Err(crate::peers::NotInstalled.into()))
}

fn measure_store<S: ExpiringStore>(run: &BenchRun, keys: u64) -> Result<LoadFigures> {
    let [short, long] =
        [SECONDS, MAPPED_SECONDS].map(|it| Duration::from_secs(run.scaled_seconds(it)));
    let put = |store: &S, number: u64| store.put_values(number % keys..number % keys + 1);
    let get = |store: &S, number: u64| {
        ensure!(store.read_value(number % keys)? == VALUE.last().copied(), "a value is missing");
        Ok(())
    };
    let scratch = run.scratch_dir()?;
    let store = S::open_in(scratch.path(), Durability::Mapped)?;
    for batch in 0..FILL_BATCHES {
        store.put_values(keys * batch / FILL_BATCHES..keys * (batch + 1) / FILL_BATCHES)?;
    }
    // Fills the caches.
    (0..keys).try_for_each(|key| get(&store, key))?;
    let gets = measure_threads(1, TIMED_ONE_IN, short, |number| get(&store, number))?;
    let mapped = measure_threads(1, TIMED_ONE_IN, long, |number| put(&store, number))?;
    drop(store);
    let store = S::open_in(scratch.path(), Durability::Synced)?;
    let synced = |threads, duration| measure_threads(threads, 1, duration, |it| put(&store, it));
    // Warm-up, which also syncs what the earlier puts have left.
    synced(1, short / 4)?;
    Ok([gets, mapped, synced(1, short)?, synced(THREADS, short)?])
}

/// The store's clock stands still while the store is filled.
fn measure_expiry(run: &BenchRun, keys: u64) -> Result<Vec<ReportEntry>> {
    run.print_progress("C19: expiry");
    let scratch = run.scratch_dir()?;
    let clock = Arc::new(ManualClock::at_unix_ms(STAMP_MS));
    let options = Options { clock: clock.clone(), ..Options::default() };
    let store = Store::open_with(scratch.path(), options, Durability::Mapped)?;
    for key in 0..keys {
        store.put(user(key), VALUE, Expiry::AfterMs(1 + key % 1_000))?;
    }
    store.checkpoint()?;
    let time_calls = || {
        let started = Instant::now();
        store.put("other", VALUE, Expiry::Never)?;
        ensure!(store.get("other")?.is_some(), "a value is missing");
        Ok(started.elapsed())
    };
    let mut calm = (0..keys / 10).map(|_| time_calls()).collect::<Result<Vec<_>>>()?;
    let started = Instant::now();
    let mut during = Vec::new();
    while store.value_stats().values > 1 {
        ensure!(
            started.elapsed() < EXPIRY_TIMEOUT,
            "expired values remain after {EXPIRY_TIMEOUT:?}"
        );
        clock.set_unix_ms(STAMP_MS + started.elapsed().as_millis() as u64);
        during.push(time_calls()?);
    }
    let seconds = started.elapsed().as_secs_f64();
    let mut entries =
        vec![cost("C19.expiry.freed", "time until all expired keys are freed", seconds, "s")];
    for (name, quantile) in [("p99", 0.99), ("max", 1.0)] {
        let [during, calm] =
            [&mut during, &mut calm].map(|it| percentile(it, quantile).as_secs_f64() * 1e3);
        let description = format!("a put and a get while all other keys expire, {name}");
        let entry = cost(&format!("C19.expiry.{name}"), description, during, "ms");
        entries.push(entry.baseline("before the expiry", calm));
    }
    Ok(entries)
}
