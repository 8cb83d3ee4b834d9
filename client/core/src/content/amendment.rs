//! A message that changes another message, or a setting.
//!
//! A target keeps one amendment of each kind, and one reaction of each user. The one with the highest
//! version wins, and then that with the highest id. So the order of arrival does not matter.

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum AmendmentKind {
    Unknown = 0,
    Reaction = 1,
    Edit = 2,
    DeleteForEveryone = 3,
    DeleteForMe = 4,
    Timer = 5,
    Mute = 6,
    RecoveryKey = 7,
    /// Changes nothing. It replaces a deleted text, so that the chain of messages has no gap.
    Tombstone = 8,
}

impl AmendmentKind {
    /// Whether only the devices of its sender get it.
    pub(crate) fn is_private(self) -> bool {
        matches!(self, Self::DeleteForMe | Self::Mute | Self::RecoveryKey)
    }
}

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

    fn slot(&self) -> (i32, &[u8]) {
        (self.kind, if self.kind() == AmendmentKind::Reaction { &self.user } else { &[] })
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
            && matches!(self.0[0].kind(), AmendmentKind::Reaction | AmendmentKind::Edit)
        {
            losers.push(self.0.remove(0));
        }
        losers
    }
}
