//! A wake-up for the webhook, APNs or FCM.

use super::schedule::DueDevice;
use crate::limits::PUSH_TTL_DEFAULT_S;

/// The longest TTL that all push services support, in seconds. Google has the lowest limit: 28
/// days.
const PUSH_TTL_MAX_S: u64 = 28 * 24 * 3600;

/// A device that has to be woken up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WakeUp {
    pub(super) due: DueDevice,
    pub(super) push_token: String,
    /// The number of messages in the mailbox of the device.
    pub(super) messages: u64,
    /// The time at which the last of these messages expires, Unix milliseconds; 0 if the store does
    /// not say.
    pub(super) expires_at_ms: u64,
}

/// Returns how long a push service has to keep a wake-up: until the last message expires.
pub(super) fn compute_ttl_s(expires_at_ms: u64, now_s: u64) -> u64 {
    match expires_at_ms {
        0 => PUSH_TTL_DEFAULT_S,
        expires_at_ms => (expires_at_ms / 1_000).saturating_sub(now_s).clamp(1, PUSH_TTL_MAX_S),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wake_up_lives_as_long_as_the_last_message() {
        assert_eq!(compute_ttl_s(1_090_000, 1_000), 90);
        assert_eq!(compute_ttl_s(999_000, 1_000), 1);
        assert_eq!(compute_ttl_s(u64::MAX, 1_000), PUSH_TTL_MAX_S);
        assert_eq!(compute_ttl_s(0, 1_000), PUSH_TTL_DEFAULT_S);
    }
}
