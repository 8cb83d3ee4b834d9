use switchboard_engine::internal::fs::{RealFiles, sim::SimFiles};
use switchboard_engine::{
    Expiry, LogId, Rules,
    internal::{
        Command, EntryBuilder, EntryPayload, Init, ShardOptions, ValueKey, ValueOperation,
        WriteValue,
    },
};
use switchboard_engine::{LogOptions, internal::log::Log};
use tempfile::TempDir;

use super::*;
use crate::limits::SNAPSHOT_AHEAD_BYTES;

struct TestReplica {
    shard: Arc<Shard>,
    snapshots: SnapshotDir,
    files: Arc<dyn Files>,
    _data: TempDir,
}

impl TestReplica {
    fn empty() -> Self {
        Self::empty_on(Arc::new(RealFiles))
    }

    fn empty_on(files: Arc<dyn Files>) -> Self {
        let data = tempfile::tempdir().unwrap();
        let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() };
        let log = Log::open(files.clone(), data.path(), options).unwrap();
        let snapshots =
            SnapshotDir::open(files.clone(), data.path(), log.budget().clone()).unwrap();
        let shard = Shard::open(log, files.clone(), data.path(), 1, ShardOptions::default());
        Self { shard: Arc::new(shard.unwrap()), snapshots, files, _data: data }
    }

    /// Has more values than a pipe takes.
    fn filled() -> Self {
        Self::empty().fill()
    }

    fn fill(self) -> Self {
        let init =
            Command::Init(Init { generation: 0, dedup_key: [1; 16], rules: Rules::default() });
        let puts = (0..SNAPSHOT_AHEAD_BYTES / 1_000).map(|number| {
            let key = ValueKey::new(b"", b"", &number.to_be_bytes()).unwrap();
            let put = ValueOperation::Put(vec![7; 4_000].into());
            Command::WriteValue(WriteValue::new(key, put, Expiry::Never))
        });
        for (index, command) in (1..).zip([init].into_iter().chain(puts)) {
            let mut entry = EntryBuilder::new(1_000);
            entry.push(&command).unwrap();
            let payload = EntryPayload::Commands(entry.finish());
            self.shard.apply(LogId::new(1, index), &payload).unwrap();
        }
        assert!(self.shard.live_bytes() > 3 * SNAPSHOT_AHEAD_BYTES);
        self
    }

    /// The size is no multiple of that of a buffer.
    fn use_small_pieces(&mut self) {
        Arc::get_mut(&mut self.snapshots.folder).unwrap().piece_bytes = 300_000;
    }

    async fn export(&self) -> Vec<u8> {
        let stream = self.snapshots.stream(self.shard.clone(), Urgency::High).await.unwrap();
        let mut bytes = Vec::new();
        stream.reader().unwrap().read_to_end(&mut bytes).unwrap();
        assert_eq!(stream.size(), bytes.len() as u64);
        assert_eq!(self.count_files(), 0);
        bytes
    }

    fn receive(&self, bytes: &[u8]) -> io::Result<PartialSnapshot> {
        let mut partial = self.snapshots.receive(&self.shard, Urgency::High)?;
        partial.write(bytes).map(|()| partial)
    }

    fn count_files(&self) -> usize {
        self.files.list(&self.snapshots.folder.dir).unwrap().len()
    }
}

#[tokio::test]
async fn a_move_needs_no_snapshot_file_and_changes_nothing_until_it_is_installed() {
    let source = TestReplica::filled();
    let target = TestReplica::empty();
    let loaded = target.receive(&source.export().await).unwrap().finish_loading().unwrap();
    assert_eq!(target.count_files(), 0);
    assert_eq!(target.shard.applied(), None);
    loaded.install(&target.shard, &|_| false).unwrap();
    assert_eq!(target.shard.state_hash(), source.shard.state_hash());
    assert_eq!(target.shard.checkpoint_meta().map(|it| it.at), source.shard.applied());
}

#[tokio::test]
async fn a_replica_with_a_state_receives_into_a_file() {
    let replica = TestReplica::filled();
    let _partial = replica.receive(&replica.export().await).unwrap();
    assert_eq!(replica.count_files(), 1);
}

#[tokio::test]
async fn a_replica_with_a_state_needs_disk_space_for_the_snapshot_only_once() {
    let source = TestReplica::filled();
    let bytes = source.export().await;
    let disk = SimFiles::new(1);
    let mut target = TestReplica::empty_on(Arc::new(disk.clone())).fill();
    target.use_small_pieces();
    disk.set_capacity(Some(disk.used() + bytes.len() as u64 * 5 / 4));
    let received = target.receive(&bytes).unwrap().finish_loading().unwrap();
    received.install(&target.shard, &|_| false).unwrap();
    assert_eq!(target.count_files(), 0);
    assert_eq!(target.shard.import_count(), 1);
    assert_eq!(target.shard.state_hash(), source.shard.state_hash());
}

