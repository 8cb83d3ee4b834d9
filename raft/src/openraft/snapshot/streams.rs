//! Snapshots without a file: a thread exports into a pipe, or imports from one.
//!
//! Such a thread ends when its snapshot is dropped, or when its shard is closed.

use std::io::{self, BufReader, BufWriter, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Weak};

use switchboard_engine::internal::budget::{Urgency, exclude_wait};
use switchboard_engine::internal::{ExportHeader, Shard};
use tokio_util::task::TaskTracker;

use super::file::FileProgress;
use super::pipe::SnapshotPipe;
use crate::limits::{CATCH_UP_ABSENCE_MAX, SNAPSHOT_BUFFER_BYTES, SNAPSHOT_CANCEL_INTERVAL};

/// A streamed export keeps this much of what was read. A broken connection loses less.
const SNAPSHOT_KEPT_BYTES: u64 = 8 << 20;

/// Ends the thread at the other end of the pipe when it is dropped.
pub(super) struct PipeOwner(pub(super) Arc<SnapshotPipe>);

impl Drop for PipeOwner {
    fn drop(&mut self) {
        self.0.fail("the snapshot is no longer needed");
    }
}

fn is_closing(shard: &Weak<Shard>) -> bool {
    shard.upgrade().is_none_or(|shard| shard.is_closing())
}

/// Runs `work` on a new thread. Its failure is passed to the other end of the pipe.
fn spawn(
    threads: &TaskTracker,
    pipe: Arc<SnapshotPipe>,
    work: impl FnOnce(&Arc<SnapshotPipe>) -> io::Result<()> + Send + 'static,
) -> io::Result<PipeOwner> {
    let running = threads.token();
    let owner = PipeOwner(Arc::clone(&pipe));
    std::thread::Builder::new().name("snapshot".into()).spawn(move || {
        match catch_unwind(AssertUnwindSafe(|| work(&pipe))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => pipe.fail(&error.to_string()),
            Err(_) => pipe.fail("the thread of the snapshot has panicked"),
        }
        drop(running);
    })?;
    Ok(owner)
}

/// Exports a shard as fast as the pipe is read.
pub(super) fn start_export(
    threads: &TaskTracker,
    shard: Arc<Shard>,
    urgency: Urgency,
) -> io::Result<PipeOwner> {
    let watched = Arc::downgrade(&shard);
    let progress = FileProgress::expecting(shard.snapshot_bytes());
    let pipe = SnapshotPipe::new(SNAPSHOT_KEPT_BYTES, progress, move |_| is_closing(&watched));
    spawn(threads, pipe, move |pipe| {
        let _job = shard.begin_job(urgency);
        let mut writer = BufWriter::with_capacity(SNAPSHOT_BUFFER_BYTES, &**pipe);
        shard.export_beside_checkpoints(&mut writer).map_err(io::Error::other)?;
        writer.flush()?;
        pipe.complete();
        Ok(())
    })
}

/// The thread of an import answers these once it has loaded the whole snapshot.
enum ImportRequest {
    Header(SyncSender<ExportHeader>),
    Adopt(SyncSender<io::Result<()>>),
}

/// A snapshot that is loaded while it arrives. The shard keeps its state until [`Self::adopt`].
pub(super) struct StreamedImport {
    pub(super) pipe: PipeOwner,
    requests: SyncSender<ImportRequest>,
}

impl StreamedImport {
    pub(super) fn start(
        threads: &TaskTracker,
        shard: Arc<Shard>,
        urgency: Urgency,
    ) -> io::Result<Self> {
        let watched = Arc::downgrade(&shard);
        let is_cancelled = move |waited| is_closing(&watched) || waited > CATCH_UP_ABSENCE_MAX;
        let pipe = SnapshotPipe::new(0, FileProgress::default(), is_cancelled);
        let (requests, received) = mpsc::sync_channel(1);
        let pipe = spawn(threads, pipe, move |pipe| {
            let _job = shard.begin_job(urgency);
            // The reason must be in the pipe before a caller sees that `received` is dropped.
            import(&shard, pipe, &received).inspect_err(|error| pipe.fail(&error.to_string()))
        })?;
        Ok(Self { pipe, requests })
    }

    /// Blocks until the snapshot is loaded.
    pub(super) fn wait_for_header(&self) -> io::Result<ExportHeader> {
        self.ask(ImportRequest::Header)
    }

    /// Blocks until the snapshot is durable and in use.
    pub(super) fn adopt(&self) -> io::Result<()> {
        self.ask(ImportRequest::Adopt)?
    }

    fn ask<T>(&self, request: fn(SyncSender<T>) -> ImportRequest) -> io::Result<T> {
        let (sender, answer) = mpsc::sync_channel(1);
        // If the thread has ended, the request is dropped, and so the answer fails.
        drop(self.requests.send(request(sender)));
        answer.recv().map_err(|ended| self.pipe.0.check().err().unwrap_or(io::Error::other(ended)))
    }
}

fn import(
    shard: &Shard,
    pipe: &Arc<SnapshotPipe>,
    requests: &Receiver<ImportRequest>,
) -> io::Result<()> {
    let mut input = BufReader::with_capacity(SNAPSHOT_BUFFER_BYTES, pipe.reader_from(0));
    let pending = shard.begin_import(&mut input).map_err(io::Error::other)?;
    // A transfer can break between its last byte and its end. It is given up like any other.
    io::copy(&mut input, &mut io::sink())?;
    // From here on, openraft may rely on the snapshot. So a failure of the pipe no longer counts.
    while !shard.is_closing() {
        match exclude_wait(|| requests.recv_timeout(SNAPSHOT_CANCEL_INTERVAL)) {
            Ok(ImportRequest::Header(answer)) => drop(answer.send(pending.header())),
            Ok(ImportRequest::Adopt(answer)) => {
                drop(answer.send(pending.adopt().map_err(io::Error::other)));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    Ok(())
}
