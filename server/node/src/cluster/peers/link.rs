//! A link is one connection to another node (a peer). It carries one long-lived `Exchange` stream.
//! The link reconnects until it is stopped.
//!
//! Without a stream every call fails at once. When the stream breaks, all calls in flight fail:
//! their outcome is unknown, and the callers decide whether to repeat them.
//!
//! The peer closes a connection when the certificate that has opened it expires. So after a renewal,
//! the link moves to a new connection, at a moment when no call is in flight.
//!
//! The link does not wait for the expiry, because all certificates of a cluster often expire in the
//! same second.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_api::{
    limits::GRPC_MESSAGE_BYTES_MAX,
    reasons,
    v1::{
        IdentifyRequest, PeerAnswers, PeerHello, peer_answer, peer_call,
        peer_service_client::PeerServiceClient,
    },
};
use switchboard_service::event_loops;
use switchboard_service::tasks::BackgroundTasks;
use switchboard_transport::{
    Credentials, Endpoint, KeepAlive, RequestSource, endpoint, for_each_response, open_stream,
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};
use tonic_types::StatusExt as _;

use super::{
    claims::OwnClusterSource,
    handshake::{check_release, reported_formats},
    queue::PeerCallQueue,
};
use crate::{errors, limits};

/// How often a link checks whether the certificate of its node has been renewed.
const LINK_RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a link has failed to move to a connection with the renewed certificate.
const LINK_RENEWAL_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a link holds new calls back for that move, while it waits for earlier answers.
const LINK_PAUSE_MAX: Duration = Duration::from_millis(200);
const LINK_PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// After a node is added, its peers may refuse it until they have learned of it. So many of these
/// refusals in a row, which take 3 s, raise no alarm.
const UNANNOUNCED_REFUSALS_MAX: u64 = 30;

/// The address of a peer, and the hello that begins each stream to it.
#[derive(Clone)]
pub(super) struct PeerTarget {
    pub(super) address: String,
    /// Without the summary, which [`Self::current_hello`] adds.
    pub(super) hello: PeerHello,
    pub(super) own_cluster: OwnClusterSource,
    pub(super) credentials: Credentials,
    /// Cancelled when the peer answers that this node was removed.
    pub(super) removal: CancellationToken,
}

impl PeerTarget {
    /// Always has a summary, because a hello without one stands for an earlier release.
    pub(super) fn current_hello(&self) -> PeerHello {
        let summary = self.own_cluster.read().map(|own| own.summary).unwrap_or_default();
        PeerHello { summary: Some(summary), ..self.hello.clone() }
    }

    fn loaded_certificate(&self) -> Option<Vec<u8>> {
        self.credentials.loaded_certificates().map(|(own, _)| own.to_vec())
    }

    pub(super) fn endpoint(&self) -> Result<Endpoint, tonic::transport::Error> {
        let keep_alive =
            KeepAlive { interval: limits::PEER_PING_INTERVAL, timeout: limits::PEER_PING_TIMEOUT };
        let endpoint =
            endpoint(&self.address, limits::PEER_CONNECT_TIMEOUT, keep_alive, &self.credentials)?;
        Ok(endpoint.stream_window(limits::HTTP2_WINDOW_BYTES))
    }
}

/// A handle to a link.
pub(super) struct PeerLink {
    target: PeerTarget,
    source: Arc<RequestSource<PeerCallQueue>>,
    refusal: RefusalReason,
}

/// The peer's reason for refusing this node. It is removed when the peer accepts a stream. The lock
/// is held for one access.
type RefusalReason = Arc<Mutex<Option<String>>>;

impl PeerLink {
    /// Connects, and reconnects until `tasks` are stopped.
    pub(super) fn start(target: PeerTarget, tasks: &BackgroundTasks) -> Self {
        let source = RequestSource::new(PeerCallQueue::default());
        let refusal = RefusalReason::default();
        let event_loop = event_loops::pick();
        let _entered = event_loop.enter();
        tasks.graceful().start_recovering(
            "peer_link",
            (target.clone(), source.clone(), refusal.clone(), tasks.stop_token()),
            |(target, source, refusal, stop)| {
                Box::pin(async move {
                    stop.run_until_cancelled(keep_connected(target, source, refusal)).await;
                    fail_all(source);
                })
            },
            |(_, source, ..)| fail_all(source),
        );
        Self { target, source, refusal }
    }

    /// Why the peer refuses this node, if it does.
    pub(super) fn refusal(&self) -> Option<String> {
        self.refusal.lock().clone()
    }

