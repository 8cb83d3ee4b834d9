//! Tells the parts of a leader that no majority answers it.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// Set while a leader is cut off from its majority. `background/heartbeats.rs` decides that.
#[derive(Default)]
pub(crate) struct CutOffSignal {
    is_set: AtomicBool,
    waiters: Notify,
}

impl CutOffSignal {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Returns true if the signal has changed.
    pub(crate) fn set(&self, is_cut_off: bool) -> bool {
        let has_changed = self.is_set.swap(is_cut_off, Ordering::SeqCst) != is_cut_off;
        if has_changed && is_cut_off {
            self.waiters.notify_waiters();
        }
        has_changed
    }

    /// Resolves once the signal is set.
    pub(crate) async fn wait(&self) {
        // This future gets every notification from its creation on.
        let notified = self.waiters.notified();
        if !self.is_set() {
            notified.await;
        }
    }
}
