//! Reads and writes the [kinds of content](crate::content) in a body.

use super::{MessageBody, MessageKey};
use crate::{
    content::{Attachment, CustomContent, Extras, InvalidDetails, MessageDetails, parse_reply},
    encryption::DetailedText,
    text_ids::{format_message_id, format_user},
};

impl MessageBody {
    /// A text with details. It is a [`MessageBody::Data`], which [`Self::text`] and
    /// [`Self::details`] read.
    ///
    /// # Errors
    /// See [`InvalidDetails`].
    pub fn with_details(text: &str, details: &MessageDetails) -> Result<Self, InvalidDetails> {
        details.check()?;
        Ok(Self::Data(DetailedText { text, details: &details.to_json() }.pack()))
    }

    /// The text of a message of any kind. `None` for data of the application.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Data(data) => DetailedText::unpack(data).map(|it| it.text),
            Self::Unreadable(_) => None,
        }
    }

    /// `None` for a plain text or data, and for details that are invalid or of an unknown kind.
    #[must_use]
    pub fn details(&self) -> Option<MessageDetails> {
        let details = self.extras().details;
        (!details.is_empty()).then(|| MessageDetails::from_json(&details).ok())?
    }

    /// The attachment. Its name is safe to use as the name of a file.
    #[must_use]
    pub fn file(&self) -> Option<Attachment> {
        self.extras().file?.sanitize()
    }

    /// The content of a kind of the application.
    #[must_use]
    pub fn custom(&self) -> Option<CustomContent> {
        self.extras().custom
    }

    pub(crate) fn extras(&self) -> Extras {
        match self {
            Self::Data(data) => Extras::unpack(data),
            _ => Extras::default(),
        }
    }

    pub(crate) fn with_text(&self, text: &str) -> Self {
        match DetailedText::unpack(self.as_bytes()) {
            Some(old) => Self::Data(DetailedText { text, ..old }.pack()),
            None => Self::Text(text.to_owned()),
        }
    }
}

impl MessageDetails {
    /// The details of an answer to a message.
    #[must_use]
    pub fn reply(to: &MessageKey) -> Self {
        Self::Reply { user: format_user(&to.from_user), id: format_message_id(to.message_id) }
    }

    /// The message that a reply answers. `None` for any other kind.
    #[must_use]
    pub fn replies_to(&self) -> Option<MessageKey> {
        #[allow(irrefutable_let_patterns, reason = "further kinds must not change this file")]
        let Self::Reply { user, id } = self else { return None };
        parse_reply(user, id)
            .ok()
            .map(|(from_user, message_id)| MessageKey { from_user, message_id })
    }
}
