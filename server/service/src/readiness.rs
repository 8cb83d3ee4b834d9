//! Whether a server can serve requests. `/readyz` and the gRPC health checks report this state.

use std::sync::Arc;

use tokio::sync::watch;

/// Whether a server can serve requests. Clones share one state.
#[derive(Clone, Debug)]
pub struct Readiness(Arc<watch::Sender<ReadinessState>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadinessState {
    Ready,
    NotReady,
    /// The server stops and will not be ready again.
    Stopping,
}

impl Default for Readiness {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(ReadinessState::NotReady)))
    }
}

impl Readiness {
    /// Creates a state that is not ready.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets whether the server is ready. Has no effect after [`Self::stop`].
    pub fn set(&self, is_ready: bool) {
        self.set_state(if is_ready { ReadinessState::Ready } else { ReadinessState::NotReady });
    }

    /// Makes the server permanently not ready, because it is stopping.
    pub fn stop(&self) {
        self.set_state(ReadinessState::Stopping);
    }

    fn set_state(&self, to: ReadinessState) {
        self.0.send_if_modified(|state| {
            let is_change = *state != to && *state != ReadinessState::Stopping;
            if is_change {
                *state = to;
            }
            is_change
        });
    }

    /// Whether the server is ready.
    pub fn is_ready(&self) -> bool {
        *self.0.borrow() == ReadinessState::Ready
    }

    /// Waits until [`Self::is_ready`] returns `is_ready`.
    pub(crate) async fn wait_until(&self, is_ready: bool) {
        let mut state = self.0.subscribe();
        // Cannot fail: `self` has the sender.
        let _ = state.wait_for(|state| (*state == ReadinessState::Ready) == is_ready).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_stops_is_never_ready_again() {
        let readiness = Readiness::new();
        assert!(!readiness.is_ready());
        readiness.set(true);
        assert!(readiness.is_ready());
        readiness.stop();
        readiness.set(true);
        assert!(!readiness.is_ready());
    }
}
