//! Traces that follow a message from its sender to the store, to the recipient, and back as a
//! receipt.
//!
//! No trace context travels between processes. The id of a trace is the id of its message, and this
//! id alone decides whether the message is traced, so every process decides alike.
//!
//! ```text
//! message id ─▶ TracedItem ─ begin ─▶ TraceSpan ─ end ─▶ rate limit ─┬─▶ log
//!               (1 in N)                                             └─▶ queue ─▶ OTLP collector
//! ```
//! A span has only ids, times and constant strings, so it cannot contain a user id or a body.
//!
//! A device can choose an id that is always traced, so each process limits its spans per second.
//! Spans are not nested, and they cannot be part of a trace that the application has begun.
//!
//! Rejected alternatives:
//! - A trace context in the headers of a call. It could not follow one message, because messages
//!   travel in batches and wait in mailboxes for days.
//! - A context in each message. It would add 25 bytes to every frame, log entry and mailbox.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;

/// The bits of a message id that decide whether it is traced: the last group of a UUID.
const SAMPLED_BITS: u128 = (1 << 48) - 1;

/// 2^64 divided by the golden ratio. Multiplying by it spreads ids evenly, also if they are counted
/// up (Knuth, "The Art of Computer Programming", section 6.4).
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The version bits of a UUID. All are set in the id of a copy for the sender's other devices.
const VERSION_BITS: u128 = 0xf << 76;
const VERSION_7: u128 = 0x7 << 76;

/// How the body of a receipt begins: the tag and the length of its field `message_id`.
const RECEIPT_PREFIX: [u8; 2] = [0x0a, 16];

/// A message is traced if the hash of its id is below this value. So a process that traces fewer
/// messages traces a subset of those that the others trace.
static HASH_LIMIT: AtomicU64 = AtomicU64::new(0);

pub fn trace_one_in(messages: u32) {
    HASH_LIMIT.store(hash_limit(messages), Ordering::Relaxed);
}

fn hash_limit(one_in: u32) -> u64 {
    u64::MAX.checked_div(one_in.into()).unwrap_or(0)
}

/// Changes a new message id, so that every process traces the message unless its traces are off.
#[must_use]
pub fn always_traced_id(message_id: [u8; 16]) -> [u8; 16] {
    (u128::from_be_bytes(message_id) & !SAMPLED_BITS).to_be_bytes()
}

/// A message that is traced, or a receipt for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TracedItem {
    trace_id: u128,
    is_receipt: bool,
}

impl TracedItem {
    /// The item for the message with this id, or `None` if the message is not traced.
    #[inline]
    #[must_use]
    pub fn for_message(message_id: &[u8]) -> Option<Self> {
        let trace_id = trace_id(message_id, HASH_LIMIT.load(Ordering::Relaxed))?;
        Some(Self { trace_id, is_receipt: false })
    }

    /// Returns a receipt for the message with this id, if the message is traced.
    #[inline]
    #[must_use]
    pub fn for_receipt(message_id: &[u8]) -> Option<Self> {
        Self::for_message(message_id).map(|message| Self { is_receipt: true, ..message })
    }

    /// Returns an item for a mailbox, if it is traced. A receipt has an `id` of its own, and names
    /// its message in `body`.
    #[inline]
    #[must_use]
    pub fn in_mailbox(is_receipt: bool, id: &[u8], body: &[u8]) -> Option<Self> {
        if is_receipt { Self::for_receipt(confirmed_id(body)?) } else { Self::for_message(id) }
    }
}

#[inline]
fn trace_id(message_id: &[u8], hash_limit: u64) -> Option<u128> {
    let id = u128::from_be_bytes(message_id.try_into().ok()?);
    let hash = ((id & SAMPLED_BITS) as u64).wrapping_mul(SPREAD);
    // Zero is not a valid trace id.
    if hash >= hash_limit || id == 0 {
        return None;
    }
    let is_copy = id & VERSION_BITS == VERSION_BITS;
    Some(if is_copy { (id & !VERSION_BITS) | VERSION_7 } else { id })
}

/// Returns the id of the message that a receipt confirms. Decoding every receipt would cost more
/// than all the rest of tracing.
#[inline]
fn confirmed_id(receipt: &[u8]) -> Option<&[u8]> {
    receipt.strip_prefix(&RECEIPT_PREFIX)?.get(..16)
}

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

static SINK: OnceLock<SpanSink> = OnceLock::new();

/// Must not block.
pub type ExportSpan = Box<dyn Fn(EndedSpan) + Send + Sync>;

/// A span as the log and the collector get it.
#[derive(Clone, Debug)]
pub struct EndedSpan {
    pub trace_id: u128,
    pub span_id: u64,
    /// `None` for the first span of a trace.
    pub parent_id: Option<u64>,
    /// `gateway`, `chat` or `store`.
    pub server: &'static str,
    pub name: String,
    pub outcome: &'static str,
    pub duration: Duration,
    /// The time since the Unix epoch.
    pub ended_at: Duration,
}

