//! Group commit: one thread writes all queued appends in one frame, with one sync.
//!
//! ```text
//!  append ────── wakes ────────────▶ writer's thread ──┐
//!                                                      ├─ lock writer ─▶ frame, sync, callbacks
//!  append_wait ─ writer is free ───▶ calling thread ───┘
//!              └ writer is locked ─▶ waits for its callback
//! ```
//!
//! A caller that waits for its append therefore usually writes the records itself, which avoids a
//! context switch. An event loop can do the same with `append_deferred`.
//!
//! No append is missed: a caller queues its records before it tries to lock the writer, and a thread
//! that unlocks the writer checks the queue again.

use std::sync::mpsc;

use parking_lot::Mutex;

use super::error::{AppendError, FileError};
use super::options::WriterMode;
use super::segment_pool::NextSegmentStatus;
use super::shared::LogShared;
use super::writer::{FrameWriter, LogStep};

/// Waits for the result of an append, and writes queued appends while no other thread does.
pub(super) fn wait_for_append(
    shared: &LogShared,
    writer: &Mutex<FrameWriter>,
    result: &mpsc::Receiver<Result<(), AppendError>>,
) -> Result<(), AppendError> {
    if shared.options.writer == WriterMode::Stepped {
        return step_until_complete(shared, writer, result);
    }
    loop {
        if let Ok(result) = result.try_recv() {
            wake_writer_thread_if_needed(shared);
            return result;
        }
        if !try_write_frame(shared, writer) {
            break;
        }
    }
    wake_writer_thread_if_needed(shared);
    result.recv().unwrap_or(Err(AppendError::Closed))
}

/// Writes a frame of queued appends, unless another thread is writing. Returns whether it has.
pub(super) fn try_write_frame(shared: &LogShared, writer: &Mutex<FrameWriter>) -> bool {
    let Some(mut writer) = writer.try_lock() else { return false };
    let _guard = PoisonOnPanic(shared);
    writer.step(shared) == LogStep::Wrote
}

fn step_until_complete(
    shared: &LogShared,
    writer: &Mutex<FrameWriter>,
    result: &mpsc::Receiver<Result<(), AppendError>>,
) -> Result<(), AppendError> {
    loop {
        if let Ok(result) = result.try_recv() {
            return result;
        }
        let step = writer.lock().step(shared);
        if step != LogStep::Wrote {
            return result.try_recv().unwrap_or(Err(AppendError::Stalled));
        }
    }
}

/// Called by a thread that has written frames itself. Wakes the writer's thread if more appends
/// were queued meanwhile, or if the last frame must be confirmed later.
pub(super) fn wake_writer_thread_if_needed(shared: &LogShared) {
    let queue = shared.queue.lock();
    if !queue.is_empty() || (queue.has_unconfirmed_frame && queue.is_writer_asleep) {
        drop(queue);
        shared.queue_changed.notify_all();
    }
}

/// Closes the log if a callback panics. Otherwise later appends would wait forever.
struct PoisonOnPanic<'a>(&'a LogShared);

impl Drop for PoisonOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = std::io::Error::other("the writer panicked");
            self.0.poison(FileError::new("write", &self.0.dir, error), Vec::new());
        }
    }
}

/// Main loop of the writer's thread. Returns once the last `Log` handle is dropped and every append
/// is written.
pub(super) fn run_writer_thread(shared: &LogShared, writer: &Mutex<FrameWriter>) {
    let _guard = PoisonOnPanic(shared);
    loop {
        let step = writer.lock().step(shared);
        match step {
            LogStep::Wrote => {}
            LogStep::Closed => return,
            LogStep::Stalled => {
                let mut queue = shared.queue.lock();
                if queue.is_stopping {
                    drop(queue);
                    return shared.close(&AppendError::Closed, Vec::new());
                }
                // The next segment may have become ready since `step` returned.
                if queue.next_segment != NextSegmentStatus::Ready {
                    shared.queue_changed.wait(&mut queue);
                }
            }
            LogStep::Idle => {
                if let Err(error) = wait_or_confirm(shared, writer) {
                    return shared.poison(error, Vec::new());
                }
            }
        }
        if shared.is_finished() {
            if let Err(error) = writer.lock().confirm_last_frame(shared) {
                shared.poison(error, Vec::new());
            }
            return shared.close(&AppendError::Closed, Vec::new());
        }
    }
}

/// Waits for appends. If none arrives within [`LogOptions::silence`](super::LogOptions), writes a
/// frame that confirms the last one.
fn wait_or_confirm(shared: &LogShared, writer: &Mutex<FrameWriter>) -> Result<(), FileError> {
    let mut queue = shared.queue.lock();
    if !queue.is_empty() || queue.is_stopping {
        return Ok(());
    }
    if !queue.has_unconfirmed_frame {
        queue.is_writer_asleep = true;
        shared.queue_changed.wait(&mut queue);
        queue.is_writer_asleep = false;
        return Ok(());
    }
    let frames_written = queue.frames_written;
    let timed_out = shared.queue_changed.wait_for(&mut queue, shared.options.silence);
    // Callers may have written frames without waking this thread. In that case, the log was not
    // idle.
    let was_idle = timed_out && queue.is_empty() && queue.frames_written == frames_written;
    drop(queue);
    if was_idle { writer.lock().confirm_last_frame(shared) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use super::super::segment_pool::NextSegment;
    use super::super::{LogOptions, LogUse, recovery};
    use super::*;
    use crate::fs::sim::SimFiles;

    /// While the writer copies the status of the pool, the pool reports a ready segment. The older
    /// status must not overwrite the newer one.
    #[test]
    fn a_segment_that_becomes_ready_during_a_status_update_is_not_missed() {
        let options = LogOptions {
            segment_bytes: 64 * 1024,
            writer: WriterMode::Stepped,
            ..LogOptions::default()
        };
        let files = Arc::new(SimFiles::new(1));
        let (shared, _writer) = recovery::open::<crate::log::LogOpenError>(
            files,
            Path::new("/log"),
            options,
            LogUse::Node,
            &|_| Ok(()),
        )
        .unwrap();
        let NextSegment::Ready(next) = shared.segment_pool.take_next() else {
            panic!("opening prepares the next segment")
        };
        shared.update_segment_status();
        assert_eq!(shared.queue.lock().next_segment, NextSegmentStatus::Pending);

        let queue = shared.queue.lock();
        let (started, has_started) = mpsc::channel();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                started.send(()).unwrap();
                shared.update_segment_status();
            });
            has_started.recv().unwrap();
            // Give the other thread time to block on the queue lock. Without this pause, the test
            // would often miss the race.
            let (_sender, never) = mpsc::channel::<()>();
            never.recv_timeout(Duration::from_millis(50)).unwrap_err();
            shared.segment_pool.put_ready(next);
            drop(queue);
            writer.join().unwrap();
        });
        assert_eq!(
            shared.queue.lock().next_segment,
            NextSegmentStatus::Ready,
            "the writer would wait for a segment that is ready"
        );
    }
}
