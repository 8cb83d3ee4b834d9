//! A shard on a disk that never fails. It applies the same entries as the system under test.

use std::path::Path;
use std::sync::Arc;

use switchboard_engine::internal::fs::{
    Files,
    sim::{Random, SimFiles},
};
use switchboard_engine::{
    GroupId, LogId,
    internal::{Command, EntryBuilder, EntryPayload, Reply, Shard, ShardOptions},
};
use switchboard_engine::{
    LogOptions, WriteMethod,
    internal::log::{Log, Record, WriterMode},
};

pub(crate) struct ReferenceShard {
    group: GroupId,
    log: Log,
    pub(crate) shard: Shard,
}

impl ReferenceShard {
    pub(crate) fn new(group: GroupId) -> Self {
        let files: Arc<dyn Files> = Arc::new(SimFiles::new(0));
        let dir = Path::new("/reference");
        let log = Log::open(files.clone(), dir, log_options()).expect("a disk that never fails");
        let shard = Shard::open(log.clone(), files, dir, group, ShardOptions::default());
        Self { group, log, shard: shard.expect("a disk that never fails") }
    }

    pub(crate) fn apply(&self, at: LogId, payload: &EntryPayload) -> Vec<Reply> {
        let entry = Record::Entry { group: self.group, log_id: at, payload: payload.clone() };
        self.log.append_wait(vec![entry]).expect("a disk that never fails");
        self.shard.apply(at, payload).expect("a valid entry")
    }

    pub(crate) fn state_hash(&self) -> (LogId, u128) {
        self.shard.state_hash()
    }
}

/// An empty disk. One in three has no direct writes, like the disks of every system but Linux.
pub(crate) fn any_disk(seed: u64) -> SimFiles {
    let disk = SimFiles::new(seed);
    if seed.is_multiple_of(3) {
        disk.refuse_direct_writes();
    }
    disk
}

/// Log options with a random write method: direct or buffered.
pub(crate) fn any_log_options(random: &mut Random) -> LogOptions {
    let method = if random.one_in(2) { WriteMethod::Direct } else { WriteMethod::Buffered };
    LogOptions { method, ..log_options() }
}

/// Options for a log with the smallest segments, and without a cache and a writer thread.
pub(crate) fn log_options() -> LogOptions {
    LogOptions {
        segment_bytes: 32 * 1024,
        recent_bytes_max: 0,
        reserve_bytes: 0,
        disk_id: Some([1; 16]),
        writer: WriterMode::Stepped,
        ..LogOptions::default()
    }
}

pub(crate) fn encode_payload(stamp_ms: u64, commands: &[Command]) -> EntryPayload {
    let mut entry = EntryBuilder::new(stamp_ms);
    for command in commands {
        entry.push(command).expect("the commands fit an entry");
    }
    EntryPayload::Commands(entry.finish())
}
