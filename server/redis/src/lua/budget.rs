//! Counts the steps, time and memory of one run. Also bounds what slow scripts together take of an
//! event loop.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use mlua::{Error, Result, WeakLua};

use super::cores::yield_core;
use crate::{
    RespError,
    limits::{
        BRIEF_SCRIPT_MEMORY_BYTES, BRIEF_SCRIPT_STEPS, BRIEF_SCRIPT_TIME, HASTY_SCRIPT_STEPS,
        MAX_SCRIPT_MEMORY_BYTES, MAX_SCRIPT_STEPS, MAX_SCRIPT_TIME, STEPS_PER_CHECK,
        WASTED_LOOP_FACTOR, WASTED_LOOP_TIME_MAX,
    },
};

/// The bytes that a library copies or searches in one step.
const BYTES_PER_STEP: usize = 16;

/// What one run may use.
#[derive(Clone, Copy)]
pub(super) struct RunLimits {
    pub(super) steps: usize,
    pub(super) time: Duration,
    pub(super) memory_bytes: usize,
}

impl RunLimits {
    pub(super) const BRIEF: Self = Self {
        steps: BRIEF_SCRIPT_STEPS,
        time: BRIEF_SCRIPT_TIME,
        memory_bytes: BRIEF_SCRIPT_MEMORY_BYTES,
    };
    pub(super) const HASTY: Self = Self { steps: HASTY_SCRIPT_STEPS, ..Self::BRIEF };

    pub(super) const DEFAULT: Self = Self {
        steps: MAX_SCRIPT_STEPS,
        time: MAX_SCRIPT_TIME,
        memory_bytes: MAX_SCRIPT_MEMORY_BYTES,
    };
}

#[derive(Clone, Copy)]
enum StopReason {
    Steps,
    Time,
    Memory,
    Panic,
}

/// Once a limit is reached, every further charge fails, so a script cannot catch the error.
pub(super) struct Budget {
    limits: Cell<RunLimits>,
    start: Cell<Instant>,
    steps: Cell<usize>,
    /// The count of steps at which the limits are checked next.
    next_check: Cell<usize>,
    exhausted: Cell<Option<StopReason>>,
    /// The largest thing that the run has built outside the interpreter.
    outside_bytes: Cell<usize>,
    lua: WeakLua,
}

impl Budget {
    pub(super) fn new(limits: RunLimits, lua: WeakLua) -> Self {
        Self {
            limits: Cell::new(limits),
            start: Cell::new(Instant::now()),
            steps: Cell::new(0),
            next_check: Cell::new(STEPS_PER_CHECK),
            exhausted: Cell::new(None),
            outside_bytes: Cell::new(0),
            lua,
        }
    }

    pub(super) fn restart(&self, limits: RunLimits) {
        self.limits.set(limits);
        self.start.set(Instant::now());
        self.steps.set(0);
        self.outside_bytes.set(0);
        self.next_check.set(STEPS_PER_CHECK);
    }

    pub(super) fn charge(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() < self.next_check.get() { Ok(()) } else { self.check() }
    }

    /// Charges for copying or searching `length` bytes.
    pub(super) fn charge_bytes(&self, length: usize) -> Result<()> {
        self.charge(1 + length / BYTES_PER_STEP)
    }

    /// Fails if a limit is reached.
    pub(super) fn check(&self) -> Result<()> {
        let limits = self.limits.get();
        let now = Instant::now();
        let used = now - self.start.get();
        if let Some(waited) = yield_core(now, || self.measure_memory()) {
            self.start.set(self.start.get() + waited);
        }
        if let Some(reason) = self.exhausted.get() {
            Err(self.exhaust(reason))
        } else if self.steps.get() > limits.steps {
            Err(self.exhaust(StopReason::Steps))
        } else if used >= limits.time {
            Err(self.exhaust(StopReason::Time))
        } else {
            self.next_check.set(self.steps.get() + STEPS_PER_CHECK);
            Ok(())
        }
    }

    fn measure_memory(&self) -> usize {
        let inside_bytes = self.lua.try_upgrade().map_or(0, |lua| lua.used_memory());
        inside_bytes + self.outside_bytes.get()
    }

    /// Fails if something of this size must not be built outside the interpreter.
    pub(super) fn check_size(&self, bytes: usize) -> Result<()> {
        self.outside_bytes.set(self.outside_bytes.get().max(bytes));
        if bytes > self.limits.get().memory_bytes { Err(self.exhaust_memory()) } else { Ok(()) }
    }

    /// Extends `output` within the limits.
    pub(super) fn append(&self, output: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.charge_bytes(bytes.len())?;
        self.check_size(output.len() + bytes.len())?;
        output.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn exhaust_memory(&self) -> Error {
        self.exhaust(StopReason::Memory)
    }

    /// Ends the run after a panic, like a limit.
    pub(super) fn abort(&self) {
        self.exhaust(StopReason::Panic);
    }

    fn exhaust(&self, reason: StopReason) -> Error {
        self.exhausted.set(self.exhausted.get().or(Some(reason)));
        self.next_check.set(0);
        Error::runtime("limit reached")
    }

    /// The reply for the first limit that was reached.
    pub(super) fn limit_error(&self) -> Option<RespError> {
        let limits = self.limits.get();
        let limit = match self.exhausted.get()? {
            StopReason::Steps => format!("{} instructions", limits.steps),
            StopReason::Time => format!("{} seconds", limits.time.as_secs()),
            StopReason::Memory => format!("{} MiB of memory", limits.memory_bytes >> 20),
            StopReason::Panic => return Some(RespError::fixed("ERR internal error in a script")),
        };
        Some(RespError::new(format!("ERR script exceeded the limit of {limit}")))
    }
}

thread_local! {
    /// When this loop will have made up for the runs that it has given up.
    static WASTE_ENDS_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Notes that a script ran for `duration` on this event loop, and was then aborted.
pub(super) fn note_wasted_run(duration: Duration, now: Instant) {
    let begins_at = WASTE_ENDS_AT.get().map_or(now, |end| end.max(now));
    let latest = now + 2 * WASTED_LOOP_FACTOR * WASTED_LOOP_TIME_MAX;
    WASTE_ENDS_AT.set(Some(latest.min(begins_at + WASTED_LOOP_FACTOR * duration)));
}

/// True if this loop should give up on scripts early.
pub(super) fn has_wasted_its_share(now: Instant) -> bool {
    WASTE_ENDS_AT.get().is_some_and(|end| end > now + WASTED_LOOP_FACTOR * WASTED_LOOP_TIME_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_gives_up_early_after_many_slow_scripts_and_recovers() {
        let now = Instant::now();
        note_wasted_run(WASTED_LOOP_TIME_MAX, now);
        assert!(!has_wasted_its_share(now));
        (0..1_000).for_each(|_| note_wasted_run(WASTED_LOOP_TIME_MAX, now));
        assert!(has_wasted_its_share(now));
        assert!(!has_wasted_its_share(now + WASTED_LOOP_FACTOR * WASTED_LOOP_TIME_MAX));
    }
}
