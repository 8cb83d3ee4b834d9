//! Each user has at most one reaction to a message. An empty one takes it back.

use super::{Amendment, AmendmentKind, Amendments, ContentError};
use crate::limits::REACTION_BYTES_MAX;

/// A reaction to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reaction {
    /// The user who has reacted.
    pub user: Vec<u8>,
    /// Any short text.
    pub emoji: String,
}

impl Amendment {
    /// Also returns the text for older clients.
    pub(crate) fn reaction(emoji: &str) -> Result<(Self, String), ContentError> {
        let text = match emoji.len() {
            0 => "(took a reaction back)".to_owned(),
            1..=REACTION_BYTES_MAX => format!("(reacted with {emoji})"),
            _ => return Err(ContentError::ReactionTooLong),
        };
        Ok((Self::new(AmendmentKind::Reaction, emoji.as_bytes()), text))
    }
}

impl Amendments {
    pub(super) fn reactions(&self) -> Vec<Reaction> {
        let mut reactions = Vec::new();
        for it in &self.0 {
            if it.kind() == AmendmentKind::Reaction
                && (1..=REACTION_BYTES_MAX).contains(&it.text().len())
            {
                reactions.push(Reaction { user: it.user.clone(), emoji: it.text().to_owned() });
            }
        }
        reactions
    }
}
