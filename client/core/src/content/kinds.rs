//! All that differs between kinds of content: the call that writes each, its rules, and what the
//! application sees of it. `CONTRIBUTING.md` says how to add a kind.

use super::{Attachment, ContentError, CustomContent, InvalidDetails, MessageDetails, MessageKey};
use crate::{
    limits::REACTION_BYTES_MAX,
    text_ids::{format_message_id, format_user, parse_message_id, parse_valid_user},
};

/// An edit carries the new text as its own text, after this prefix. So a report can prove the edit.
pub(crate) const EDIT_PREFIX: &str = "(edited) ";
/// The text of a placeholder and of a tombstone.
pub(crate) const DELETED_TEXT: &str = "This message was deleted.";

/// What an amendment changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// A message of either user.
    AnyMessage,
    /// A message that the sender of the amendment has written.
    OwnMessage,
    /// A setting of the conversation.
    Conversation,
    /// Nothing in the conversation.
    Nothing,
}

/// How amendments of one kind are sent and merged.
#[derive(Clone, Copy)]
pub(crate) struct AmendmentRules {
    pub(crate) scope: Scope,
    /// Only the devices of the sender get the amendment.
    pub(crate) is_private: bool,
    /// A target keeps one amendment of each user, instead of one in all.
    pub(crate) is_per_user: bool,
    /// The deletion of the target removes the amendment.
    pub(crate) ends_with_deletion: bool,
}

