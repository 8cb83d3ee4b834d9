//! Long-lived streams: a queue from which the transport takes requests, and the reading of
//! responses.
//!
//! ```text
//! callers ── with_queue ──▶ RequestSource ── RequestStream ══▶ server
//!                           (queue behind     (one for each
//!                            a lock)           connection)
//! ```
//!
//! A request is built only when the transport is ready to write. While the transport is busy, items
//! collect in the queue and then share one request, so batches grow with the load and no timer is
//! needed.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::{Stream, StreamExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tonic::{Response, Status, Streaming};

/// Serves one stream, until it returns the error that ends the stream, if there is one.
pub type StreamService = BoxFuture<'static, Result<(), Status>>;

/// How often `response_overdue` checks.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Items that wait to be sent, and the state of the requests in flight.
pub trait RequestQueue: Send + 'static {
    /// A message of the stream.
    type Request: Send + 'static;

    /// Whether `next_request` would return a request.
    fn has_request(&self) -> bool;

    /// Makes a request from waiting items. Returns `None` if no item waits, or if the queue allows
    /// no further request in flight.
    fn next_request(&mut self) -> Option<Self::Request>;
}

/// A queue whose requests are sent over one stream at a time. When a stream ends, the queue stays
/// for the next stream.
#[derive(Debug)]
pub struct RequestSource<Q> {
    /// Guards the queue, which callers, the transport and the receiver of responses all change. The
    /// lock is held only while items are moved.
    state: Mutex<SourceState<Q>>,
}

#[derive(Debug)]
struct SourceState<Q> {
    queue: Q,
    /// Number of the current stream. A [`RequestStream`] with an earlier number has ended.
    stream: u64,
    /// The task that waits for a request: the transport, or `wait_for_request` between streams.
    waiting_task: Option<Waker>,
}

