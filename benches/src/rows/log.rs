//! C2: the append log with records of 256 bytes; each append is fsynced before the answer.
//!
//! - *alone*: the median latency of one caller that waits for each record. It is compared with a
//!   bare write and sync of 4 KiB in a file of constant size, using the same I/O method as the log.
//!   Records and bare writes are measured in turn, a few at a time, because the speed of disks
//!   varies from second to second.
//! - *rate*: records per second in batches of 512, with two batches in flight, in reused segments.
//! - *CPU*: user and system time of the process per record, in batches of 64.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use switchboard_engine::fs::{FileHandle, Files, OpenMode, RealFiles};
use switchboard_engine::log::{Log, LogOptions, Record};
use switchboard_engine::{EntryPayload, LogId};

use crate::entry::{ReportEntry, cost, load};
use crate::measure::{Throughput, percentile};
use crate::run::BenchRun;
use crate::workload::BODY_BYTES;

/// One batch is appended while the previous one is synced.
const BATCHES_IN_FLIGHT: u64 = 2;
const BATCHES: u64 = 4_000;
const SINGLE_RECORDS: u64 = 4_000;
/// Records and bare writes are measured in turn, this many at a time.
pub(super) const WRITES_PER_TURN: u64 = 50;
/// Number of batches between two purges. A purge lets the log reuse segments.
const PURGE_INTERVAL: u64 = 100;
const BARE_FILE_BYTES: u64 = 8 << 20;
const BLOCK_BYTES: usize = 4096;
const GROUP: u32 = 1;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let scratch = run.scratch_dir()?;
    let dir = scratch.path();
    let log = Log::open(Arc::new(RealFiles), dir, LogOptions::default())?;
    let mut bare = BareWriter::new(dir, log.stats().writes_direct)?;
    let mut appender = Appender { log, next_index: 1, single_latencies: Vec::new() };
    run.print_progress("C2: one record at a time");
    for _ in 0..run.scaled(SINGLE_RECORDS).div_ceil(WRITES_PER_TURN) {
        bare.write(WRITES_PER_TURN)?;
        appender.append_single(WRITES_PER_TURN)?;
    }
    let median_us = |latencies: &mut [Duration]| percentile(latencies, 0.5).as_secs_f64() * 1e6;
    let alone = median_us(&mut appender.single_latencies);
    let bare = median_us(&mut bare.latencies);
    run.print_progress("C2: batches");
    // The first round creates segments, the second reuses them.
    appender.append_batches(512, run.scaled(BATCHES))?;
    let large = appender.append_batches(512, run.scaled(BATCHES))?;
    let small = appender.append_batches(64, 2 * run.scaled(BATCHES))?;
    Ok(vec![
        cost("C2.alone", "one record of 256 B, fsynced, p50", alone, "us")
            .baseline("bare write and sync of 4 KiB", bare)
            .target_times_peer(1.1),
        load("C2.rate", "records appended and synced, two batches of 512 in flight", large)
            .target(2e6)
            .limit("2.2 to 2.4 M/s"),
        cost("C2.cpu", "CPU per record, batches of 64", small.cpu_us, "us").target(1.0),
    ])
}

/// Writes and syncs the blocks of a file of constant size.
pub(super) struct BareWriter {
    file: Arc<dyn FileHandle>,
    /// Large enough to contain an aligned block, which direct I/O requires.
    memory: Vec<u8>,
    next_block: u64,
    pub(super) latencies: Vec<Duration>,
}

impl BareWriter {
    pub(super) fn new(dir: &Path, is_direct: bool) -> Result<Self> {
        let files = RealFiles;
        let path = dir.join("bare");
        let file = files.open(&path, OpenMode::CreateNew)?;
        file.write_at(&vec![0; BARE_FILE_BYTES as usize], 0)?;
        file.sync_data()?;
        let file = if is_direct { files.open(&path, OpenMode::WriteDirect)? } else { file };
        let memory = vec![1; 2 * BLOCK_BYTES];
        Ok(Self { file, memory, next_block: 0, latencies: Vec::new() })
    }

    pub(super) fn write(&mut self, count: u64) -> Result<()> {
        let aligned = self.memory.as_ptr().align_offset(BLOCK_BYTES);
        let block = &self.memory[aligned..][..BLOCK_BYTES];
        for _ in 0..count {
            let started = Instant::now();
            let offset = self.next_block * BLOCK_BYTES as u64 % BARE_FILE_BYTES;
            self.file.write_durable(block, offset)?;
            self.latencies.push(started.elapsed());
            self.next_block += 1;
        }
        Ok(())
    }
}

struct Appender {
    log: Log,
    next_index: u64,
    single_latencies: Vec<Duration>,
}

impl Appender {
    fn next_record(&mut self) -> Record {
        let body = vec![self.next_index.to_le_bytes()[0]; BODY_BYTES];
        let payload = EntryPayload::Commands(Bytes::from(body));
        let log_id = LogId::new(1, self.next_index);
        self.next_index += 1;
        Record::Entry { group: GROUP, log_id, payload }
    }

    fn append_single(&mut self, count: u64) -> Result<()> {
        for _ in 0..count {
            let record = self.next_record();
            let started = Instant::now();
            self.log.append_wait(vec![record])?;
            self.single_latencies.push(started.elapsed());
        }
        Ok(())
    }

    /// Appends `batches` batches, with one call per batch. Returns the throughput in records.
    fn append_batches(&mut self, batch_records: u64, batches: u64) -> Result<Throughput> {
        Throughput::measure(&[std::process::id()], |latencies| {
            let (sender, receiver) = mpsc::channel();
            let mut sent = 0;
            let mut done = 0;
            while done < batches {
                while sent < batches && sent - done < BATCHES_IN_FLIGHT {
                    let mut records: Vec<Record> =
                        (0..batch_records).map(|_| self.next_record()).collect();
                    if sent % PURGE_INTERVAL == 0 {
                        let index = self.next_index.saturating_sub(10 * batch_records).max(1);
                        records.push(Record::Purge { group: GROUP, upto: LogId::new(1, index) });
                    }
                    let sender = sender.clone();
                    let started = Instant::now();
                    let on_durable = move |result: Result<(), _>| {
                        // The receiver is gone if an earlier append failed.
                        let _ = sender.send(result.ok().map(|()| started.elapsed()));
                    };
                    self.log.append(records, Box::new(on_durable));
                    sent += 1;
                }
                latencies.push(receiver.recv()?.context("an append failed")?);
                done += 1;
            }
            Ok(batch_records * batches)
        })
    }
}
