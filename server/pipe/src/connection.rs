//! The task of one connection.
//!
//! The futures of calls are boxed, so an idle connection has no memory for them.
//!
//! A connection has one batch of sends in flight, so no send can overtake a failed one. The price
//! is that a shard without a leader also delays the connection's messages to other shards.

use std::{future::poll_fn, sync::Arc};

use foldhash::HashMap;
use futures::{StreamExt as _, stream::FuturesOrdered};
use parking_lot::Mutex;
use switchboard_engine::{
    DirectoryError,
    directory::{Connection, Gateway, SendOutcome},
    internal::{
        directory_backend::{AckTiming, WindowedConnection as _},
        limits::ACK_SEQS_MAX,
    },
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use crate::{
    connection_queues::{ConnectionQueues, QueuedAck, SendLine},
    delivery::{FETCH_TURNS, MessageDelivery},
    inbox::TaskInbox,
    limits::{DRAIN_PAUSE_MAX, DRAIN_TIME_MAX, RELEASE_WAIT_MAX},
    output::PipeOutput,
    protocol::{
        command::{PipeLogin, PipeMessage, PipeMessageId},
        event::{FailureCause, PipeCaller, PipeEvent},
    },
    window::AckTarget,
};

/// The releases in flight. At the end of the input, all connections close at once.
const RELEASES_MAX: usize = 4_096;

/// Bounds the calls that all connections have in flight.
pub(crate) struct CallTurns {
    fetches: Semaphore,
    releases: Semaphore,
}

impl Default for CallTurns {
    fn default() -> Self {
        Self { fetches: Semaphore::new(FETCH_TURNS), releases: Semaphore::new(RELEASES_MAX) }
    }
}

/// The connections whose `ended` is not written yet, by number. The lock is held to use one entry.
pub(crate) type OpenConnections = Mutex<HashMap<u64, Arc<TaskInbox<ConnectionQueues>>>>;

pub(crate) struct PipeConnection {
    pub(crate) number: u64,
    pub(crate) window: usize,
    pub(crate) queues: Arc<TaskInbox<ConnectionQueues>>,
    pub(crate) all: Arc<OpenConnections>,
    pub(crate) turns: Arc<CallTurns>,
    pub(crate) output: Arc<PipeOutput>,
}

impl PipeConnection {
    pub(crate) async fn run(
        self,
        gateway: Gateway,
        login: Box<PipeLogin>,
        memory: OwnedSemaphorePermit,
    ) {
        let PipeLogin { wants_receipts, is_shared, .. } = *login;
        let connection = match Box::pin(connect(gateway, login)).await {
            Ok(connection) => connection,
            Err(error) => return self.end(error.into()),
        };
        drop(memory);
        let device = is_shared.then(|| connection.device().device);
        let resumed = is_shared.then(|| connection.is_resumed());
        self.output.push(&PipeEvent::Connected { connection: self.number, device, resumed });
        if let Err(cause) = self.relay(&connection, wants_receipts).await {
            return self.end(cause);
        }
        let _turn = self.turns.releases.acquire().await;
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
        let delivery = MessageDelivery {
            number: self.number,
            window: self.window,
            wants_receipts,
            connection,
            queues: &self.queues,
            fetch_turns: &self.turns.fetches,
            output: &self.output,
        };
        // Deliveries come last: an ended connection gets none, and taking acks makes room for them.
        tokio::select! {
            biased;
            end = poll_fn(|context| connection.poll_end(context)) => Err(end.into()),
            served = serve_lines => served.map(drop),
            Err(cause) = delivery.run() => Err(cause),
        }
    }

    /// One group is in flight at a time. So no send begins after a failed one, which it would overtake.
    async fn send_all(&self, connection: &Connection) -> Result<(), FailureCause> {
        while let Some(group) = self.queues.wait(ConnectionQueues::take_sends).await {
            if let Err(cause) = Box::pin(self.send_group(connection, group)).await {
                let _ = Box::pin(timeout(DRAIN_TIME_MAX, self.wait_for_drain())).await;
                return Err(cause);
            }
        }
        Ok(())
    }

    /// Returns when the device pauses its acks, or the gateway closes the connection.
    ///
    /// A device repeats a failed send as soon as it is back. If that ended each connection at once, the
    /// device could not read the backlog that fills the store's memory or disk.
    async fn wait_for_drain(&self) {
        let drop_sends =
            async { while self.queues.wait(ConnectionQueues::take_sends).await.is_some() {} };
        let wait_for_pause = async {
            self.queues.access(ConnectionQueues::take_progress);
            sleep(DRAIN_PAUSE_MAX).await;
            while self.queues.access(ConnectionQueues::take_progress) {
                sleep(DRAIN_PAUSE_MAX).await;
            }
        };
        tokio::select! {
            biased;
            () = drop_sends => {}
            () = wait_for_pause => {}
        }
    }

    async fn send_group(
        &self,
        connection: &Connection,
        group: Vec<SendLine>,
    ) -> Result<(), FailureCause> {
        // Most groups have one send, which needs no set of futures.
        let group = match <[SendLine; 1]>::try_from(group) {
            Ok([only]) => {
                let (id, result) = send(connection, only).await;
                return self.answer_send(connection, &id, result);
            }
            Err(several) => several,
        };
        let mut sends: FuturesOrdered<_> =
            group.into_iter().map(|queued| send(connection, queued)).collect();
        while let Some((id, result)) = sends.next().await {
            self.answer_send(connection, &id, result)?;
        }
        Ok(())
    }

    /// Fails, and writes no answer, if the device has to repeat the message on a new connection.
    fn answer_send(
        &self,
        connection: &Connection,
        id: &PipeMessageId,
        result: Result<SendOutcome, DirectoryError>,
    ) -> Result<(), FailureCause> {
        let caller = PipeCaller::Connection(self.number);
        let answer = match result.map_err(FailureCause::from) {
            Ok(outcome) => PipeEvent::sent(caller, id, outcome),
            Err(cause) if cause.needs_repeat() || connection.end_reason().is_some() => {
                return Err(connection.end_reason().map_or(cause, FailureCause::from));
            }
            Err(cause) => PipeEvent::failure(caller, Some(&id.as_given), cause),
        };
        self.output.push(&answer);
        Ok(())
    }

    async fn ack_all(&self, connection: &Connection) -> Result<(), FailureCause> {
        while let Some((group, timing)) = self.queues.wait(|it| it.take_acks(self.window)).await {
            Box::pin(self.ack_group(connection, group, timing)).await?;
        }
        Ok(())
    }

    async fn ack_group(
        &self,
        connection: &Connection,
        group: Vec<QueuedAck>,
        timing: AckTiming,
    ) -> Result<(), DirectoryError> {
        for part in group.chunks(ACK_SEQS_MAX) {
            let (up_to_seq, seqs) = join_targets(part);
            if up_to_seq > 0 || !seqs.is_empty() {
                connection.ack_seqs(up_to_seq, seqs, timing).await?;
            }
        }
        for request in group.iter().filter_map(QueuedAck::request) {
            self.output.push(&PipeEvent::Done { request });
        }
        Ok(())
    }
}

/// Returns the seq up to which `acks` remove all messages, and the seqs that they remove singly.
fn join_targets(acks: &[QueuedAck]) -> (u64, Vec<u64>) {
    let mut up_to_seq = 0;
    let mut seqs = Vec::new();
    for target in acks.iter().filter_map(QueuedAck::target) {
        match target {
            AckTarget::Seq(seq) => seqs.push(seq),
            AckTarget::UpTo(seq) => up_to_seq = up_to_seq.max(seq),
        }
    }
    (up_to_seq, seqs)
}

async fn connect(gateway: Gateway, login: Box<PipeLogin>) -> Result<Connection, DirectoryError> {
    let PipeLogin { device, is_shared, earlier_tab, issued_at, push_token, ack_up_to, .. } = *login;
    let connection = match (earlier_tab, push_token) {
        (Some(tab), Some(token)) => {
            gateway.resume_shared_with_push_token(device.user, tab, issued_at, &token).await?
        }
        (Some(tab), None) => gateway.resume_shared(device.user, tab, issued_at).await?,
        (None, Some(token)) if is_shared => {
            gateway.connect_shared_with_push_token(device.user, issued_at, &token).await?
        }
        (None, None) if is_shared => gateway.connect_shared(device.user, issued_at).await?,
        (None, Some(token)) => gateway.connect_with_push_token(device, issued_at, &token).await?,
        (None, None) => gateway.connect(device, issued_at).await?,
    };
    if let Some(seq) = ack_up_to {
        connection.ack_up_to(seq).await?;
    }
    Ok(connection)
}

/// Returns the message's id with the result.
async fn send(
    connection: &Connection,
    queued: SendLine,
) -> (PipeMessageId, Result<SendOutcome, DirectoryError>) {
    let PipeMessage { id, to, body, options } = queued.message;
    let result = connection.send_with(id.number, to, body, options).await;
    drop(queued.memory);
    (id, result)
}
