//! C22: what an embedded store takes for a million and for ten million sessions. Each has a random key of
//! 32 bytes, a value of 100 bytes and a lifetime.
//!
//! One process fills a mapped store, and closes it. The next opens it as it was left, and takes a
//! checkpoint. A third opens that checkpoint. The peer is Redis with the same keys in a rewritten
//! append-only file, timed until it answers `PING`. All files are in the page cache.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use switchboard_engine::{Durability, Options, Store};

use crate::entry::{ReportEntry, cost};
use crate::measure::{anonymous_bytes, own_anonymous_bytes, percentile, timed};
use crate::peers::PeerOutcome;
use crate::peers::redis::RedisServer;
use crate::peers::value_store::TTL;
use crate::probe;
use crate::run::BenchRun;
use crate::workload::{mix, user};

const REDIS_OPTIONS: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
const VALUE: [u8; 100] = [b'v'; 100];
const SESSION_BYTES: f64 = 132.0;
const SCANS: u64 = 20_000;
/// Lets the background work of the store end.
const SETTLE_TIME: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub(super) struct SessionStore {
    dir: PathBuf,
    keys: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct FillFigures {
    empty_mib: f64,
    overhead_bytes: f64,
    scan_us: f64,
    close_seconds: f64,
}

fn session_key(number: u64) -> String {
    format!("{:032x}", u128::from_be_bytes(user(number)))
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let mut entries = Vec::new();
    for (id, keys) in [("1M", run.scaled(1_000_000)), ("10M", run.scaled(10_000_000))] {
        run.print_progress(format_args!("C22: {keys} sessions"));
        let scratch = run.scratch_dir()?;
        let store = SessionStore { dir: scratch.path().to_owned(), keys };
        let filled: FillFigures = probe::run_embedded("sessions-fill", &store)?;
        let with_log: f64 = probe::run_embedded("sessions-open", &store)?;
        let without_log: f64 = probe::run_embedded("sessions-open", &store)?;
        drop(scratch);
        let redis = PeerOutcome::of_redis("rewritten AOF", measure_redis(run, keys));
        let figure = |name, what, value, unit| {
            cost(&format!("C22.{name}.{id}"), format!("{keys} sessions: {what}"), value, unit)
        };
        entries.extend([
            figure("memory", "memory beyond key and value", filled.overhead_bytes, "B")
                .peer(&redis, |(overhead_bytes, _)| *overhead_bytes)
                .target(88.0),
            figure("open", "open after a checkpoint", without_log, "s")
                .peer(&redis, |(_, open_seconds)| *open_seconds)
                .target_peer_divided_by(2.0),
            figure("replay", "open as the puts have left it", with_log, "s")
                .peer(&redis, |(_, open_seconds)| *open_seconds)
                .target_peer_divided_by(2.0),
            figure("close", "close", filled.close_seconds, "s").target(1.0),
            figure("scan", "a scan for one key, p50", filled.scan_us, "us").target(20.0),
        ]);
        if id == "1M" {
            entries.push(
                cost("C22.empty", "disk of an empty store", filled.empty_mib, "MiB").target(8.0),
            );
        }
    }
    Ok(entries)
}

pub(super) fn fill(SessionStore { dir, keys }: &SessionStore) -> Result<FillFigures> {
    let store = Store::open_with(dir, Options::default(), Durability::Mapped)?;
    std::thread::sleep(SETTLE_TIME);
    let empty_bytes = store.usage()?.disk_bytes;
    let before = own_anonymous_bytes()?;
    (0..*keys).try_for_each(|number| store.put(session_key(number), VALUE, TTL).map(drop))?;
    std::thread::sleep(SETTLE_TIME);
    let overhead_bytes = (own_anonymous_bytes()? - before) as f64 / *keys as f64 - SESSION_BYTES;
    let time_scan = |number| {
        let key = session_key(mix(number) % keys);
        let started = Instant::now();
        ensure!(store.values().scan(key, None, 1)?.len() == 1, "a value is missing");
        Ok(started.elapsed())
    };
    let mut scans = (0..SCANS).map(time_scan).collect::<Result<Vec<_>>>()?;
    Ok(FillFigures {
        empty_mib: empty_bytes as f64 / f64::from(1 << 20),
        overhead_bytes,
        scan_us: percentile(&mut scans, 0.5).as_secs_f64() * 1e6,
        close_seconds: timed(|| Ok(store.close()?))?.1,
    })
}

pub(super) fn open(SessionStore { dir, keys }: &SessionStore) -> Result<f64> {
    let (store, seconds) = timed(|| Ok(Store::open(dir, Options::default())?))?;
    ensure!(store.values().count()? == *keys, "values are missing");
    store.checkpoint()?;
    Ok(seconds)
}

/// Returns the memory beyond key and value, and the seconds of a start.
fn measure_redis(run: &BenchRun, keys: u64) -> Result<(f64, f64)> {
    let scratch = run.scratch_dir()?;
    let server = RedisServer::start(scratch.path(), REDIS_OPTIONS)?;
    let mut client = server.connect()?;
    let before = anonymous_bytes(server.pid())?;
    client.run_batches(keys, |client, number| {
        client.push(&[b"SET", session_key(number).as_bytes(), &VALUE, b"EX", b"86400"])
    })?;
    let bytes = (anonymous_bytes(server.pid())? - before) as f64 / keys as f64;
    client.call(&[b"BGREWRITEAOF"])?;
    server.wait_for_rewrite(&mut client)?;
    drop(server);
    Ok((bytes - SESSION_BYTES, timed(|| RedisServer::start(scratch.path(), REDIS_OPTIONS))?.1))
}
