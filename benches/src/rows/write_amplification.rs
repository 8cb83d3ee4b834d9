//! C10: bytes written to disk per byte of message bodies, with messages of 256 bytes and at least
//! 64 KiB per sync.
//!
//! A probe applies messages and acks through the log and the shard, as the embedded store does. An
//! entry has 256 messages and 256 acks, and a checkpoint follows after every 64 MiB of log. Each
//! message has its own ack. 95 % of the acks follow soon. The other 5 % follow only after the next
//! checkpoint, which therefore has to copy their messages. Counting starts after a few checkpoints,
//! when the log reuses segments.
//! - *written*: bytes that the engine writes, as counted by [`CountingFiles`], without the zeros
//!   that fill new segments.
//! - *device*: bytes that the disk reports, including file system metadata and writes of other
//!   processes.
//!
//! The peer is Redis (`appendfsync always`) with the same messages. `XDEL` deletes 256 of them at a
//! time. The kernel counts the bytes that Redis writes. Its counter is exact for appends.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use switchboard_engine::{
    Rules,
    internal::{Ack, Command, Reply, limits::STORE_CHECKPOINT_BYTES},
};

use crate::counting_files::CountingFiles;
use crate::entry::{ReportEntry, cost};
use crate::measure::{device_written_bytes, written_bytes};
use crate::peers::PeerOutcome;
use crate::peers::redis::{DURABLE, RedisClient, RedisServer, RedisValue, stream_of};
use crate::probe;
use crate::run::{BenchRun, create_scratch_dir};
use crate::workload::{BODY_BYTES, GROUP, ShardDriver, device, message};

/// Messages per log entry: enough to make the entry larger than 64 KiB.
const BATCH_MESSAGES: u64 = 256;
const USERS: u64 = 1_000_000;
/// A message is normally acknowledged after this many newer messages have been enqueued.
const ACK_DELAY: u64 = 2_000;
/// A late ack comes only after this many newer messages have been enqueued. By then, a checkpoint
/// has copied the message.
const LATE_ACK_DELAY: u64 = 400_000;
/// One in this many messages has a late ack.
const LATE_ACK_INTERVAL: u64 = 20;
const WARM_UP_MESSAGES: u64 = 2_000_000;
const MESSAGES: u64 = 4_000_000;
const REDIS_MESSAGES: u64 = 600_000;
const REDIS_SETUP: &str = "XADD + XDEL, synced";

#[derive(Serialize, Deserialize)]
pub(super) struct WriteArguments {
    dir: PathBuf,
    warm_up_messages: u64,
    messages: u64,
}

/// Bytes written per byte of message bodies.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct WriteFigures {
    /// All bytes, except writes that contain only zeros.
    written: f64,
    /// Bytes in frames of the log.
    frames: f64,
    /// Zeros in new segments.
    zeros: f64,
    /// Bytes written by the disk; `None` if it does not report them.
    device: Option<f64>,
    /// Checkpoints during the measurement.
    checkpoints: u64,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let warm_up_messages = run.scaled(WARM_UP_MESSAGES);
    let messages = run.scaled(MESSAGES);
    run.print_progress(format_args!("C10: {messages} messages"));
    let arguments = WriteArguments { dir: run.dir().to_owned(), warm_up_messages, messages };
    let figures: WriteFigures = probe::run("write-amplification", &arguments)?;
    run.print_progress("C10: Redis");
    let redis = PeerOutcome::of_redis(REDIS_SETUP, measure_redis(run, run.scaled(REDIS_MESSAGES)));
    let written = format!("bytes written per byte of bodies, {} checkpoints", figures.checkpoints);
    let mut entries = vec![
        cost("C10.written", &written, figures.written, "B/B")
            .target(1.6)
            .peer(&redis, |redis| redis.written)
            .limit("1.5: header and id 1.25, acks 0.13, padding 0.06, late acks 0.06"),
        cost("C10.frames", "the part of these bytes in frames of the log", figures.frames, "B/B"),
        cost("C10.zeros", "zeros in new segments, not included", figures.zeros, "B/B"),
    ];
    if let Some(device) = figures.device {
        let device = cost("C10.device", "bytes written by the disk", device, "B/B");
        entries.push(device.peer(&redis, |redis| redis.device.unwrap_or(f64::NAN)));
    }
    Ok(entries)
}

pub(super) fn measure_store(arguments: &WriteArguments) -> Result<WriteFigures> {
    let scratch = create_scratch_dir(&arguments.dir)?;
    let mut traffic = MessageTraffic::new(scratch.path())?;
    traffic.apply_messages(arguments.warm_up_messages)?;
    let before = traffic.counters()?;
    traffic.apply_messages(arguments.messages)?;
    let after = traffic.counters()?;
    let amplification = |counter: fn(&TrafficCounters) -> u64| {
        let written = counter(&after) - counter(&before);
        written as f64 / (arguments.messages * BODY_BYTES as u64) as f64
    };
    let device = after.device.map(|_| amplification(|counters| counters.device.unwrap_or(0)));
    Ok(WriteFigures {
        written: amplification(|counters| counters.written),
        frames: amplification(|counters| counters.frames),
        zeros: amplification(|counters| counters.zeros),
        device,
        checkpoints: after.checkpoints - before.checkpoints,
    })
}

