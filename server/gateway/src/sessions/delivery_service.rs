//! `DeliveryService`, which other processes call:
//!
//! - Chats push messages to the connections of this gateway, and pass on direct receipts.
//! - Other gateways report which sessions of this gateway they have replaced, and pass on signals.
//! - Store nodes report which sessions have to end, because their login was revoked, which
//!   devices have few one-time keys left, and whose access list has changed.

use std::{sync::Arc, time::Duration};

use futures::StreamExt as _;
use switchboard_api::{
    device::v1::{self as device, server_frame::Frame},
    v1::{
        DeliverRequest, DeliverResponse, ItemStatus,
        deliver_request::{AccessChanged, KeysLow, Push, Revoked},
        release_request,
    },
};
use switchboard_process::{event_loops, tasks::spawn};
use switchboard_transport::{InProcessNetwork, InboundStreams, IncomingMessages, LocalStream};
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{
    receipt_relay::deliver_relayed, signal_relay::deliver_signal, store_requests::StoreRequests,
};
use crate::{
    clock::now,
    connection::{
        ConnectionEvent, ConnectionFinder, ConnectionTable, ConversationInput, PushOutcome,
        ReceiptAnswer,
    },
    metrics::GatewayMetrics,
    route::ChatStreams,
    user_limits::UserLimits,
};

/// Maximum number of responses to pushes that share a write. A chat allows four times as many
/// requests in flight.
const DELIVER_RESPONSES_HELD_MAX: usize = 8;

/// How long a response to pushes waits for others.
const DELIVER_RESPONSE_DELAY_MAX: Duration = Duration::from_millis(250);

/// Maximum number of responses queued on one Deliver stream.
const DELIVER_RESPONSES_QUEUED_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct DeliveryServer {
    pub(crate) connections: Arc<ConnectionTable>,
    pub(crate) store: Arc<StoreRequests>,
    pub(crate) user_limits: Arc<UserLimits>,
    pub(crate) chat_streams: Arc<ChatStreams>,
    pub(crate) metrics: Arc<GatewayMetrics>,
    /// Notified when a chat's stream breaks, because the chat may have stored messages without
    /// pushing them.
    pub(crate) chat_stream_ended: Arc<Notify>,
    /// Shows whether chats reach this gateway.
    pub(crate) streams: Arc<InboundStreams>,
    pub(crate) stop: CancellationToken,
}

impl DeliveryServer {
    /// Lets a chat in this process hand its requests to the connections itself.
    pub(crate) fn offer_pushes(self: &Arc<Self>, local: &InProcessNetwork, address: &str) {
        let server = Arc::downgrade(self);
        local.offer(address, move |request: DeliverRequest| match server.upgrade() {
            Some(server) => server.answer(request),
            None => {
                let statuses = vec![ItemStatus::Fenced.into(); request.pushes.len()];
                DeliverResponse { id: request.id, statuses }
            }
        });
    }

    fn answer(&self, request: DeliverRequest) -> DeliverResponse {
        for notice in &request.access_changed {
            handle_access_change(&self.connections, &self.user_limits, notice);
        }
        let mut follow_ups = DeliveryFollowUps::default();
        let response = handle_request(&self.connections, &self.metrics, request, &mut follow_ups);
        for session in follow_ups.sessions_to_release {
            self.store.try_release(session);
        }
        follow_ups.refusals.into_iter().for_each(|refusal| self.chat_streams.relay_answer(refusal));
        response
    }

    /// Serves the streams that a chat in this process opens.
    pub(crate) async fn serve_local(
        &self,
        streams: &mut mpsc::Receiver<LocalStream<DeliverRequest, DeliverResponse>>,
    ) {
        while let Some(LocalStream { requests, responses }) = streams.recv().await {
            let event_loop = event_loops::pick();
            let _entered = event_loop.enter();
            self.spawn_stream(requests, responses);
        }
    }

    fn spawn_stream(
        &self,
        mut requests: IncomingMessages<DeliverRequest>,
        responses: DeliverResponseSender,
    ) {
        let server = self.clone();
        let stream = self.streams.opened();
        spawn(async move {
            // Returns whether the stream broke.
            let serve = async {
                let mut held = HeldResponses::default();
                loop {
                    let next = tokio::select! {
                        biased;
                        next = requests.next() => next,
                        () = held.wait_until_due() => {
                            if !held.send(&responses).await {
                                return true;
                            }
                            continue;
                        }
                    };
                    let request = match next {
                        Some(Ok(request)) => request,
                        Some(Err(_)) => return true,
                        None => return !held.send(&responses).await,
                    };
                    let is_from_chat = is_from_chat(&request);
                    let response = server.answer(request);
                    let may_wait = held.push(response) && is_from_chat;
                    if !may_wait && !held.send(&responses).await {
                        return true;
                    }
                }
            };
            let is_broken = server.stop.run_until_cancelled(serve).await == Some(true);
            drop(stream);
            if is_broken {
                server.chat_stream_ended.notify_one();
            }
        });
    }
}

