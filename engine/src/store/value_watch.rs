//! Follows the changes of values in an embedded store.

use std::{
    sync::{
        Arc, Weak,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    time::Duration,
};

use super::{Store, ValueError, committer::Committer};
use crate::{
    ValueChange, ValueInfo, ValueKey, ValueSubscription,
    limits::{WATCH_CHANGES_MAX, WATCH_EXPIRY_INTERVAL},
};

/// The changes under a prefix, in the order of the writes. It does not keep its store open.
#[derive(Debug)]
pub struct ValueWatch {
    changes: Receiver<(ValueChange, ValueInfo)>,
    committer: Weak<Committer>,
    _subscription: ValueSubscription,
}

impl ValueWatch {
    pub(super) fn start(store: &Store, prefix: ValueKey) -> Self {
        let (sender, changes) = mpsc::sync_channel(WATCH_CHANGES_MAX);
        let send = move |change, info| sender.try_send((change, info)).is_ok();
        let _subscription = store.shard.watch_values(prefix, send);
        Self { changes, committer: Arc::downgrade(&store.committer), _subscription }
    }

    /// Waits for the next change. Returns `None` after `timeout`.
    ///
    /// # Errors
    /// [`ValueError::WatchEnded`] after the last change that the watch could keep.
    pub fn wait(
        &self,
        mut timeout: Duration,
    ) -> Result<Option<(ValueChange, ValueInfo)>, ValueError> {
        loop {
            if let Ok(change) = self.changes.try_recv() {
                return Ok(Some(change));
            }
            // Only log entries remove expired values, and an idle store writes none.
            if let Some(committer) = self.committer.upgrade() {
                committer.tick_if_due()?;
            }
            let pause = timeout.min(WATCH_EXPIRY_INTERVAL);
            timeout -= pause;
            match self.changes.recv_timeout(pause) {
                Ok(change) => return Ok(Some(change)),
                Err(RecvTimeoutError::Disconnected) => return Err(ValueError::WatchEnded),
                Err(RecvTimeoutError::Timeout) if timeout.is_zero() => return Ok(None),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }
}
