//! Whether the calls of a thread reach the simulated kernel or the real one.

use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThreadMode {
    Real,
    Simulated,
    /// The thread has the turn, and writes a line of the log. It reads the simulated clocks, but all
    /// else is real. So the line changes nothing in the run, not even an address on the heap.
    Logging,
}

thread_local! {
    /// Has no destructor, so it is readable until the thread has ended.
    static MODE: Cell<ThreadMode> = const { Cell::new(ThreadMode::Real) };
}

impl ThreadMode {
    pub(crate) fn current() -> Self {
        MODE.get()
    }

    pub(crate) fn enter(self) {
        MODE.set(self);
    }
}

pub(super) fn is_simulated() -> bool {
    MODE.get() == ThreadMode::Simulated
}

/// Runs `work` on the real kernel. The thread keeps the turn.
pub(crate) fn run_unsimulated<T>(work: impl FnOnce() -> T) -> T {
    let before = MODE.replace(ThreadMode::Real);
    let result = work();
    MODE.set(before);
    result
}
