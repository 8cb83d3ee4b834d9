//! The timer of a conversation, as each message carries it.

use super::{Amendment, AmendmentKind, MessageKey};
use crate::{
    encryption::{TimerSetting, TimerStart},
    limits::ESTIMATED_LIFE_MIN_MS,
};

impl TimerSetting {
    /// `amendment` must have won at the settings of a conversation.
    pub(crate) fn from_amendment(amendment: &Amendment) -> Self {
        let seconds = amendment.timer_seconds().unwrap_or(0);
        Self { seconds, version: amendment.version, change_id: amendment.ids.clone() }
    }

    /// Finds the timer of a message of release 0.3, which names only when the message disappears.
    /// That is the time of writing plus whole seconds, unless the sender's clock was wrong.
    pub(crate) fn from_deadline(expires_at_ms: u64, written_at_ms: u64, stored_at_ms: u64) -> Self {
        let exact = expires_at_ms.checked_sub(written_at_ms);
        let life_ms = exact.filter(|ms| *ms > 0 && ms.is_multiple_of(1_000)).unwrap_or_else(|| {
            expires_at_ms.saturating_sub(stored_at_ms).max(ESTIMATED_LIFE_MIN_MS)
        });
        Self { seconds: life_ms.div_ceil(1_000).try_into().unwrap_or(u32::MAX), ..Self::default() }
    }

    /// The setting as an amendment at the settings of a conversation. `user` has made it known.
    pub(crate) fn to_amendment(&self, user: &[u8]) -> Amendment {
        Amendment {
            user: user.to_vec(),
            ids: self.change_id.iter().take(16).copied().collect(),
            version: self.version,
            ..Amendment::new(AmendmentKind::Timer, &self.seconds.to_le_bytes())
        }
    }

    pub(crate) fn is_later_than(&self, other: &Self) -> bool {
        (self.version, &self.change_id) > (other.version, &other.change_id)
    }
}

impl TimerStart {
    pub(crate) fn new(key: MessageKey, at_ms: u64) -> Self {
        Self { from_user: key.from_user, message_id: key.message_id.to_vec(), at_ms }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn the_encoded_form_is_stable() {
        let timer = TimerSetting { seconds: 60, version: 300, change_id: vec![7; 2] };
        assert_eq!(timer.encode_to_vec(), [8, 60, 16, 172, 2, 26, 2, 7, 7]);
        let start = TimerStart { from_user: vec![5], message_id: vec![7], at_ms: 9 };
        assert_eq!(start.encode_to_vec(), [10, 1, 5, 18, 1, 7, 24, 9]);
    }

    #[test]
    fn a_message_of_release_0_3_gets_its_whole_time() {
        const NOW_MS: u64 = 1_800_000_000_123;
        let seconds = |expires_at_ms, written_at_ms| {
            TimerSetting::from_deadline(expires_at_ms, written_at_ms, NOW_MS).seconds
        };
        assert_eq!(seconds(NOW_MS - 5_000_000, NOW_MS - 5_030_000), 30, "written long ago");
        assert_eq!(seconds(NOW_MS + 3_599_900, 77), 3_600, "written by a wrong clock");
        assert_eq!(seconds(NOW_MS - 25_200_001, NOW_MS), 60, "written after a sleep");
    }
}
