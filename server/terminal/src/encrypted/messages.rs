//! `device --data DIR send|recv|search`.

use std::{path::Path, time::Duration};

use serde::Serialize;
use switchboard_messenger::{
    ContentError, FileOptions, LocalMessage, MessageBody, MessageDetails, MessageKey, MessageState,
    MessengerEvent, Update,
};
use switchboard_output::format::{format_id, format_time, format_user};
use switchboard_output::{OutputFormat, object, print_json_line, row};
use switchboard_process::telemetry;
use tokio::time::timeout;

use super::{EncryptedDevice, files::describe_unsent};
use crate::error::DeviceError;
use crate::{
    account::DeviceSearchArgs,
    recv::{DeviceRecvArgs, PrintedMessage},
    send::DeviceSendArgs,
};

/// Advice shown when a message was stored locally but not sent.
pub(super) const WAITING_ADVICE: &str = "do not write it again: the text is stored, and is sent \
    when this device is linked and connected, and the recipient has a device that encrypts, \
    with a key that you have confirmed if it is new";

/// A message that a search has found. Field names are JSON keys.
#[derive(Serialize)]
struct FoundMessage {
    #[serde(flatten)]
    message: PrintedMessage,
    to: String,
    state: &'static str,
}

pub(crate) async fn send(
    mut device: EncryptedDevice,
    send: DeviceSendArgs,
    output: OutputFormat,
) -> Result<(), DeviceError> {
    if send.to.device.is_some() || send.ttl != 0 {
        let error = "with --data, a message goes to all devices and waits for 30 days";
        return Err(DeviceError::usage(error));
    }
    if send.trace {
        return Err(DeviceError::usage("--trace works only without --data"));
    }
    let to = send.to.user.to_vec();
    let text = send.text.unwrap_or_default();
    let wait = Duration::from_secs(send.timeout.into());
    let details = match send.reply_to {
        Some(id) => Some(MessageDetails::reply(&find_key(&device, &to, id).await?)),
        None => None,
    };
    let id = match (send.file, details) {
        (Some(path), details) => {
            let mut options = FileOptions::default();
            options.caption = text;
            options.details = details;
            options.as_file = send.as_file;
            device.upload(to, &path, options, wait).await?
        }
        (None, Some(details)) => {
            let body = MessageBody::with_details(&text, &details).map_err(DeviceError::usage)?;
            device.messenger.send_body(to, body).await?
        }
        (None, None) => device.messenger.send(to, text).await?,
    };
    report_sent(device, id, wait, output).await
}

/// Finds the message of either user that has `message_id` in the conversation with `user`.
pub(super) async fn find_key(
    device: &EncryptedDevice,
    user: &[u8],
    message_id: [u8; 16],
) -> Result<MessageKey, DeviceError> {
    for author in [device.messenger.user(), user] {
        let key = MessageKey { from_user: author.to_vec(), message_id };
        if device.messenger.message(&key).await?.is_some_and(|(it, _)| it.conversation == user) {
            return Ok(key);
        }
    }
    Err(DeviceError::usage(ContentError::NoSuchMessage))
}

/// Waits until the store has a message, prints its id, and disconnects.
pub(super) async fn report_sent(
    mut device: EncryptedDevice,
    id: [u8; 16],
    wait: Duration,
    output: OutputFormat,
) -> Result<(), DeviceError> {
    let answered = timeout(wait, wait_until_answered(&mut device, id)).await.unwrap_or_else(|_| {
        Err(DeviceError::new(format!("the message was not sent within {} s", wait.as_secs())))
    });
    let message = answered.map_err(|error| error.with_help(WAITING_ADVICE))?;
    device.update_backup().await;
    device.messenger.shutdown().await;
    if let Some(reason) = message.refusal {
        return Err(DeviceError::new(format!("the message was refused: {reason}")));
    }
    let at_ms = u64::try_from(chrono::Utc::now().timestamp_millis()).unwrap_or(0);
    let message_id = format_id(&id);
    let row = row![message_id, format_time(at_ms)];
    Ok(output.print_row(&object! { message_id, at_ms, duplicate: false }, ["sent", "at"], row)?)
}

/// Waits until the store has accepted or refused a message of this device. The message is sent
/// by whichever command holds the connection.
async fn wait_until_answered(
    device: &mut EncryptedDevice,
    id: [u8; 16],
) -> Result<LocalMessage, DeviceError> {
    loop {
        let waiting = device.messenger.sent_message(id).await?;
        if let Some(message) = waiting.clone().filter(|it| it.state != MessageState::Waiting) {
            return Ok(message);
        }
        if let Update::Messenger(MessengerEvent::KeyChanged { user }) = device.next_update().await?
            && waiting.is_some_and(|message| message.conversation == user)
        {
            let user = format_user(&user);
            return Err(DeviceError::new(format!(
                "the message waits, because {user} has a new key: accept it with `confirm {user}`"
            )));
        }
    }
}

