//! The task that sends the batches of a queue on one long-lived stream. It opens the stream when there is
//! something to send, and again after a failure.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures::{Stream, StreamExt as _, stream::poll_fn};
use switchboard_api::{
    limits::GRPC_MESSAGE_BYTES_MAX,
    rpc::{
        WireMessage,
        client::{self, OutgoingRequests},
    },
};
use switchboard_tasks::BackgroundTasks;
use switchboard_transport::{
    Backoff, InProcessNetwork, RequestQueue as _, SharedConnection, StreamService, open_stream,
    pass_on_responses, run_until_ended, was_never_sent,
};
use tokio::time::sleep;
use tonic::{Status, client::Grpc, transport::Channel};
use tracing::debug;

use super::{CallQueue, batches::BatchList};
use crate::{
    error::{self, Error},
    holding::held_for,
    observed_health::ObservedHealth,
};

/// Requests of one stream in flight. At this limit, further items wait in the queue, and are
/// later coalesced into larger requests.
const REQUESTS_IN_FLIGHT_MAX: usize = 64;

/// Keeps a client with a very short deadline from checking its queues all the time.
const EXPIRY_PAUSE_MIN: Duration = Duration::from_millis(20);
/// A batch with this many items leaves at once, so that the node works while the next one is built.
const GATHERED_ITEMS_ENOUGH: usize = 32;

/// A kind of call that has a stream.
pub(crate) trait StreamedCall: Sized + 'static {
    const PATH: &'static str;
    const ITEMS_MAX: usize;
    /// True if the callers are many tasks with few items each. All tasks that can run then get a turn
    /// before their batch is sent.
    const GATHERS_CALLERS: bool;
    type Parameters: Copy + Eq + Send + 'static;
    type Items: Default + Send + 'static;
    type Results: Send + Sync + 'static;
    type Request: WireMessage;
    type Response: WireMessage;

    /// True if such a batch fails at the client's deadline, although its stream goes on.
    fn has_deadline(parameters: Self::Parameters) -> bool;
    fn build_request(id: u64, parameters: Self::Parameters, items: Self::Items) -> Self::Request;
    fn id_of(response: &Self::Response) -> u64;
    fn read_results(response: Self::Response, items: usize) -> Result<Self::Results, Error>;
    fn has_unavailable(results: &Self::Results) -> bool;

    /// Starts the driver on the current runtime. It runs until `options.tasks` are stopped.
    fn start_queue(connection: Arc<SharedConnection>, options: DriverOptions) -> StreamQueue<Self> {
        let queue = CallQueue::new(Self::ITEMS_MAX, REQUESTS_IN_FLIGHT_MAX);
        let tasks = options.tasks.clone();
        tasks.start_recovering(
            "call_stream",
            (queue.clone(), connection, options, queue.close_on_drop()),
            |(queue, connection, options, _)| {
                Box::pin(async move {
                    tokio::select! {
                        biased;
                        () = expire_batches::<Self>(queue, options.deadline) => {}
                        () = keep_stream_open::<Self>(queue, connection, options.clone()) => {}
                    }
                })
            },
            |(queue, ..)| queue.fail_all(&error::no_answer()),
        );
        queue
    }
}

pub(crate) type StreamQueue<C> = CallQueue<
    <C as StreamedCall>::Parameters,
    <C as StreamedCall>::Items,
    <C as StreamedCall>::Results,
>;

/// What a driver needs besides the connection.
#[derive(Clone)]
pub(crate) struct DriverOptions {
    pub(crate) deadline: Duration,
    pub(crate) stall_timeout: Duration,
    pub(crate) backoff: Backoff,
    pub(crate) health: Arc<ObservedHealth>,
    pub(crate) local: InProcessNetwork,
    pub(crate) tasks: BackgroundTasks,
}

async fn expire_batches<C: StreamedCall>(queue: &StreamQueue<C>, deadline: Duration) {
    loop {
        let pause = queue.source.with_queue(|batches| batches.expire(deadline, C::has_deadline));
        sleep(pause.max(EXPIRY_PAUSE_MIN)).await;
    }
}

async fn keep_stream_open<C: StreamedCall>(
    queue: &StreamQueue<C>,
    connection: &SharedConnection,
    mut options: DriverOptions,
) {
    let source = &queue.source;
    let health = options.health.clone();
    loop {
        source.wait_for_request().await;
        let has_responded = Arc::new(AtomicBool::new(false));
        let opening = open::<C>(queue, connection.channel(), &options, has_responded.clone());
        let status = match opening.await {
            Ok(stream) => {
                health.mark_reachable();
                let overdue =
                    source.response_overdue(options.stall_timeout, BatchList::oldest_in_flight);
                run_until_ended(stream, overdue).await
            }
            Err(status) => status,
        };
        debug!(call = C::PATH, node = health.address(), %status, "stream failed");
        if has_responded.load(Ordering::Relaxed) {
            options.backoff.reset();
        }
        // The shard map names a failed node as a leader until the store has detected the failure.
        // Meanwhile, the client sends the calls for this node to other nodes, which forward them.
        health.note_failure(&status);
        health.avoid_and_refresh_shard_map();
        if was_never_sent(&status) {
            queue.fail_all(&error::no_connection(health.address(), &status));
        } else {
            queue.fail_all(&error::no_answer());
        }
        sleep(options.backoff.next()).await;
    }
}

async fn open<C: StreamedCall>(
    queue: &StreamQueue<C>,
    channel: Channel,
    options: &DriverOptions,
    has_responded: Arc<AtomicBool>,
) -> Result<StreamService, Status> {
    let requests = begin_requests::<C>(queue);
    let queue = queue.clone();
    let health = options.health.clone();
    let on_response = move |response: C::Response| {
        has_responded.store(true, Ordering::Relaxed);
        queue.complete(C::id_of(&response), |items| {
            let results = C::read_results(response, items)?;
            // The node may have lost its majority, and with it the leadership.
            if C::has_unavailable(&results) {
                health.refresh_shard_map();
            }
            Ok(results)
        });
    };
    let address = options.health.address();
    if options.local.has_listener(address) {
        return options.local.start_stream(address, requests, on_response);
    }
    // Ask the node not to hold requests. Held ones would fill the queue, which all shards share.
    let request = held_for(OutgoingRequests::streamed(requests), Duration::ZERO);
    let mut grpc = Grpc::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let call = client::open_stream(&mut grpc, C::PATH, request);
    Ok(pass_on_responses(open_stream(options.stall_timeout, call).await?, on_response))
}

fn begin_requests<C: StreamedCall>(
    queue: &StreamQueue<C>,
) -> impl Stream<Item = C::Request> + use<C> {
    let source = queue.source.clone();
    let mut batches = source.begin_stream();
    let is_worth_gathering = move || {
        source.with_queue(|list| list.has_request() && list.unsent_items() < GATHERED_ITEMS_ENOUGH)
    };
    let mut was_idle = false;
    let batches = poll_fn(move |context| {
        // Yield once. Tokio runs a woken task before those that wait, so the batch would otherwise
        // have only its first caller.
        if C::GATHERS_CALLERS && was_idle && is_worth_gathering() {
            was_idle = false;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let batch = batches.poll_next_unpin(context);
        was_idle = batch.is_pending();
        batch
    });
    batches.map(|batch| C::build_request(batch.id, batch.parameters, batch.items))
}
