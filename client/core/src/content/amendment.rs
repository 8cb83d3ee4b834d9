//! A message that changes another message, or a setting.
//!
//! A target keeps one amendment of each kind, or for some kinds one of each user. The highest
//! version wins, and then the highest id. So the order of arrival does not matter. A deletion is
//! final.

use super::kinds::{AmendmentKind, Annotations, ConversationSettings};
use crate::encryption::TimerSetting;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Amendment {
    #[prost(enumeration = "AmendmentKind", tag = "1")]
    pub(crate) kind: i32,
    /// Only for a private kind. The others are about the conversation that they are in.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) conversation: Vec<u8>,
    /// In a message: the author of the targets. In a target: the sender of the amendment.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) user: Vec<u8>,
    /// In a message: the ids of the targets, 16 bytes each. In a target: the id of the amendment.
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) ids: Vec<u8>,
    /// The time of the servers, or more than the version that the sender knew.
    #[prost(uint64, tag = "5")]
    pub(crate) version: u64,
    #[prost(bytes = "vec", tag = "6")]
    pub(crate) value: Vec<u8>,
}

impl Amendment {
    pub(crate) fn new(kind: AmendmentKind, value: &[u8]) -> Self {
        Self { kind: kind.into(), value: value.to_vec(), ..Self::default() }
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.value).unwrap_or_default()
    }

    /// The time that a timer sets. `None` for any other kind.
    pub(crate) fn timer_seconds(&self) -> Option<u32> {
        let mut settings = ConversationSettings::default();
        settings.add(self.kind(), &self.value);
        (self.kind() == AmendmentKind::Timer).then_some(settings.timer_seconds)
    }

    fn slot(&self) -> (i32, &[u8]) {
        (self.kind, if self.kind().rules().is_per_user { &self.user } else { &[] })
    }
}

/// The amendments that have won at one target, in the order of their slots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Amendments(pub(crate) Vec<Amendment>);

impl Amendments {
    pub(crate) fn get(&self, kind: AmendmentKind) -> Option<&Amendment> {
        self.0.iter().find(|it| it.kind() == kind)
    }

    /// The version with which `user` replaces the present amendment of a kind.
    pub(crate) fn next_version(&self, kind: AmendmentKind, user: &[u8], now_ms: u64) -> u64 {
        let old = self
            .0
            .iter()
            .find(|it| it.kind() == kind && (it.slot().1.is_empty() || it.user == user));
        old.map_or(0, |it| it.version.saturating_add(1)).max(now_ms)
    }

    /// Returns the amendments that have lost.
    pub(crate) fn merge(&mut self, mut new: Amendment) -> Vec<Amendment> {
        let mut losers = Vec::new();
        let position = self.0.iter().take_while(|it| it.slot() < new.slot()).count();
        match self.0.get_mut(position).filter(|it| it.slot() == new.slot()) {
            Some(old) => {
                if (old.version, &old.ids) < (new.version, &new.ids) {
                    std::mem::swap(old, &mut new);
                }
                losers.push(new);
            }
            None => self.0.insert(position, new),
        }
        while self.is_deleted()
            && let Some(position) =
                self.0.iter().position(|it| it.kind().rules().ends_with_deletion)
        {
            losers.push(self.0.remove(position));
        }
        losers
    }

    pub(crate) fn timer(&self) -> Option<TimerSetting> {
        self.get(AmendmentKind::Timer).map(TimerSetting::from_amendment)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.get(AmendmentKind::DeleteForMe).is_some()
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_removed() || self.get(AmendmentKind::DeleteForEveryone).is_some()
    }

    pub(crate) fn annotations(&self, expires_at_ms: Option<u64>) -> Annotations {
        let mut annotations = Annotations { expires_at_ms, ..Annotations::default() };
        self.0.iter().for_each(|it| annotations.add(it.kind(), &it.user, &it.value));
        annotations
    }

    pub(crate) fn settings(&self) -> ConversationSettings {
        let mut settings = ConversationSettings::default();
        self.0.iter().for_each(|it| settings.add(it.kind(), &it.value));
        settings
    }
}
