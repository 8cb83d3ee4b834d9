//! Chooses the calls of a client.

use super::{ValueAnswer, ValueCall, ValueEdit};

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
        let (number, seen) = (1 + below(1 << 40) as i64, Some(self.versions[key]));
        let (edit, if_version) = match (key, below(16)) {
            (_, 0..=5) => return (key, ValueCall::Get),
            (_, 6) => (ValueEdit::Touch, seen),
            (LOCK, _) | (_, 7) => (ValueEdit::Put(number), Some(0)),
            (_, 8) => (ValueEdit::Delete, seen.filter(|_| below(2) == 0)),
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