switchboard_process::rpcs! {
    |server: DeliveryServer, caller, requests|
    DeliveryService::Deliver for [Node, Gateway, Chat] => {
        let (responses, outbound) = mpsc::channel(DELIVER_RESPONSES_QUEUED_MAX);
        server.spawn_stream(requests, responses);
        Ok(ReceiverStream::new(outbound))
    },
}

/// What the caller of [`handle_request`] has to do afterwards.
#[derive(Debug, Default)]
pub(crate) struct DeliveryFollowUps {
    /// Sessions that have no connection here, because their release was lost or their claim was
    /// answered too late. The store still regards their devices as connected.
    pub(crate) sessions_to_release: Vec<release_request::Item>,
    /// Answers to direct receipts that no connection has taken.
    pub(crate) refusals: Vec<ReceiptAnswer>,
}

/// Hands pushes and notices to their connections.
pub(crate) fn handle_request(
    connections: &ConnectionTable,
    metrics: &GatewayMetrics,
    request: DeliverRequest,
    follow_ups: &mut DeliveryFollowUps,
) -> DeliverResponse {
    // Store nodes report a revoked session as replaced too, because gateways of older releases do
    // not know revocations. Revocations are handled first, so that the device gets the correct
    // reason.
    for Revoked { connection_id, epoch, .. } in request.revoked {
        if let Some(connection) = connections.get(connection_id) {
            connection.send_event(ConnectionEvent::Revoked { epoch });
        }
    }
    for KeysLow { connection_id, epoch, one_time_keys } in request.keys_low {
        if let Some(connection) = connections.get(connection_id) {
            connection.send_event(ConnectionEvent::KeysLow { epoch, one_time_keys });
        }
    }
    for replaced in request.replaced {
        if let Some(connection) = connections.get(replaced.connection_id) {
            let epoch = replaced.epoch;
            let is_successor_gone = replaced.gone;
            connection.send_event(ConnectionEvent::Replaced { epoch, is_successor_gone });
        }
    }
    for signal in request.signals {
        deliver_signal(connections, metrics, signal);
    }
    let mut connections = connections.finder();
    for item in &request.relayed {
        follow_ups.refusals.extend(deliver_relayed(&mut connections, item));
    }
    let ended = &mut follow_ups.sessions_to_release;
    let statuses = handle_pushes(&mut connections, metrics, request.pushes, ended);
    DeliverResponse { id: request.id, statuses }
}

/// Applies a notice that a user's access list has changed. Epochs are not compared, because the
/// notice may arrive before the answer to the claim.
fn handle_access_change(
    connections: &ConnectionTable,
    limits: &UserLimits,
    notice: &AccessChanged,
) {
    let connection = connections.get(notice.connection_id).zip(notice.device.as_ref());
    let Some((connection, _)) = connection.filter(|(it, device)| it.is_for(device)) else { return };
    if notice.refuses_direct_receipts {
        connection.set_accepts_direct_receipts(false);
    }
    if let Some(budgets) = &notice.budgets {
        limits.update(connection.user(), budgets, now());
    }
    let changed = device::AccessChanged { access_version: notice.access_version };
    let frame = Box::new(Frame::AccessChanged(changed));
    connection.send_input(ConversationInput::FrameForDevice(frame));
}

/// Returns the status of each push.
fn handle_pushes(
    connections: &mut ConnectionFinder<'_>,
    metrics: &GatewayMetrics,
    mut pushes: Vec<Push>,
    sessions_to_release: &mut Vec<release_request::Item>,
) -> Vec<i32> {
    let mut statuses = Vec::with_capacity(pushes.len());
    let mut queued = 0;
    for push in &mut pushes {
        let status = match queue_push(connections, push, sessions_to_release) {
            PushOutcome::Queued => {
                queued += 1;
                ItemStatus::Ok
            }
            PushOutcome::Dropped => {
                metrics.pushes_dropped.increment(1);
                ItemStatus::Ok
            }
            PushOutcome::Fenced => {
                metrics.pushes_fenced.increment(1);
                ItemStatus::Fenced
            }
        };
        statuses.push(status.into());
    }
    metrics.pushes.increment(queued);
    statuses
}

fn queue_push(
    connections: &mut ConnectionFinder<'_>,
    push: &mut Push,
    sessions_to_release: &mut Vec<release_request::Item>,
) -> PushOutcome {
    let Push { device, connection_id, epoch, message, receipt_to } = push;
    let connection = connections
        .find(*connection_id)
        .filter(|connection| device.as_ref().is_some_and(|device| connection.is_for(device)));
    let Some(connection) = connection else {
        sessions_to_release.push(release_request::Item { device: device.take(), epoch: *epoch });
        return PushOutcome::Fenced;
    };
    let Some(message) = message.take() else { return PushOutcome::Fenced };
    connection.push(*epoch, message, *receipt_to)
}