macro_rules! define_amendment_kinds {
    ($($(#[$doc:meta])* $kind:ident = $number:literal: $scope:ident $(, $rule:ident)*;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
        pub(crate) enum AmendmentKind { $($(#[$doc])* $kind = $number,)* }

        impl AmendmentKind {
            pub(crate) fn rules(self) -> AmendmentRules {
                const PLAIN: AmendmentRules = AmendmentRules {
                    scope: Scope::Nothing,
                    is_private: false,
                    is_per_user: false,
                    ends_with_deletion: false,
                };
                match self {
                    $(Self::$kind => {
                        AmendmentRules { scope: Scope::$scope, $($rule: true,)* ..PLAIN }
                    })*
                }
            }
        }
    };
}

// The number is part of the format. The scope follows, and then the rules that are true.
define_amendment_kinds! {
    Unknown = 0: Nothing;
    /// An empty reaction takes the previous one back.
    Reaction = 1: AnyMessage, is_per_user, ends_with_deletion;
    Edit = 2: OwnMessage, ends_with_deletion;
    /// Leaves a placeholder.
    DeleteForEveryone = 3: OwnMessage;
    /// Leaves nothing. A disappearing message is deleted in the same way.
    DeleteForMe = 4: AnyMessage, is_private;
    Timer = 5: Conversation;
    Mute = 6: Conversation, is_private;
    RecoveryKey = 7: Nothing, is_private;
    /// Replaces a deleted text, so that the chain of messages has no gap.
    Tombstone = 8: Nothing;
    ReadReceipts = 14: Nothing, is_private;
    DeviceName = 15: Nothing, is_private;
    /// Never sent. It keeps the start of a timer until its message arrives. The version is that
    /// time with all bits inverted, so that the earliest start wins.
    TimerStart = 16: Nothing, is_private;
    /// Never sent. It keeps the state that a message has on another device until it arrives. The
    /// version is that state.
    Progress = 17: Nothing, is_private;
}

/// A call that writes content. A user is the other user of a conversation. An id without a
/// [`MessageKey`] names a message of this user.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the definition of the API describes them")]
pub enum ContentCall {
    React(MessageKey, String),
    Edit([u8; 16], String),
    DeleteForEveryone([u8; 16]),
    DeleteForMe(MessageKey),
    DeleteConversation(Vec<u8>),
    SetTimer(Vec<u8>, u32),
    SetMuted(Vec<u8>, bool),
    SetReadReceipts(bool),
    SetDeviceName(u16, String),
    SendCustom {
        to_user: Vec<u8>,
        content: CustomContent,
        fallback: String,
    },
    BeginUpload(Box<NewUpload>),
    /// Call it with the id of the upload, when all chunks are durable.
    FinishUpload,
    /// Call it with the id of the upload.
    CancelUpload,
    BackUp {
        new_key: bool,
    },
    DeleteBackup,
    Restore(String),
}

/// A file to send.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the fields are those of a message")]
pub struct NewUpload {
    pub to_user: Vec<u8>,
    pub file: Attachment,
    pub caption: String,
    pub details: Option<MessageDetails>,
    /// Any cryptographic hash of the content.
    pub digest: [u8; 32],
    /// The timer that was in force when the user sent the file. `None`: the present one.
    pub timer_seconds: Option<u32>,
}

/// What an amendment is aimed at.
pub(crate) enum Target {
    Message(MessageKey),
    OwnMessage([u8; 16]),
    /// The conversation with this user.
    Conversation(Vec<u8>),
}

/// An amendment as a call describes it.
pub(crate) struct AmendmentDraft {
    pub(crate) kind: AmendmentKind,
    pub(crate) target: Target,
    pub(crate) value: Vec<u8>,
    /// What a client shows that does not know the kind.
    pub(crate) text: String,
}

/// The text of a deletion, for clients that do not know the kind.
pub(crate) const DELETION_TEXT: &str = "(deleted a message)";

/// The text of a message that changes the timer.
pub(crate) fn describe_timer(seconds: u32) -> String {
    match seconds {
        0 => "(turned disappearing messages off)".to_owned(),
        _ => format!("(set messages to disappear after {seconds} s)"),
    }
}

impl ContentCall {
    /// The amendment that the call writes. `None` for the calls that the runtime handles one by
    /// one.
    pub(crate) fn into_amendment(self) -> Result<Option<AmendmentDraft>, ContentError> {
        use AmendmentKind as Kind;
        let (kind, target, value, text) = match self {
            Self::React(key, emoji) => {
                let text = match emoji.len() {
                    0 => "(took a reaction back)".to_owned(),
                    1..=REACTION_BYTES_MAX => format!("(reacted with {emoji})"),
                    _ => return Err(ContentError::ReactionTooLong),
                };
                (Kind::Reaction, Target::Message(key), emoji.into_bytes(), text)
            }
            Self::Edit(id, text) => {
                (Kind::Edit, Target::OwnMessage(id), Vec::new(), format!("{EDIT_PREFIX}{text}"))
            }
            Self::DeleteForEveryone(id) => {
                (Kind::DeleteForEveryone, Target::OwnMessage(id), Vec::new(), DELETION_TEXT.into())
            }
            Self::DeleteForMe(key) => {
                (Kind::DeleteForMe, Target::Message(key), Vec::new(), DELETION_TEXT.into())
            }
            Self::SetTimer(user, seconds) => {
                let text = describe_timer(seconds);
                (Kind::Timer, Target::Conversation(user), seconds.to_le_bytes().into(), text)
            }
            Self::SetMuted(user, is_muted) => (
                Kind::Mute,
                Target::Conversation(user),
                vec![is_muted.into()],
                "(changed a setting)".into(),
            ),
            Self::DeleteConversation(_)
            | Self::SetReadReceipts(_)
            | Self::SetDeviceName(..)
            | Self::SendCustom { .. }
            | Self::BeginUpload(_)
            | Self::FinishUpload
            | Self::CancelUpload
            | Self::BackUp { .. }
            | Self::DeleteBackup
            | Self::Restore(_) => return Ok(None),
        };
        Ok(Some(AmendmentDraft { kind, target, value, text }))
    }
}

/// A reaction to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reaction {
    /// The user who has reacted.
    pub user: Vec<u8>,
    /// Any short text.
    pub emoji: String,
}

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
    /// When the message disappears, Unix milliseconds by the servers' clock. Until the message is
    /// sent or shown, it stays, and this is only the earliest time.
    pub expires_at_ms: Option<u64>,
}

impl Annotations {
    /// Adds an amendment that has won at the message. `user` has sent it.
    pub(super) fn add(&mut self, kind: AmendmentKind, user: &[u8], value: &[u8]) {
        match kind {
            AmendmentKind::Reaction => {
                if let Ok(emoji) = str::from_utf8(value)
                    && (1..=REACTION_BYTES_MAX).contains(&emoji.len())
                {
                    self.reactions.push(Reaction { user: user.to_vec(), emoji: emoji.to_owned() });
                }
            }
            AmendmentKind::Edit => self.is_edited = true,
            AmendmentKind::DeleteForEveryone | AmendmentKind::DeleteForMe => self.is_deleted = true,
            _ => {}
        }
    }
}

/// The settings of a conversation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConversationSettings {
    /// Whether messages wake no device, and the application should show no notifications. The
    /// other user is not told.
    pub is_muted: bool,
    /// New messages of both users disappear this long after they were sent or shown; 0: never.
    pub timer_seconds: u32,
}

impl ConversationSettings {
    /// Adds an amendment that has won at the conversation.
    pub(super) fn add(&mut self, kind: AmendmentKind, value: &[u8]) {
        match kind {
            AmendmentKind::Timer => {
                self.timer_seconds = value.first_chunk().map_or(0, |it| u32::from_le_bytes(*it))
            }
            AmendmentKind::Mute => self.is_muted = value == [1],
            _ => {}
        }
    }
}

impl MessageDetails {
    pub(crate) fn check(&self) -> Result<(), InvalidDetails> {
        let checked = match self {
            Self::Reply { user, id } => parse_reply(user, id).map(drop),
            Self::Forwarded {} => Ok(()),
        };
        checked.map_err(InvalidDetails)
    }

    /// The details of an answer to a message.
    #[must_use]
    pub fn reply(to: &MessageKey) -> Self {
        Self::Reply { user: format_user(&to.from_user), id: format_message_id(to.message_id) }
    }

    /// The message that a reply answers, which may be missing on this device. `None` for any other
    /// kind.
    #[must_use]
    pub fn replies_to(&self) -> Option<MessageKey> {
        let Self::Reply { user, id } = self else { return None };
        parse_reply(user, id).ok()
    }
}

fn parse_reply(user: &str, id: &str) -> Result<MessageKey, String> {
    Ok(MessageKey { from_user: parse_valid_user(user)?, message_id: parse_message_id(id)? })
}
