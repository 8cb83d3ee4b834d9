//! Whether the gateway takes new devices.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

/// Logins are refused during an operator's drain, after it, and during shutdown.
#[derive(Debug, Default)]
pub(crate) struct DrainState {
    is_operator_draining: AtomicBool,
    shutdown: CancellationToken,
}

impl DrainState {
    pub(crate) fn refuses_logins(&self) -> bool {
        self.is_shutting_down() || self.is_operator_draining.load(Ordering::Acquire)
    }

    /// Starts an operator's drain. Returns false if one is already in progress or complete.
    pub(super) fn begin_operator_drain(&self) -> bool {
        !self.is_operator_draining.swap(true, Ordering::AcqRel)
    }

    pub(super) fn abort_operator_drain(&self) {
        self.is_operator_draining.store(false, Ordering::Release);
    }

    pub(crate) fn begin_shutdown(&self) {
        self.shutdown.cancel();
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown.is_cancelled()
    }

    /// Resolves when the shutdown begins.
    pub(crate) fn wait_for_shutdown(&self) -> WaitForCancellationFuture<'_> {
        self.shutdown.cancelled()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_drain_at_a_time() {
        let state = DrainState::default();
        assert!(state.begin_operator_drain());
        assert!(!state.begin_operator_drain());
        assert!(state.refuses_logins());
        state.abort_operator_drain();
        assert!(state.begin_operator_drain());
    }
}
