//! Answers other nodes: Raft messages, forwarded requests, snapshots, and the calls of cells.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream::FuturesUnordered};
use prost::Message as _;
use switchboard_api::rpc::WireMessage as _;
use switchboard_api::v1::{
    self, PeerAnswer, PeerAnswers, PeerCall, PeerCalls, forwarded_answer::Answer, forwarded_call,
    peer_answer, peer_call::Call,
};
use switchboard_engine::internal::NodeState;
use switchboard_raft::PeerRequest;
use switchboard_service::budget::{BudgetShare, Charge, ClientAccount, build_reply};
use switchboard_transport::IncomingMessages;
use tokio::{sync::mpsc, task::coop::unconstrained};
use tonic::{Code, Status};

use crate::{
    cluster::{
        peers::{
            PeerNodes,
            claims::{ClusterId, RefusedCall},
            handshake::{HandshakeError, PROTOCOL, check_hello},
            snapshot,
        },
        replicas::Replicas,
    },
    errors, limits,
    responses::{ResponseStream, StreamSender},
    store_node::StoreNode,
};

/// While a long message arrives, its sender gets an empty answer at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
const _: () = assert!(2 * PROGRESS_INTERVAL.as_millis() < limits::PEER_PING_INTERVAL.as_millis());

pub(super) async fn answer_cell(
    store: Arc<StoreNode>,
    request: v1::CellPeerMessage,
) -> Result<v1::CellPeerMessage, Status> {
    let token = store.shutdown.token();
    // A task of its own finishes a change or an export even if the caller gives up.
    let answer = tokio::spawn(async move {
        token.run_until_cancelled(store.replicas.raft().answer_cell(request.content)).await
    });
    let content = answer.await.ok().flatten().ok_or_else(errors::shutting_down)?;
    Ok(v1::CellPeerMessage { content })
}

pub(super) async fn install_snapshot(
    store: &StoreNode,
    mut messages: IncomingMessages<v1::InstallSnapshotRequest>,
) -> Result<v1::InstallSnapshotResponse, Status> {
    let header = messages.try_next().await?.unwrap_or_default();
    check_peer(&store.replicas, &store.peers, header.hello.as_ref())?;
    snapshot::receive(store.replicas.raft(), &store.peers.partial_snapshots, header, messages).await
}

/// Checks the first message of an `Exchange` stream, and serves the stream in a task.
pub(super) async fn open_exchange(
    store: Arc<StoreNode>,
    messages: IncomingMessages<Bytes>,
) -> Result<ResponseStream<Bytes>, Status> {
    let mut calls = messages.map(|message| PeerCalls::read_from(message?)).boxed();
    let first = calls.try_next().await?.unwrap_or_default();
    check_caller(&store, first.hello.as_ref())?;
    let (answers, receiver) = mpsc::channel(limits::STREAM_RESPONSES_MAX);
    // A shutdown does not wait for this task, which must keep running until all client calls are
    // answered: those calls depend on traffic between nodes.
    tokio::spawn(serve_exchange(store, first, mark_progress(calls), answers));
    Ok(ResponseStream::new(receiver))
}

/// Inserts a message without calls if a further part of a long message has arrived. The answer to it
/// keeps the sender from pinging. On a slow link, a ping would time out behind the long message, and
/// the sender would begin again and again.
///
/// Each part wakes the task. Any other wake-up costs at most one needless answer.
fn mark_progress(mut messages: IncomingMessages<PeerCalls>) -> IncomingMessages<PeerCalls> {
    let mut last_message_at = tokio::time::Instant::now();
    let next_message = move |context: &mut Context<'_>| {
        let next = match messages.poll_next_unpin(context) {
            Poll::Ready(next) => next,
            Poll::Pending if last_message_at.elapsed() < PROGRESS_INTERVAL => return Poll::Pending,
            Poll::Pending => Some(Ok(PeerCalls::default())),
        };
        last_message_at = tokio::time::Instant::now();
        Poll::Ready(next)
    };
    futures::stream::poll_fn(next_message).boxed()
}

