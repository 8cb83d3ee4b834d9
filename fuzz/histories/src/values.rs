//! Histories of calls to the key-value store.
//!
//! A client repeats each call, with the same request id, until it has an answer. So a history has no
//! unknown outcomes, and each write must have taken effect exactly as its answer says. Expiries are
//! absolute times, so that the model knows them.

pub mod appends;
#[cfg(feature = "grpc")]
pub mod grpc_client;
mod model;
pub mod publications;
#[cfg(feature = "grpc")]
pub mod redis_client;
#[cfg(feature = "grpc")]
pub mod step_client;
pub mod steps;
#[cfg(test)]
mod tests;

use self::model::ValueStep;
use crate::linearizability::{Linearizability, SearchedOperation, search_order};

/// What a write does. Numbers are positive, so a sum shows whether there was a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueEdit {
    /// Stores this number.
    Put(i64),
    /// Adds this number.
    Increment(i64),
    /// Changes only the expiry.
    Touch,
    /// Removes the value.
    Delete,
}

/// What a client asks about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueCall {
    /// A linearizable read.
    Get,
    /// A write with a request id.
    Write {
        /// The change.
        edit: ValueEdit,
        /// The version that the value must have. 0: it must not exist.
        if_version: Option<u64>,
        /// In Unix milliseconds.
        expires_at_ms: Option<u64>,
    },
}

/// A value, as a read returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredNumber {
    /// See [`decode_number`].
    pub number: i64,
    /// Never 0.
    pub version: u64,
    /// In Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

/// The answer to a [`ValueCall`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueAnswer {
    /// A read has found this value.
    Found(StoredNumber),
    /// A read by the Redis protocol has found this number. It shows no version and no expiry.
    FoundByRedis(i64),
    /// There is no value to read, to touch or to delete.
    NotFound,
    /// The write has taken effect.
    Applied {
        /// 0 if the write has left no value.
        version: u64,
        /// The result of an increment, and otherwise 0.
        sum: i64,
    },
    /// The value has this version, and not the expected one.
    Conflict(u64),
    /// An answer that no call of a history may get.
    Unexpected(String),
}

/// How far the store's time may differ from the times in a history.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeTolerance {
    /// A value may still be seen this long after its expiry.
    pub behind_ms: u64,
    /// A value may be gone this long before its expiry.
    pub ahead_ms: u64,
}

/// A call that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub struct StartedCall {
    /// Below [`KEYS`].
    pub key: usize,
    /// What is asked.
    pub call: ValueCall,
    /// Rises with each call, so it can be the sequence number of a request id.
    pub event: u64,
    at_ms: u64,
}

#[derive(Debug)]
struct AnsweredCall {
    started: StartedCall,
    answer: ValueAnswer,
    event: u64,
    at_ms: u64,
}

/// The answered calls of all clients.
#[derive(Debug, Default)]
pub struct ValueHistory {
    calls: Vec<AnsweredCall>,
    events: u64,
}

impl ValueHistory {
    /// Records the beginning of a call, before its first attempt.
    pub fn invoke(&mut self, key: usize, call: ValueCall, at_ms: u64) -> StartedCall {
        self.events += 1;
        StartedCall { key, call, event: self.events, at_ms }
    }

    /// Records the answer to any of the attempts.
    pub fn finish(&mut self, started: StartedCall, answer: ValueAnswer, at_ms: u64) {
        self.events += 1;
        self.calls.push(AnsweredCall { started, answer, event: self.events, at_ms });
    }

    /// In the order of their arrival.
    pub fn answers(&self) -> impl ExactSizeIterator<Item = &ValueAnswer> {
        self.calls.iter().map(|call| &call.answer)
    }

    /// Checks the calls about one key.
    ///
    /// # Panics
    /// If a call has no answer.
    #[must_use]
    pub fn check(&self, key: usize, tolerance: TimeTolerance) -> Linearizability {
        assert_eq!(self.events, 2 * self.calls.len() as u64, "a call has no answer");
        let prepare = |AnsweredCall { started, answer, event, at_ms }: &AnsweredCall| {
            let step = ValueStep {
                call: started.call,
                answer: answer.clone(),
                earliest_ms: started.at_ms.saturating_sub(tolerance.behind_ms),
                latest_ms: at_ms.saturating_add(tolerance.ahead_ms),
            };
            SearchedOperation { step, invoked: started.event, returned: *event }
        };
        search_order(self.calls.iter().filter(|it| it.started.key == key).map(prepare).collect())
    }
}

/// Number of keys in a history.
pub const KEYS: usize = 3;
/// The only key that is incremented.
const COUNTER: usize = 0;
/// Never replaced or deleted, so its values live until they expire.
const LOCK: usize = 1;
/// Its values are so large that the store reads them from files.
const DOCUMENT: usize = 2;
const DOCUMENT_BYTES: usize = 4_200;
const TTL_MS_MAX: u64 = 1_500;

/// The versions that one client has seen last. Its conditional writes expect them.
#[derive(Debug, Default)]
pub struct ValueWorkload {
    versions: [u64; KEYS],
}

impl ValueWorkload {
    /// Returns a key and a call. `below` draws a random number below its argument.
    pub fn choose(&self, now_ms: u64, mut below: impl FnMut(u64) -> u64) -> (usize, ValueCall) {
        let key = below(KEYS as u64) as usize;
        let number = 1 + below(1 << 40) as i64;
        let seen = Some(self.versions[key]);
        let (edit, if_version) = match (key, below(16)) {
            (_, 0..=5) => return (key, ValueCall::Get),
            (_, 6) => (ValueEdit::Touch, seen),
            (LOCK, _) | (_, 7) => (ValueEdit::Put(number), Some(0)),
            (_, 8) => {
                let is_conditional = seen.is_some() && below(2) == 0;
                (ValueEdit::Delete, if is_conditional { seen } else { None })
            }
            (_, 9) => (ValueEdit::Put(number), None),
            (COUNTER, 10..=13) => (ValueEdit::Increment(number), None),
            _ => (ValueEdit::Put(number), seen),
        };
        let expires_at_ms = (key == LOCK || below(4) == 0).then(|| now_ms + below(TTL_MS_MAX));
        (key, ValueCall::Write { edit, if_version, expires_at_ms })
    }

    /// Remembers the version in an answer.
    pub fn observe(&mut self, key: usize, answer: &ValueAnswer) {
        self.versions[key] = match answer {
            ValueAnswer::Found(value) => value.version,
            ValueAnswer::Applied { version, .. } | ValueAnswer::Conflict(version) => *version,
            ValueAnswer::NotFound | ValueAnswer::Unexpected(_) => 0,
            ValueAnswer::FoundByRedis(_) => return,
        };
    }
}

/// The bytes that a put of `number` stores.
#[must_use]
pub fn encode_number(key: usize, number: i64) -> Vec<u8> {
    let width = if key == DOCUMENT { DOCUMENT_BYTES } else { 0 };
    format!("{number:0width$}").into_bytes()
}

/// Returns -1, which no client writes, for bytes that are not a number.
#[must_use]
pub fn decode_number(data: &[u8]) -> i64 {
    String::from_utf8_lossy(data).parse().unwrap_or(-1)
}
