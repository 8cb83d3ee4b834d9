//! Waits on a watch channel that other tasks wait on too.

use tokio::sync::watch::{Receiver, error::RecvError};

/// Tokio wakes several waiters in a random order. A simulation must be repeatable, so it polls instead.
pub(crate) async fn changed<T>(receiver: &mut Receiver<T>) -> Result<(), RecvError> {
    #[cfg(feature = "simulation")]
    while crate::simulation::is_running() && !receiver.has_changed()? {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    receiver.changed().await
}