impl<Q: RequestQueue> RequestSource<Q> {
    /// Creates a source for `queue`. No stream is open until `begin_stream` is called.
    pub fn new(queue: Q) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(SourceState { queue, stream: 0, waiting_task: None }) })
    }

    /// Runs `access` on the locked queue, then wakes the transport if there is a request to send.
    pub fn with_queue<R>(&self, access: impl FnOnce(&mut Q) -> R) -> R {
        let mut state = self.state.lock();
        let result = access(&mut state.queue);
        let waker = if state.queue.has_request() { state.waiting_task.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }

    /// Waits until there is a request to send. Use this between streams, because an open stream
    /// takes the request itself.
    pub async fn wait_for_request(&self) {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if state.queue.has_request() {
                return Poll::Ready(());
            }
            state.waiting_task = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Resolves when a response has been missing for `wait_max`. `waiting_since` returns the time
    /// at which the queue began to wait for a response, or `None` while no request is in flight.
    pub async fn response_overdue(
        &self,
        wait_max: Duration,
        waiting_since: impl Fn(&Q) -> Option<Instant>,
    ) {
        let mut ticks = interval(STALL_CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let since = self.with_queue(|queue| waiting_since(queue));
            if since.is_some_and(|since| since + wait_max <= Instant::now()) {
                return;
            }
        }
    }

    /// Begins a stream and ends the previous stream.
    pub fn begin_stream(self: &Arc<Self>) -> RequestStream<Q> {
        let stream = self.next_stream(|_| ()).1;
        RequestStream { source: self.clone(), stream }
    }

    /// Ends the current stream and runs `change` on the queue atomically, so that the ended stream
    /// cannot take a request from the changed queue.
    pub fn end_stream<R>(&self, change: impl FnOnce(&mut Q) -> R) -> R {
        self.next_stream(change).0
    }

    fn next_stream<R>(&self, change: impl FnOnce(&mut Q) -> R) -> (R, u64) {
        let mut state = self.state.lock();
        state.stream += 1;
        let stream = state.stream;
        let result = change(&mut state.queue);
        let waker = state.waiting_task.take();
        drop(state);
        // Wakes the transport of the ended stream, so that it notices the end.
        if let Some(waker) = waker {
            waker.wake();
        }
        (result, stream)
    }
}

/// The requests of one stream, for the transport.
#[derive(Debug)]
pub struct RequestStream<Q> {
    source: Arc<RequestSource<Q>>,
    stream: u64,
}

impl<Q: RequestQueue> Stream for RequestStream<Q> {
    type Item = Q::Request;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Q::Request>> {
        let mut state = self.source.state.lock();
        if state.stream != self.stream {
            return Poll::Ready(None);
        }
        match state.queue.next_request() {
            Some(request) => Poll::Ready(Some(request)),
            None => {
                state.waiting_task = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Waits until a stream is open.
///
/// # Errors
/// The status of the call, or DEADLINE_EXCEEDED after `wait_max`.
pub async fn open_stream<R>(
    wait_max: Duration,
    call: impl Future<Output = Result<Response<Streaming<R>>, Status>>,
) -> Result<Streaming<R>, Status> {
    match timeout(wait_max, call).await {
        Ok(opened) => opened.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("stream not opened within {wait_max:?}"))),
    }
}

/// Calls `on_response` for each response until the stream ends, and returns why it ended.
pub async fn for_each_response<R>(
    mut responses: impl Stream<Item = Result<R, Status>> + Unpin,
    mut on_response: impl FnMut(R),
) -> Status {
    loop {
        match responses.next().await.transpose() {
            Ok(Some(response)) => on_response(response),
            Ok(None) => return Status::unavailable("stream closed by the server"),
            Err(status) => return status,
        }
    }
}

/// Makes a gRPC stream look like one in this process: the result calls `on_response` for each response.
pub fn pass_on_responses<R: Send + 'static>(
    responses: Streaming<R>,
    on_response: impl FnMut(R) + Send + 'static,
) -> StreamService {
    Box::pin(async move { Err(for_each_response(responses, on_response).await) })
}

/// Runs a stream until it ends or `overdue` resolves, and returns why it ended.
pub async fn run_until_ended(stream: StreamService, overdue: impl Future<Output = ()>) -> Status {
    tokio::select! {
        biased;
        end = stream => end.err().unwrap_or_else(|| Status::unavailable("stream closed by the server")),
        () = overdue => Status::deadline_exceeded("a response is overdue"),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// A queue of numbers. Each request has up to two numbers. At most one request is in flight.
    #[derive(Default)]
    struct PairQueue {
        waiting: Vec<u32>,
        is_in_flight: bool,
    }

    impl RequestQueue for PairQueue {
        type Request = Vec<u32>;

        fn has_request(&self) -> bool {
            !self.waiting.is_empty() && !self.is_in_flight
        }

        fn next_request(&mut self) -> Option<Vec<u32>> {
            let count = self.waiting.len().min(2);
            self.has_request().then(|| {
                self.is_in_flight = true;
                self.waiting.drain(..count).collect()
            })
        }
    }

    #[tokio::test]
    async fn items_collect_until_the_transport_can_write() {
        let source = RequestSource::new(PairQueue::default());
        let mut stream = source.begin_stream();
        let next = tokio::spawn(async move { (stream.next().await, stream) });
        tokio::task::yield_now().await;
        source.with_queue(|queue| queue.waiting.extend([1, 2, 3]));
        let (request, mut stream) = next.await.unwrap();
        assert_eq!(request, Some(vec![1, 2]));
        assert!(stream.next().now_or_never().is_none(), "a request is in flight");
        source.with_queue(|queue| queue.is_in_flight = false);
        assert_eq!(stream.next().await, Some(vec![3]));
    }

    #[tokio::test]
    async fn an_ended_stream_takes_nothing_more() {
        let source = RequestSource::new(PairQueue::default());
        let mut first = source.begin_stream();
        let ended = tokio::spawn(async move { first.next().await });
        tokio::task::yield_now().await;
        source.end_stream(|queue| queue.waiting.push(1));
        assert_eq!(ended.await.unwrap(), None);
        let mut second = source.begin_stream();
        let mut third = source.begin_stream();
        assert_eq!(second.next().await, None);
        assert_eq!(third.next().await, Some(vec![1]));
    }

    #[tokio::test]
    async fn a_request_ends_the_wait_between_streams() {
        let source = RequestSource::new(PairQueue::default());
        let waiting = source.clone();
        let waiting = tokio::spawn(async move { waiting.wait_for_request().await });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        source.with_queue(|queue| queue.waiting.push(1));
        waiting.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_overdue_after_the_longest_wait() {
        let source = RequestSource::new(PairQueue::default());
        let started = Instant::now();
        let wait_max = Duration::from_secs(5);
        let none_in_flight = source.response_overdue(wait_max, |_| None);
        assert!(tokio::time::timeout(10 * wait_max, none_in_flight).await.is_err());
        let sent_at = Instant::now();
        source.response_overdue(wait_max, |_| Some(sent_at)).await;
        assert!(started + 11 * wait_max <= Instant::now());
        assert!(sent_at.elapsed() <= wait_max + STALL_CHECK_INTERVAL);
    }
}
