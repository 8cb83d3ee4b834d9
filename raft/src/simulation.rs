//! What this crate's tests need to simulate a whole cluster in one process. Production builds do
//! not have the feature `simulation`.
//!
//! A simulation runs on one thread. While the guard of [`enter`] exists, a seed determines all
//! randomness: openraft's random numbers, and the wake-up order of tasks waiting on a watch channel
//! ([`SimRuntime`]). Blocking work runs on the same thread. Clock, disk and network are simulated
//! through [`NodeOptions`](crate::NodeOptions).
//!
//! The operations that tests perform on a cluster are in [`operator`](crate::operator).

use std::cell::Cell;

use switchboard_engine::internal::fs::sim::Random;

pub use crate::openraft::runtime::RaftRuntime as SimRuntime;
pub use crate::restore::restore_node;

thread_local! {
    /// The state of the random number generator, while this thread runs a simulation.
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Puts this thread into simulation mode until the guard is dropped.
#[must_use]
pub fn enter(seed: u64) -> SimulationGuard {
    RANDOM.set(Some(seed));
    SimulationGuard(())
}

/// Ends the simulation of [`enter`] when dropped.
#[derive(Debug)]
pub struct SimulationGuard(());

impl Drop for SimulationGuard {
    fn drop(&mut self) {
        RANDOM.set(None);
    }
}

/// Whether this thread runs a simulation.
pub(crate) fn is_running() -> bool {
    RANDOM.get().is_some()
}

/// The next random number of this thread's simulation.
pub(crate) fn next_random() -> Option<u64> {
    let number = Random::new(RANDOM.get()?).next();
    RANDOM.set(Some(number));
    Some(number)
}
