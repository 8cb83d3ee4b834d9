//! A deletion is final: it wins against every edit and reaction. A deletion for everyone leaves a
//! placeholder. A deletion for one user leaves nothing, and a message that disappears is deleted so.

use super::{Amendment, AmendmentKind, Amendments};

/// The text of a placeholder and of a tombstone.
pub(crate) const DELETED_TEXT: &str = "This message was deleted.";

impl Amendment {
    pub(crate) fn deletion(kind: AmendmentKind) -> (Self, String) {
        (Self::new(kind, &[]), "(deleted a message)".to_owned())
    }
}

impl Amendments {
    pub(crate) fn is_removed(&self) -> bool {
        self.get(AmendmentKind::DeleteForMe).is_some()
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_removed() || self.get(AmendmentKind::DeleteForEveryone).is_some()
    }
}
