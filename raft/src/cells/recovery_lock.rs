//! Runs `resume` and `remove` one at a time, because they would undo each other's steps.

use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use tokio::sync::Mutex;

use crate::cell_protocol::{CellChange, CellError};

struct FinishedRecovery {
    change: CellChange,
    lost_shards: Vec<u32>,
    /// The requests with a lower number arrived before the recovery ended.
    arrivals: u64,
}

#[derive(Default)]
pub(super) struct RecoveryLock {
    arrivals: AtomicU64,
    /// The lock is held for a whole recovery.
    last: Mutex<Option<FinishedRecovery>>,
}

impl RecoveryLock {
    /// Returns the shards that start empty.
    ///
    /// A recovery goes on after its caller's timeout. A retry that has waited for it gets its
    /// result, because a second run would find no lost shard to report.
    pub(super) async fn run(
        &self,
        change: &CellChange,
        recovery: BoxFuture<'_, Result<Vec<u32>, CellError>>,
    ) -> Result<Vec<u32>, CellError> {
        let number = self.arrivals.fetch_add(1, Ordering::Relaxed);
        let mut last = self.last.lock().await;
        if let Some(finished) = &*last
            && finished.change == *change
            && number < finished.arrivals
        {
            return Ok(finished.lost_shards.clone());
        }
        let lost_shards = recovery.await?;
        *last = Some(FinishedRecovery {
            change: change.clone(),
            lost_shards: lost_shards.clone(),
            arrivals: self.arrivals.load(Ordering::Relaxed),
        });
        Ok(lost_shards)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future};

    use super::*;

    #[tokio::test]
    async fn a_retry_during_a_removal_learns_its_lost_shards_and_a_later_command_does_not() {
        let lock = RecoveryLock::default();
        let change = CellChange::Remove { names: vec!["b".into()], force: true };
        let slow_removal = tokio::task::yield_now().map(|()| Ok(vec![3]));
        let repeat = || lock.run(&change, future::ok(Vec::new()).boxed());

        let (first, retry) = future::join(lock.run(&change, slow_removal.boxed()), repeat()).await;
        assert_eq!(first.unwrap(), [3]);
        assert_eq!(retry.unwrap(), [3]);
        assert!(repeat().await.unwrap().is_empty());
    }
}
