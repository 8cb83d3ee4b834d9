//! Counts requests with wrong keys. If there are too many in a second, further ones get a different
//! error. Requests with valid keys are not affected.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::problem::ProblemDetails;
use crate::limits::WRONG_KEYS_PER_S;

const SECOND: Duration = Duration::from_secs(1);

/// Counts invalid API keys in one-second windows.
#[derive(Default)]
pub(super) struct WrongKeyCounter {
    /// The start of the current window, and the number of invalid keys in it. Locked only while a
    /// key is counted.
    current: Mutex<Option<(Instant, u32)>>,
}

impl WrongKeyCounter {
    /// Counts a request with an invalid key and returns the error response for it.
    pub(super) fn count(&self) -> ProblemDetails {
        metrics::counter!("switchboard_store_http_api_wrong_keys_total").increment(1);
        if self.exceeds_limit(Instant::now()) {
            ProblemDetails::too_many_wrong_keys()
        } else {
            ProblemDetails::wrong_key()
        }
    }

    fn exceeds_limit(&self, now: Instant) -> bool {
        let mut current = self.current.lock();
        let (began, count) = current
            .filter(|(began, _)| now.saturating_duration_since(*began) < SECOND)
            .unwrap_or((now, 0));
        *current = Some((began, count.saturating_add(1)));
        count >= WRONG_KEYS_PER_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_has_its_own_limit() {
        let (keys, now) = (WrongKeyCounter::default(), Instant::now());
        for second in 0..3 {
            let now = now + second * SECOND;
            let refused = (0..2 * WRONG_KEYS_PER_S).filter(|_| keys.exceeds_limit(now)).count();
            assert_eq!(refused, WRONG_KEYS_PER_S as usize);
        }
    }
}