pub(super) type DeliverResponseSender = mpsc::Sender<Result<DeliverResponse, Status>>;

/// Delays the responses to pushes, so that several share one write and one wake-up. No
/// device waits for these responses; they only let the chat send further requests.
#[derive(Default)]
pub(super) struct HeldResponses {
    responses: Vec<DeliverResponse>,
    due_at: Option<Instant>,
}

/// Whether a request comes from a chat. Other callers wait for each response.
pub(super) fn is_from_chat(request: &DeliverRequest) -> bool {
    !request.pushes.is_empty() || !request.relayed.is_empty()
}

impl HeldResponses {
    /// Adds a response. Returns false if the held responses must be sent now, because there are too
    /// many.
    pub(super) fn push(&mut self, response: DeliverResponse) -> bool {
        self.responses.push(response);
        self.due_at.get_or_insert_with(|| Instant::now() + DELIVER_RESPONSE_DELAY_MAX);
        self.responses.len() < DELIVER_RESPONSES_HELD_MAX
    }

    pub(super) async fn wait_until_due(&self) {
        match self.due_at {
            Some(due_at) => sleep_until(due_at).await,
            None => std::future::pending().await,
        }
    }

    /// Returns false if the stream has ended.
    pub(super) async fn send(&mut self, stream: &DeliverResponseSender) -> bool {
        self.due_at = None;
        for response in self.responses.drain(..) {
            if stream.send(Ok(response)).await.is_err() {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::{
        device::v1::error::Code,
        v1::{DeviceRef, Message},
    };

    use super::*;
    use crate::connection::CloseReason;

    #[test]
    fn a_revoked_session_is_closed_with_the_reason() {
        let connections = ConnectionTable::default();
        let connection = connections.register(&DeviceRef::default(), 1);
        connection.set_epoch(7);
        let connection_id = connection.connection_id;
        let notice = |epoch| Revoked { device: None, connection_id, epoch };
        let request =
            DeliverRequest { revoked: vec![notice(6), notice(7)], ..DeliverRequest::default() };
        handle_request(
            &connections,
            &GatewayMetrics::new(),
            request,
            &mut DeliveryFollowUps::default(),
        );
        let mut events = connection.take_events().events.into_iter().map(|it| it.into_input(7));
        assert!(matches!(events.next(), Some(Ok(None))), "an earlier session of the device");
        let Some(Err(CloseReason::Error(error))) = events.next() else { panic!("not closed") };
        assert_eq!(
            (error.code(), &error.message[..]),
            (Code::Unauthenticated, "the login was revoked")
        );
    }

    #[test]
    fn a_session_without_a_connection_is_released_and_a_replaced_one_is_not() {
        let connections = ConnectionTable::default();
        let bob = DeviceRef { user: "bob".into(), device: 1 };
        let connection = connections.register(&bob, 1);
        connection.set_epoch(7);
        let push = |connection_id, epoch| Push {
            device: Some(bob.clone()),
            connection_id,
            epoch,
            message: Some(Message::default()),
            receipt_to: None,
        };
        let connected = connection.connection_id;
        let pushes = vec![push(connected, 7), push(connected, 6), push(connected + 1, 5)];
        let request = DeliverRequest { pushes, ..DeliverRequest::default() };
        let mut follow_ups = DeliveryFollowUps::default();
        let response =
            handle_request(&connections, &GatewayMetrics::new(), request, &mut follow_ups);
        let statuses: Vec<_> = response.statuses().collect();
        assert_eq!(statuses, [ItemStatus::Ok, ItemStatus::Fenced, ItemStatus::Fenced]);
        assert_eq!(
            follow_ups.sessions_to_release,
            [release_request::Item { device: Some(bob), epoch: 5 }]
        );
    }

    fn response(id: u64, status: ItemStatus) -> DeliverResponse {
        DeliverResponse { id, statuses: vec![status.into()] }
    }

    #[tokio::test(start_paused = true)]
    async fn responses_wait_for_a_bounded_time_and_keep_their_order() {
        let mut held = HeldResponses::default();
        let start = Instant::now();
        assert!(held.push(response(1, ItemStatus::Ok)));
        tokio::time::sleep(DELIVER_RESPONSE_DELAY_MAX / 2).await;
        assert!(held.push(response(2, ItemStatus::Fenced)));
        held.wait_until_due().await;
        assert_eq!(start.elapsed(), DELIVER_RESPONSE_DELAY_MAX);
        let (stream, mut sent) = mpsc::channel(2);
        assert!(held.send(&stream).await);
        assert_eq!([(); 2].map(|()| sent.try_recv().unwrap().unwrap().id), [1, 2]);
    }

    #[test]
    fn many_responses_end_the_wait() {
        let mut held = HeldResponses::default();
        let last = (1..100).find(|id| !held.push(response(*id, ItemStatus::Ok)));
        assert_eq!(last, Some(DELIVER_RESPONSES_HELD_MAX as u64));
    }
}
