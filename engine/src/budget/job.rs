//! Background work on a thread that may block.
//!
//! The job belongs to its thread. So the same code loads a shard at full speed during a start, and in
//! pieces during an import. Code that may pause must hold no lock that a client needs.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::sync::{Arc, atomic::Ordering::Relaxed};
use std::time::Duration;

use super::{BackgroundBudget, Urgency};
use crate::limits::{
    BACKGROUND_LOG_BYTES_MIN, BACKGROUND_PIECE, DISK_PIECE_BYTES_MAX, DISK_PIECE_BYTES_MIN,
    DISK_PIECE_BYTES_PER_US, HURRIED_DISK_PIECE_BYTES,
};
use crate::os::monotonic_time;

/// A job reads the clock once for this many records.
const RECORDS_PER_CLOCK_READ: u32 = 64;

struct BackgroundJob {
    budget: Arc<BackgroundBudget>,
    urgency: Urgency,
    /// The job is overdue once the log has written this many bytes.
    logged_bytes_max: u64,
    piece_began_at: Duration,
}

thread_local! {
    static JOB: RefCell<Option<BackgroundJob>> = const { RefCell::new(None) };
    static RECORDS: Cell<u32> = const { Cell::new(0) };
}

impl BackgroundJob {
    fn current_urgency(&self) -> Urgency {
        let is_overdue = self.budget.logged_bytes.load(Relaxed) > self.logged_bytes_max;
        if is_overdue { Urgency::High } else { self.urgency }
    }
}

/// Ends the job of its thread when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct JobGuard {
    is_outermost: bool,
    not_send: PhantomData<*const ()>,
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        if self.is_outermost {
            JOB.take();
        }
    }
}

impl BackgroundBudget {
    /// Makes the work of this thread a job, unless it is a part of one already.
    ///
    /// A job on `data_bytes` of state keeps the log from being purged. So it stops pausing once the log
    /// has grown by half of that size. With `u64::MAX`, it never does.
    pub fn begin_job(self: &Arc<Self>, urgency: Urgency, data_bytes: u64) -> JobGuard {
        let is_outermost = JOB.with_borrow(Option::is_none);
        if is_outermost {
            let growth_max = BACKGROUND_LOG_BYTES_MIN.max(data_bytes / 2);
            JOB.set(Some(BackgroundJob {
                budget: Arc::clone(self),
                urgency,
                logged_bytes_max: self.logged_bytes.load(Relaxed) + growth_max,
                piece_began_at: monotonic_time(),
            }));
        }
        JobGuard { is_outermost, not_send: PhantomData }
    }
}

/// Ends the piece of this thread's job, if it is long enough. Does nothing outside a job.
#[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
pub fn pause_if_due() {
    JOB.with_borrow_mut(|job| {
        let Some(job) = job else { return };
        let duration = monotonic_time().saturating_sub(job.piece_began_at);
        if duration >= BACKGROUND_PIECE {
            std::thread::sleep(job.budget.charge(job.current_urgency(), duration));
            job.piece_began_at = monotonic_time();
        }
    });
}

/// Like [`pause_if_due`], for loops whose rounds are too short to read the clock in each.
#[inline]
pub(crate) fn count_record() {
    RECORDS.set(RECORDS.get().wrapping_add(1));
    if RECORDS.get().is_multiple_of(RECORDS_PER_CLOCK_READ) {
        pause_if_due();
    }
}

/// Runs `wait`, whose time does not count as work.
pub fn exclude_wait<T>(wait: impl FnOnce() -> T) -> T {
    let began_at = monotonic_time();
    let result = wait();
    JOB.with_borrow_mut(|job| {
        if let Some(job) = job {
            job.piece_began_at += monotonic_time().saturating_sub(began_at);
        }
    });
    result
}

/// The job of this thread makes no further pause.
pub(crate) fn hurry_job() {
    JOB.with_borrow_mut(|job| {
        if let Some(job) = job {
            job.urgency = Urgency::High;
        }
    });
}

pub(crate) fn is_job_urgent() -> bool {
    JOB.with_borrow(|job| job.as_ref().is_some_and(|job| job.current_urgency() == Urgency::High))
}

pub(crate) fn is_job_yielding() -> bool {
    JOB.with_borrow(|job| {
        job.as_ref().is_some_and(|job| job.budget.should_yield(job.current_urgency()))
    })
}

/// How many bytes this thread may sync or free at once.
pub(crate) fn disk_piece_bytes() -> u64 {
    JOB.with_borrow(|job| {
        let Some(job) = job else { return HURRIED_DISK_PIECE_BYTES };
        let bytes = job.budget.sync_us.load(Relaxed).saturating_mul(DISK_PIECE_BYTES_PER_US);
        let min = bytes.clamp(DISK_PIECE_BYTES_MIN, DISK_PIECE_BYTES_MAX).next_power_of_two();
        job.budget.choose_piece(job.current_urgency(), min, HURRIED_DISK_PIECE_BYTES)
    })
}
