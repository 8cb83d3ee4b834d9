//! Histories of scripts and transactions, which append the ids of their calls to one string.
//!
//! A client of the Redis protocol cannot repeat a call safely, so some outcomes stay unknown. But the
//! final string shows the order of all calls that took effect, and no search for one is needed.

use std::collections::BTreeMap;

/// The number of decimal digits in an id.
pub const ID_BYTES: usize = 8;

pub(super) fn format_id(id: u64) -> String {
    format!("{id:0ID_BYTES$}")
}

/// Returns 0, which no call has, for bytes that are not an id.
#[must_use]
pub fn decode_id(bytes: &[u8]) -> u64 {
    u64::try_from(super::decode_number(bytes)).unwrap_or_default()
}

/// What a client has learned from a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The call has found a string of this length, and has appended its id.
    AppendedAt(usize),
    /// The same, but it has only read.
    Found(usize),
    /// The call has not touched the string, for example because the watched string had changed.
    Aborted,
    /// It got an error or no reply.
    Unknown,
}

/// When a call was in flight, in numbers of events.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallSpan {
    /// Also the number of the event with which the call began.
    pub(super) id: u64,
    /// The id of the first call of the same pipeline.
    pipeline: u64,
    returned: u64,
}

impl CallSpan {
    /// True if this call, once acknowledged, must have taken effect before `other`.
    pub(super) fn precedes(self, other: Self) -> bool {
        self.returned < other.id || (self.pipeline == other.pipeline && self.id < other.id)
    }
}

#[derive(Debug)]
struct AppendCall {
    span: CallSpan,
    outcome: AppendOutcome,
}

/// The calls of all clients.
#[derive(Debug, Default)]
pub struct AppendHistory {
    calls: Vec<AppendCall>,
    events: u64,
}

impl AppendHistory {
    /// Records the beginning of a call, and returns its id.
    pub fn invoke(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    /// Records its end.
    pub fn finish(&mut self, id: u64, outcome: AppendOutcome) {
        self.finish_in_pipeline(id, id, outcome);
    }

    pub(super) fn finish_in_pipeline(
        &mut self,
        pipeline: u64,
        id: u64,
        outcome: AppendOutcome,
    ) -> CallSpan {
        self.events += 1;
        let span = CallSpan { id, pipeline, returned: self.events };
        self.calls.push(AppendCall { span, outcome });
        span
    }

    /// The calls that are known to have taken effect.
    #[must_use]
    pub fn count_appended(&self) -> usize {
        self.calls.iter().filter(|it| matches!(it.outcome, AppendOutcome::AppendedAt(_))).count()
    }

    /// `string` was read after all calls had ended.
    ///
    /// # Errors
    /// Says why the history is not linearizable.
    pub fn check(&self, string: &[u8]) -> Result<(), String> {
        let mut places = BTreeMap::new();
        for (number, id) in string.chunks(ID_BYTES).enumerate() {
            let is_whole = id.len() == ID_BYTES;
            let id = if is_whole { u64::try_from(super::decode_number(id)).ok() } else { None };
            let id = id.filter(|id| self.calls.iter().any(|call| call.span.id == *id));
            let id = id.ok_or(format!("has a part of an id at place {number}"))?;
            if places.insert(id, number * ID_BYTES).is_some() {
                return Err(format!("has call {id} twice"));
            }
        }
        // The length that each call has found, and the one that it has left.
        let mut spans = Vec::new();
        for call in &self.calls {
            spans.push(match (call.outcome, places.get(&call.span.id).copied()) {
                (AppendOutcome::AppendedAt(at), Some(place)) if at == place => {
                    (call, at, at + ID_BYTES)
                }
                (AppendOutcome::Found(len), None) if len % ID_BYTES == 0 && len <= string.len() => {
                    (call, len, len)
                }
                (AppendOutcome::Unknown, Some(place)) => (call, place, place + ID_BYTES),
                (AppendOutcome::Aborted | AppendOutcome::Unknown, None) => continue,
                (_, place) => return Err(format!("has {call:?} at {place:?}")),
            });
        }
        // A call with an unknown outcome may take effect after it has ended.
        for (earlier, _, left) in &spans {
            if earlier.outcome == AppendOutcome::Unknown {
                continue;
            }
            if let Some((later, ..)) = spans
                .iter()
                .find(|(later, found, _)| earlier.span.precedes(later.span) && found < left)
            {
                return Err(format!("has {later:?} before {earlier:?}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{AppendOutcome::*, *};

    /// The calls run one after another, with the ids 1, 3 and 5.
    fn check(outcomes: [AppendOutcome; 3], ids: &str) -> Result<(), String> {
        let mut history = AppendHistory::default();
        for outcome in outcomes {
            let id = history.invoke();
            history.finish(id, outcome);
        }
        history.check(ids.chars().map(|id| format!("{id:0>8}")).collect::<String>().as_bytes())
    }

    #[test]
    fn a_call_without_a_reply_may_take_effect_late_or_never() {
        assert_eq!(check([Unknown, AppendedAt(0), Found(8)], "31"), Ok(()));
        assert_eq!(check([Unknown, Aborted, AppendedAt(0)], "5"), Ok(()));
    }

    #[test]
    fn lost_repeated_torn_and_stale_calls_are_found() {
        for (outcomes, ids) in [
            ([AppendedAt(0), AppendedAt(0), Aborted], "3"),
            ([Unknown, Aborted, Aborted], "11"),
            ([AppendedAt(0), Aborted, Aborted], "13"),
            ([AppendedAt(0), Found(4), Aborted], "1"),
            ([AppendedAt(0), Found(0), Aborted], "1"),
            ([AppendedAt(8), AppendedAt(0), Aborted], "31"),
        ] {
            assert!(check(outcomes, ids).is_err(), "{outcomes:?}");
        }
    }
}
