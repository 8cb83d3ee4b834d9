//! The task of one connection.
//!
//! The futures of calls are boxed, so an idle connection has no memory for them.

mod queues;

use std::{collections::HashMap, convert::Infallible, sync::Arc};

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

pub(crate) use self::queues::ConnectionQueues;
use self::queues::{QueuedAck, SendLine};
use crate::{
    inbox::TaskInbox,
    limits::RELEASE_WAIT_MAX,
    output::PipeOutput,
    protocol::{
        cause::FailureCause,
        command::{PipeLogin, PipeMessage},
        event::{PipeCaller, PipeEvent},
    },
};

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
