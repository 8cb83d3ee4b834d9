//! Lets the acks of all connections share one call of the store.
//!
//! At a steady load, acks would cost nearly as many calls as the sends. So an ack that nothing waits for
//! stays in its connection's queue for a moment. If the connection is replaced meanwhile, the device gets
//! that message again, as it does when its ack is lost on the way.

use std::{convert::Infallible, sync::Arc, task::Poll, time::Duration};

use tokio::time::sleep;

use crate::{connection_queues::ConnectionQueues, inbox::TaskInbox};

/// How long an ack may stay in the queue of its connection.
const ACK_DELAY_MAX: Duration = Duration::from_millis(20);

/// The connections whose acks wait. It grows by at most one for each line within [`ACK_DELAY_MAX`].
#[derive(Default)]
pub(crate) struct DelayedAcks(TaskInbox<Vec<Arc<TaskInbox<ConnectionQueues>>>>);

impl DelayedAcks {
    pub(crate) fn add(&self, connection: Arc<TaskInbox<ConnectionQueues>>) {
        self.0.update(|connections| connections.push(connection));
    }

    /// Lets all acks go now.
    pub(crate) fn make_due(&self) {
        for connection in self.0.access(std::mem::take) {
            connection.update(ConnectionQueues::make_acks_due);
        }
    }

    pub(crate) async fn run(&self) -> Infallible {
        loop {
            self.0.wait(|all| if all.is_empty() { Poll::Pending } else { Poll::Ready(()) }).await;
            sleep(ACK_DELAY_MAX).await;
            self.make_due();
        }
    }
}
