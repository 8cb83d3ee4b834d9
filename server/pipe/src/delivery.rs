//! Moves the messages of one connection from its mailbox to the output.
//!
//! A fetch asks only for what the window admits, and its messages are written at once. So the memory of
//! all deliveries is that of the fetches in flight, the pushed messages and the output, whatever the
//! backlogs are.

use std::{convert::Infallible, time::Duration};

use switchboard_engine::{
    MessageKind,
    directory::{Connection, Message},
    internal::{
        directory_backend::{PageLimits, WindowedConnection as _},
        limits::{DIRECTORY_PAGE_BYTES, DIRECTORY_PAGE_MESSAGES},
    },
};
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    connection_queues::ConnectionQueues,
    inbox::TaskInbox,
    output::PipeOutput,
    protocol::event::{FailureCause, PipeEvent},
};

/// The fetches that are in flight together.
pub(crate) const FETCH_TURNS: usize = 256;
/// The fetches in flight share this many bytes of bodies, so a lone connection gets large pages.
const FETCHING_BYTES: usize = 8 * 1024 * 1024;
/// A slower fetch goes on without its turn, so that a shard without a leader holds up no other.
const FETCH_TURN_MAX: Duration = Duration::from_secs(1);
/// A full window is refilled once half of it is free. A gateway may hold more than half for long, so any
/// room is filled after this time.
const REFILL_WAIT_MAX: Duration = Duration::from_millis(100);

pub(crate) struct MessageDelivery<'a> {
    pub(crate) number: u64,
    pub(crate) window: usize,
    pub(crate) wants_receipts: bool,
    pub(crate) connection: &'a Connection,
    pub(crate) queues: &'a TaskInbox<ConnectionQueues>,
    pub(crate) fetch_turns: &'a Semaphore,
    pub(crate) output: &'a PipeOutput,
}

impl MessageDelivery<'_> {
    pub(crate) async fn run(self) -> Result<Infallible, FailureCause> {
        loop {
            if self.count_room() == 0 {
                Box::pin(self.wait_for_refill()).await;
            }
            self.connection.wait_for_mail().await?;
            Box::pin(self.deliver_page()).await?;
        }
    }

    fn count_room(&self) -> usize {
        self.queues.access(|queues| queues.count_room(self.window))
    }

    async fn wait_for_refill(&self) {
        let wait_for = |room| self.queues.wait(move |queues| queues.poll_room(self.window, room));
        wait_for(1).await;
        let _ = timeout(REFILL_WAIT_MAX, wait_for(self.window.div_ceil(2))).await;
    }

    async fn deliver_page(&self) -> Result<(), FailureCause> {
        let _turn = self.fetch_turns.acquire().await;
        self.output.wait_for_delivery_room().await;
        let messages_max = self.count_room().min(DIRECTORY_PAGE_MESSAGES);
        if messages_max == 0 {
            return Ok(());
        }
        let fetches = FETCH_TURNS - self.fetch_turns.available_permits();
        let bytes_max = (FETCHING_BYTES / fetches).min(DIRECTORY_PAGE_BYTES);
        let limits = PageLimits { messages_max, bytes_max };
        if let Ok(page) = timeout(FETCH_TURN_MAX, self.connection.next_page(limits)).await {
            self.hand_out(&page?);
        }
        Ok(())
    }

    fn hand_out(&self, page: &[Message]) {
        // After `close`, the messages are left to the device's next connection.
        if self.queues.access(|queues| queues.is_closing()) {
            return;
        }
        for message in page {
            if message.kind() == MessageKind::Receipt && !self.wants_receipts {
                self.queues.update(|queues| queues.discard(message.seq()));
            } else {
                self.queues.access(|queues| queues.hand_out(message.seq()));
                self.output.push(&PipeEvent::message(self.number, message));
            }
        }
    }
}
