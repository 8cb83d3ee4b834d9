//! Tracks a pipeline's queued and in-flight calls. Does no I/O.

use std::collections::{BTreeMap, VecDeque};

use switchboard_api::{limits::ITEMS_PER_BATCH_MAX, v1::ItemStatus};
use switchboard_transport::RequestQueue;
use tokio::time::Instant;

use super::{BatchResults, OnResults, PipelinedCall};
use crate::limits::{
    COALESCED_BYTES_MAX, ITEM_OVERHEAD_BYTES, PIPELINE_BYTES_MAX, PIPELINE_ITEMS_MAX,
    REQUESTS_IN_FLIGHT_MAX,
};

/// The items of one `submit` that are not sent yet.
struct QueuedCall<C: PipelinedCall> {
    parameters: C::Parameters,
    items: Vec<C::Item>,
    bytes: usize,
    on_results: OnResults<C::ItemResult>,
}

struct RequestInFlight<C: PipelinedCall> {
    sent_at: Instant,
    items: usize,
    bytes: usize,
    /// For each call in the request, the number of its items and its result callback.
    calls: Vec<(usize, OnResults<C::ItemResult>)>,
}

/// Invariant: `items` and `bytes` are the sums over `waiting` and `in_flight`. They do not exceed
/// the limits of a pipeline.
pub(crate) struct PipelineQueue<C: PipelinedCall> {
    waiting: VecDeque<QueuedCall<C>>,
    /// By request id. Ids ascend, so this is also the order of sending.
    in_flight: BTreeMap<u64, RequestInFlight<C>>,
    items: usize,
    bytes: usize,
    next_id: u64,
    is_closed: bool,
}

/// A call's results and its callback. The callback runs after the queue's lock is released.
pub(super) type CompletedCall<C> =
    (OnResults<<C as PipelinedCall>::ItemResult>, BatchResults<<C as PipelinedCall>::ItemResult>);

impl<C: PipelinedCall> PipelineQueue<C> {
    pub(super) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            in_flight: BTreeMap::new(),
            items: 0,
            bytes: 0,
            next_id: 1,
            is_closed: false,
        }
    }

    /// Appends a call. If the pipeline is full or closed, returns the status for its items together
    /// with `on_results`.
    pub(super) fn push(
        &mut self,
        parameters: C::Parameters,
        items: Vec<C::Item>,
        on_results: OnResults<C::ItemResult>,
    ) -> Result<(), (ItemStatus, OnResults<C::ItemResult>)> {
        if self.is_closed {
            return Err((ItemStatus::Unavailable, on_results));
        }
        let bytes: usize = items.iter().map(|item| C::item_bytes(item) + ITEM_OVERHEAD_BYTES).sum();
        if self.items + items.len() > PIPELINE_ITEMS_MAX || self.bytes + bytes > PIPELINE_BYTES_MAX
        {
            return Err((ItemStatus::Overloaded, on_results));
        }
        self.items += items.len();
        self.bytes += bytes;
        self.waiting.push_back(QueuedCall { parameters, items, bytes, on_results });
        Ok(())
    }

    /// Refuses all further calls.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Splits the results of a request among its calls. `None` if no such request is in flight.
    /// Items without a result get UNAVAILABLE.
    pub(super) fn complete(
        &mut self,
        id: u64,
        results: BatchResults<C::ItemResult>,
    ) -> Option<Vec<CompletedCall<C>>> {
        let request = self.in_flight.remove(&id)?;
        self.items -= request.items;
        self.bytes -= request.bytes;
        let BatchResults { results, staleness_ms, gateways } = results;
        let mut rest = results.into_iter();
        let completed = request.calls.into_iter().map(|(count, on_results)| {
            let mut results = Vec::with_capacity(count);
            results.extend(rest.by_ref().take(count));
            results.resize_with(count, || C::failed_item(ItemStatus::Unavailable));
            (on_results, BatchResults { results, staleness_ms, gateways: gateways.clone() })
        });
        Some(completed.collect())
    }

    /// Empties the queue and gives every call the same status, in the order of `push`.
    pub(super) fn fail_all(&mut self, status: ItemStatus) -> Vec<CompletedCall<C>> {
        self.items = 0;
        self.bytes = 0;
        let sent = std::mem::take(&mut self.in_flight).into_values().flat_map(|r| r.calls);
        let waiting = self.waiting.drain(..).map(|call| (call.items.len(), call.on_results));
        sent.chain(waiting)
            .map(|(count, on_results)| (on_results, BatchResults::failed::<C>(count, status)))
            .collect()
    }

    /// The time at which the oldest request without a response was sent.
    pub(super) fn oldest_in_flight(&self) -> Option<Instant> {
        self.in_flight.first_key_value().map(|(_, request)| request.sent_at)
    }
}

impl<C: PipelinedCall> RequestQueue for PipelineQueue<C> {
    type Request = C::Request;

    fn has_request(&self) -> bool {
        !self.waiting.is_empty() && self.in_flight.len() < REQUESTS_IN_FLIGHT_MAX
    }

    /// Builds a request from the first waiting call, and adds the following calls that fit.
    fn next_request(&mut self) -> Option<C::Request> {
        if !self.has_request() {
            return None;
        }
        let first = self.waiting.pop_front()?;
        let (parameters, mut items, mut bytes) = (first.parameters, first.items, first.bytes);
        let mut calls = vec![(items.len(), first.on_results)];
        while let Some(next) = self.waiting.pop_front_if(|next| {
            next.parameters == parameters
                && items.len() + next.items.len() <= ITEMS_PER_BATCH_MAX
                && bytes + next.bytes <= COALESCED_BYTES_MAX
        }) {
            calls.push((next.items.len(), next.on_results));
            bytes += next.bytes;
            items.extend(next.items);
        }
        let id = self.next_id;
        self.next_id += 1;
        let request = RequestInFlight { sent_at: Instant::now(), items: items.len(), bytes, calls };
        self.in_flight.insert(id, request);
        Some(C::request(id, parameters, items))
    }
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
