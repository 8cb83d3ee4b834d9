//! What an application shows beside the text of a message.

use super::{AmendmentKind, Amendments, Reaction};

/// What an application shows beside the text of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Annotations {
    /// Whether the text is that of an edit.
    pub is_edited: bool,
    /// Whether the author has deleted the message for everyone. The text is a placeholder.
    pub is_deleted: bool,
    /// At most one of each user.
    pub reactions: Vec<Reaction>,
    /// When the message disappears, Unix milliseconds by the servers' clock.
    pub expires_at_ms: Option<u64>,
}

impl Annotations {
    pub(crate) fn new(amendments: &Amendments, expires_at_ms: Option<u64>) -> Self {
        let is_edited = amendments.get(AmendmentKind::Edit).is_some();
        Self {
            is_edited,
            is_deleted: amendments.is_deleted(),
            reactions: amendments.reactions(),
            expires_at_ms,
        }
    }
}
