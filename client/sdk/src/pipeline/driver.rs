//! The task behind a pipeline: opens the stream when there is something to send, passes results to
//! the callers, and reopens the stream after a failure.

use std::{sync::Arc, time::Duration};

use futures::StreamExt as _;
use switchboard_api::v1::ItemStatus;
use switchboard_transport::{
    Backoff, InProcessNetwork, IncomingMessages, RequestSource, for_each_response, open_stream,
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};
use tracing::{debug, warn};

use super::{PipelinedCall, queue::PipelineQueue};
use crate::{limits::REQUESTS_IN_FLIGHT_MAX, node_health::NodeHealth};

/// What a driver needs besides the channel.
#[derive(Clone)]
pub(crate) struct DriverOptions {
    pub(crate) stall_timeout: Duration,
    pub(crate) backoff: Backoff,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) local: InProcessNetwork,
    pub(crate) stop: CancellationToken,
}

type PipelineSource<C> = Arc<RequestSource<PipelineQueue<C>>>;

pub(super) async fn run<C: PipelinedCall>(
    source: PipelineSource<C>,
    channel: Channel,
    mut options: DriverOptions,
) {
    let stop = options.stop.clone();
    let _ = stop.run_until_cancelled(keep_stream_open(&source, channel, &mut options)).await;
    source.with_queue(PipelineQueue::close);
    fail_all(&source);
}

async fn keep_stream_open<C: PipelinedCall>(
    source: &PipelineSource<C>,
    channel: Channel,
    options: &mut DriverOptions,
) {
    loop {
        source.wait_for_request().await;
        match open(source, channel.clone(), options).await {
            Ok(responses) => {
                options.health.mark_reachable();
                let (received, end) = receive(source, responses, options.stall_timeout).await;
                debug!(call = C::NAME, node = options.health.address(), %end, "stream ended");
                if received > 0 {
                    options.backoff.reset();
                }
            }
            Err(status) => {
                debug!(call = C::NAME, node = options.health.address(), %status, "no stream");
            }
        }
        // The shard map names a failed node as a leader until the store has detected the failure.
        // Meanwhile, the client sends the calls for this node to other nodes, which forward them.
        options.health.avoid_and_refresh_shard_map();
        fail_all(source);
        sleep(options.backoff.next()).await;
    }
}

async fn open<C: PipelinedCall>(
    source: &PipelineSource<C>,
    channel: Channel,
    options: &DriverOptions,
) -> Result<IncomingMessages<C::Response>, Status> {
    let (address, requests) = (options.health.address(), source.begin_stream());
    if options.local.has_listener(address) {
        return options.local.open(address, requests, REQUESTS_IN_FLIGHT_MAX);
    }
    Ok(open_stream(options.stall_timeout, C::open(channel, requests)).await?.boxed())
}

/// Passes on results until the stream ends or a response is overdue. Returns the number of
/// responses, and why the stream ended.
async fn receive<C: PipelinedCall>(
    source: &PipelineSource<C>,
    responses: IncomingMessages<C::Response>,
    stall_timeout: Duration,
) -> (u64, Status) {
    let mut received = 0;
    let receiving = for_each_response(responses, |response| {
        received += 1;
        pass_on_results(source, response);
    });
    let end = tokio::select! {
        biased;
        end = receiving => end,
        () = source.response_overdue(stall_timeout, PipelineQueue::oldest_in_flight) => {
            Status::deadline_exceeded(format!("no response within {stall_timeout:?}"))
        }
    };
    (received, end)
}

fn pass_on_results<C: PipelinedCall>(source: &PipelineSource<C>, response: C::Response) {
    let (id, results) = C::results(response);
    match source.with_queue(|queue| queue.complete(id, results)) {
        Some(calls) => calls.into_iter().for_each(|(on_results, results)| on_results(results)),
        None => warn!(call = C::NAME, id, "response to an unknown request"),
    }
}

/// Ends the stream and fails every call in the pipeline with UNAVAILABLE.
fn fail_all<C: PipelinedCall>(source: &PipelineSource<C>) {
    for (on_results, results) in source.end_stream(|queue| queue.fail_all(ItemStatus::Unavailable))
    {
        on_results(results);
    }
}
