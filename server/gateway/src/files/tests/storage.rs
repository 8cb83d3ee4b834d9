//! How chunks become objects, and when the storage is an alarm.

use tokio::time::Instant;

use super::*;
use crate::limits::{HELD_PACKS_PER_USER_MAX, PACK_CHUNKS};

/// A file whose last chunk has one byte.
struct TestFile<'a> {
    files: &'a FileService,
    name: FileName,
    count: u32,
}

impl<'a> TestFile<'a> {
    async fn create(files: &'a FileService, id: u8, count: u32) -> Self {
        let name = FileName::new("alice".into(), &[id; 16], false).unwrap();
        let file = Self { files, name, count };
        file.count_durable().await;
        file
    }

    async fn count_durable(&self) -> u32 {
        let bytes = u64::from(self.count - 1) * SEALED_CHUNK_BYTES as u64 + 1;
        self.files.create(&self.name, bytes).await.unwrap().iter().map(|it| u32::from(*it)).sum()
    }

    fn chunk(&self, index: u32, version: u8) -> Bytes {
        let length = if index + 1 == self.count { 1 } else { SEALED_CHUNK_BYTES };
        vec![index as u8 + version; length].into()
    }

    async fn write(&self, index: u32, version: u8, may_hold: bool) -> bool {
        self.files.write(&self.name, index, self.chunk(index, version), may_hold).await.is_ok()
    }

    async fn write_all(&self, indexes: std::ops::Range<u32>, may_hold: bool) {
        for index in indexes {
            assert!(self.write(index, 0, may_hold).await, "chunk {index}");
        }
    }

    async fn count_objects(&self) -> usize {
        self.files.chunks.list_objects(&self.name).await.unwrap().len()
    }

    async fn assert_whole(&self) {
        assert_eq!(self.count_durable().await, self.count);
        for index in 0..self.count {
            let read = self.files.chunks.read(&self.name, index).await.unwrap();
            assert!(read == self.chunk(index, 0), "chunk {index}");
        }
    }
}

#[tokio::test]
async fn held_chunks_become_few_objects_and_none_can_be_replaced() {
    let root = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(root.path(), "store").await;
    let count = PACK_CHUNKS + 3;
    for (id, may_hold, objects) in [(1, true, 2), (2, false, count as usize)] {
        let file = TestFile::create(&cluster.files, id, count).await;
        file.write_all(0..count, may_hold).await;
        for index in [0, 1, count - 1] {
            assert!(file.write(index, 0, false).await, "a repeat is harmless");
            assert!(!file.write(index, 1, false).await);
        }
        file.write(count - 3, 1, true).await;
        file.write(count - 2, 1, true).await;
        assert!(!file.write(count - 1, 1, true).await, "nor does a pack replace them");
        cluster.files.held.forget(&file.name);
        file.assert_whole().await;
        assert_eq!(file.count_objects().await, objects);
    }
    cluster.store.shutdown().await;
}

#[tokio::test]
async fn a_chunk_cannot_be_read_while_a_pack_could_still_take_its_place() {
    let root = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(root.path(), "store").await;
    let file = TestFile::create(&cluster.files, 1, 2).await;
    assert!(file.write(1, 9, false).await);
    cluster.files.chunks.read(&file.name, 1).await.unwrap_err();
    file.write_all(0..2, true).await;
    file.assert_whole().await;
    cluster.store.shutdown().await;
}

#[tokio::test]
async fn an_upload_goes_on_at_another_gateway_and_without_room_in_memory() {
    let root = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(root.path(), "store").await;
    let other = start_service(root.path(), cluster.files.records.client.clone());
    let first = TestFile::create(&cluster.files, 1, 5).await;
    let second = TestFile::create(&other, 1, 5).await;
    first.write_all(0..2, true).await;
    second.write_all(2..5, true).await;
    assert_eq!(second.count_durable().await, 3, "a held chunk is not reported as durable");
    cluster.files.store_idle(Instant::now()).await;
    second.assert_whole().await;

    for number in 0..=HELD_PACKS_PER_USER_MAX {
        let file = TestFile::create(&other, 2 + number as u8, 2).await;
        file.write_all(0..1, true).await;
        assert_eq!(file.count_objects().await, number / HELD_PACKS_PER_USER_MAX);
    }
    cluster.store.shutdown().await;
}

#[tokio::test]
async fn a_gateway_with_a_broken_storage_has_an_alarm() {
    let root = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(root.path(), "store").await;
    let client = &cluster.files.records.client;
    assert!(cluster.files.check().await && client.alarms().list().is_empty());
    cluster.files.note_failure(&io::Error::from(ErrorKind::ReadOnlyFilesystem).into());
    assert!(!cluster.files.check().await);
    assert!(client.alarms().list()[0].contains("files fails: read-only"), "{:?}", client.alarms());
    cluster.store.shutdown().await;
}
