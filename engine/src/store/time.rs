//! The log time of an embedded store.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use crate::{
    shard::Shard,
    time::{
        Clock,
        timekeeper::{ClockSample, TimeReading, Timekeeper},
    },
};

pub(super) struct StoreTime {
    clock: Arc<dyn Clock>,
    shard: Arc<Shard>,
    /// The lock is held for one reading.
    keeper: Mutex<Timekeeper>,
    /// The clock at the last reading that needed no correction. Within that millisecond, calls take
    /// `log_time_ms` without the lock.
    checked_unix_ms: AtomicU64,
    log_time_ms: AtomicU64,
    /// Counts the steps of the clock that the store has followed.
    pub(super) alarms: AtomicU64,
}

impl StoreTime {
    pub(super) fn new(clock: Arc<dyn Clock>, shard: Arc<Shard>) -> Self {
        let floor_ms = shard.log_time_ms();
        let mut keeper = Timekeeper::new(floor_ms);
        if !clock.may_be_set_wrong() {
            keeper.follow_every_leap();
        }
        Self {
            clock,
            shard,
            keeper: Mutex::new(keeper),
            checked_unix_ms: u64::MAX.into(),
            log_time_ms: floor_ms.into(),
            alarms: 0.into(),
        }
    }

    #[inline(always)]
    pub(super) fn read(&self) -> TimeReading {
        if self.clock.unix_ms() != self.checked_unix_ms.load(Ordering::Acquire) {
            return self.advance();
        }
        TimeReading::regular(self.log_time_ms.load(Ordering::Relaxed))
    }

    /// Keeps log time from going back behind a reading that could not be logged.
    pub(super) fn hold(&self, log_time_ms: u64) {
        self.keeper.lock().raise_floor(log_time_ms, self.clock.monotonic());
    }

    fn advance(&self) -> TimeReading {
        let mut keeper = self.keeper.lock();
        let unix_ms = self.clock.unix_ms();
        let now = self.clock.monotonic();
        keeper.raise_floor(self.shard.log_time_ms(), now);
        // The program's absolute expiries come from this clock, so a step is followed at once.
        let sample = ClockSample { unix_ms, is_steady: true, is_certain: true };
        let reading = keeper.advance(now, Some(sample), &self.shard.calendar());
        self.alarms.fetch_add(reading.has_leapt.into(), Ordering::Relaxed);
        self.log_time_ms.store(reading.log_time_ms, Ordering::Relaxed);
        let checked_unix_ms = if reading.is_doubtful { u64::MAX } else { unix_ms };
        self.checked_unix_ms.store(checked_unix_ms, Ordering::Release);
        reading
    }
}
