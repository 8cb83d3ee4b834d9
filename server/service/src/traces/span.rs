//! Spans: the time that one step of a traced message takes, and its outcome.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::{Duration, Instant, SystemTime},
};

use super::{
    sink::{EndedSpan, SpanSink},
    traced_item::TracedItem,
};

/// The outcome of a span that is dropped without an answer, for example with its connection.
const UNANSWERED: &str = "UNANSWERED";

/// A step on the path of a message or a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceStep {
    /// A gateway has read a message from a device, until it answers the device.
    Receive,
    /// A store node has read a message from a back end, until a chat process answers.
    Post,
    /// A chat process queues an item for the store, until the store answers.
    Route,
    /// The leader of a shard proposes an item, until it is durable and applied.
    Commit,
    /// A chat process queues a push for a gateway. This step takes no time.
    Push,
    /// A gateway writes an item to a device, until the device acknowledges it.
    Deliver,
    /// A device has acknowledged an item, until the store has removed it from the mailbox.
    Remove,
}

impl TraceStep {
    /// The kind of server that takes the step, and the verb in the name of its spans.
    fn server_and_verb(self) -> (&'static str, &'static str) {
        match self {
            Self::Receive => ("gateway", "receive"),
            Self::Post => ("store", "post"),
            Self::Route => ("chat", "route"),
            Self::Commit => ("store", "commit"),
            Self::Push => ("chat", "push"),
            Self::Deliver => ("gateway", "deliver"),
            Self::Remove => ("gateway", "remove"),
        }
    }
}

/// A step that has begun. The span is recorded when it is ended or dropped.
#[derive(Debug)]
pub struct TraceSpan {
    item: TracedItem,
    step: TraceStep,
    began_at: Instant,
    outcome: &'static str,
}

impl TraceSpan {
    /// Begins a step now.
    #[must_use]
    pub fn begin(step: TraceStep, item: TracedItem) -> Self {
        Self { item, step, began_at: Instant::now(), outcome: UNANSWERED }
    }

    /// The message or receipt that takes the step.
    #[must_use]
    pub fn item(&self) -> TracedItem {
        self.item
    }

    /// Ends the step. `outcome` is the name of a status or of an error code, such as `OK`.
    pub fn end(mut self, outcome: &'static str) {
        self.outcome = outcome;
    }

    fn ended(&self) -> EndedSpan {
        let TracedItem { trace_id, is_receipt } = self.item;
        // Every process derives the id of the first span, because it is the parent of all others.
        let root_id = ((trace_id >> 64) as u64 ^ trace_id as u64).max(1);
        let (span_id, parent_id) = match self.step {
            TraceStep::Receive | TraceStep::Post => (root_id, None),
            // A random span id: each new `RandomState` hashes with different keys.
            _ => (RandomState::new().hash_one(trace_id).max(1), Some(root_id)),
        };
        let (server, verb) = self.step.server_and_verb();
        EndedSpan {
            trace_id,
            span_id,
            parent_id,
            server,
            name: format!("{verb} {}", if is_receipt { "receipt" } else { "message" }),
            outcome: self.outcome,
            duration: self.began_at.elapsed(),
            ended_at: SystemTime::UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO),
        }
    }
}

impl Drop for TraceSpan {
    fn drop(&mut self) {
        if let Some(sink) = SpanSink::installed() {
            sink.record(|| self.ended());
        }
    }
}

/// The spans of the traced items of a batch. Allocates nothing if no item is traced.
#[derive(Debug)]
pub struct BatchSpans(Vec<(usize, TraceSpan)>);

impl BatchSpans {
    /// Begins a step for a batch. `items` has one element for each item, traced or not.
    pub fn begin(step: TraceStep, items: impl Iterator<Item = Option<TracedItem>>) -> Self {
        let begin =
            |(position, item): (_, Option<_>)| Some((position, TraceSpan::begin(step, item?)));
        Self(items.enumerate().filter_map(begin).collect())
    }

    /// Ends the spans. `results` are in the order of the items.
    pub fn end<R>(self, results: &[R], outcome: impl Fn(&R) -> &'static str) {
        for (position, span) in self.0 {
            span.end(results.get(position).map_or(UNANSWERED, &outcome));
        }
    }
}
