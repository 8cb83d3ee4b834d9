//! The settings of a conversation: the timer of disappearing messages, and muting.

use super::{Amendment, AmendmentKind, Amendments};

/// The settings of a conversation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConversationSettings {
    /// Whether the application should show no notifications. The other user is not told.
    pub is_muted: bool,
    /// New messages of both users disappear this long after they were written; 0: never.
    pub timer_seconds: u32,
}

impl Amendment {
    pub(crate) fn timer(seconds: u32) -> (Self, String) {
        let text = match seconds {
            0 => "(turned disappearing messages off)".to_owned(),
            _ => format!("(set messages to disappear after {seconds} s)"),
        };
        (Self::new(AmendmentKind::Timer, &seconds.to_le_bytes()), text)
    }

    pub(crate) fn timer_seconds(&self) -> Option<u32> {
        (self.kind() == AmendmentKind::Timer)
            .then(|| self.value.first_chunk().map_or(0, |it| u32::from_le_bytes(*it)))
    }

    pub(crate) fn mute(is_muted: bool) -> (Self, String) {
        (Self::new(AmendmentKind::Mute, &[is_muted.into()]), "(changed a setting)".to_owned())
    }
}

impl Amendments {
    pub(crate) fn settings(&self) -> ConversationSettings {
        ConversationSettings {
            is_muted: self.get(AmendmentKind::Mute).is_some_and(|it| it.value == [1]),
            timer_seconds: self.0.iter().find_map(Amendment::timer_seconds).unwrap_or(0),
        }
    }
}
