//! Messages and events, generated from their definition in `switchboard_core::api`.
//!
//! They are types of this crate, because UniFFI puts the types of each crate into another package.

use std::time::SystemTime;

use switchboard_core::{
    api,
    text_ids::{format_message_id, format_user},
};
use switchboard_messenger::{self as native, LocalMessage, Update};

/// Like `Into`, also for a generated type in an `Option` or a `Vec`.
pub(crate) trait Convert<T> {
    fn convert(self) -> T;
}

impl<T> Convert<T> for T {
    fn convert(self) -> T {
        self
    }
}

macro_rules! define_types {
    ($($(#[doc = $doc:tt])* $kind:ident $name:ident $body:tt)*) => {$(
        define_types! { @item [$(#[doc = $doc])*] $kind $name $body }
        define_types! { @convert api::$name, $name, $kind $body }
        define_types! { @convert $name, api::$name, $kind $body }
    )*};
    (@item [$($doc:tt)*] enum $name:ident $body:tt) => {
        $($doc)*
        #[derive(Debug, uniffi::Enum)]
        #[allow(missing_docs, reason = "the comment of a variant describes its fields")]
        pub enum $name $body
    };
    (@item [$($doc:tt)*] struct $name:ident {
        $($(#[doc = $about:tt])* $field:ident: $type:ty $(= $default:tt)? $(=> $_read:expr)?,)*
    }) => {
        $($doc)*
        #[derive(Debug, uniffi::Record)]
        pub struct $name { $($(#[doc = $about])* $(#[uniffi(default = $default)])? pub $field: $type,)* }
    };
    (@convert $from:ty, $to:ty, $kind:ident $body:tt) => {
        impl Convert<$to> for $from {
            fn convert(self) -> $to {
                type Target = $to;
                define_types! { @body self Target $kind $body }
            }
        }
        impl Convert<Option<$to>> for Option<$from> {
            fn convert(self) -> Option<$to> { self.map(Convert::convert) }
        }
        impl Convert<Option<Vec<$to>>> for Option<Vec<$from>> {
            fn convert(self) -> Option<Vec<$to>> {
                self.map(Convert::convert)
            }
        }
        impl Convert<Vec<$to>> for Vec<$from> {
            fn convert(self) -> Vec<$to> { self.into_iter().map(Convert::convert).collect() }
        }
    };
    (@body $value:ident $to:ident enum { $($(#[$_doc:meta])* $variant:ident $({ $($field:ident: $_type:ty),* })?,)* }) => {
        match $value {
            $(Self::$variant $({ $($field),* })? => $to::$variant $({ $($field: $field.convert()),* })?,)*
            #[allow(unreachable_patterns, reason = "only the types of the Rust API are not exhaustive")]
            _ => unreachable!("both types have the same variants"),
        }
    };
    (@body $value:ident $to:ident struct { $($(#[$_doc:meta])* $field:ident: $_type:ty $(= $_default:tt)? $(=> $_read:expr)?,)* }) => {
        $to { $($field: $value.$field.convert()),* }
    };
}

switchboard_core::with_api_definition!(define_types);

impl Event {
    /// `None` for an update that has no event.
    pub(crate) fn from_update(update: Update) -> Option<Self> {
        Some(match update {
            Update::Messenger(event) => api::Event::from(event).convert(),
            Update::Online => Self::Online,
            Update::Offline { reason, code, replaced, fatal } => {
                api::Event::offline(reason, code, replaced, fatal).convert()
            }
            Update::PushTokenRefused { reason } => Self::PushTokenRefused { reason },
            Update::Drained => Self::Drained,
            Update::Changed => Self::Changed,
            Update::StorageFailed { reason } => Self::StorageFailed { reason },
            Update::FileFailed(file) => Self::NotSent {
                conversation: format_user(&file.to_user),
                id: format_message_id(file.message_id),
                reason: file.failure.unwrap_or_default(),
            },
            _ => return None,
        })
    }
}

impl From<native::MessageState> for MessageState {
    fn from(state: native::MessageState) -> Self {
        api::MessageState::from(state).convert()
    }
}

impl From<LocalMessage> for Message {
    fn from(message: LocalMessage) -> Self {
        api::Message::from(message).convert()
    }
}

impl From<native::ConversationSummary> for Conversation {
    fn from(native::ConversationSummary { newest, unread }: native::ConversationSummary) -> Self {
        api::Conversation::from((newest, unread)).convert()
    }
}
