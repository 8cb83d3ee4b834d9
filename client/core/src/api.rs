//! Calls, messages and events as applications see them in languages other than Rust: ids are texts.

pub mod calls;
mod definition;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use switchboard_api::device::v1::error::Code;

pub use self::definition::script_name;
pub use crate::{MessageDetails, messenger::AccessPolicy};
use crate::{
    content::{self, Annotations},
    messenger::{self, LocalMessage, MessageState as StoredState, MessengerEvent},
    store::{MarkKind, Page},
    text_ids::{format_message_id, format_user},
};

/// Maximum timestamp of a message, in Unix milliseconds: the end of the year 9998. Higher
/// timestamps are lowered to this value, because a sender can choose any time and Python has no
/// dates after the year 9999.
const WRITTEN_AT_MS_MAX: u64 = 253_370_764_799_000;

macro_rules! define_types {
    ($($(#[$doc:meta])* $kind:ident $name:ident $body:tt)*) => {
        $(define_types! { @item [$(#[$doc])*] $kind $name $body })*
    };
    // Other modules define these, because they are part of the Rust API too.
    (@item $doc:tt enum MessageDetails $body:tt) => {};
    (@item $doc:tt enum AccessPolicy $body:tt) => {};
    (@item [$($doc:tt)*] enum $name:ident $body:tt) => {
        $($doc)*
        #[derive(Debug)]
        #[allow(missing_docs, reason = "the comment of a variant describes its fields")]
        pub enum $name $body
    };
    (@item [$($doc:tt)*] struct $name:ident { $($(#[$about:meta])* $field:ident: $type:ty $(= $_:tt)? $(=> $read:expr)?,)* }) => {
        $($doc)*
        #[derive(Debug)]
        pub struct $name { $($(#[$about])* pub $field: $type,)* }
        define_types! { @convert $name $($($field: $type => $read,)?)* }
    };
    (@convert $name:ident) => {};
    (@convert Message $($field:ident: $type:ty => $read:expr,)*) => {
        impl From<(LocalMessage, Annotations)> for Message {
            fn from((message, annotations): (LocalMessage, Annotations)) -> Self {
                Self {$(
                    $field: ($read as fn(&LocalMessage, &Annotations) -> $type)(&message, &annotations),
                )*}
            }
        }
    };
}

crate::with_api_definition!(define_types);

impl Event {
    /// Converts the fields of [`protocol::Event::Offline`](crate::protocol::Event::Offline).
    #[must_use]
    pub fn offline(reason: String, code: Option<Code>, replaced: bool, fatal: bool) -> Self {
        let token_refused = matches!(code, Some(Code::Unauthenticated | Code::ExpiredToken));
        Self::Offline { reason, stopped: replaced || fatal, token_refused }
    }
}

impl From<MessengerEvent> for Event {
    fn from(event: MessengerEvent) -> Self {
        match event {
            MessengerEvent::Message(message) => Self::Message { message: message.into() },
            MessengerEvent::State { conversation, message_id, state } => Self::State {
                conversation: format_user(&conversation),
                id: format_message_id(message_id),
                state: state.into(),
            },
            MessengerEvent::NotSent { conversation, message_id, reason } => Self::NotSent {
                conversation: format_user(&conversation),
                id: format_message_id(message_id),
                reason,
            },
            MessengerEvent::ReadOnOtherDevice { conversation, message_ids } => Self::Shown {
                user: format_user(&conversation),
                ids: message_ids.into_iter().map(format_message_id).collect(),
            },
            MessengerEvent::Typing { user, is_typing } => {
                Self::Typing { user: format_user(&user), typing: is_typing }
            }
            MessengerEvent::Presence { user, is_present } => {
                Self::Presence { user: format_user(&user), present: is_present }
            }
            MessengerEvent::WaitingForKeys { user } => {
                Self::WaitingForKeys { user: format_user(&user) }
            }
            MessengerEvent::DevicesAdded { user, devices } => {
                Self::DevicesAdded { user: format_user(&user), devices }
            }
            MessengerEvent::DevicesRemoved { user, devices } => {
                Self::DevicesRemoved { user: format_user(&user), devices }
            }
            MessengerEvent::KeyChanged { user } => Self::KeyChanged { user: format_user(&user) },
            MessengerEvent::InvalidKeys { user, reason } => {
                Self::InvalidKeys { user: format_user(&user), reason }
            }
            MessengerEvent::Unreadable { from_user, reason } => {
                Self::Unreadable { user: format_user(&from_user), reason }
            }
            MessengerEvent::Forged { from_user } => Self::Forged { user: format_user(&from_user) },
            MessengerEvent::UpdateNeeded { from_user } => {
                Self::UpdateNeeded { user: format_user(&from_user) }
            }
            MessengerEvent::NotLinked { code, is_number_taken } => {
                Self::NotLinked { code, number_taken: is_number_taken }
            }
            MessengerEvent::Linked => Self::Linked,
            MessengerEvent::Removed => Self::Removed,
            MessengerEvent::History { device, messages, total, is_complete } => {
                Self::History { device, messages, total, complete: is_complete }
            }
            MessengerEvent::WrongClock { ahead_ms } => Self::WrongClock { ahead_ms },
            MessengerEvent::WaitingForConfirmation { user } => {
                Self::WaitingForConfirmation { user: format_user(&user) }
            }
            MessengerEvent::GapOpened { conversation } => {
                Self::GapOpened { conversation: format_user(&conversation) }
            }
            MessengerEvent::GapFilled { conversation } => {
                Self::GapFilled { conversation: format_user(&conversation) }
            }
            MessengerEvent::CatchingUp { reason } => Self::CatchingUp { reason },
            MessengerEvent::NotAllowed { conversation, message_id } => Self::NotAllowed {
                conversation: format_user(&conversation),
                id: format_message_id(message_id),
            },
            MessengerEvent::MessageChanged(message, annotations) => {
                Self::MessageChanged { message: (message, annotations).into() }
            }
            MessengerEvent::MessageRemoved { conversation, key } => Self::MessageRemoved {
                conversation: format_user(&conversation),
                from_user: format_user(&key.from_user),
                id: format_message_id(key.message_id),
            },
            MessengerEvent::SettingsChanged { conversation } => {
                Self::SettingsChanged { conversation: format_user(&conversation) }
            }
            MessengerEvent::Transient(message) => Self::Transient { message: message.into() },
            MessengerEvent::RecoveryChanged | MessengerEvent::BackupFound { .. } => {
                Self::RecoveryChanged
            }
            MessengerEvent::AccessChanged => Self::AccessChanged,
            MessengerEvent::AccessRefused { reason } => Self::AccessRefused { reason },
            MessengerEvent::Reported { user } => Self::Reported { user: format_user(&user) },
            MessengerEvent::ReportDelayed { user, reason } => {
                Self::ReportDelayed { user: format_user(&user), reason }
            }
        }
    }
}

impl From<StoredState> for MessageState {
    fn from(state: StoredState) -> Self {
        match state {
            StoredState::Waiting => Self::Waiting,
            StoredState::Sent => Self::Sent,
            StoredState::Delivered => Self::Delivered,
            StoredState::Read => Self::Read,
            StoredState::Refused => Self::Failed,
            // Pages and events leave out missing and unsupported messages.
            StoredState::Unread | StoredState::Missing | StoredState::Unsupported => Self::Unread,
            StoredState::Shown | StoredState::ReadReported => Self::Shown,
        }
    }
}

impl From<LocalMessage> for Message {
    fn from(message: LocalMessage) -> Self {
        (message, Annotations::default()).into()
    }
}

fn to_time(unix_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(unix_ms.min(WRITTEN_AT_MS_MAX))
}

/// Converts a list. `None` if it is empty.
fn to_nonempty<'a, T, U: From<&'a T>>(items: &'a [T]) -> Option<Vec<U>> {
    (!items.is_empty()).then(|| items.iter().map(U::from).collect())
}

impl From<content::CustomContent> for CustomContent {
    fn from(custom: content::CustomContent) -> Self {
        Self { kind: custom.kind, data: custom.data }
    }
}

impl From<Page> for HistoryPage {
    fn from(Page { messages, before, marks, annotations, .. }: Page) -> Self {
        let positions = |kind| MarkKind::positions(kind, &marks).map(|at| at as u32).collect();
        let gaps = positions(MarkKind::Gap);
        let key_changes = positions(MarkKind::KeyChange);
        Self {
            messages: messages.into_iter().zip(annotations).map(Message::from).collect(),
            before: before.map(u64::cast_signed),
            gaps,
            key_changes,
        }
    }
}

impl From<(LocalMessage, u64)> for Conversation {
    fn from((newest, unread): (LocalMessage, u64)) -> Self {
        Self { user: format_user(&newest.conversation), newest: newest.into(), unread, muted: None }
    }
}

impl From<&messenger::AccessList> for AccessList {
    fn from(list: &messenger::AccessList) -> Self {
        let format = |users: &[Vec<u8>]| users.iter().map(|user| format_user(user)).collect();
        Self {
            blocked: format(&list.blocked),
            allowed: format(&list.allowed),
            forbidden: format(&list.forbidden),
            policy: list.policy,
            has_unsent_changes: list.has_unsent_changes,
        }
    }
}

impl Default for HistoryPage {
    fn default() -> Self {
        Page::default().into()
    }
}

impl Default for AccessList {
    fn default() -> Self {
        (&messenger::AccessList::default()).into()
    }
}

impl From<&content::Reaction> for Reaction {
    fn from(reaction: &content::Reaction) -> Self {
        Self { user: format_user(&reaction.user), emoji: reaction.emoji.clone() }
    }
}

impl Attachment {
    fn new(file: content::Attachment, message: &LocalMessage) -> Self {
        let caption = message
            .body
            .text()
            .filter(|text| *text != file.fallback_text())
            .unwrap_or_default()
            .to_owned();
        let reference = file.format_reference();
        let content::Attachment { name, media_type, bytes, thumbnail, width, height, .. } = file;
        let thumbnail = (!thumbnail.is_empty()).then_some(thumbnail);
        Self { name, media_type, bytes, caption, thumbnail, width, height, reference }
    }
}

impl From<&messenger::Upload> for Upload {
    fn from(messenger::Upload { message, file, .. }: &messenger::Upload) -> Self {
        Self {
            id: format_message_id(message.key.message_id),
            to: format_user(&message.conversation),
            file: Attachment::new(file.clone(), message),
        }
    }
}

impl From<content::ConversationSettings> for ConversationSettings {
    fn from(settings: content::ConversationSettings) -> Self {
        Self { muted: settings.is_muted, timer_seconds: settings.timer_seconds }
    }
}

impl Default for ConversationSettings {
    fn default() -> Self {
        content::ConversationSettings::default().into()
    }
}

impl From<messenger::RecoveryStatus> for RecoveryStatus {
    fn from(status: messenger::RecoveryStatus) -> Self {
        Self {
            key: status.key,
            busy: status.is_busy,
            failure: status.failure.map(|it| it.to_string()),
        }
    }
}

impl Default for RecoveryStatus {
    fn default() -> Self {
        messenger::RecoveryStatus::default().into()
    }
}
