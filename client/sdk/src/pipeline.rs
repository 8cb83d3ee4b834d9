//! A pipeline: one long-lived stream for one kind of call to one node, shared by all callers.
//!
//! ```text
//! callers ── submit ──▶ PipelineQueue ── requests ══▶ node
//!    ▲                       ▲                         │
//!    └─── on_results ────────┴──────── driver ◀════════┘
//! ```
//!
//! A request is built only when the transport is ready to write, so under load it combines the
//! items of concurrent callers; see [`RequestSource`].
//!
//! Invariants:
//! - Items are sent in the order of the `submit` calls, and the items of one call stay together in
//!   one request.
//! - Each `on_results` is called exactly once.
//! - When the stream breaks, every call in the pipeline fails with UNAVAILABLE, including calls
//!   that were not sent yet. Otherwise they would overtake earlier items that the caller sends
//!   again. A pipeline never sends anything twice.

mod calls;
mod driver;
mod queue;

use std::{future::Future, sync::Arc};

use switchboard_api::v1::ItemStatus;
use switchboard_transport::{RequestSource, RequestStream};
use tonic::{Response, Status, Streaming, transport::Channel};

pub(crate) use calls::{EnqueueCall, LocateCall};
pub(crate) use driver::DriverOptions;
use queue::PipelineQueue;

use crate::gateway_names::GatewayNames;

/// A kind of call that is pipelined: its stream, and how items and results are encoded.
pub(crate) trait PipelinedCall: Send + Sync + Sized + 'static {
    /// The name of the call in log lines.
    const NAME: &'static str;
    type Item: Send + 'static;
    type ItemResult: Send + 'static;
    /// Parameters of a request that apply to all its items. Only items with equal parameters share
    /// a request.
    type Parameters: Copy + Eq + Send + 'static;
    type Request: Send + 'static;
    type Response: Send + 'static;

    /// An upper bound of the encoded length.
    fn item_bytes(item: &Self::Item) -> usize;
    fn request(id: u64, parameters: Self::Parameters, items: Vec<Self::Item>) -> Self::Request;
    /// Returns the id of the request and its results.
    fn results(response: Self::Response) -> (u64, BatchResults<Self::ItemResult>);
    /// The result of an item that the node did not answer.
    fn failed_item(status: ItemStatus) -> Self::ItemResult;
    fn status(result: &Self::ItemResult) -> ItemStatus;
    fn open(
        channel: Channel,
        requests: PipelineRequests<Self>,
    ) -> impl Future<Output = Result<Response<Streaming<Self::Response>>, Status>> + Send;
}

/// The requests of one stream of a pipeline.
pub(crate) type PipelineRequests<C> = RequestStream<PipelineQueue<C>>;

/// One result for each item, in the order of the items.
pub(crate) struct BatchResults<R> {
    pub(crate) results: Vec<R>,
    /// For reads: an upper bound on the age of the data.
    pub(crate) staleness_ms: u64,
    /// For look-ups: the gateways of the sessions.
    pub(crate) gateways: GatewayNames,
}

impl<R> BatchResults<R> {
    pub(crate) fn new(results: Vec<R>) -> Self {
        Self { results, staleness_ms: 0, gateways: GatewayNames::default() }
    }

    /// Returns the same status for each of `count` items.
    pub(crate) fn failed<C>(count: usize, status: ItemStatus) -> Self
    where
        C: PipelinedCall<ItemResult = R>,
    {
        Self::new((0..count).map(|_| C::failed_item(status)).collect())
    }
}

/// Receives the results of a call. Runs on the pipeline's task, so it must not block.
pub(crate) type OnResults<R> = Box<dyn FnOnce(BatchResults<R>) + Send>;

/// A handle to a pipeline. Its driver is a task that runs until `DriverOptions::stop` is cancelled.
pub(crate) struct CallPipeline<C: PipelinedCall> {
    source: Arc<RequestSource<PipelineQueue<C>>>,
}

impl<C: PipelinedCall> CallPipeline<C> {
    /// Starts the driver, which opens a stream on `channel` when there is something to send.
    pub(crate) fn start(channel: Channel, options: DriverOptions) -> Self {
        let source = RequestSource::new(PipelineQueue::new());
        driver::spawn(source.clone(), channel, options);
        Self { source }
    }

    /// Queues the items of one call. If the pipeline is full or closed, `on_results` is called with
    /// OVERLOADED or UNAVAILABLE before this returns.
    pub(crate) fn submit(
        &self,
        parameters: C::Parameters,
        items: Vec<C::Item>,
        on_results: OnResults<C::ItemResult>,
    ) {
        let count = items.len();
        let pushed = self.source.with_queue(|queue| queue.push(parameters, items, on_results));
        if let Err((status, on_results)) = pushed {
            on_results(BatchResults::failed::<C>(count, status));
        }
    }
}
