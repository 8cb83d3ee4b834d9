//! Bounds what slow scripts together take of an event loop and of the cores.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{FairMutex, FairMutexGuard};

use crate::limits::{SLOW_SCRIPT_SLICE, WASTED_LOOP_FACTOR, WASTED_LOOP_TIME_MAX};

/// A slow script runs only while it holds one of these. There is one for every second core.
static CORES: LazyLock<Vec<FairMutex<()>>> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (0..cores.div_ceil(2)).map(|_| FairMutex::new(())).collect()
});

struct HeldCore {
    guard: FairMutexGuard<'static, ()>,
    slice_ends_at: Instant,
}

thread_local! {
    static HELD_CORE: RefCell<Option<HeldCore>> = const { RefCell::new(None) };
    /// When this loop will have made up for the runs that it has given up.
    static WASTE_ENDS_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The turn of this thread on the cores for slow scripts. It ends when this is dropped.
pub(crate) struct CoreShare(());

impl CoreShare {
    /// Blocks for the slices of the scripts that wait already.
    pub(crate) fn take() -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let wait = || CORES[NEXT.fetch_add(1, Ordering::Relaxed) % CORES.len()].lock();
        let guard = CORES.iter().find_map(FairMutex::try_lock).unwrap_or_else(wait);
        HELD_CORE.set(Some(HeldCore { guard, slice_ends_at: Instant::now() + SLOW_SCRIPT_SLICE }));
        Self(())
    }
}

impl Drop for CoreShare {
    fn drop(&mut self) {
        HELD_CORE.take();
    }
}

/// Lets other slow scripts run if this one's slice has ended. Returns how long they have taken.
pub(super) fn yield_core(now: Instant) -> Option<Duration> {
    HELD_CORE.with_borrow_mut(|held| {
        let core = held.as_mut().filter(|core| core.slice_ends_at <= now)?;
        FairMutexGuard::bump(&mut core.guard);
        let waited = now.elapsed();
        core.slice_ends_at = now + waited + SLOW_SCRIPT_SLICE;
        Some(waited)
    })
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
