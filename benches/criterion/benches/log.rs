//! Appends records of 256 bytes. Each iteration appends and syncs one batch.
//!
//! The baseline writes and syncs the same number of bytes in a file of constant size.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use switchboard_benches::peers::embedded_queues::{NewMessage, PEER_QUEUES, PeerQueue};
use switchboard_benches::workload::{BODY_BYTES, user};
use switchboard_engine::internal::fs::{Files, OpenMode, RealFiles};
use switchboard_engine::{LogId, internal::EntryPayload};
use switchboard_engine::{
    LogOptions,
    internal::log::{Log, Record},
};

#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

const BATCHES: [u64; 3] = [1, 64, 512];
/// Number of records between two purges. A purge lets the log reuse segments.
const PURGE_INTERVAL: u64 = 64;
const BARE_FILE_BYTES: usize = 64 << 20;
const BLOCK_BYTES: usize = 4096;

fn bench_log(group: &mut BenchmarkGroup<'_, WallTime>, dir: &Path, batch: u64) {
    let log = Log::open(Arc::new(RealFiles), dir, LogOptions::default()).expect("log");
    let mut index = 1;
    group.bench_function("switchboard", |bencher| {
        bencher.iter(|| {
            let record = |index| Record::Entry {
                group: 1,
                log_id: LogId::new(1, index),
                payload: EntryPayload::Commands(Bytes::from(vec![1; BODY_BYTES])),
            };
            let mut records: Vec<Record> = (index..index + batch).map(record).collect();
            index += batch;
            if index % PURGE_INTERVAL == 0 || batch >= PURGE_INTERVAL {
                let upto = LogId::new(1, index.saturating_sub(10 * batch).max(1));
                records.push(Record::Purge { group: 1, upto });
            }
            log.append_wait(records).expect("append");
        });
    });
}

fn bench_bare_writes(group: &mut BenchmarkGroup<'_, WallTime>, dir: &Path, batch: u64) {
    let file = RealFiles.open(&dir.join("bare"), OpenMode::CreateNew).expect("a file");
    file.write_at(&vec![0; BARE_FILE_BYTES], 0).expect("write");
    file.sync_data().expect("sync");
    let bytes = vec![1; (batch as usize * BODY_BYTES).next_multiple_of(BLOCK_BYTES)];
    let mut offset = 0;
    group.bench_function("bare write and sync", |bencher| {
        bencher.iter(|| {
            if offset + bytes.len() > BARE_FILE_BYTES {
                offset = 0;
            }
            file.write_at(&bytes, offset as u64).expect("write");
            file.sync_data().expect("sync");
            offset += bytes.len();
        });
    });
}

fn bench_queue(group: &mut BenchmarkGroup<'_, WallTime>, peer: &PeerQueue, dir: &Path, batch: u64) {
    let queue = (peer.open)(dir).expect("open");
    let body = [1; BODY_BYTES];
    let mut next_seq = 1;
    group.bench_function(peer.name, |bencher| {
        bencher.iter(|| {
            let message =
                |seq| NewMessage { to: user(seq % 1_000), seq, expires_at_ms: 0, body: &body };
            let messages: Vec<_> = (next_seq..next_seq + batch).map(message).collect();
            queue.enqueue(&messages).expect("enqueue");
            next_seq += batch;
        });
    });
}

fn bench_appends(criterion: &mut Criterion) {
    for batch in BATCHES {
        let mut group = criterion.benchmark_group(format!("log/append {batch}, fsynced"));
        group.throughput(Throughput::Elements(batch)).sample_size(20);
        let scratch = || tempfile::tempdir().expect("a directory");
        bench_log(&mut group, scratch().path(), batch);
        bench_bare_writes(&mut group, scratch().path(), batch);
        for peer in PEER_QUEUES {
            bench_queue(&mut group, peer, scratch().path(), batch);
        }
        group.finish();
    }
}

criterion_group!(benches, bench_appends);
criterion_main!(benches);