pub(crate) async fn receive(
    mut device: EncryptedDevice,
    receive: DeviceRecvArgs,
) -> Result<(), DeviceError> {
    let save_to = receive.save_to.as_deref();
    print_unread(&mut device, save_to).await?;
    let mut result = if receive.follow || device.wait_for_turn().await {
        receive_until_done(&mut device, receive.follow, save_to).await
    } else {
        telemetry::print("  another command with this directory receives the messages");
        print_unread(&mut device, save_to).await
    };
    if result.is_ok() && !receive.follow {
        result = device.send_queued_files().await;
        device.share_timers().await;
    }
    device.messenger.shutdown().await;
    result.and_then(|()| device.check_saved_files())
}

/// Prints messages until the command is interrupted. Without `follow`, returns once the mailbox
/// is empty and the device is linked. A newly linked device also waits for its message history.
async fn receive_until_done(
    device: &mut EncryptedDevice,
    follow: bool,
    save_to: Option<&Path>,
) -> Result<(), DeviceError> {
    let mut is_mailbox_read = false;
    let mut awaits_history = false;
    while follow || !is_mailbox_read || awaits_history || !device.messenger.is_linked().await? {
        let update = tokio::select! {
            update = device.next_update() => update?,
            _ = tokio::signal::ctrl_c() => return Ok(()),
        };
        match update {
            Update::Online => {
                device.reconnects = follow;
                if !device.kept_unread.is_empty() {
                    print_unread(device, save_to).await?;
                }
            }
            Update::Drained => is_mailbox_read = true,
            Update::FileFailed(file) if follow => {
                telemetry::print(&format!("  {}", describe_unsent(&file)));
            }
            Update::StorageFailed { .. } if !follow => {
                return Err(DeviceError::new("the database cannot be written").with_help(
                    "your messages wait at the server: remove the cause, and try again",
                ));
            }
            Update::Messenger(MessengerEvent::NotLinked { .. }) => awaits_history = true,
            Update::Messenger(MessengerEvent::History { is_complete, .. }) => {
                awaits_history = !is_complete;
            }
            Update::Messenger(MessengerEvent::Transient(message)) => {
                print_json_line(&PrintedMessage::from_stored(&message))?
            }
            // Another command may have received messages.
            Update::Messenger(MessengerEvent::Message(_)) | Update::Changed => {
                print_unread(device, save_to).await?;
            }
            _ => {}
        }
    }
    print_unread(device, save_to).await
}

async fn print_unread(
    device: &mut EncryptedDevice,
    save_to: Option<&Path>,
) -> Result<(), DeviceError> {
    for message in device.messenger.unread().await? {
        if !device.kept_unread.contains(&message.key) {
            print_json_line(&device.save_attachment(&message, save_to).await?)?;
        }
        let key = message.key;
        let has_connected = device.messenger.connection().number() != 0;
        let can_save = has_connected && !device.refused_files.contains(&key);
        if !can_save && device.has_disappearing_file(&key).await? {
            device.kept_unread.insert(key);
            continue;
        }
        // `recv` on another device of the user prints the message too.
        device.messenger.show_on_this_device(key.from_user, vec![key.message_id]).await?;
    }
    Ok(())
}

pub(crate) async fn search(
    device: EncryptedDevice,
    search: DeviceSearchArgs,
) -> Result<(), DeviceError> {
    let own_user = device.messenger.user().to_vec();
    for message in device.messenger.search(search.text, search.limit).await? {
        let is_own = message.key.from_user == own_user;
        print_json_line(&FoundMessage {
            message: PrintedMessage::from_stored(&message),
            to: format_user(if is_own { &message.conversation } else { &own_user }),
            state: state_name(message.state),
        })?;
    }
    device.messenger.shutdown().await;
    Ok(())
}

/// Returns the name of `state` in JSON output. A message that this user has sent is `read` when its
/// recipient has read it.
pub(super) fn state_name(state: MessageState) -> &'static str {
    match state {
        MessageState::Waiting => "waiting",
        MessageState::Sent => "sent",
        MessageState::Delivered => "delivered",
        MessageState::Refused => "refused",
        MessageState::Unread => "unread",
        MessageState::Read | MessageState::Shown | MessageState::ReadReported => "read",
        MessageState::Missing | MessageState::Unsupported => "unreadable",
    }
}
