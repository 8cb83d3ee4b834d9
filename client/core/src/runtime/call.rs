//! The calls of the application that change a device.

use switchboard_api::validate::ValidationError;
use thiserror::Error;

use crate::{
    content::{AmendmentKind, ContentCall, ContentError},
    encryption::random_bytes,
    limits::{LATEST_REPORTED_MAX, SCANNED_MESSAGES_MAX},
    messenger::{
        AccessChange, LinkCodeError, MessageBody, MessageKey, MessageState, MessengerEvent,
        RemoveDeviceError, ReportSummary, StampedMessage, Upload, WatchPresenceError, WriteError,
        device_in_link_code,
    },
    runtime::{Runtime, RuntimeEvent},
    store::{Rows, Store},
};

/// Each call runs the method of [`MessengerState`](crate::MessengerState) with the same name.
#[derive(Debug)]
#[allow(missing_docs, reason = "the methods describe them")]
pub enum Call {
    /// Does nothing if the message is stored already, so a caller may repeat it.
    Send {
        message_id: [u8; 16],
        to_user: Vec<u8>,
        body: MessageBody,
    },
    Show {
        from_user: Vec<u8>,
        message_ids: Vec<[u8; 16]>,
        on_all_devices: bool,
    },
    /// Ends the state `Unread` of messages that were not shown. Their sender is not told. A message
    /// that disappears stays unread.
    Skip {
        from_user: Vec<u8>,
        message_ids: Vec<[u8; 16]>,
    },
    SetTyping {
        to_user: Vec<u8>,
        is_typing: bool,
    },
    AllowPresence(bool),
    WatchPresence(Vec<Vec<u8>>),
    ConfirmKey(Vec<u8>),
    Link(String),
    RemoveDevice(u16),
    ResetAccount,
    LookUp(Vec<u8>),
    /// Sends a failed message again. Does nothing for any other one.
    Retry([u8; 16]),
    /// Gives up on a message that has not left the device. Does nothing for any other one.
    Cancel([u8; 16]),
    ChangeAccess(AccessChange),
    /// The id is for the message that the call writes. A caller may repeat it with the same id.
    Content([u8; 16], ContentCall),
    /// Without `message_ids`, reports the latest messages. A caller may repeat it with the same
    /// `id`.
    Report {
        id: [u8; 16],
        user: Vec<u8>,
        message_ids: Option<Vec<[u8; 16]>>,
        reason: String,
    },
}

/// The result of a call.
#[derive(Debug, Default)]
pub struct CallOutput {
    /// Of [`Call::Send`].
    pub message_id: [u8; 16],
    /// Of [`Call::Link`].
    pub device: u16,
    /// Of [`Call::Report`].
    pub report: ReportSummary,
    /// Of [`ContentCall::BeginUpload`].
    pub upload: Option<Box<Upload>>,
    /// Why a [`ContentCall`] has changed nothing.
    pub refusal: Option<ContentError>,
}

/// Why a call was refused. It has changed nothing, and the transaction continues.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the errors describe them")]
pub enum CallError {
    #[error(transparent)]
    Write(WriteError),
    #[error(transparent)]
    WatchPresence(WatchPresenceError),
    #[error(transparent)]
    Link(LinkCodeError),
    #[error(transparent)]
    Remove(RemoveDeviceError),
    #[error(transparent)]
    Invalid(ValidationError),
}

