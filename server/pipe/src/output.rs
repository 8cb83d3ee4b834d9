//! Collects the lines of all tasks, and writes them in batches.
//!
//! Adding a line never waits, so calls finish while the parent is busy writing. The sources of lines
//! wait instead: deliveries at a small backlog, and the input at a large one.

use std::{
    convert::Infallible,
    fs::File,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use tokio::{
    sync::{Mutex, Notify},
    task::yield_now,
};
use tokio_util::sync::CancellationToken;

use crate::{
    descriptor,
    inbox::TaskInbox,
    limits::{DELIVERY_BACKLOG_BYTES_MAX, OUTPUT_BACKLOG_BYTES_MAX},
    protocol::event::PipeEvent,
};

/// The size of one write to the output. It is small so that the progress of a slow parent shows.
const WRITE_BYTES_MAX: usize = 16 * 1024;
/// The number of checks within the stall timeout.
const STALL_CHECKS: u32 = 10;
/// How often an idle child checks that its output is still open.
const READER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct OutputBatch {
    lines: Vec<u8>,
    is_last: bool,
}

impl OutputBatch {
    fn poll_filled(&self) -> Poll<()> {
        if self.lines.is_empty() && !self.is_last { Poll::Pending } else { Poll::Ready(()) }
    }
}

pub(crate) struct PipeOutput {
    file: File,
    next_batch: TaskInbox<OutputBatch>,
    /// The size of the next batch and of the one that is being written.
    backlog_bytes: AtomicU64,
    written_bytes: AtomicU64,
    batch_written: Notify,
    /// Held by the first delivery that waits for room. The others queue behind it, and are not woken.
    delivery_turn: Mutex<()>,
}

impl PipeOutput {
    pub(crate) fn new(file: File) -> Self {
        Self {
            file,
            next_batch: TaskInbox::default(),
            backlog_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            batch_written: Notify::new(),
            delivery_turn: Mutex::new(()),
        }
    }

    pub(crate) fn push(&self, event: &PipeEvent<'_>) {
        self.next_batch.update(|batch| {
            let start = batch.lines.len();
            event.append_to(&mut batch.lines);
            self.backlog_bytes.fetch_add((batch.lines.len() - start) as u64, Relaxed);
        });
    }

    /// Lets [`Self::write_batches`] return once it has written all lines.
    pub(crate) fn finish(&self) {
        self.next_batch.update(|batch| batch.is_last = true);
    }

    /// Waits until there is room for a line that the gateway has not asked for.
    pub(crate) async fn wait_for_delivery_room(&self) {
        if self.backlog_bytes.load(Relaxed) < DELIVERY_BACKLOG_BYTES_MAX {
            return;
        }
        // Boxed, so that the task of each idle connection is smaller.
        let wait_in_turn = Box::pin(async {
            let _turn = self.delivery_turn.lock().await;
            self.wait_for_backlog_below(DELIVERY_BACKLOG_BYTES_MAX).await;
        });
        wait_in_turn.await;
    }

    pub(crate) async fn wait_for_answer_room(&self) {
        self.wait_for_backlog_below(OUTPUT_BACKLOG_BYTES_MAX).await;
    }

    async fn wait_for_backlog_below(&self, bytes: u64) {
        // No notification is missed, because it comes from a task of the same thread.
        while self.backlog_bytes.load(Relaxed) >= bytes {
            self.batch_written.notified().await;
        }
    }

    /// If the parent has closed its end, cancels `stop` and discards the lines.
    pub(crate) async fn write_batches(self: Arc<Self>, stop: CancellationToken) -> io::Result<()> {
        loop {
            self.next_batch.wait(|batch| batch.poll_filled()).await;
            // One commit causes `message` and `sent`, through different numbers of tasks. A second write
            // would wake the parent a second time.
            if self.backlog_bytes.load(Relaxed) < WRITE_BYTES_MAX as u64 {
                yield_now().await;
            }
            let OutputBatch { lines, is_last } = self.next_batch.access(std::mem::take);
            let bytes = lines.len() as u64;
            match self.write_batch(lines).await {
                Err(error) if descriptor::is_closed_by_parent(&error) => stop.cancel(),
                result => result?,
            }
            self.backlog_bytes.fetch_sub(bytes, Relaxed);
            self.batch_written.notify_waiters();
            if is_last {
                return Ok(());
            }
        }
    }

    /// For a small batch, waking another thread would cost more than the write.
    async fn write_batch(self: &Arc<Self>, lines: Vec<u8>) -> io::Result<()> {
        let is_small = lines.len() <= WRITE_BYTES_MAX;
        let written = if is_small { descriptor::try_write(&self.file, &lines) } else { 0 };
        self.written_bytes.fetch_add(written as u64, Relaxed);
        if written == lines.len() {
            return Ok(());
        }
        let output = self.clone();
        tokio::task::spawn_blocking(move || output.write_lines(&lines[written..])).await?
    }

    fn write_lines(&self, mut lines: &[u8]) -> io::Result<()> {
        while !lines.is_empty() {
            let piece = lines.get(..WRITE_BYTES_MAX).unwrap_or(lines);
            let count = descriptor::write(&self.file, piece)?;
            self.written_bytes.fetch_add(count as u64, Relaxed);
            lines = &lines[count..];
        }
        Ok(())
    }

    /// Cancels `stop` once the parent has closed its end. Does not return.
    pub(crate) async fn stop_without_reader(&self, stop: &CancellationToken) -> Infallible {
        while !descriptor::has_lost_reader(&self.file) {
            tokio::time::sleep(READER_CHECK_INTERVAL).await;
        }
        stop.cancel();
        std::future::pending().await
    }

    /// Returns when lines have waited for `timeout`, and the parent has read none of them. A parent
    /// without connections may take its time, as long as the kernel has room for its lines.
    pub(crate) async fn wait_for_stall(
        &self,
        timeout: Duration,
        has_connections: impl Fn() -> bool,
    ) {
        let mut detector = StallDetector::default();
        loop {
            tokio::time::sleep(timeout / STALL_CHECKS).await;
            let written_bytes = self.written_bytes.load(Relaxed);
            let unread_bytes = descriptor::count_unread_bytes(&self.file).unwrap_or(0);
            let has_backlog = self.backlog_bytes.load(Relaxed) > 0;
            let is_read_due = has_backlog || (unread_bytes > 0 && has_connections());
            detector.add(OutputSample { written_bytes, unread_bytes, is_read_due });
            if detector.is_stalled() {
                return;
            }
        }
    }
}

#[derive(Clone, Copy, Default)]
struct OutputSample {
    /// All bytes that the kernel has taken so far.
    written_bytes: u64,
    /// The bytes that the kernel still holds; 0 if that is unknown.
    unread_bytes: u64,
    is_read_due: bool,
}

/// Decides whether the parent has stopped reading.
///
/// It counts samples instead of time. So a parent is not blamed for a pause of both processes, as
/// after Ctrl-Z or in a sleeping laptop.
#[derive(Default)]
struct StallDetector {
    last: OutputSample,
    samples_without_read: u32,
}

impl StallDetector {
    fn add(&mut self, sample: OutputSample) {
        let new_bytes = sample.written_bytes - self.last.written_bytes;
        let has_read = sample.unread_bytes < self.last.unread_bytes + new_bytes;
        if self.last.is_read_due && sample.is_read_due && !has_read {
            self.samples_without_read += 1;
        } else {
            self.samples_without_read = 0;
        }
        self.last = sample;
    }

    fn is_stalled(&self) -> bool {
        self.samples_without_read >= STALL_CHECKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both arguments are the growth from one sample to the next.
    fn is_stalled(written_bytes: u64, unread_bytes: u64) -> bool {
        let mut detector = StallDetector::default();
        for count in 0..=u64::from(STALL_CHECKS) {
            assert!(!detector.is_stalled());
            detector.add(OutputSample {
                written_bytes: count * written_bytes,
                unread_bytes: count * unread_bytes,
                is_read_due: true,
            });
        }
        detector.is_stalled()
    }

    #[test]
    fn a_slow_parent_is_not_stalled() {
        assert!(!is_stalled(100, 99));
        assert!(!is_stalled(1, 0));
    }

    #[test]
    fn writes_that_only_fill_the_kernel_are_no_progress() {
        assert!(is_stalled(100, 100));
        assert!(is_stalled(100, 900));
        assert!(is_stalled(0, 0));
    }
}
