//! Lets an event loop write its own appends, which saves two context switches.

use std::sync::atomic::Ordering;

use super::append_queue::AppendCallback;
use super::limits::{DEFERRED_BYTES_MAX, DEFERRED_WRITE_US_MAX};
use super::{Log, Record, WriterMode, append, group_commit};

/// Queued records that no thread was woken for. Dropping this leaves them to the writer's thread.
#[derive(Debug)]
pub struct DeferredWrite(Log);

impl Log {
    /// True if a recent write of the log's own thread has taken more than a millisecond.
    #[must_use]
    pub fn has_slow_disk(&self) -> bool {
        let shared = self.shared();
        shared.options.writer == WriterMode::Thread
            && shared.counters.recent_write_us.load(Ordering::Relaxed) > DEFERRED_WRITE_US_MAX
    }

    /// Like [`Self::append`], but leaves the write to the caller if it is likely to be quick: little
    /// is queued, and recent syncs were fast.
    pub fn append_deferred(
        &self,
        records: Vec<Record>,
        callback: AppendCallback,
    ) -> Option<DeferredWrite> {
        if let Some((callback, result)) = append::append(self.shared(), records, callback) {
            callback(result);
            return None;
        }
        let write = DeferredWrite(self.clone());
        // Dropping the write wakes the writer's thread.
        if write.is_quick() { Some(write) } else { None }
    }
}

impl DeferredWrite {
    fn is_quick(&self) -> bool {
        let shared = self.0.shared();
        shared.options.writer == WriterMode::Thread
            && shared.counters.recent_write_us.load(Ordering::Relaxed) <= DEFERRED_WRITE_US_MAX
            && shared.queue.lock().queued_bytes() <= DEFERRED_BYTES_MAX
    }

    /// Writes and syncs all queued records on this thread, and runs their callbacks. Does nothing if
    /// another thread is writing, or if the write is no longer likely to be quick.
    pub fn write(self) {
        if self.is_quick() {
            group_commit::try_write_frame(self.0.shared(), &self.0.handle.writer);
        }
    }
}

impl Drop for DeferredWrite {
    fn drop(&mut self) {
        group_commit::wake_writer_thread_if_needed(self.0.shared());
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::{Arc, mpsc};
    use std::thread::{self, ThreadId};

    use super::*;
    use crate::fs::sim::SimFiles;
    use crate::log::LogOptions;
    use crate::log::{EntryPayload, LogId};

    /// Appends an entry as if the last sync had taken `write_us`. Returns the write, and the thread
    /// that completes the append.
    fn append_entry(
        bytes: u64,
        write_us: u64,
    ) -> (Log, Option<DeferredWrite>, mpsc::Receiver<ThreadId>) {
        let options = LogOptions { segment_bytes: 1 << 20, ..LogOptions::default() };
        let log = Log::open(Arc::new(SimFiles::new(1)), Path::new("/log"), options).unwrap();
        while !log.shared().queue.lock().is_writer_asleep {
            thread::yield_now();
        }
        log.shared().counters.recent_write_us.store(write_us, Ordering::Relaxed);
        let payload = EntryPayload::Commands(vec![0; bytes as usize].into());
        let entry = Record::Entry { group: 1, log_id: LogId::new(1, 0), payload };
        let (sender, writer) = mpsc::channel();
        let report = move |result: Result<(), _>| {
            sender.send(result.map(|()| thread::current().id()).unwrap()).unwrap()
        };
        let write = log.append_deferred(vec![entry], Box::new(report));
        (log, write, writer)
    }

    #[test]
    fn a_small_append_to_a_fast_disk_is_written_by_its_caller() {
        // The writer's thread takes the append if a prepared segment happens to wake it.
        let is_written_here = |_| {
            let (_log, write, writer) = append_entry(100, 0);
            write.unwrap().write();
            writer.recv().unwrap() == thread::current().id()
        };
        assert!((0..100).any(is_written_here));
    }

    #[test]
    fn the_writers_thread_takes_large_slow_and_dropped_writes() {
        let cases = [
            (DEFERRED_BYTES_MAX, 0, false),
            (100, DEFERRED_WRITE_US_MAX + 1, false),
            (100, 0, true),
        ];
        for (bytes, write_us, may_be_deferred) in cases {
            let (_log, write, writer) = append_entry(bytes, write_us);
            assert!(may_be_deferred || write.is_none());
            drop(write);
            assert_ne!(writer.recv().unwrap(), thread::current().id());
        }
    }
}