impl Runtime {
    pub(super) async fn handle_call<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        call: Call,
    ) -> Result<Result<CallOutput, CallError>, R::Error> {
        if let Call::ConfirmKey(user) = &call
            && self.messenger.has_changed_key(user)
            && let seconds @ 1.. = store.settings(user).await?.timer_seconds
        {
            // A user with a new key has lost the history, and with it the timer.
            let random = random_bytes().first_chunk().copied().unwrap_or_default();
            let id = uuid::Builder::from_unix_timestamp_millis(self.now_ms, &random).into_uuid();
            let _ = self
                .handle_content_call(
                    store,
                    id.into_bytes(),
                    ContentCall::SetTimer(user.clone(), seconds),
                )
                .await?;
        }
        let messenger = &mut self.messenger;
        let now_ms = self.now_ms;
        let user = messenger.user().to_vec();
        let own_key = |message_id| MessageKey { from_user: user.clone(), message_id };
        let mut result = CallOutput::default();
        let output = match call {
            Call::Send { message_id, to_user, body } => {
                result.message_id = message_id;
                let written = self.write(store, message_id, &to_user, body, None).await?;
                return Ok(written.map(|()| result).map_err(CallError::Write));
            }
            Call::Content(id, call) => {
                match self.handle_content_call(store, id, call).await? {
                    Ok(output) => (result.message_id, result.upload) = output,
                    Err(error) => result.refusal = Some(error),
                }
                Ok(self.messenger.take_output())
            }
            Call::Show { from_user, message_ids, on_all_devices } => {
                let mut ids = Vec::new();
                for id in message_ids {
                    // A waiting message that is marked as shown would never be sent. Unencrypted
                    // messages from other devices of this user count as received.
                    let is_received = from_user != user
                        || (store.find(&own_key(id)).await?)
                            .is_some_and(|message| message.state == MessageState::Unread);
                    ids.extend(is_received.then_some(id));
                }
                self.effects.events.push(RuntimeEvent::Shown(from_user.clone(), ids.clone()));
                Ok(match on_all_devices {
                    _ if ids.is_empty() => return Ok(Ok(result)),
                    true => messenger.show(&from_user, ids, now_ms),
                    false => messenger.show_on_this_device(&from_user, ids, now_ms),
                })
            }
            Call::Skip { from_user, message_ids } => {
                Ok(self.skip_unread(store, from_user, message_ids).await?)
            }
            Call::SetTyping { to_user, is_typing } => {
                Ok(messenger.set_typing(&to_user, is_typing, now_ms))
            }
            Call::AllowPresence(is_allowed) => Ok(messenger.allow_presence(is_allowed, now_ms)),
            Call::WatchPresence(users) => {
                messenger.watch_presence(users, now_ms).map_err(CallError::WatchPresence)
            }
            Call::ConfirmKey(user) => Ok(messenger.confirm_key(&user, now_ms)),
            Call::Link(code) => {
                result.device = device_in_link_code(&code).unwrap_or(0);
                messenger.link(&code, now_ms).map_err(CallError::Link)
            }
            Call::ChangeAccess(change) => {
                messenger.change_access(change, now_ms).map_err(CallError::Invalid)
            }
            Call::Report { id, user, message_ids, reason } => {
                let messages = load_reported(store, &user, message_ids).await?;
                let reported = messenger.report(id, user, reason, &messages, now_ms);
                reported.map_err(CallError::Invalid).map(|(output, summary)| {
                    result.report = summary;
                    output
                })
            }
            Call::RemoveDevice(device) => {
                messenger.remove_device(device, now_ms).map_err(CallError::Remove)
            }
            Call::ResetAccount => Ok(messenger.reset_account(now_ms)),
            Call::LookUp(user) => Ok(messenger.look_up(&user, now_ms)),
            Call::Retry(message_id) => {
                let found = store.find_stamped(&own_key(message_id)).await?;
                let failed = found.filter(|(message, _)| message.state == MessageState::Refused);
                let Some((message, stamp)) = failed else { return Ok(Ok(result)) };
                let conversation = message.conversation.clone();
                let state = MessageState::Waiting;
                store.set_state(&message.key, state, None).await?;
                self.report(MessengerEvent::State { conversation, message_id, state });
                Ok(self.messenger.retry(&message, stamp, now_ms))
            }
            Call::Cancel(message_id) => {
                let Some(message) = store.find(&own_key(message_id)).await? else {
                    return Ok(Ok(result));
                };
                Ok(messenger.cancel(&message.conversation, message_id, now_ms))
            }
        };
        match output {
            Ok(output) => self.store_output(store, output).await.map(|()| Ok(result)),
            Err(error) => Ok(Err(error)),
        }
    }
}

/// Each id once, with the message of `user` that has it.
async fn load_reported<R: Rows>(
    store: &Store<'_, R>,
    user: &[u8],
    message_ids: Option<Vec<[u8; 16]>>,
) -> Result<Vec<([u8; 16], Option<StampedMessage>)>, R::Error> {
    let message_ids = match message_ids {
        Some(ids) => ids,
        None => {
            let page = store.page(user, None, SCANNED_MESSAGES_MAX).await?;
            let received = page.messages.iter().filter(|it| it.key.from_user == user);
            let older = received.clone().count().saturating_sub(LATEST_REPORTED_MAX);
            received.skip(older).map(|it| it.key.message_id).collect()
        }
    };
    let mut messages = Vec::new();
    for message_id in message_ids {
        if messages.iter().all(|(id, _)| *id != message_id) {
            let key = MessageKey { from_user: user.to_vec(), message_id };
            messages.push((message_id, store.find_stamped(&key).await?));
            // The reporter has seen the text of the last edit.
            let amendments = store.amendments(user, &key).await?;
            if let Some(&message_id) =
                amendments.get(AmendmentKind::Edit).and_then(|it| it.ids.first_chunk())
            {
                messages.push((
                    message_id,
                    store.find_stamped(&MessageKey { message_id, ..key }).await?,
                ));
            }
        }
    }
    Ok(messages)
}