#[tokio::test]
async fn the_import_of_a_received_file_outlasts_a_lack_of_descriptors() {
    let bytes = TestReplica::filled().export().await;
    let disk = SimFiles::new(1);
    let target = TestReplica::empty_on(Arc::new(disk.clone())).fill();
    let received = target.receive(&bytes).unwrap().finish_loading().unwrap();
    disk.set_out_of_descriptors(true);
    let free_descriptors = |error: &(dyn std::error::Error + 'static)| {
        disk.set_out_of_descriptors(false);
        switchboard_engine::internal::fs::lacks_descriptors(error)
    };
    received.install(&target.shard, &free_descriptors).unwrap();
    assert_eq!(target.shard.import_count(), 1);
}

#[tokio::test]
async fn a_received_file_whose_last_sync_finds_the_disk_full_is_refused_before_its_import() {
    let disk = SimFiles::new(1);
    let target = TestReplica::empty_on(Arc::new(disk.clone())).fill();
    let partial = target.receive(&target.export().await).unwrap();
    disk.lack_space_at_sync(0);
    assert_eq!(partial.finish_loading().unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    assert_eq!(target.count_files(), 0);
}

#[test]
fn a_file_of_several_pieces_is_read_from_any_offset() {
    let mut replica = TestReplica::empty();
    replica.use_small_pieces();
    let bytes = Vec::from_iter((0..=250).cycle().take(900_000));
    let mut partial = replica.snapshots.create_partial().unwrap();
    partial.write(&bytes).unwrap();
    let file = partial.finish();
    assert_eq!(replica.count_files(), 3);
    for offset in [0, 299_999, 300_000, 899_999, 900_000] {
        let mut rest = Vec::new();
        file.reader_from(offset as u64).unwrap().read_to_end(&mut rest).unwrap();
        assert!(rest == bytes[offset..], "{offset}");
    }
    drop(file);
    assert_eq!(replica.count_files(), 0);
}

#[tokio::test]
async fn a_damaged_or_short_stream_fails_before_it_is_installed() {
    let mut bytes = TestReplica::filled().export().await;
    let target = TestReplica::empty();
    let load = |bytes: &[u8]| target.receive(bytes)?.finish_loading();
    assert!(load(&bytes[..bytes.len() - 1]).unwrap_err().to_string().contains("cut off"));
    bytes[100_000] ^= 1;
    assert!(load(&bytes).unwrap_err().to_string().contains("CRC"));
    assert_eq!(target.shard.applied(), None);
}

#[tokio::test]
async fn the_snapshot_of_a_new_leader_replaces_one_that_hangs() {
    let bytes = TestReplica::filled().export().await;
    let target = TestReplica::empty();
    let (first, rest) = bytes.split_at(bytes.len() / 2);
    let mut hanging = target.receive(first).unwrap();
    let loaded = target.receive(&bytes).unwrap().finish_loading().unwrap();
    loaded.install(&target.shard, &|_| false).unwrap();
    assert!(hanging.write(rest).is_err());
}

#[tokio::test]
async fn unfinished_streams_hold_up_neither_a_checkpoint_nor_a_removal() {
    let source = TestReplica::filled();
    let target = TestReplica::empty();
    let _unfinished = target.receive(&source.export().await[..1_000]).unwrap();
    let unread = source.snapshots.stream(source.shard.clone(), Urgency::High).await.unwrap();
    source.shard.checkpoint().unwrap();
    assert!(target.shard.compact().unwrap());
    assert!(unread.can_resume());
    for replica in [&source, &target] {
        replica.shard.cancel_checkpoints();
        replica.shard.begin_removal();
        replica.snapshots.wait_for_streams().await;
    }
    assert!(!unread.can_resume());
}

#[test]
fn a_large_file_loses_its_name_at_once_and_its_space_in_the_background() {
    let replica = TestReplica::empty();
    let mut partial = replica.snapshots.create_partial().unwrap();
    partial.write(&vec![0; 8 << 20]).unwrap();
    let observer =
        std::fs::File::open(replica.snapshots.folder.dir.join("00000000.snapshot")).unwrap();
    drop(partial);
    assert_eq!(replica.count_files(), 0);
    while observer.metadata().unwrap().len() > 0 {
        std::thread::yield_now();
    }
}
