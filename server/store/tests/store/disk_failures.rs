//! Slow and failing disks, and power failures: acknowledged messages are kept, and refused requests
//! may be retried.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::{Condvar, Mutex};
use switchboard_api::v1::{self, ItemStatus};
use switchboard_engine::internal::fs::{
    FileHandle, FileLock, Files, OpenMode, RealFiles, sim::SimFiles,
};
use switchboard_harness::is_full_run;
use tonic::{Code, Status};

use crate::{
    harness::{assert_error, assert_status, config, device, member_config, message, start_on},
    retries::DEADLINE,
};

/// A disk whose syncs and reads can be blocked, and whose free space can be set.
#[derive(Clone, Default)]
pub(crate) struct GatedFiles {
    syncs: Arc<DiskGate>,
    reads: Arc<DiskGate>,
    refuses_maps: bool,
    free_bytes: Arc<Mutex<Option<u64>>>,
}

#[derive(Default)]
struct DiskGate {
    is_blocked: Mutex<bool>,
    unblocked: Condvar,
}

impl DiskGate {
    fn block(&self) -> BlockedDisk<'_> {
        *self.is_blocked.lock() = true;
        BlockedDisk(self)
    }

    fn pass(&self) {
        self.unblocked.wait_while(&mut self.is_blocked.lock(), |is_blocked| *is_blocked);
    }
}

impl GatedFiles {
    /// A disk on which each read is a call that can be blocked.
    pub(crate) fn without_maps() -> Self {
        Self { refuses_maps: true, ..Self::default() }
    }

    pub(crate) fn block_syncs(&self) -> BlockedDisk<'_> {
        self.syncs.block()
    }

    pub(crate) fn block_reads(&self) -> BlockedDisk<'_> {
        self.reads.block()
    }

    pub(crate) fn set_free_bytes(&self, bytes: Option<u64>) {
        *self.free_bytes.lock() = bytes;
    }
}

/// Unblocks the disk when dropped, so that the store can stop even if the test panics.
#[must_use]
pub(crate) struct BlockedDisk<'a>(&'a DiskGate);

impl Drop for BlockedDisk<'_> {
    fn drop(&mut self) {
        *self.0.is_blocked.lock() = false;
        self.0.unblocked.notify_all();
    }
}

impl Files for GatedFiles {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFiles.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFiles.list(dir)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let file = RealFiles.open(path, mode)?;
        Ok(Arc::new(GatedFile { file, disk: self.clone() }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFiles.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFiles.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealFiles.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<FileLock> {
        RealFiles.lock(path)
    }
    fn space_free(&self, dir: &Path) -> io::Result<u64> {
        let free_bytes = *self.free_bytes.lock();
        free_bytes.map_or_else(|| RealFiles.space_free(dir), Ok)
    }
    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        RealFiles.fill_random(bytes)
    }
}

struct GatedFile {
    file: Arc<dyn FileHandle>,
    disk: GatedFiles,
}

impl FileHandle for GatedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        self.disk.reads.pass();
        self.file.read_at(bytes, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.disk.syncs.pass();
        self.file.sync_data()
    }
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
    fn set_size(&self, size: u64) -> io::Result<()> {
        self.file.set_size(size)
    }
    fn map(&self) -> io::Result<Bytes> {
        if self.disk.refuses_maps {
            Err(io::ErrorKind::Unsupported.into())
        } else {
            self.file.map()
        }
    }
}

/// Returns true if a request was refused without an effect, and false if it timed out while it
/// waited for the disk.
fn is_overloaded(error: &Status) -> bool {
    if error.code() == Code::Unavailable {
        return false;
    }
    assert_error(error, Code::ResourceExhausted, "OVERLOADED", true);
    true
}