/// Serves a stream until the other node ends it, this node stops, or the other node is removed from
/// the cluster.
async fn serve_exchange(
    store: Arc<StoreNode>,
    first: PeerCalls,
    calls: IncomingMessages<PeerCalls>,
    answers: StreamSender<Bytes>,
) {
    let token = store.peers.disconnect_token();
    let is_urgent = first.hello.as_ref().is_some_and(|hello| hello.urgent);
    let is_from_other_cell = first.hello.as_ref().is_some_and(|hello| hello.is_from_other_cell);
    let _open = (!is_urgent && !is_from_other_cell).then(|| store.peers.inbound.opened());
    let account = ClientAccount::open_lasting(&store.budget);
    let caller = CallingNode { store: &store, account, is_from_other_cell };
    tokio::select! {
        // Ending the stream tells the other node not to wait for answers.
        () = token.cancelled() => {}
        () = wait_for_removal(&store, first.hello) => {}
        () = answer_calls(&caller, first.calls, calls, answers) => {}
    }
}

fn check_caller(store: &StoreNode, hello: Option<&v1::PeerHello>) -> Result<(), Status> {
    match hello {
        Some(hello) if hello.is_from_other_cell => check_other_cell(store, hello),
        hello => check_peer(&store.replicas, &store.peers, hello),
    }
}

