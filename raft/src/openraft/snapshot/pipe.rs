//! Passes the bytes of a snapshot from one thread to another, through a bounded buffer.
//!
//! ```text
//!  dropped │ read, and kept for a transfer that resumes │ not read yet │ ◀── writer
//! ```

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use switchboard_engine::internal::budget::exclude_wait;

use super::file::FileProgress;
use crate::limits::{SNAPSHOT_AHEAD_BYTES, SNAPSHOT_BUFFER_BYTES, SNAPSHOT_CANCEL_INTERVAL};

pub(super) struct SnapshotPipe {
    /// How far a reader may go back.
    kept_bytes: u64,
    pub(super) progress: Arc<FileProgress>,
    /// Gets the length of a wait, and says whether to give up.
    is_cancelled: Box<dyn Fn(Duration) -> bool + Send + Sync>,
    /// The lock is held to copy one chunk.
    buffer: Mutex<PipeBuffer>,
    changed: Condvar,
}

#[derive(Default)]
struct PipeBuffer {
    /// Each chunk with its offset.
    chunks: VecDeque<(u64, Vec<u8>)>,
    written_bytes: u64,
    /// The highest offset that a reader has reached.
    read_bytes: u64,
    is_complete: bool,
    /// Once it is set, all reads and writes fail with this text.
    failure: Option<String>,
}

impl SnapshotPipe {
    pub(super) fn new(
        kept_bytes: u64,
        progress: FileProgress,
        is_cancelled: impl Fn(Duration) -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            kept_bytes,
            progress: Arc::new(progress),
            is_cancelled: Box::new(is_cancelled),
            buffer: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    pub(super) fn reader_from(self: &Arc<Self>, position: u64) -> PipeReader {
        PipeReader { pipe: Arc::clone(self), position }
    }

    /// Marks the end of the bytes.
    pub(super) fn complete(&self) {
        self.progress.note_complete();
        self.buffer.lock().is_complete = true;
        self.changed.notify_all();
    }

    /// Ends both sides. The first reason stays.
    pub(super) fn fail(&self, reason: &str) {
        let mut buffer = self.buffer.lock();
        buffer.failure.get_or_insert_with(|| reason.to_owned());
        buffer.chunks.clear();
        self.changed.notify_all();
    }

    /// Returns the reason if the pipe has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        self.wait_until(|_| true).map(drop)
    }

    fn wait_until(
        &self,
        is_ready: impl Fn(&PipeBuffer) -> bool,
    ) -> io::Result<MutexGuard<'_, PipeBuffer>> {
        let began_at = Instant::now();
        loop {
            if (self.is_cancelled)(began_at.elapsed()) {
                self.fail("the snapshot was given up");
            }
            let mut buffer = self.buffer.lock();
            if let Some(failure) = &buffer.failure {
                return Err(io::Error::other(failure.clone()));
            }
            if is_ready(&buffer) {
                return Ok(buffer);
            }
            exclude_wait(|| self.changed.wait_for(&mut buffer, SNAPSHOT_CANCEL_INTERVAL));
        }
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut buffer = self.wait_until(|it| it.is_complete || offset < it.written_bytes)?;
        if offset >= buffer.written_bytes {
            return Ok(0);
        }
        let Some((start, chunk)) = buffer.chunks.iter().rfind(|(start, _)| *start <= offset) else {
            drop(buffer);
            let reason = format!("byte {offset} of the snapshot is no longer kept");
            self.fail(&reason);
            return Err(io::Error::other(reason));
        };
        let read = (&chunk[(offset - start) as usize..]).read(bytes)?;
        buffer.read_bytes = buffer.read_bytes.max(offset + read as u64);
        let first_kept = buffer.read_bytes.saturating_sub(self.kept_bytes);
        buffer.chunks.retain(|(start, chunk)| start + chunk.len() as u64 > first_kept);
        self.changed.notify_all();
        Ok(read)
    }
}

impl Write for &SnapshotPipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(SNAPSHOT_BUFFER_BYTES);
        let chunk = bytes[..len].to_vec();
        let mut buffer =
            self.wait_until(|it| it.written_bytes < it.read_bytes + SNAPSHOT_AHEAD_BYTES)?;
        let start = buffer.written_bytes;
        buffer.chunks.push_back((start, chunk));
        buffer.written_bytes += len as u64;
        self.progress.note_written(buffer.written_bytes);
        self.changed.notify_all();
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct PipeReader {
    pipe: Arc<SnapshotPipe>,
    position: u64,
}

impl Read for PipeReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.pipe.read_at(bytes, self.position)?;
        self.position += read as u64;
        self.pipe.progress.note_read(self.position);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT_BYTES: u64 = 2 * SNAPSHOT_AHEAD_BYTES;

    /// Returns a pipe, and the bytes that a thread writes into it.
    fn start_writing() -> (Arc<SnapshotPipe>, Vec<u8>, std::thread::JoinHandle<io::Result<()>>) {
        let pipe = SnapshotPipe::new(KEPT_BYTES, FileProgress::default(), |_| false);
        let bytes = Vec::from_iter(0..=250).repeat(4 * KEPT_BYTES as usize / 251);
        let writer = std::thread::spawn({
            let pipe = pipe.clone();
            let bytes = bytes.clone();
            move || (&*pipe).write_all(&bytes).inspect(|()| pipe.complete())
        });
        (pipe, bytes, writer)
    }

    fn skip(pipe: &Arc<SnapshotPipe>, bytes: u64) {
        io::copy(&mut pipe.reader_from(0).take(bytes), &mut io::sink()).unwrap();
    }

    #[test]
    fn a_transfer_resumes_within_the_kept_bytes() {
        let (pipe, bytes, writer) = start_writing();
        skip(&pipe, 2 * KEPT_BYTES + 7);
        let mut rest = Vec::new();
        pipe.reader_from(KEPT_BYTES + 7).read_to_end(&mut rest).unwrap();
        assert!(rest == bytes[KEPT_BYTES as usize + 7..]);
        writer.join().unwrap().unwrap();
    }

    #[test]
    fn a_transfer_that_goes_back_too_far_ends_the_export() {
        let (pipe, _, writer) = start_writing();
        skip(&pipe, 2 * KEPT_BYTES);
        assert!(pipe.reader_from(0).read(&mut [0]).is_err());
        let error = writer.join().unwrap().unwrap_err();
        assert_eq!(error.to_string(), "byte 0 of the snapshot is no longer kept");
    }

    #[test]
    fn a_reader_gives_up_on_a_silent_writer() {
        let is_cancelled = |waited| waited >= SNAPSHOT_CANCEL_INTERVAL;
        let pipe = SnapshotPipe::new(0, FileProgress::default(), is_cancelled);
        assert!(pipe.reader_from(0).read(&mut [0]).is_err());
        assert!((&*pipe).write(b"late").is_err());
    }
}