/// While syncs are blocked, no request succeeds, and those above the queue limit are refused with a
/// retry delay.
#[tokio::test(flavor = "multi_thread")]
async fn requests_above_the_queue_limit_are_refused_with_a_retry_delay() {
    const BATCHES: u64 = 5;
    let dir = tempfile::tempdir().unwrap();
    let files = GatedFiles::default();
    let mut configured = config(dir.path());
    // With several shards, the store may answer UNAVAILABLE for the blocked shard before its queue
    // is full.
    configured.shards = 1;
    configured.limits.waiting_items_max = 1_024;
    let mut store = start_on(Arc::new(files.clone()), configured).await.unwrap();
    let batch = |batch: u64| v1::EnqueueRequest {
        items: (0..1_024).map(|n| message("alice", "bob", batch * 1_024 + n, b"")).collect(),
    };
    let blocked = files.block_syncs();
    let mut calls: FuturesUnordered<_> = (0..BATCHES)
        .map(|n| {
            let mut mailboxes = store.mailboxes.clone();
            // A node that may hold these calls lets them wait for their turn instead.
            let mut request = tonic::Request::new(batch(n));
            request.metadata_mut().insert(switchboard_api::rpc::HOLD_MS_HEADER, 0.into());
            async move { (n, mailboxes.enqueue(request).await) }
        })
        .collect();
    // At most one batch is in flight and one waits. The others are refused at once.
    let mut refused = Vec::new();
    let mut unknown = 0;
    while refused.len() + unknown < BATCHES as usize - 2 {
        let (n, answer) = calls.next().await.unwrap();
        let error = answer.expect_err("no message is durable while syncs are blocked");
        if is_overloaded(&error) {
            refused.push(n);
        } else {
            unknown += 1;
        }
    }
    // On a stream, only the items fail. They succeed if the queue has space when they arrive.
    let request = v1::EnqueueStreamRequest { id: 9, request: Some(batch(BATCHES)) };
    let (requests, receiver) = tokio::sync::mpsc::channel(1);
    let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let mut answers = store.mailboxes.enqueue_stream(stream).await.unwrap().into_inner();
    requests.send(request).await.unwrap();
    drop(blocked);
    while let Some((n, answer)) = calls.next().await {
        match answer {
            Ok(response) => response
                .into_inner()
                .results
                .iter()
                .for_each(|result| assert_status(result.status, ItemStatus::Ok)),
            Err(error) => {
                if is_overloaded(&error) {
                    refused.push(n);
                }
            }
        }
    }
    let answer = answers.message().await.unwrap().unwrap().response.unwrap();
    let statuses: Vec<_> = answer.results.iter().map(|result| result.status()).collect();
    assert_eq!(statuses.len(), 1_024);
    let expected = [ItemStatus::Overloaded, ItemStatus::Unavailable, ItemStatus::Ok];
    assert!(statuses.iter().all(|status| expected.contains(status)), "{statuses:?}");
    assert!(!refused.is_empty());
    // Retries succeed, and are not duplicates.
    for n in refused {
        let response = store.mailboxes.enqueue(batch(n)).await.unwrap().into_inner();
        assert!(response.results.iter().all(|result| result.status() == ItemStatus::Ok));
    }
    drop(requests);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_not_ready_yet_stops_when_its_disk_fails() {
    let disk = SimFiles::new(1);
    let data = Path::new("/data");
    let store = start_on(Arc::new(disk.clone()), member_config(data, 1)).await.unwrap();
    disk.remove(&data.join("0000000000000001.log")).unwrap();
    let waited = tokio::time::timeout(DEADLINE, store.server.ready_or_refused()).await;
    let failure = waited.expect("the wait ends").unwrap_err();
    assert!(failure.reason.contains("log"), "{failure}");
    store.server.shutdown().await;
}

/// The power fails at many different points. Messages without a response may or may not be stored.
#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_message_is_lost_in_a_power_failure() {
    let seeds = (0..12).step_by(if is_full_run() { 1 } else { 3 });
    // The runs are concurrent, because each spends most of its time waiting for the interrupted
    // request.
    futures::stream::iter(seeds).for_each_concurrent(4, cut_power_and_restart).await;
}

async fn cut_power_and_restart(seed: u64) {
    let disk = SimFiles::new(seed);
    let data = Path::new("/data");
    let mut store = start_on(Arc::new(disk.clone()), config(data)).await.unwrap();
    disk.crash_at(disk.operations() + 5 + seed * 7);
    let body = |n: u64| vec![n as u8; 300];
    let mut acknowledged = BTreeMap::<String, Vec<(u64, u64)>>::new();
    'work: for round in 0.. {
        let users: Vec<_> = (0..8).map(|n| format!("user-{n}")).collect();
        let items: Vec<_> = users
            .iter()
            .zip(round * 8..)
            .map(|(user, n)| message("alice", user, n, &body(n)))
            .collect();
        let request = v1::EnqueueRequest { items };
        let Ok(response) = store.mailboxes.enqueue(request).await else { break };
        for ((user, n), result) in
            users.into_iter().zip(round * 8..).zip(response.into_inner().results)
        {
            if result.status() != ItemStatus::Ok {
                break 'work;
            }
            acknowledged.entry(user).or_default().push((n, result.stored[0].seq));
        }
    }
    assert!(disk.is_down(), "only the power failure ends the loop");
    let failure = store.server.wait().await;
    assert!(!failure.reason.is_empty());
    store.server.shutdown().await;
    disk.power_cut();

    let mut store = start_on(Arc::new(disk.clone()), config(data)).await.unwrap();
    for (user, sent) in &acknowledged {
        let page = store.fetch(device(user, 1)).await;
        let found: Vec<_> = page.messages.iter().map(|m| m.seq).collect();
        assert!(found.is_sorted());
        for (n, seq) in sent {
            let message = page.messages.iter().find(|m| m.seq == *seq);
            let message = message.unwrap_or_else(|| panic!("seed {seed}: {user} lost {n}"));
            assert_eq!(message.body, body(*n), "seed {seed}");
        }
    }
    let total: usize = acknowledged.values().map(Vec::len).sum();
    assert!(total > 0 || seed < 2, "seed {seed}: the crash came before anything was sent");
    // The store accepts new messages.
    let sent = store.enqueue(message("alice", "bob", 1 << 40, b"after")).await;
    assert_status(sent.status, ItemStatus::Ok);
    store.server.shutdown().await;
}
