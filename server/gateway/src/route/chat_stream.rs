//! The `Route` stream to one chat process.
//!
//! Each other cell gets a further stream at its first use, with its own queue and window.

use std::collections::BTreeMap;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use parking_lot::Mutex;
use switchboard_api::{
    limits::REQUEST_BYTES_MAX,
    v1::{
        ConnectionChange, ConnectionRef, RouteRequest, RouteResponse,
        chat_service_client::ChatServiceClient,
    },
};
use switchboard_process::tasks::BackgroundTasks;
use switchboard_sdk::Lane;
use switchboard_transport::{
    Backoff, Credentials, InProcessNetwork, RequestSource, StreamService, pass_on_responses,
    run_until_ended,
};
use tokio::{runtime, sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, info};

use super::{RouteBatch, congestion::RouteDelay, connect_channel, queue::RouteQueue};
use crate::{
    clock::now,
    connection::{ChatReply, OutgoingReceipt, ReceiptAnswer},
    limits::{RETRY_MAX, RETRY_MIN},
    metrics::GatewayMetrics,
};

/// How long the answer to a direct receipt waits for a request that leaves anyway.
const RECEIPT_ANSWER_WAIT_MAX: Duration = Duration::from_millis(4);

/// A Route stream with items in flight is closed after this time without a response.
const ROUTE_STALL_MAX: Duration = Duration::from_secs(15);

/// How the streams to one chat process are opened.
pub(super) struct ChatTarget {
    pub(super) address: String,
    pub(super) credentials: Credentials,
    /// `Some` if the chat runs in this process, with the event loop of both ends of the stream.
    pub(super) local: Option<(InProcessNetwork, runtime::Id)>,
    pub(super) metrics: Arc<GatewayMetrics>,
    /// Stopped when the store no longer lists the process.
    pub(super) tasks: BackgroundTasks,
}

/// The handle through which connections use the stream.
pub(crate) struct ChatStream {
    source: Arc<RequestSource<RouteQueue>>,
    target: Arc<ChatTarget>,
    /// The streams for other cells, by lane. The lock is held to find or add one.
    other_lanes: Mutex<BTreeMap<Option<Lane>, Arc<Self>>>,
    is_live: AtomicBool,
    delay: RouteDelay,
    /// Notified when the answer to a direct receipt begins to wait.
    answer_queued: Notify,
    /// True if this stream's chat process wants to know when a device waits for keys.
    wants_key_waits: AtomicBool,
}

impl ChatStream {
    /// Creates a stream that is not connected yet. [`Self::run`] connects it.
    pub(super) fn new(target: Arc<ChatTarget>) -> Self {
        let source = RequestSource::new(RouteQueue::default());
        Self {
            source,
            target,
            other_lanes: Mutex::default(),
            is_live: AtomicBool::default(),
            delay: RouteDelay::new(now()),
            answer_queued: Notify::new(),
            wants_key_waits: AtomicBool::default(),
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.is_live.load(Ordering::Acquire)
    }

    /// How long sends have lately taken, with their wait in the queue.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        self.delay.get(now)
    }

    pub(super) fn local_loop(&self) -> Option<runtime::Id> {
        self.target.local.as_ref().map(|(_, event_loop)| *event_loop)
    }

    pub(crate) fn wants_key_waits(&self) -> bool {
        self.wants_key_waits.load(Ordering::Relaxed)
    }

    /// Queues a batch. If the stream cannot take the batch, its items get their reply before this
    /// function returns.
    pub(crate) fn submit_in(&self, lane: Option<Lane>, batch: RouteBatch) {
        if lane == Some(Lane::HOME) {
            return self.submit(batch);
        }
        let stream =
            self.other_lanes.lock().entry(lane).or_insert_with(|| self.start_lane()).clone();
        stream.submit(batch);
    }

    fn start_lane(&self) -> Arc<Self> {
        let stream = Arc::new(Self::new(self.target.clone()));
        // Open the queue now, so that the first batches wait for the connection instead of failing.
        stream.source.with_queue(RouteQueue::open);
        // No `on_break` is needed: if the chat process dies, the home cell's stream reports that.
        self.tasks().graceful().start_recovering(
            "chat_stream",
            stream.clone(),
            |stream| Box::pin(stream.run(|| {})),
            |stream| _ = stream.close(|| {}),
        );
        stream
    }

    pub(super) fn tasks(&self) -> &BackgroundTasks {
        &self.target.tasks
    }

    fn submit(&self, batch: RouteBatch) {
        if let Err(batch) = self.source.with_queue(|queue| queue.push(batch)) {
            batch.reply(ChatReply { retry_after_ms: 50, ..ChatReply::UNAVAILABLE });
        }
    }

    /// Queues a direct receipt for another gateway. Drops it if the stream cannot take it now.
    pub(crate) fn relay_receipt(&self, receipt: OutgoingReceipt, answer_to: ConnectionRef) {
        self.source.with_queue(|queue| queue.relay_receipt(receipt, answer_to));
    }

    /// Like [`Self::relay_receipt`], for an answer.
    pub(crate) fn relay_answer(&self, answer: ReceiptAnswer) {
        if self.source.with_queue(|queue| queue.relay_answer(answer)) {
            self.answer_queued.notify_one();
        }
    }

