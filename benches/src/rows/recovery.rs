//! C3: recovery after a restart, with all files in the page cache.
//!
//! - *log*: `Log::open` on a 1 GiB log with 256-byte entries.
//! - *replay*: `Shard::open` without a checkpoint, so it reads, checks and applies every message in
//!   the log. The log is already open. The embedded store never replays more than 64 MiB.
//! - *checkpoint*: `Shard::open` on a checkpoint with 10 million sessions, in a new process.
//! - *start*: the time from the start of a process until it has opened a store with a million
//!   sessions and a million messages. The store was killed and had written a checkpoint after every
//!   64 MiB of log. The peer is Redis with the same sessions as keys and the same messages in
//!   streams, in a rewritten append-only file. Redis is timed until it answers `PING`.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use switchboard_engine::fs::RealFiles;
use switchboard_engine::limits::STORE_CHECKPOINT_BYTES;
use switchboard_engine::log::{Log, LogOptions, Record};
use switchboard_engine::{Command, EntryPayload, LogId, Options, Rules, Store};

use crate::entry::{ReportEntry, cost};
use crate::measure::{median, timed};
use crate::peers::PeerOutcome;
use crate::peers::redis::RedisServer;
use crate::probe;
use crate::run::BenchRun;
use crate::workload::{
    BODY_BYTES, GROUP, ShardDriver, claim, message, open_shard, open_shard_log, reopen_shard, user,
};

const LOG_BYTES: u64 = 1 << 30;
/// Entries per append while the log is written.
const LOG_BATCH: u64 = 512;
const CHECKPOINT_SESSIONS: u64 = 10_000_000;
/// The store holds this many sessions and this many messages.
const STORE_SESSIONS: u64 = 1_000_000;
const MESSAGES_PER_MAILBOX: u64 = 10;
/// Number of measurements. The median is reported, because a CPU in a power-saving state slows down
/// the first measurement.
const REPETITIONS: usize = 3;
/// Commands per call while data is prepared.
const BATCH_COMMANDS: u64 = 2_000;

/// A prepared shard or store.
#[derive(Serialize, Deserialize)]
pub(super) struct PreparedData {
    dir: PathBuf,
    sessions: u64,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let log_bytes = run.scaled(LOG_BYTES);
    let many_sessions = run.scaled(CHECKPOINT_SESSIONS);
    let sessions = run.scaled(STORE_SESSIONS);
    run.print_progress(format_args!("C3: opening a log of {log_bytes} bytes"));
    let log = measure_log(run, log_bytes)?;
    run.print_progress(format_args!("C3: replay of {log_bytes} bytes"));
    let replay = measure_replay(run, log_bytes)?;
    run.print_progress(format_args!("C3: checkpoint of {many_sessions} sessions"));
    let checkpoint = measure_checkpoint(run, many_sessions)?;
    run.print_progress(format_args!("C3: store with {sessions} sessions and messages"));
    let start = measure_start(run, sessions)?;
    run.print_progress("C3: Redis");
    let redis = PeerOutcome::of_redis("rewritten AOF", measure_redis(run, sessions));
    Ok(vec![
        cost("C3.log", format!("open a log of {log_bytes} bytes"), log, "s").limit("0.18 s"),
        cost("C3.replay", format!("replay {log_bytes} bytes"), replay, "s"),
        cost("C3.checkpoint", format!("load {many_sessions} sessions"), checkpoint, "s")
            .limit("0.08 s"),
        cost("C3.start", format!("start with {sessions} sessions and messages"), start, "s")
            .peer(&redis, |seconds| *seconds)
            .target_peer_divided_by(6.0),
    ])
}

/// Calls `measure` `REPETITIONS` times, and returns the median.
fn measure_median(mut measure: impl FnMut() -> Result<f64>) -> Result<f64> {
    let mut samples = (0..REPETITIONS).map(|_| measure()).collect::<Result<Vec<_>>>()?;
    Ok(median(&mut samples))
}

fn measure_log(run: &BenchRun, bytes: u64) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let open = || Log::open(Arc::new(RealFiles), scratch.path(), LogOptions::default());
    let log = open()?;
    let mut next_index = 1;
    while log.retained_bytes(GROUP) < bytes {
        let record = |index| Record::Entry {
            group: GROUP,
            log_id: LogId::new(1, index),
            payload: EntryPayload::Commands(Bytes::from(vec![1; BODY_BYTES])),
        };
        log.append_wait((next_index..next_index + LOG_BATCH).map(record).collect())?;
        next_index += LOG_BATCH;
    }
    let state = log.group_state(GROUP);
    drop(log);
    measure_median(|| {
        let (log, seconds) = timed(|| Ok(open()?))?;
        ensure!(log.group_state(GROUP) == state, "the log changed while it was closed");
        Ok(seconds)
    })
}

