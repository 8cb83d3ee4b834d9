//! Kinds of content. Each is a text with further bytes, so an older client shows the text.
//!
//! | kind | form |
//! |---|---|
//! | reply, forwarded message | a variant of `MessageDetails` in `api/definition.rs`, sent as JSON |
//! | attachment, content of the application | a field of [`Extras`] |
//! | reaction, edit, deletion, settings | an [`Amendment`]: it changes something else |
//!
//! All are sent, stored and repeated like any other message. `kinds.rs` has the rules of each.

mod amendment;
mod attachment;
mod kinds;
pub mod picture;

use prost::Message as _;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::encryption::{DetailedText, TimerSetting, TimerStart};

pub(crate) use self::{
    amendment::{Amendment, Amendments},
    kinds::{
        AmendmentDraft, AmendmentKind, DELETED_TEXT, DELETION_TEXT, EDIT_PREFIX, Scope, Target,
        describe_timer,
    },
};
pub use self::{
    attachment::{Attachment, FileError},
    kinds::{Annotations, ContentCall, ConversationSettings, NewUpload, Reaction},
};

/// The shortest life of a message of release 0.3 whose timer has to be estimated.
const ESTIMATED_LIFE_MIN_MS: u64 = 60_000;

/// Identifies a message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageKey {
    /// The user who sent it.
    pub from_user: Vec<u8>,
    /// The id, chosen by the sending device.
    pub message_id: [u8; 16],
}

/// What a text can have beside it. On the wire it is JSON of details, or a zero byte and this
/// message.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Extras {
    /// JSON of `MessageDetails`.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) details: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub(crate) amendment: Option<Amendment>,
    #[prost(message, optional, tag = "3")]
    pub(crate) file: Option<Attachment>,
    #[prost(message, optional, tag = "4")]
    pub(crate) custom: Option<CustomContent>,
    /// Not 0: the message is never stored, and is dropped after this time of the servers.
    #[prost(uint64, tag = "5")]
    pub(crate) transient_until_ms: u64,
}

impl Extras {
    pub(crate) fn pack(&self, text: &str) -> Vec<u8> {
        DetailedText { text, details: &[&[0][..], &self.encode_to_vec()].concat() }.pack()
    }

    /// Leaves out what is invalid or unknown.
    pub(crate) fn unpack(data: &[u8]) -> Self {
        let mut extras = match DetailedText::unpack(data).map_or(&[][..], |it| it.details) {
            [0, encoded @ ..] => Self::decode(encoded).unwrap_or_default(),
            json => Self { details: json.to_vec(), ..Self::default() },
        };
        extras.amendment.take_if(|it| it.kind() == AmendmentKind::Unknown);
        extras
    }
}

/// Content of a kind that the application defines. By default it behaves like a text.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct CustomContent {
    /// A name such as `org.example.poll`; 1 to 255 bytes.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Opaque to Switchboard.
    #[prost(bytes = "vec", tag = "2")]
    pub data: Vec<u8>,
    /// It does not count as unread, and causes no read receipt.
    #[prost(bool, tag = "3")]
    pub is_never_unread: bool,
    /// It wakes no device.
    #[prost(bool, tag = "4")]
    pub is_silent: bool,
    /// No device stores it. It is an event on the devices that get it within a minute.
    #[prost(bool, tag = "5")]
    pub is_transient: bool,
}

impl CustomContent {
    /// Content that is stored, counts as unread and wakes devices.
    #[must_use]
    pub fn new(kind: impl Into<String>, data: impl Into<Vec<u8>>) -> Self {
        Self { kind: kind.into(), data: data.into(), ..Self::default() }
    }
}

/// Why content was refused. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the texts describe them")]
pub enum ContentError {
    #[error("no such message on this device: it may be deleted")]
    NoSuchMessage,
    #[error(
        "no such message of this user: only the author can edit a message or delete it for everyone"
    )]
    NotAuthor,
    #[error("the message cannot be edited: it is neither a text nor a file")]
    NotEditable,
    #[error("the reaction is too long: use up to 64 bytes")]
    ReactionTooLong,
    #[error("the message is too long: use up to 55 KiB, with its thumbnail or data")]
    TooLong,
    #[error("invalid kind or media type: use 1 to 255 bytes")]
    InvalidKind,
    #[error("invalid file name: use one that is not empty, without a path")]
    InvalidFileName,
    #[error(
        "the data has the form of an edit or a deletion: send it as content of the application"
    )]
    ReservedData,
    #[error("the file is too large: use up to 2 GiB, and a thumbnail of up to 32 KiB")]
    FileTooLarge,
    #[error("the upload was cancelled")]
    Cancelled,
    #[error("a change of the timer cannot be deleted for everyone: set the timer again")]
    TimerNotice,
    #[error("invalid name of a device: use up to 64 bytes, without control characters")]
    InvalidDeviceName,
    #[error("no such device: only a linked device of this user can have a name")]
    NoSuchDevice,
    #[error(
        "the picture is damaged or larger than 256 MiB, so its location cannot be removed: send it \
         as a file"
    )]
    UncleanablePicture,
    #[error(
        "the video is damaged or has an unusual form, so its location cannot be removed: send it as \
         a file"
    )]
    UncleanableVideo,
}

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
    use super::*;
    use crate::{Content, ContentKind, messenger::MessageBody};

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
