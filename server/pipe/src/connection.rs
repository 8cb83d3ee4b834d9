//! The task of one connection.
//!
//! The futures of calls are boxed, so an idle connection has no memory for them.
//!
//! A connection has one batch of sends in flight, so no send can overtake a failed one. The price
//! is that a shard without a leader also delays the connection's messages to other shards.

use std::{
    collections::{HashMap, VecDeque},
    convert::Infallible,
    sync::Arc,
    task::Poll,
};

use futures::{StreamExt as _, future::try_join_all, stream::FuturesOrdered};
use parking_lot::Mutex;
use switchboard_engine::{
    DirectoryError, MessageKind,
    directory::{Connection, Gateway, SendOutcome},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{
    inbox::TaskInbox,
    limits::RELEASE_WAIT_MAX,
    output::PipeOutput,
    protocol::{
        command::{PipeLogin, PipeMessage},
        event::{FailureCause, PipeCaller, PipeEvent},
    },
};

/// The sends of one connection that are in flight together.
const GROUP_SENDS_MAX: usize = 256;

/// The connections whose `ended` is not written yet, by number. The lock is held to use one entry.
pub(crate) type OpenConnections = Mutex<HashMap<u64, Arc<TaskInbox<ConnectionQueues>>>>;

pub(crate) struct PipeConnection {
    pub(crate) number: u64,
    pub(crate) window: usize,
    pub(crate) queues: Arc<TaskInbox<ConnectionQueues>>,
    pub(crate) all: Arc<OpenConnections>,
    pub(crate) release_turns: Arc<Semaphore>,
    pub(crate) output: Arc<PipeOutput>,
}

impl PipeConnection {
    pub(crate) async fn run(
        self,
        gateway: Gateway,
        login: Box<PipeLogin>,
        memory: OwnedSemaphorePermit,
    ) {
        let wants_receipts = login.wants_receipts;
        let connection = match Box::pin(connect(gateway, login)).await {
            Ok(connection) => connection,
            Err(error) => return self.end(error.into()),
        };
        drop(memory);
        self.output.push(&PipeEvent::Connected { connection: self.number });
        if let Err(cause) = self.relay(&connection, wants_receipts).await {
            return self.end(cause);
        }
        let _turn = self.release_turns.acquire().await;
        // A release that takes longer goes on in the background. One that fails ends with the lease.
        let _ = Box::pin(timeout(RELEASE_WAIT_MAX, connection.close())).await;
        self.end(FailureCause::closed_by_gateway());
    }

    fn end(&self, cause: FailureCause) {
        self.all.lock().remove(&self.number);
        self.output.push(&PipeEvent::Ended { connection: self.number, cause });
    }

    /// Succeeds when the gateway has closed the connection, and all earlier lines are served.
    async fn relay(
        &self,
        connection: &Connection,
        wants_receipts: bool,
    ) -> Result<(), FailureCause> {
        let serve_lines =
            async { tokio::try_join!(self.send_all(connection), self.ack_all(connection)) };
        // Deliveries come last: an ended connection gets none, and taking acks makes room for them.
        tokio::select! {
            biased;
            end = connection.ended() => Err(end.into()),
            served = serve_lines => served.map(drop),
            Err(cause) = self.deliver_all(connection, wants_receipts) => Err(cause),
        }
    }

    async fn deliver_all(
        &self,
        connection: &Connection,
        wants_receipts: bool,
    ) -> Result<Infallible, FailureCause> {
        loop {
            self.queues.wait(|queues| queues.poll_room(self.window)).await;
            self.output.wait_for_delivery_room().await;
            let Some(message) = connection.next().await? else {
                return Err(connection.ended().await.into());
            };
            if message.kind() == MessageKind::Receipt && !wants_receipts {
                self.queues.update(|queues| queues.discard(message.seq()));
                continue;
            }
            // Other connections may have taken the room meanwhile.
            self.output.wait_for_delivery_room().await;
            self.queues.access(|queues| queues.hand_out(message.seq()));
            self.output.push(&PipeEvent::message(self.number, &message));
        }
    }

    /// One group is in flight at a time. So no send begins after a failed one, which it would overtake.
    async fn send_all(&self, connection: &Connection) -> Result<(), FailureCause> {
        while let Some(group) = self.queues.wait(ConnectionQueues::take_sends).await {
            Box::pin(self.send_group(connection, group)).await?;
        }
        Ok(())
    }

    async fn send_group(
        &self,
        connection: &Connection,
        group: Vec<SendLine>,
    ) -> Result<(), FailureCause> {
        let caller = PipeCaller::Connection(self.number);
        let mut sends: FuturesOrdered<_> =
            group.into_iter().map(|queued| send(connection, queued)).collect();
        while let Some((id, result)) = sends.next().await {
            let answer = match result.map_err(FailureCause::from) {
                Ok(outcome) => PipeEvent::sent(caller, &id, outcome),
                Err(cause) if cause.needs_repeat() || connection.end_reason().is_some() => {
                    return Err(connection.end_reason().map_or(cause, FailureCause::from));
                }
                Err(cause) => PipeEvent::failure(caller, Some(&id), cause),
            };
            self.output.push(&answer);
        }
        Ok(())
    }

    async fn ack_all(&self, connection: &Connection) -> Result<(), FailureCause> {
        while let Some(group) = self.queues.wait(ConnectionQueues::take_acks).await {
            let acks = group.into_iter().map(|ack| self.ack(connection, ack));
            Box::pin(try_join_all(acks)).await?;
        }
        Ok(())
    }

    async fn ack(&self, connection: &Connection, ack: QueuedAck) -> Result<(), DirectoryError> {
        connection.ack_seq(ack.seq).await?;
        if let Some(request) = ack.request {
            self.output.push(&PipeEvent::Done { request });
        }
        Ok(())
    }
}

async fn connect(gateway: Gateway, login: Box<PipeLogin>) -> Result<Connection, DirectoryError> {
    let PipeLogin { device, issued_at, push_token, .. } = *login;
    match push_token {
        Some(token) => gateway.connect_with_push_token(device, issued_at, &token).await,
        None => gateway.connect(device, issued_at).await,
    }
}

/// Returns the message's id with the result.
async fn send(
    connection: &Connection,
    queued: SendLine,
) -> (String, Result<SendOutcome, DirectoryError>) {
    let PipeMessage { id, to, body, ttl } = queued.message;
    let result = connection.send_with_ttl(id.number, to, body, ttl).await;
    drop(queued.memory);
    (id.text, result)
}

struct SendLine {
    message: PipeMessage,
    memory: OwnedSemaphorePermit,
}

struct QueuedAck {
    seq: u64,
    request: Option<u64>,
}

/// The work that waits for the task of one connection.
///
/// An empty queue keeps no buffer, because most connections are idle.
#[derive(Default)]
pub(crate) struct ConnectionQueues {
    /// Bounded by the memory of all unfinished lines.
    sends: VecDeque<SendLine>,
    /// The seqs that the gateway has got and not acknowledged, ascending. At most a window.
    handed_out: VecDeque<u64>,
    /// At most two windows: deliveries pause at one, and the gateway can acknowledge another.
    acks: Vec<QueuedAck>,
    /// True after `close`. Earlier lines are still served, and later ones are ignored.
    is_closing: bool,
}

impl ConnectionQueues {
    pub(crate) fn add_send(&mut self, message: PipeMessage, memory: OwnedSemaphorePermit) {
        if !self.is_closing {
            self.sends.push_back(SendLine { message, memory });
        }
    }

    pub(crate) fn add_ack(&mut self, seq: u64, request: Option<u64>) -> Result<(), String> {
        if self.is_closing {
            return Ok(());
        }
        let Ok(index) = self.handed_out.binary_search(&seq) else {
            return Err(format!(
                "the message {seq} was not handed out by this connection, or is acknowledged already"
            ));
        };
        self.handed_out.remove(index);
        if self.handed_out.is_empty() {
            self.handed_out = VecDeque::new();
        }
        self.acks.push(QueuedAck { seq, request });
        Ok(())
    }

    pub(crate) fn close(&mut self) {
        self.is_closing = true;
    }

    fn hand_out(&mut self, seq: u64) {
        self.handed_out.push_back(seq);
    }

    /// Acknowledges a message that the gateway does not want.
    fn discard(&mut self, seq: u64) {
        self.acks.push(QueuedAck { seq, request: None });
    }

    fn poll_room(&self, window: usize) -> Poll<()> {
        let has_room = self.handed_out.len() < window && self.acks.len() < window;
        if has_room && !self.is_closing { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Returns `None` when the connection is closing and no send is left.
    fn take_sends(&mut self) -> Poll<Option<Vec<SendLine>>> {
        let group = if self.sends.len() <= GROUP_SENDS_MAX {
            std::mem::take(&mut self.sends).into()
        } else {
            self.sends.drain(..GROUP_SENDS_MAX).collect()
        };
        self.offer_group(group)
    }

    /// Returns `None` when the connection is closing and no acknowledgement is left.
    fn take_acks(&mut self) -> Poll<Option<Vec<QueuedAck>>> {
        let group = std::mem::take(&mut self.acks);
        self.offer_group(group)
    }

    fn offer_group<T>(&self, group: Vec<T>) -> Poll<Option<Vec<T>>> {
        if !group.is_empty() {
            Poll::Ready(Some(group))
        } else if self.is_closing {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }
}
