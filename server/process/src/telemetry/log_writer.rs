//! Writes log lines to standard error without ever blocking the caller.
//!
//! ```text
//! any task ── line ──▶ queue (LOG_LINES_MAX) ──▶ thread ──▶ standard error
//!                │ full
//!                └──▶ dropped and counted; the count is logged once there is room
//! ```
//! A write to a full pipe blocks until the pipe is read. A server must not block because its
//! supervisor has stopped reading its log, so only a separate thread writes to the pipe.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    time::Duration,
};

use switchboard_service::tasks::start_thread;

use crate::limits::LOG_LINES_MAX;

/// How long a log line may wait if it follows another one closely.
const LOG_PAUSE: Duration = Duration::from_millis(20);

/// A command for the writing thread.
enum WriterCommand {
    Write(Vec<u8>),
    /// Answered when all lines before it are written.
    Flush(SyncSender<()>),
}

/// Queues lines for the writing thread. Clones share one queue.
#[derive(Clone)]
pub(crate) struct LogWriter {
    queue: SyncSender<WriterCommand>,
    dropped_lines: Arc<AtomicU64>,
}

impl LogWriter {
    /// Starts the thread that writes to `out`.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub(crate) fn start(mut out: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, commands) = sync_channel(LOG_LINES_MAX);
        let dropped_lines = Arc::new(AtomicU64::new(0));
        let counter = dropped_lines.clone();
        start_thread("log", move || write_lines(&mut out, &commands, &counter))?;
        Ok(Self { queue, dropped_lines })
    }

    /// Waits until all queued lines are written. Returns false after `timeout`, or at once if the
    /// queue is full.
    pub(crate) fn flush(&self, timeout: Duration) -> bool {
        let (done, flushed) = sync_channel(1);
        self.queue.try_send(WriterCommand::Flush(done)).is_ok()
            && flushed.recv_timeout(timeout).is_ok()
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(WriterCommand::Write(line.to_vec())).is_err() {
            self.dropped_lines.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes queued lines to `out` until every `LogWriter` is dropped. Errors are ignored, so that the
/// queue is emptied even if the pipe is closed.
fn write_lines(mut out: impl Write, commands: &Receiver<WriterCommand>, dropped_lines: &AtomicU64) {
    // After a line, the thread sleeps for a moment, so that further lines need not wake it.
    let next = || {
        commands.try_recv().or_else(|_| {
            std::thread::sleep(LOG_PAUSE);
            commands.recv()
        })
    };
    while let Ok(command) = next() {
        match command {
            WriterCommand::Write(line) => {
                let _ = out.write_all(&line);
                let dropped = dropped_lines.swap(0, Ordering::Relaxed);
                if dropped > 0 {
                    let _ = writeln!(out, "({dropped} log lines dropped: standard error was full)");
                }
            }
            WriterCommand::Flush(done) => {
                let _ = out.flush();
                // The caller may have timed out.
                let _ = done.try_send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    /// A pipe on which each write blocks until the test sends a permit.
    struct TestPipe {
        permits: Receiver<()>,
        written: Sender<Vec<u8>>,
    }

    impl Write for TestPipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Fails when the test has dropped the sender. Then all writes are allowed.
            let _ = self.permits.recv();
            let _ = self.written.send(bytes.to_vec());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_log_that_is_not_read_blocks_no_caller() {
        let (permit_sender, permits) = channel();
        let (written, lines) = channel();
        let mut writer = LogWriter::start(TestPipe { permits, written }).unwrap();
        let line_count = LOG_LINES_MAX + 100;
        for n in 0..line_count {
            // Write one line per call, like the `tracing` subscriber.
            writer.write_all(format!("{n}\n").as_bytes()).unwrap();
        }
        assert!(!LogWriter::flush(&writer, Duration::from_millis(1)));
        drop(permit_sender);
        let mut text = Vec::new();
        while !text.windows(7).any(|part| part == b"dropped") {
            text.extend(lines.recv().unwrap());
        }
        let text = String::from_utf8(text).unwrap();
        assert!(text.starts_with("0\n("), "{text}");
        // The thread may have taken one line before the queue was full.
        assert!(text.contains("(99 log") || text.contains("(100 log"), "{text}");
    }

    #[test]
    fn a_flush_waits_for_the_lines_before_it() {
        let (written, lines) = channel();
        let (_, permits) = channel();
        let mut writer = LogWriter::start(TestPipe { permits, written }).unwrap();
        writer.write_all(b"last line\n").unwrap();
        assert!(LogWriter::flush(&writer, Duration::from_secs(60)));
        assert_eq!(lines.try_recv().unwrap(), b"last line\n");
    }
}
