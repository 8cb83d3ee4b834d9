//! Divides the reads of a connection into turns.

use parking_lot::Mutex;
use tokio::time::Instant;

/// A turn ends with the read that reaches this size. It has at most a few thousand frames.
const TURN_BYTES: usize = 64 << 10;

/// Shared by a connection and its stream, which `h2` owns. One task uses both.
pub(in crate::grpc) struct ReadMeter(Mutex<ReadTotals>);

struct ReadTotals {
    turn_bytes: usize,
    last_read_at: Instant,
}

impl ReadMeter {
    pub(in crate::grpc) fn new() -> Self {
        Self(Mutex::new(ReadTotals { turn_bytes: 0, last_read_at: Instant::now() }))
    }

    /// While this is true, the stream must return `Pending`. The connection wakes its own task.
    pub(in crate::grpc) fn is_turn_over(&self) -> bool {
        self.0.lock().turn_bytes >= TURN_BYTES
    }

    pub(in crate::grpc) fn note_read(&self, bytes: usize) {
        let mut totals = self.0.lock();
        totals.turn_bytes += bytes;
        totals.last_read_at = Instant::now();
    }

    /// Returns false if the current turn is not over.
    pub(super) fn begin_turn_if_due(&self) -> bool {
        let is_due = self.is_turn_over();
        if is_due {
            self.0.lock().turn_bytes = 0;
        }
        is_due
    }

    pub(super) fn last_read_at(&self) -> Instant {
        self.0.lock().last_read_at
    }
}