fn measure_replay(run: &BenchRun, bytes: u64) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let mut driver = ShardDriver::new(scratch.path(), Rules::default(), true)?;
    let mut messages = 0;
    while retained_bytes(&driver) < bytes {
        let batch = messages..messages + BATCH_COMMANDS;
        messages = batch.end;
        driver.apply(batch.map(enqueue_command))?;
    }
    drop(driver);
    measure_median(|| {
        let log = open_shard_log(scratch.path())?;
        let (shard, seconds) = timed(|| open_shard(log, scratch.path()))?;
        let replayed = shard.stats().messages;
        ensure!(replayed == messages, "the replay restored {replayed} of {messages} messages");
        Ok(seconds)
    })
}

fn retained_bytes(driver: &ShardDriver) -> u64 {
    driver.log().map_or(u64::MAX, |log| log.retained_bytes(GROUP))
}

fn enqueue_command(n: u64) -> Command {
    Command::Enqueue(message(n, n / MESSAGES_PER_MAILBOX))
}

fn measure_checkpoint(run: &BenchRun, sessions: u64) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let data = PreparedData { dir: scratch.path().to_owned(), sessions };
    probe::run::<_, Value>("checkpoint-write", &data)?;
    measure_median(|| probe::run("checkpoint-load", &data))
}

pub(super) fn write_checkpoint(data: &PreparedData) -> Result<()> {
    let mut driver = ShardDriver::new(&data.dir, Rules::default(), false)?;
    driver.apply((0..data.sessions).map(claim))?;
    driver.checkpoint()
}

pub(super) fn load_checkpoint(data: &PreparedData) -> Result<f64> {
    let (shard, seconds) = timed(|| reopen_shard(&data.dir))?;
    let loaded = shard.stats().sessions;
    ensure!(loaded == data.sessions, "the checkpoint has {loaded} of {} sessions", data.sessions);
    Ok(seconds)
}

fn measure_start(run: &BenchRun, sessions: u64) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let data = PreparedData { dir: scratch.path().to_owned(), sessions };
    probe::run::<_, Value>("store-prepare", &data)?;
    measure_median(|| {
        let started = Instant::now();
        let mut process = probe::command("store-start", &data)?.stdout(Stdio::piped()).spawn()?;
        let output = process.stdout.take().context("the probe has no output")?;
        // The pipe is kept open until the process has exited, because the process prints another
        // line after this one.
        let mut output = BufReader::new(output);
        output.read_line(&mut String::new())?;
        let seconds = started.elapsed().as_secs_f64();
        let status = process.wait()?;
        ensure!(status.success(), "probe store-start failed with {status}");
        Ok(seconds)
    })
}

/// Applies claims and messages, and writes checkpoints like the embedded store.
pub(super) fn prepare_store(data: &PreparedData) -> Result<()> {
    let mut driver = ShardDriver::new(&data.dir, Rules::default(), true)?;
    for first in (0..data.sessions).step_by(BATCH_COMMANDS as usize) {
        let batch = first..(first + BATCH_COMMANDS).min(data.sessions);
        let messages = batch.clone().map(enqueue_command);
        driver.apply(batch.map(claim).chain(messages))?;
        if retained_bytes(&driver) >= STORE_CHECKPOINT_BYTES {
            driver.checkpoint()?;
        }
    }
    Ok(())
}

/// Opens the store, and then prints a line that the parent process waits for.
pub(super) fn start_store(data: &PreparedData) -> Result<()> {
    let store = Store::open(&data.dir, Options::default())?;
    println!("ready");
    let stats = store.stats();
    let is_complete = stats.sessions == data.sessions && stats.messages == data.sessions;
    ensure!(is_complete, "the store does not have all sessions and messages: {stats:?}");
    Ok(())
}

pub(super) const REDIS_OPTIONS: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];

fn measure_redis(run: &BenchRun, sessions: u64) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let server = RedisServer::start(scratch.path(), REDIS_OPTIONS)?;
    fill_redis(&server, sessions)?;
    drop(server);
    measure_median(|| Ok(timed(|| RedisServer::start(scratch.path(), REDIS_OPTIONS))?.1))
}

fn fill_redis(server: &RedisServer, sessions: u64) -> Result<()> {
    let mut client = server.connect()?;
    client.run_batches(sessions, |client, n| {
        client.push(&[b"SET", &user(n), &[b'v'; 48], b"EX", b"86400"])?;
        client.push_message(n / MESSAGES_PER_MAILBOX)
    })?;
    client.call(&[b"BGREWRITEAOF"])?;
    server.wait_for_rewrite(&mut client)
}
