//! Kinds of content. Each is a text with further bytes, so an older client shows the text.
//!
//! | kind | form |
//! |---|---|
//! | `reply` | a variant of `MessageDetails` in `api/definition.rs`, sent as JSON |
//! | `attachment`, `custom` | a field of [`Extras`] |
//! | `reaction`, `edit`, `deletion`, `settings` | an [`Amendment`]: it changes something else |
//!
//! All are sent, stored and repeated like any other message.

mod amendment;
mod annotations;
mod attachment;
mod chunks;
mod custom;
mod deletion;
mod edit;
mod error;
mod extras;
mod reaction;
mod reply;
mod settings;

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub(crate) use self::{
    amendment::{Amendment, AmendmentKind, Amendments},
    deletion::DELETED_TEXT,
    edit::EDIT_PREFIX,
    extras::Extras,
    reply::parse as parse_reply,
};
pub use self::{
    annotations::Annotations,
    attachment::Attachment,
    custom::CustomContent,
    error::{ContentError, FileError},
    reaction::Reaction,
    settings::ConversationSettings,
};

macro_rules! define_details {
    ($($(#[$doc:meta])* $kind:ident $name:ident $body:tt)*) => {
        $(define_details! { @item [$(#[$doc])*] $name $body })*
    };
    (@item [$($doc:tt)*] MessageDetails $body:tt) => {
        $($doc)*
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
        #[allow(missing_docs, reason = "the comment of a variant describes its fields")]
        #[non_exhaustive]
        pub enum MessageDetails $body
    };
    (@item $doc:tt $name:ident $body:tt) => {};
}

crate::with_api_definition!(define_details);

/// Details that break the rules of their kind.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("invalid details: {0}")]
pub struct InvalidDetails(String);

impl MessageDetails {
    pub(crate) fn check(&self) -> Result<(), InvalidDetails> {
        let checked = match self {
            Self::Reply { user, id } => reply::parse(user, id).map(drop),
        };
        checked.map_err(InvalidDetails)
    }

    /// Reads the form in which details are sent, such as `{"reply":{"user":…,"id":…}}`.
    ///
    /// # Errors
    /// When the kind is unknown, or a field is missing or invalid.
    pub fn from_json(json: &[u8]) -> Result<Self, InvalidDetails> {
        let details: Self =
            serde_json::from_slice(json).map_err(|error| InvalidDetails(error.to_string()))?;
        details.check().map(|()| details)
    }

    /// The opposite of [`Self::from_json`].
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts and numbers can always be written as JSON")
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::{Content, ContentKind};
    use crate::{encryption::DetailedText, messenger::MessageBody};

    /// The fields of a content that release 0.2 reads of a text.
    #[derive(prost::Message)]
    struct ReleasedContent {
        #[prost(string, tag = "3")]
        text: String,
    }

    #[test]
    fn a_client_that_does_not_know_the_kind_shows_the_text_and_keeps_the_details() {
        let data = DetailedText { text: "yes", details: br#"{"poll":{}}"# }.pack();
        let body = MessageBody::Data(data.clone());
        assert_eq!((body.text(), body.details()), (Some("yes"), None));
        let content = Content::new("bob", 1, ContentKind::Data(data));
        assert_eq!(ReleasedContent::decode(&content.encode()[..]).unwrap().text, "yes");
        assert_eq!(Content::decode(&content.encode()), Some(content));
    }

    #[test]
    fn invalid_details_are_neither_sent_nor_shown() {
        let details = MessageDetails::Reply { user: "bob".into(), id: "7".into() };
        let error = MessageBody::with_details("yes", &details).unwrap_err();
        assert_eq!(error.to_string(), "invalid details: not a message id: `7`");
        let received = DetailedText { text: "yes", details: &details.to_json() }.pack();
        assert_eq!(MessageBody::Data(received).details(), None);
    }
}
