//! Whether a server can serve requests. `/readyz` and the gRPC health checks report this state.

use std::sync::Arc;

use tokio::sync::watch;

/// Whether a server can serve requests. Clones share one state.
#[derive(Clone, Debug)]
pub struct Readiness {
    state: Arc<watch::Sender<ReadinessState>>,
    /// Why the server is out of service, if it is. It then lets go of its clients.
    outage: Arc<watch::Sender<Option<String>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadinessState {
    Ready,
    NotReady,
    /// The server stops and will not be ready again.
    Stopping,
}

impl Default for Readiness {
    fn default() -> Self {
        let state = Arc::new(watch::Sender::new(ReadinessState::NotReady));
        Self { state, outage: Arc::default() }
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
        self.state.send_if_modified(|state| {
            let is_change = *state != to && *state != ReadinessState::Stopping;
            if is_change {
                *state = to;
            }
            is_change
        });
    }

    /// Whether the server is ready.
    pub fn is_ready(&self) -> bool {
        *self.state.borrow() == ReadinessState::Ready
    }

    /// Takes the server out of service for a reason, or back into service with `None`.
    pub fn set_outage(&self, reason: Option<String>) {
        self.outage.send_replace(reason);
    }

    /// Why the server is out of service, if it is.
    pub fn explain_outage(&self) -> Option<String> {
        self.outage.borrow().clone()
    }

    /// Resolves with the reason as soon as the server is out of service.
    pub async fn wait_for_outage(&self) -> String {
        let mut outage = self.outage.subscribe();
        // Cannot fail: `self` has the sender.
        let reason = outage.wait_for(Option::is_some).await.ok();
        reason.and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// Waits until [`Self::is_ready`] returns `is_ready`.
    pub(crate) async fn wait_until(&self, is_ready: bool) {
        let mut state = self.state.subscribe();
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