    pub(super) fn target(&self) -> &PeerTarget {
        &self.target
    }

    /// Whether the link accepts calls.
    pub(super) fn is_open(&self) -> bool {
        self.source.with_queue(|queue| queue.takes_calls())
    }

    /// Whether the peer has accepted the current stream.
    pub(super) fn is_accepted(&self) -> bool {
        self.source.with_queue(|queue| queue.is_accepted())
    }

    /// Queues a call at once, before the future is polled. Returns `None` if the link is closed or
    /// full. The future resolves to `None` if the link breaks before the answer.
    pub(super) fn call(
        &self,
        call: peer_call::Call,
    ) -> Option<impl Future<Output = Option<peer_answer::Answer>> + Send + use<>> {
        let (id, receiver) = self.source.with_queue(|queue| queue.push(call))?;
        let pending = AnswerReceiver { id, source: self.source.clone(), receiver };
        Some(async move {
            // Captures all of `pending`, not just its `receiver`, so that dropping the future
            // unregisters the call.
            let mut pending = pending;
            (&mut pending.receiver).await.ok()
        })
    }
}

/// Receives the answer to a call. Dropping it removes the call from the pending calls of the queue.
struct AnswerReceiver {
    id: u64,
    source: Arc<RequestSource<PeerCallQueue>>,
    receiver: oneshot::Receiver<peer_answer::Answer>,
}

impl Drop for AnswerReceiver {
    fn drop(&mut self) {
        self.source.with_queue(|queue| queue.forget(self.id));
    }
}

async fn keep_connected(
    target: &PeerTarget,
    source: &Arc<RequestSource<PeerCallQueue>>,
    refusal: &RefusalReason,
) {
    let endpoint = match target.endpoint() {
        Ok(endpoint) => endpoint,
        Err(error) => {
            tracing::error!(address = target.address, %error, "invalid peer address");
            return;
        }
    };
    let mut early_refusals = 0_u64;
    loop {
        // Each link has its own connection, so that links cannot delay each other.
        let end = match LinkConnection::open_checked(target, &endpoint).await {
            Ok(mut connection) => loop {
                let LinkConnection { channel, certificate } = connection;
                connection = tokio::select! {
                    end = exchange(target, source, refusal, channel) => break end,
                    renewed = prepare_renewal(target, &endpoint, source, certificate) => renewed,
                };
            },
            Err(status) => status,
        };
        fail_all(source);
        if end.get_details_error_info().is_some_and(|info| info.reason == reasons::NODE_REMOVED) {
            // A removal is permanent, so the peer would refuse every further call.
            return target.removal.cancel();
        }
        let is_refused = end.code() == tonic::Code::FailedPrecondition;
        early_refusals = if is_refused && is_unannounced(&end) { early_refusals + 1 } else { 0 };
        if is_refused && !(1..=UNANNOUNCED_REFUSALS_MAX).contains(&early_refusals) {
            // A refusal lasts until an operator acts, so it is logged once and not at every attempt.
            let address = &target.address;
            let reason = end.message();
            if refusal.lock().replace(reason.to_owned()).as_deref() != Some(reason) {
                tracing::error!(address, reason, "the handshake with another node has failed");
            }
        }
        tracing::debug!(address = target.address, %end, "peer link ended");
        sleep(limits::PEER_DIAL_PAUSE).await;
    }
}

struct LinkConnection {
    channel: Channel,
    /// The certificate of this node when the connection was opened.
    certificate: Option<Vec<u8>>,
}

impl LinkConnection {
    async fn open(target: &PeerTarget, endpoint: &Endpoint) -> Result<Self, Status> {
        let certificate = target.loaded_certificate();
        let channel = endpoint.connect().await.map_err(|it| Status::unavailable(it.to_string()))?;
        Ok(Self { channel, certificate })
    }

    /// Refuses a member with an old release. It would accept this node, and could elect it.
    async fn open_checked(target: &PeerTarget, endpoint: &Endpoint) -> Result<Self, Status> {
        let connection = Self::open(target, endpoint).await?;
        if target.hello.is_from_other_cell {
            return Ok(connection);
        }
        let mut client = PeerServiceClient::new(connection.channel.clone());
        let answer =
            timeout(limits::PEER_CONNECT_TIMEOUT, client.identify(IdentifyRequest {})).await;
        let peer = answer.map_err(|it| Status::unavailable(it.to_string()))??.into_inner();
        let formats = reported_formats(peer.format_oldest, peer.format_newest);
        check_release(peer.node_id, formats)
            .map_err(|error| errors::from_handshake_error(error.reason(), &error))?;
        Ok(connection)
    }