/// Counts spans that were lost. `reason` is `rate`, `queue` or `collector`.
pub fn dropped_spans(reason: &'static str) -> metrics::Counter {
    metrics::counter!("switchboard_spans_dropped_total", "reason" => reason)
}

/// Writes the ended spans of this process to the log and passes them to the exporter, at a limited
/// rate.
pub struct SpanSink {
    spans_per_second_max: u32,
    /// When the current second began, and the spans recorded in it. Locked for one update.
    second: Mutex<(Instant, u32)>,
    export: ExportSpan,
    /// Registered at its first use, because the sink is older than the recorder of metrics.
    dropped: OnceLock<metrics::Counter>,
}

impl SpanSink {
    pub fn new(spans_per_second_max: u32, export: ExportSpan) -> Self {
        Self {
            spans_per_second_max,
            second: Mutex::new((Instant::now(), 0)),
            export,
            dropped: OnceLock::new(),
        }
    }

    /// Makes this the sink of the process. Returns false if it already has one.
    pub fn install(self) -> bool {
        SINK.set(self).is_ok()
    }

    fn installed() -> Option<&'static Self> {
        SINK.get()
    }

    /// Records a span, or drops and counts it. Never blocks. Dropping is cheap, because a device can
    /// ask for traces of all its messages.
    fn record(&self, build_span: impl FnOnce() -> EndedSpan) {
        if !self.admit(Instant::now()) {
            return self.dropped.get_or_init(|| dropped_spans("rate")).increment(1);
        }
        let span = build_span();
        tracing::info!(
            target: "traces",
            trace_id = %format_args!("{:032x}", span.trace_id),
            outcome = %span.outcome,
            duration_us = u64::try_from(span.duration.as_micros()).unwrap_or(u64::MAX),
            "{}",
            span.name,
        );
        (self.export)(span);
    }

    fn admit(&self, now: Instant) -> bool {
        let (began_at, spans) = &mut *self.second.lock();
        if now.saturating_duration_since(*began_at) >= Duration::from_secs(1) {
            *began_at = now;
            *spans = 0;
        }
        *spans = spans.saturating_add(1);
        *spans <= self.spans_per_second_max
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use switchboard_api::{device::v1::Receipt, own_copy};

    use super::*;

    const ID: u128 = 0x0198_c5a0_7c1e_7000_8000_0123_4567_89ab;

    fn is_traced(id: u128, one_in: u32) -> bool {
        trace_id(&id.to_be_bytes(), hash_limit(one_in)).is_some()
    }

    #[test]
    fn the_configured_share_of_counted_ids_is_traced() {
        for step in [1, 1_000, 1 << 20] {
            let ids = || (0..100_000).map(|number| ID + number * step);
            let count = |one_in| ids().filter(|id| is_traced(*id, one_in)).count();
            assert_eq!((count(0), count(1)), (0, 100_000));
            assert!((80..=120).contains(&count(1_000)), "{} with step {step}", count(1_000));
            assert!(ids().all(|id| !is_traced(id, 1_000) || is_traced(id, 7)), "a subset");
        }
    }

    #[test]
    fn a_chosen_id_is_traced_unless_traces_are_off() {
        let chosen = u128::from_be_bytes(always_traced_id(ID.to_be_bytes()));
        assert!(is_traced(chosen, u32::MAX) && !is_traced(ID, u32::MAX));
        assert!(!is_traced(chosen, 0));
    }

    #[test]
    fn a_message_and_its_copy_have_the_id_of_the_message_as_trace_id() {
        let copy = own_copy::id(&ID.to_be_bytes()).unwrap();
        assert_eq!(trace_id(&ID.to_be_bytes(), u64::MAX), Some(ID));
        assert_eq!(trace_id(&copy, u64::MAX), Some(ID));
    }

    #[test]
    fn invalid_ids_are_not_traced() {
        for id in [&[][..], &[1; 15], &[1; 17], &[0; 16]] {
            assert_eq!(trace_id(id, u64::MAX), None);
        }
    }

    #[test]
    fn the_body_of_a_receipt_names_its_message() {
        let id = ID.to_be_bytes();
        let receipt =
            Receipt { message_id: id.to_vec().into(), by_user: "bob".into(), ..Receipt::default() };
        let body = receipt.encode_to_vec();
        assert_eq!(confirmed_id(&body), Some(&id[..]));
        assert_eq!(confirmed_id(&body[..17]), None);
        assert_eq!(confirmed_id(&body[1..]), None);
    }

    #[test]
    fn spans_beyond_the_rate_are_refused_until_the_next_second() {
        let sink = SpanSink::new(2, Box::new(drop));
        let began_at = sink.second.lock().0;
        let admitted = [0, 0, 999, 1_000, 1_001, 1_002]
            .map(|ms| sink.admit(began_at + Duration::from_millis(ms)));
        assert_eq!(admitted, [true, true, false, true, true, false]);
    }
}