/// Bytes and checkpoints written since the start.
struct TrafficCounters {
    written: u64,
    frames: u64,
    zeros: u64,
    device: Option<u64>,
    checkpoints: u64,
}

/// Messages and their acks on one shard.
struct MessageTraffic {
    dir: PathBuf,
    files: CountingFiles,
    driver: ShardDriver,
    /// Sequence numbers of messages without an ack, by message number.
    unacknowledged: HashMap<u64, u64>,
    next_message: u64,
    checkpoints: u64,
}

impl MessageTraffic {
    fn new(dir: &Path) -> Result<Self> {
        let files = CountingFiles::default();
        let driver = ShardDriver::with_files(Arc::new(files.clone()), dir, Rules::default(), true)?;
        Ok(Self {
            dir: dir.to_owned(),
            files,
            driver,
            unacknowledged: HashMap::new(),
            // High enough that subtracting the delay of an ack never gives a negative number.
            next_message: LATE_ACK_DELAY,
            checkpoints: 0,
        })
    }

    fn apply_messages(&mut self, count: u64) -> Result<()> {
        let end = self.next_message + count;
        while self.next_message < end {
            self.apply_entry()?;
            let log = self.driver.log().context("the driver has no log")?;
            if log.retained_bytes(GROUP) >= STORE_CHECKPOINT_BYTES {
                self.driver.checkpoint()?;
                self.checkpoints += 1;
            }
        }
        Ok(())
    }

    /// Applies an entry with new messages and with acks of earlier messages.
    fn apply_entry(&mut self) -> Result<()> {
        let batch = self.next_message..self.next_message + BATCH_MESSAGES;
        self.next_message = batch.end;
        let enqueue = |n| Command::Enqueue(message(n, n % USERS));
        let mut commands: Vec<Command> = batch.clone().map(enqueue).collect();
        let is_late = |n: &u64| n.is_multiple_of(LATE_ACK_INTERVAL);
        let soon = batch.clone().map(|n| n - ACK_DELAY).filter(|n| !is_late(n));
        let late = batch.clone().map(|n| n - LATE_ACK_DELAY).filter(is_late);
        for n in soon.chain(late) {
            if let Some(up_to_seq) = self.unacknowledged.remove(&n) {
                let device = device(n % USERS);
                commands.push(Command::Ack(Ack { device, epoch: 0, up_to_seq, seqs: Vec::new() }));
            }
        }
        let unacknowledged = &mut self.unacknowledged;
        let mut numbers = batch;
        self.driver.apply_with(commands, |reply| {
            if let Reply::Enqueued(enqueued) = reply
                && let Some(n) = numbers.next()
            {
                unacknowledged.extend(enqueued.stored.iter().map(|stored| (n, stored.seq)));
            }
        })
    }

    fn counters(&self) -> Result<TrafficCounters> {
        let log = self.driver.log().context("the driver has no log")?;
        Ok(TrafficCounters {
            written: self.files.counters().bytes(),
            frames: log.stats().frame_bytes,
            zeros: self.files.counters().zeros(),
            device: device_written_bytes(&self.dir)?,
            checkpoints: self.checkpoints,
        })
    }
}

/// Bytes written by Redis per byte of message bodies.
#[derive(Clone, Copy)]
struct RedisFigures {
    written: f64,
    device: Option<f64>,
}

fn measure_redis(run: &BenchRun, messages: u64) -> Result<RedisFigures> {
    let scratch = run.scratch_dir()?;
    let server = RedisServer::start(scratch.path(), DURABLE)?;
    let mut client = server.connect()?;
    let counters = || -> Result<(u64, Option<u64>)> {
        Ok((written_bytes(server.pid())?, device_written_bytes(scratch.path())?))
    };
    let (written_before, device_before) = counters()?;
    for first in (0..messages).step_by(BATCH_MESSAGES as usize) {
        run_redis_batch(&mut client, first)?;
    }
    server.wait_for_rewrite(&mut client)?;
    let (written_after, device_after) = counters()?;
    let amplification = |before: u64, after: u64| {
        after.saturating_sub(before) as f64 / (messages * BODY_BYTES as u64) as f64
    };
    let device = device_before.zip(device_after);
    let device = device.map(|(before, after)| amplification(before, after));
    Ok(RedisFigures { written: amplification(written_before, written_after), device })
}

/// Adds a batch of messages and deletes them.
fn run_redis_batch(client: &mut RedisClient, first: u64) -> Result<()> {
    let batch = first..first + BATCH_MESSAGES;
    batch.clone().try_for_each(|n| client.push_message(n % USERS))?;
    client.flush()?;
    let mut ids = Vec::new();
    for n in batch {
        if let RedisValue::Bytes(id) = client.read_answer()? {
            ids.push((n, id));
        }
    }
    for (n, id) in &ids {
        client.push(&[b"XDEL", &stream_of(n % USERS), id])?;
    }
    client.complete()
}
