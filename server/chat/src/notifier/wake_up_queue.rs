//! A bounded queue of wake-ups for one channel, and the task that sends them.

use std::{future::Future, sync::Arc};

use switchboard_process::tasks::spawn_tracked;
use tokio::sync::{
    Semaphore,
    mpsc::{self, error::TrySendError},
};
use tokio_util::task::TaskTracker;

use crate::limits::WAKE_UPS_QUEUED_MAX;

/// Queues wake-ups without blocking.
pub(super) struct WakeUpQueue<T> {
    sender: mpsc::Sender<T>,
}

impl<T: Send + 'static> WakeUpQueue<T> {
    /// Starts a task that calls `send` with up to `batch_max` wake-ups, for at most `in_flight_max`
    /// batches at a time. The task ends when the queue is dropped and empty.
    pub(super) fn start<F>(
        tasks: &TaskTracker,
        in_flight_max: usize,
        batch_max: usize,
        send: impl Fn(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, mut queue) = mpsc::channel(WAKE_UPS_QUEUED_MAX);
        let tracker = tasks.clone();
        spawn_tracked(tasks, async move {
            let permits = Arc::new(Semaphore::new(in_flight_max));
            // A batch is taken only when it can be sent. So batches grow while the server is slow.
            while let Ok(permit) = permits.clone().acquire_owned().await {
                let mut batch = Vec::new();
                if queue.recv_many(&mut batch, batch_max).await == 0 {
                    return;
                }
                let request = send(batch);
                spawn_tracked(&tracker, async move {
                    request.await;
                    drop(permit);
                });
            }
        });
        Self { sender }
    }

    /// Adds a wake-up, or returns it if the queue is full.
    pub(super) fn push(&self, wake_up: T) -> Result<(), T> {
        self.sender.try_send(wake_up).map_err(TrySendError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const IN_FLIGHT_MAX: usize = 16;

    #[tokio::test]
    async fn the_queue_sends_batches_refuses_wake_ups_when_full_and_is_emptied_at_the_end() {
        let tasks = TaskTracker::new();
        let gate = Arc::new(Semaphore::new(0));
        let batches = Arc::new(AtomicUsize::new(0));
        let items = Arc::new(AtomicUsize::new(0));
        let gate_copy = gate.clone();
        let batch_counter = batches.clone();
        let item_counter = items.clone();
        let queue = WakeUpQueue::start(&tasks, IN_FLIGHT_MAX, 100, move |batch: Vec<usize>| {
            let gate = gate_copy.clone();
            let batch_counter = batch_counter.clone();
            let item_counter = item_counter.clone();
            async move {
                batch_counter.fetch_add(1, Ordering::Relaxed);
                item_counter.fetch_add(batch.len(), Ordering::Relaxed);
                let _ = gate.acquire().await;
            }
        });
        // Each of these wake-ups becomes a batch of its own.
        for n in 0..IN_FLIGHT_MAX {
            assert!(queue.push(n).is_ok());
            while batches.load(Ordering::Relaxed) <= n {
                tokio::task::yield_now().await;
            }
        }
        let queued = (0..=WAKE_UPS_QUEUED_MAX).filter(|n| queue.push(*n).is_ok()).count();
        assert_eq!(queued, WAKE_UPS_QUEUED_MAX);
        gate.close();
        drop(queue);
        tasks.close();
        tasks.wait().await;
        assert_eq!(items.load(Ordering::Relaxed), IN_FLIGHT_MAX + WAKE_UPS_QUEUED_MAX);
        let full_batches = batches.load(Ordering::Relaxed) - IN_FLIGHT_MAX;
        assert_eq!(full_batches, WAKE_UPS_QUEUED_MAX.div_ceil(100));
    }
}