    /// In TLS 1.3, only a call shows whether the peer accepts this node's certificate.
    async fn open_verified(target: &PeerTarget, endpoint: &Endpoint) -> Result<Self, Status> {
        let connection = Self::open(target, endpoint).await?;
        PeerServiceClient::new(connection.channel.clone()).identify(IdentifyRequest {}).await?;
        Ok(connection)
    }
}

/// Resolves once `certificate` is renewed, the peer has accepted the new one, and the queue is paused
/// without a call in flight.
async fn prepare_renewal(
    target: &PeerTarget,
    endpoint: &Endpoint,
    source: &RequestSource<PeerCallQueue>,
    certificate: Option<Vec<u8>>,
) -> LinkConnection {
    if certificate.is_none() {
        return std::future::pending().await;
    }
    while target.loaded_certificate() == certificate {
        sleep(LINK_RENEWAL_CHECK_INTERVAL).await;
    }
    loop {
        let opening = LinkConnection::open_verified(target, endpoint);
        if let Ok(Ok(connection)) = timeout(limits::PEER_CONNECT_TIMEOUT, opening).await
            && pause_until_answered(source).await
        {
            tracing::info!(address = target.address, "link moves to the renewed certificate");
            return connection;
        }
        sleep(LINK_RENEWAL_RETRY_PAUSE).await;
    }
}

/// Returns false, and lets the queue go on, if some call takes too long.
async fn pause_until_answered(source: &RequestSource<PeerCallQueue>) -> bool {
    source.with_queue(|queue| queue.set_paused(true));
    let answered = async {
        while source.with_queue(|queue| queue.has_calls_in_flight()) {
            sleep(LINK_PAUSE_CHECK_INTERVAL).await;
        }
    };
    let is_answered = timeout(LINK_PAUSE_MAX, answered).await.is_ok();
    source.with_queue(|queue| queue.set_paused(is_answered));
    is_answered
}

/// Whether the peer may only have to learn that it, or this node, has just been added.
fn is_unannounced(refusal: &Status) -> bool {
    let reason = refusal.get_details_error_info().map(|info| info.reason);
    matches!(reason.as_deref(), Some(reasons::NOT_MEMBER | reasons::NO_CLUSTER))
}

/// Opens a stream and passes its answers to the callers. Returns why the stream ended.
async fn exchange(
    target: &PeerTarget,
    source: &Arc<RequestSource<PeerCallQueue>>,
    refusal: &RefusalReason,
    channel: Channel,
) -> Status {
    let mut client = PeerServiceClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(usize::MAX);
    let hello = target.current_hello();
    source.end_stream(|queue| queue.open(hello));
    let opening = client.exchange(source.begin_stream());
    match open_stream(limits::PEER_CONNECT_TIMEOUT, opening).await {
        Ok(responses) => {
            source.with_queue(PeerCallQueue::note_acceptance);
            // No call may follow: two followers send each other no entries.
            refusal.lock().take();
            for_each_response(responses, |answers| complete_calls(source, answers)).await
        }
        Err(status) => status,
    }
}

fn complete_calls(source: &RequestSource<PeerCallQueue>, message: PeerAnswers) {
    source.with_queue(|queue| {
        for answer in message.answers {
            if let Some(content) = answer.answer {
                queue.complete(answer.id, content);
            }
        }
    });
}

/// Ends the stream and tells all callers that no answer will come.
fn fail_all(source: &RequestSource<PeerCallQueue>) {
    drop(source.end_stream(PeerCallQueue::close));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use switchboard_api::v1::RaftCall;

    use super::*;

    #[tokio::test]
    async fn callers_of_a_stopped_link_are_notified_at_once() {
        // Accepts connections and never answers.
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = silent.local_addr().expect("bound");
        let stop = CancellationToken::new();
        let target = PeerTarget {
            address: address.to_string(),
            // A link to another cell takes calls before its peer has answered anything.
            hello: PeerHello { is_from_other_cell: true, ..PeerHello::default() },
            own_cluster: OwnClusterSource::default(),
            credentials: Credentials::default(),
            removal: CancellationToken::new(),
        };
        let link = PeerLink::start(target, &BackgroundTasks::default().until(&stop));
        let call = || peer_call::Call::Raft(RaftCall { group: 1, request: vec![0; 9].into() });
        let answer = loop {
            match link.call(call()) {
                Some(answer) => break answer,
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        stop.cancel();
        assert_eq!(answer.await, None);
        assert!(link.call(call()).is_none(), "a stopped link accepts no calls");
    }
}