    /// Sends the answers that no other request has taken along in time.
    async fn release_answers(self: Arc<Self>) {
        loop {
            self.answer_queued.notified().await;
            sleep(RECEIPT_ANSWER_WAIT_MAX).await;
            self.source.with_queue(RouteQueue::release_answers);
        }
    }

    /// Queues a report of waits for keys. Returns false if the stream cannot take it now.
    pub(crate) fn report_key_waits(&self, changes: &mut Vec<ConnectionChange>) -> bool {
        self.source.with_queue(|queue| queue.report_key_waits(changes))
    }

    /// Connects, and reconnects until the target is stopped. Calls `on_break` each time an open
    /// stream ends.
    pub(super) async fn run(self: &Arc<Self>, on_break: impl Fn()) {
        let address = &self.target.address;
        let stop = self.tasks().stop_token();
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let end = stop.run_until_cancelled(self.exchange()).await;
            let was_live = self.close(&on_break);
            let end = end.map(|status| status.to_string());
            if was_live {
                backoff.reset();
                info!(address, reason = ?end, "chat stream ended");
            } else {
                debug!(address, reason = ?end, "chat stream not opened");
            }
            if stop.run_until_cancelled(sleep(backoff.next())).await.is_none() {
                return;
            }
        }
    }

    /// Fails the items of a stream that has ended. If it was open, calls `on_break` and returns true.
    pub(super) fn close(&self, on_break: impl Fn()) -> bool {
        let was_live = self.is_live.swap(false, Ordering::AcqRel);
        self.wants_key_waits.store(false, Ordering::Relaxed);
        if was_live {
            on_break();
        }
        drop(self.source.end_stream(RouteQueue::close));
        was_live
    }

    /// Opens a stream and forwards its replies to the connections. Returns the reason why the
    /// stream ended.
    async fn exchange(self: &Arc<Self>) -> Status {
        let stream = match self.open().await {
            Ok(stream) => stream,
            Err(status) => return status,
        };
        self.source.with_queue(RouteQueue::open);
        self.is_live.store(true, Ordering::Release);
        info!(address = self.target.address, "chat stream open");
        let overdue = self.source.response_overdue(ROUTE_STALL_MAX, RouteQueue::waiting_since);
        // A task of its own, so that its timer does not poll the stream.
        let stream_end = CancellationToken::new();
        let tasks = self.tasks().until(&stream_end);
        tasks.start("receipt_answers", self.clone(), Self::release_answers);
        let _ends_task_on_drop = stream_end.drop_guard();
        run_until_ended(stream, overdue).await
    }

    async fn open(self: &Arc<Self>) -> Result<StreamService, Status> {
        let ChatTarget { address, credentials, local, metrics, .. } = &*self.target;
        let metrics = metrics.clone();
        let count = move |request: &RouteRequest| {
            metrics.routed.increment((request.sends.len() + request.receipts.len()) as u64);
        };
        let requests = self.source.begin_stream().inspect(count);
        let this = self.clone();
        let on_response = move |response: RouteResponse| this.handle_response(&response);
        if let Some((local, _)) = local {
            return local.start_stream(address, requests, on_response);
        }
        let channel = connect_channel(address, credentials).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut chat = ChatServiceClient::new(channel).max_decoding_message_size(REQUEST_BYTES_MAX);
        Ok(pass_on_responses(chat.route(requests).await?.into_inner(), on_response))
    }

    fn handle_response(&self, response: &RouteResponse) {
        if response.wants_connections {
            self.wants_key_waits.store(true, Ordering::Relaxed);
        }
        let replies = self.source.with_queue(|queue| {
            let replies = queue.complete(response);
            if let Some(delay) = queue.measured_delay() {
                self.delay.set(delay, now());
            }
            replies
        });
        replies.send();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::connection::AnswerAddress;

    #[tokio::test(start_paused = true)]
    async fn the_answer_to_a_receipt_leaves_alone_after_its_wait() {
        let network = InProcessNetwork::default();
        let mut listener = network.listen::<RouteRequest, RouteResponse>("chat:1");
        let stream = Arc::new(ChatStream::new(Arc::new(ChatTarget {
            address: "chat:1".to_owned(),
            credentials: Credentials::default(),
            local: Some((network, runtime::Handle::current().id())),
            metrics: Arc::new(GatewayMetrics::new()),
            tasks: BackgroundTasks::default(),
        })));
        let running = stream.clone();
        tokio::spawn(async move { running.run(|| {}).await });
        let mut chat = listener.recv().await.unwrap();
        assert!(stream.is_live());

        // The second answer shows that the timer starts again.
        for message_seq in [1, 2] {
            let to = AnswerAddress { connection: ConnectionRef::default(), message_seq };
            let answer = ReceiptAnswer { to, is_acknowledged: true };
            let queued_at = tokio::time::Instant::now();
            stream.relay_answer(answer);
            let next = timeout(2 * RECEIPT_ANSWER_WAIT_MAX, chat.requests.next()).await;
            let request = next.expect("the answer has not left").unwrap().unwrap();
            assert!(queued_at.elapsed() >= RECEIPT_ANSWER_WAIT_MAX, "the answer has not waited");
            assert_eq!(request.relayed, [answer.to_item()]);
        }
    }
}
