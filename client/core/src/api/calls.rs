//! Carries out the calls of the definition. An error is a text for the application.

use super::{
    AccessList, AccessPolicy, Conversation, ConversationSettings, DeviceName, HistoryPage, Message,
    RecoveryStatus, ReportSummary, Upload,
};
use crate::{
    CustomContent, MessageDetails, MessengerState,
    messenger::{AccessChange, LocalMessage, MessageBody, MessageKey, RecoveryError},
    runtime::{Call, CallOutput, ContentCall},
    store::{Decompose, Rows, Store},
    text_ids::{format_message_id, format_user, parse_message_id, parse_valid_user},
};

/// Why a read has failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError<E> {
    /// An argument is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The database has failed.
    #[error(transparent)]
    Rows(#[from] E),
}

/// What a change returns.
pub trait ChangeResult {
    /// Takes its part of the output.
    fn from_output(output: CallOutput) -> Self;
}

impl ChangeResult for () {
    fn from_output(_: CallOutput) {}
}

impl ChangeResult for String {
    fn from_output(output: CallOutput) -> Self {
        format_message_id(output.message_id)
    }
}

impl ChangeResult for u16 {
    fn from_output(output: CallOutput) -> Self {
        output.device
    }
}

impl ChangeResult for ReportSummary {
    fn from_output(CallOutput { report, .. }: CallOutput) -> Self {
        let format = |ids: Vec<[u8; 16]>| ids.into_iter().map(format_message_id).collect();
        Self { included: format(report.included), unproven: format(report.unproven) }
    }
}

/// A call of the runtime, and the function that makes the result of the change from its output.
pub type PreparedChange<T = ()> = (Call, fn(CallOutput) -> T);

fn parse_all<T>(texts: &[String], parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    texts.iter().map(|text| parse(text)).collect()
}

fn parse_key(author: &str, id: &str) -> Result<MessageKey, String> {
    Ok(MessageKey { from_user: parse_valid_user(author)?, message_id: parse_message_id(id)? })
}

async fn annotate<R: Rows>(
    store: &Store<'_, R>,
    message: LocalMessage,
) -> Result<Message, R::Error> {
    Ok(store.find_annotated(&message.key).await?.unwrap_or((message, <_>::default())).into())
}

fn write(message_id: [u8; 16], to: &str, body: MessageBody) -> Result<Call, String> {
    body.check_for_sending().map_err(|error| error.to_string())?;
    Ok(Call::Send { message_id, to_user: parse_valid_user(to)?, body })
}

fn change_access(change: fn(Vec<u8>) -> AccessChange, user: &str) -> Result<Call, String> {
    parse_valid_user(user).map(change).map(Call::ChangeAccess)
}

macro_rules! define_calls {
    ($($section:ident $context:tt $doc:tt $name:ident $arguments:tt $_defaults:tt $output:tt $body:tt)*) => {
        $(define_calls! { @$section $context $doc $name $arguments $output $body })*
    };
    (@changes($id:ident) [$($doc:tt)*] $name:ident($($arguments:tt)*) [$($output:ty)?] $body:block) => {
        $(#[doc = $doc])*
        #[allow(clippy::too_many_arguments, reason = "other languages name them")]
        pub fn $name(#[allow(unused)] $id: [u8; 16], $($arguments)*) -> Result<PreparedChange<$($output)?>, String> {
            Ok(($body, ChangeResult::from_output))
        }
    };
    (@queries($state:ident) [$($doc:tt)*] $name:ident($($arguments:tt)*) [$output:ty] $body:block) => {
        $(#[doc = $doc])*
        pub fn $name($state: &MessengerState, $($arguments)*) -> Result<$output, String> { Ok($body) }
    };
    (@reads($store:ident, $decompose:ident) [$($doc:tt)*] $name:ident($($arguments:tt)*) [$output:ty] $body:block) => {
        $(#[doc = $doc])*
        pub async fn $name<R: Rows>(
            $store: &Store<'_, R>, #[allow(unused)] $decompose: Decompose, $($arguments)*
        ) -> Result<$output, ReadError<R::Error>> { Ok($body) }
    };
}

crate::with_call_definition!(define_calls);
