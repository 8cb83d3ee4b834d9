//! The task behind a pipeline: opens the stream when there is something to send, passes results to
//! the callers, and reopens the stream after a failure.
//!
//! A node that has left a request unanswered for long is *silent*. The driver tries it again by
//! itself, and calls avoid it until that succeeds. Otherwise each attempt would hold the items of
//! callers for seconds, and fill the room that they need for other nodes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use switchboard_api::v1::ItemStatus;
use switchboard_transport::{
    Backoff, InProcessNetwork, RequestSource, StreamService, open_stream, pass_on_responses,
    run_until_ended,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};
use tracing::{debug, warn};

use super::{PipelinedCall, queue::PipelineQueue};
use crate::{limits::NODE_AVOIDED_FOR, observed_health::ObservedHealth};

/// What a driver needs besides the channel.
#[derive(Clone)]
pub(crate) struct DriverOptions {
    pub(crate) stall_timeout: Duration,
    pub(crate) backoff: Backoff,
    pub(crate) health: Arc<ObservedHealth>,
    pub(crate) local: InProcessNetwork,
    pub(crate) stop: CancellationToken,
}

type PipelineSource<C> = Arc<RequestSource<PipelineQueue<C>>>;

pub(super) fn spawn<C: PipelinedCall>(
    source: PipelineSource<C>,
    channel: Channel,
    mut options: DriverOptions,
) {
    let pipeline = OpenPipeline(source);
    let stop = options.stop.clone();
    tokio::spawn(async move {
        stop.run_until_cancelled(keep_stream_open(&pipeline.0, channel, &mut options)).await;
        drop(pipeline);
    });
}

/// Closes its pipeline when the driver ends, or is dropped with its runtime.
struct OpenPipeline<C: PipelinedCall>(PipelineSource<C>);

impl<C: PipelinedCall> Drop for OpenPipeline<C> {
    fn drop(&mut self) {
        self.0.with_queue(PipelineQueue::close);
        fail_all(&self.0);
    }
}

async fn keep_stream_open<C: PipelinedCall>(
    source: &PipelineSource<C>,
    channel: Channel,
    options: &mut DriverOptions,
) {
    let mut is_silent = false;
    loop {
        if !is_silent {
            source.wait_for_request().await;
        }
        let began_at = Instant::now();
        let has_responded = Arc::new(AtomicBool::new(false));
        let opening = open(source, channel.clone(), options, has_responded.clone());
        let opened =
            if is_silent { options.health.avoid_during(opening).await } else { opening.await };
        let waiting_since = match opened {
            Ok(stream) => {
                options.health.mark_reachable();
                let overdue =
                    source.response_overdue(options.stall_timeout, PipelineQueue::oldest_in_flight);
                let end = run_until_ended(stream, overdue).await;
                debug!(call = C::NAME, node = options.health.address(), %end, "stream ended");
                if has_responded.load(Ordering::Relaxed) {
                    options.backoff.reset();
                }
                source.with_queue(|queue| queue.oldest_in_flight())
            }
            Err(status) => {
                debug!(call = C::NAME, node = options.health.address(), %status, "no stream");
                Some(began_at)
            }
        };
        is_silent = waiting_since.is_some_and(|since| since.elapsed() >= NODE_AVOIDED_FOR);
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
    has_responded: Arc<AtomicBool>,
) -> Result<StreamService, Status> {
    let (address, requests) = (options.health.address(), source.begin_stream());
    let source = source.clone();
    let health = options.health.clone();
    let on_response = move |response| {
        has_responded.store(true, Ordering::Relaxed);
        pass_on_results(&source, &health, response);
    };
    if options.local.has_listener(address) {
        return options.local.start_stream(address, requests, on_response);
    }
    let responses = open_stream(options.stall_timeout, C::open(channel, requests)).await?;
    Ok(pass_on_responses(responses, on_response))
}

fn pass_on_results<C: PipelinedCall>(
    source: &PipelineSource<C>,
    health: &ObservedHealth,
    response: C::Response,
) {
    let (id, results) = C::results(response);
    // The node may have lost its majority, and with it the leadership.
    if results.results.iter().any(|result| C::status(result) == ItemStatus::Unavailable) {
        health.refresh_shard_map();
    }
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