/// Resolves when the node that sent this hello is no longer accepted.
async fn wait_for_removal(store: &StoreNode, hello: Option<v1::PeerHello>) {
    let mut changes = store.peers.watch_members();
    while check_caller(store, hello.as_ref()).is_ok() {
        if hello.as_ref().is_some_and(|hello| hello.is_from_other_cell) {
            tokio::time::sleep(limits::CELL_LINK_CHECK_INTERVAL).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// The other end of an `Exchange` stream.
struct CallingNode<'a> {
    store: &'a StoreNode,
    account: Arc<ClientAccount>,
    is_from_other_cell: bool,
}

struct FinishedCall {
    answer: PeerAnswer,
    /// The room of a read's reply.
    charge: Option<Charge>,
}

/// Starts the calls in the order in which they arrive, because Raft's pipelining and the order of
/// messages depend on it. Answers each call as soon as it is done.
async fn answer_calls(
    caller: &CallingNode<'_>,
    first: Vec<PeerCall>,
    mut messages: IncomingMessages<PeerCalls>,
    answers: StreamSender<Bytes>,
) {
    let mut in_flight = FuturesUnordered::new();
    let mut next = Some(first);
    loop {
        let mut done = Vec::new();
        for call in next.take().into_iter().flatten() {
            let mut answer = Box::pin(answer_call(caller, call));
            match start_call(&mut answer) {
                Some(answer) => done.push(answer),
                None => in_flight.push(answer),
            }
        }
        while let Some(Some(answer)) = in_flight.next().now_or_never() {
            done.push(answer);
        }
        if !send_answers(caller, &answers, done).await {
            return;
        }
        tokio::select! {
            biased;
            Some(answer) = in_flight.next() => {
                let mut done = vec![answer];
                while let Some(Some(answer)) = in_flight.next().now_or_never() {
                    done.push(answer);
                }
                if !send_answers(caller, &answers, done).await {
                    return;
                }
            }
            message = messages.try_next(), if in_flight.len() < limits::LINK_CALLS_MAX => {
                match message {
                    Ok(Some(message)) if message.calls.is_empty() => {
                        // If the queue is full, the sender has answers to read anyway.
                        let _ = answers.try_send(Ok(PeerAnswers::default().encode_to_vec().into()));
                    }
                    Ok(Some(message)) => next = Some(message.calls),
                    Ok(None) | Err(_) => return,
                }
            }
        }
    }
}

/// Returns false if the stream has ended. The answers are spread over several messages, because
/// one large message would exceed the other node's limit and break the link.
async fn send_answers(
    caller: &CallingNode<'_>,
    stream: &StreamSender<Bytes>,
    finished: Vec<FinishedCall>,
) -> bool {
    let mut finished = finished.into_iter();
    while finished.len() > 0 {
        let message = encode_next_answers(&caller.account, &mut finished);
        if stream.send(Ok(message)).await.is_err() {
            return false;
        }
    }
    true
}

/// The message keeps the charges of its answers until the connection has taken it.
fn encode_next_answers(
    account: &Arc<ClientAccount>,
    finished: &mut impl Iterator<Item = FinishedCall>,
) -> Bytes {
    let mut answers = Vec::new();
    let mut charge = Charge::new(account, 0);
    let mut bytes = 0;
    while bytes < limits::PEER_MESSAGE_BYTES
        && let Some(call) = finished.next()
    {
        bytes += call.answer.encoded_len();
        answers.push(call.answer);
        if let Some(reply) = call.charge {
            charge.merge(reply);
        }
    }
    let encoded = PeerAnswers { answers }.encode_to_vec();
    if charge.bytes() == 0 { encoded.into() } else { charge.attach_to(encoded) }
}

/// Polls a call once, so that it takes its place in a queue. Returns its answer if that is ready.
///
/// Tokio makes a busy task yield at its next channel operation, and resumes the waiting calls in
/// reverse order. `unconstrained` prevents this yield.
fn start_call<F: Future + Unpin>(call: &mut F) -> Option<F::Output> {
    unconstrained(call).now_or_never()
}

async fn answer_call(caller: &CallingNode<'_>, call: PeerCall) -> FinishedCall {
    let CallingNode { store, is_from_other_cell, .. } = *caller;
    let mut charge = None;
    let answer = match call.call {
        Some(Call::Raft(raft)) if !is_from_other_cell => answer_raft(store, raft).await,
        Some(Call::DiskReport(report)) if !is_from_other_cell => {
            store.replicas.raft().answer_disk_report(report).await.map(peer_answer::Answer::Raft)
        }
        Some(Call::HealthReport(_)) if !is_from_other_cell => {
            Some(peer_answer::Answer::Raft(store.replicas.raft().health_report()))
        }
        Some(Call::Forwarded(v1::ForwardedCall { call: Some(call), waited_ms })) => {
            let waited = Duration::from_millis(waited_ms.into());
            let answer = answer_forwarded(caller, call, waited, &mut charge).await;
            let answer = Some(answer.unwrap_or_else(|status| encode_error(&status)));
            Some(peer_answer::Answer::Forwarded(v1::ForwardedAnswer { answer }))
        }
        Some(_) | None => None,
    };
    let answer = Some(answer.unwrap_or(peer_answer::Answer::Unanswered(true)));
    FinishedCall { answer: PeerAnswer { id: call.id, answer }, charge }
}

async fn answer_raft(store: &StoreNode, call: v1::RaftCall) -> Option<peer_answer::Answer> {
    let group = store.replicas.raft().group(call.group)?;
    let request = PeerRequest::decode(call.request)
        .inspect_err(
            |error| tracing::error!(%error, "cannot decode a Raft message of another node"),
        )
        .ok()?;
    Some(peer_answer::Answer::Raft(group.receive(request).await.ok()?.encode()))
}

/// Refuses a node that does not belong to this node's cluster.
pub fn check_peer(
    replicas: &Replicas,
    peers: &PeerNodes,
    hello: Option<&v1::PeerHello>,
) -> Result<(), Status> {
    let hello = hello.cloned().unwrap_or_default();
    let membership = peers.membership();
    let node_id = replicas.node_id();
    let disk_id = replicas.raft().disk_id();
    let active_format = replicas.active_format();
    check_hello(&hello, membership.as_deref(), node_id, disk_id, active_format).map_err(|error| {
        if let HandshakeError::NotMember { node } = error
            && replicas.read_meta(|meta| meta.placement().role(node).state == NodeState::Removed)
        {
            let error = HandshakeError::Removed { node };
            return errors::from_handshake_error(error.reason(), &error);
        }
        // The membership of one of the two nodes may be outdated.
        peers.invalidate_membership();
        let is_meant = membership.is_none() && hello.to_node_id == node_id;
        let is_for_other_disk = hello.to_disk_id != disk_id.as_slice();
        if is_meant && !is_for_other_disk {
            check_for_old_disk(replicas, &hello);
        }
        record_refused_node(peers, &hello, is_meant && is_for_other_disk)
            .unwrap_or_else(|| errors::from_handshake_error(error.reason(), &error))
    })
}

/// Records the caller if it claims this node's address or belongs to another cluster. If two
/// clusters meet, returns a refusal that names both.
fn record_refused_node(
    peers: &PeerNodes,
    hello: &v1::PeerHello,
    claims_address: bool,
) -> Option<Status> {
    let caller_cluster = ClusterId::try_from(&hello.cluster_id[..]).ok()?;
    let own_if_different = peers.own_cluster.read().filter(|own| own.id != caller_cluster);
    let summary = hello.summary.clone().unwrap_or_default();
    if claims_address || own_if_different.is_some() {
        let call = RefusedCall { at: Instant::now(), claims_address, summary: summary.clone() };
        peers.record_refused_node(caller_cluster, hello.from_node_id, call);
    }
    let reason = own_if_different?.explain_refusal(caller_cluster, &summary);
    Some(errors::status(
        Code::FailedPrecondition,
        HandshakeError::OtherCluster.reason(),
        reason,
        None,
    ))
}

/// A cluster calls this node as its member, with its disk, but this node knows no other nodes.
fn check_for_old_disk(replicas: &Replicas, hello: &v1::PeerHello) {
    let caller = hello.from_node_id;
    // A node is recorded before it is invited, so only an older copy of this disk can lack it.
    let is_forgotten = replicas.read_meta(|meta| {
        meta.cluster().is_some_and(|it| hello.cluster_id == it.cluster_id.as_slice())
            && meta.nodes().all(|node| node.node_id != caller)
            && meta.placement().role(caller).state != NodeState::Removed
    });
    if is_forgotten {
        replicas.raft().mark_old_disk(caller);
    }
}

/// A node that cannot reach its own leaders refuses, so that the caller uses another one.
fn check_other_cell(store: &StoreNode, hello: &v1::PeerHello) -> Result<(), Status> {
    let is_meant = store.replicas.read_meta(|meta| {
        meta.cells().is_some_and(|map| {
            map.is_active() && hello.cluster_id == map.cell(map.own).cluster_id[..]
        })
    });
    // A restored cell may take the address of a lost one. A cell that is being added is called by its
    // own id.
    let is_stranger = store.replicas.read_meta(|meta| {
        meta.cells().is_none()
            && meta.cluster().is_none_or(|it| hello.cluster_id != it.cluster_id.as_slice())
    });
    let lacks_majority = hello.summary.as_ref().is_some_and(|summary| !summary.has_majority);
    if is_stranger && !(lacks_majority && store.replicas.is_restored()) {
        store.peers.record_refused_cell();
    }
    let can_serve = is_meant
        && !store.replicas.raft().is_waiting_for_cells()
        && hello.protocol == PROTOCOL
        && store.replicas.is_up_to_date(store.replicas.meta());
    can_serve.then_some(()).ok_or_else(|| errors::not_yet("this node does not serve that cell"))
}

/// Answers a request that another node forwarded. That node has checked the caller's permissions,
/// and has charged the request. A large read waits for room here, and leaves it in `charge`.
async fn answer_forwarded(
    caller: &CallingNode<'_>,
    call: forwarded_call::Call,
    waited: Duration,
    charge: &mut Option<Charge>,
) -> Result<Answer, Status> {
    use forwarded_call::Call::{Fetch, GetValues, ScanShard};
    let table = caller.store.find_table(&call);
    let start = |call| {
        if caller.is_from_other_cell {
            table.answer_other_cell(call, waited)
        } else {
            table.answer_call(call, waited)
        }
    };
    if !matches!(call, GetValues(_) | ScanShard(_) | Fetch(_)) {
        return start(call).await;
    }
    let read = || start(call.clone());
    let measure = |answer: &Result<Answer, Status>| answer.as_ref().map_or(0, Answer::encoded_len);
    let share = BudgetShare::Forwarded;
    let reading = build_reply(&caller.account, share, limits::BUDGET_WAIT_MAX, read, measure);
    // Without the box, every call of Raft would carry the state of a read.
    let (answer, reply) = Box::pin(reading).await?;
    *charge = Some(reply);
    answer
}

fn encode_error(status: &Status) -> Answer {
    Answer::Error(v1::ForwardedError {
        code: status.code().into(),
        message: status.message().to_owned(),
        details: Bytes::copy_from_slice(status.details()),
    })
}

#[cfg(test)]
mod tests {
    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_sender_of_a_long_message_hears_of_its_progress_only_while_parts_arrive() {
        let long_message = async {
            for _part in 0..3 {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
            }
            std::future::pending().await
        };
        let messages = mark_progress(futures::stream::once(long_message).boxed());
        let end = tokio::time::sleep(100 * PROGRESS_INTERVAL);
        let marks: Vec<_> = messages.take_until(end).try_collect().await.unwrap();
        assert_eq!(marks, vec![PeerCalls::default(); 3]);
    }

    #[tokio::test]
    async fn a_call_is_queued_at_once_when_the_task_is_busy() {
        let (queue, mut queued) = tokio::sync::mpsc::channel(1);
        while has_budget_remaining() {
            consume_budget().await;
        }
        start_call(&mut Box::pin(queue.send("call")));
        assert_eq!(queued.try_recv(), Ok("call"));
    }
}
