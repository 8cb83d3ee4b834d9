//! `device --data DIR history|react|edit|delete|clear|timer|mute`: the commands that show or change
//! a conversation, with their arguments.

use std::{collections::BTreeMap, path::PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_core::text_ids::parse_message_id;
use switchboard_messenger::Timeline;
use switchboard_output::{
    OutputFormat,
    format::{format_user, parse_user},
    object, print_json_line,
};
use switchboard_process::telemetry;

use super::{
    EncryptedDevice,
    messages::{find_key, report_sent, state_name},
};
use crate::error::DeviceError;
use crate::{access::STORE_TIMEOUT, parse_seconds, recv::PrintedMessage};

/// Print a conversation with its edits and reactions as JSON, one message per line, oldest first
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice history bob --limit 10")]
pub(crate) struct DeviceHistoryArgs {
    /// Other user of the conversation
    #[arg(value_name = "USER", value_parser = parse_user)]
    user: Bytes,
    /// Maximum number of messages
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Also save the attachments in this directory
    #[arg(long, value_name = "DIR")]
    save_to: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DeviceChangeCommand {
    /// React to a message
    #[command(after_help = "Examples:
  switchboard device --as alice --data ./alice react bob 019acb41-… 👍")]
    React {
        /// Other user of the conversation
        #[arg(value_name = "USER", value_parser = parse_user)]
        user: Bytes,
        /// Id of the message, as `send`, `recv` and `history` print it
        #[arg(value_name = "ID", value_parser = parse_message_id)]
        id: [u8; 16],
        /// Reaction; an empty one takes it back
        #[arg(value_name = "EMOJI")]
        emoji: String,
    },
    /// Replace the text of a message that you have written
    #[command(after_help = "Examples:
  switchboard device --as alice --data ./alice edit bob 019acb41-… 'at nine'")]
    Edit {
        /// Other user of the conversation
        #[arg(value_name = "USER", value_parser = parse_user)]
        user: Bytes,
        /// Id of the message, as `send`, `recv` and `history` print it
        #[arg(value_name = "ID", value_parser = parse_message_id)]
        id: [u8; 16],
        /// New text
        #[arg(value_name = "TEXT")]
        text: String,
    },
    /// Delete a message on all your devices, or for both users
    #[command(after_help = "Examples:
  switchboard device --as alice --data ./alice delete bob 019acb41-… --everyone")]
    Delete {
        /// Other user of the conversation
        #[arg(value_name = "USER", value_parser = parse_user)]
        user: Bytes,
        /// Id of the message, as `send`, `recv` and `history` print it
        #[arg(value_name = "ID", value_parser = parse_message_id)]
        id: [u8; 16],
        /// Delete it for both users; only its author can
        #[arg(long)]
        everyone: bool,
    },
    /// Delete a conversation on all your devices
    #[command(after_help = "Examples:
  switchboard device --as alice --data ./alice clear bob")]
    Clear {
        /// Other user of the conversation
        #[arg(value_name = "USER", value_parser = parse_user)]
        user: Bytes,
    },
    /// Let new messages of both users disappear
    #[command(after_help = "Examples:
  switchboard device --as alice --data ./alice timer bob 1d")]
    Timer {
        /// Other user of the conversation
        #[arg(value_name = "USER", value_parser = parse_user)]
        user: Bytes,
        /// Time after a message was sent or seen, in seconds or with a unit; 0: never
        #[arg(value_name = "TIME", value_parser = parse_seconds)]
        seconds: u32,
    },
    /// Mute a conversation on all your devices
    #[command(after_help = "Examples:
  switchboard device --as alice --data ./alice mute bob")]
    Mute {
        /// Other user of the conversation
        #[arg(value_name = "USER", value_parser = parse_user)]
        user: Bytes,
        /// End the muting
        #[arg(long)]
        off: bool,
    },
}

/// Field names are JSON keys.
#[derive(Serialize)]
struct AnnotatedMessage {
    #[serde(flatten)]
    message: PrintedMessage,
    state: &'static str,
    edited: bool,
    deleted: bool,
    /// By user.
    reactions: BTreeMap<String, String>,
    expires_at_ms: Option<u64>,
}

pub(crate) async fn history(
    mut device: EncryptedDevice,
    history: DeviceHistoryArgs,
) -> Result<(), DeviceError> {
    let Timeline { page, annotations, .. } =
        device.messenger.timeline(history.user, None, history.limit).await?;
    for (message, annotations) in page.messages.iter().zip(annotations) {
        print_json_line(&AnnotatedMessage {
            message: device.save_attachment(message, history.save_to.as_deref()).await?,
            state: state_name(message.state),
            edited: annotations.is_edited,
            deleted: annotations.is_deleted,
            reactions: annotations
                .reactions
                .into_iter()
                .map(|it| (format_user(&it.user), it.emoji))
                .collect(),
            expires_at_ms: annotations.expires_at_ms,
        })?;
    }
    device.messenger.shutdown().await;
    device.check_saved_files()
}

pub(crate) async fn change(
    mut device: EncryptedDevice,
    change: DeviceChangeCommand,
    output: OutputFormat,
) -> Result<(), DeviceError> {
    let messenger = &device.messenger;
    let id = match change {
        DeviceChangeCommand::React { user, id, emoji } => {
            messenger.react(&find_key(&device, &user, id).await?, emoji).await?
        }
        DeviceChangeCommand::Edit { user, id, text } => {
            messenger.edit(find_key(&device, &user, id).await?.message_id, text).await?
        }
        DeviceChangeCommand::Delete { user, id, everyone: true } => {
            messenger.delete_for_everyone(find_key(&device, &user, id).await?.message_id).await?
        }
        DeviceChangeCommand::Delete { user, id, everyone: false } => {
            messenger.delete_for_me(&find_key(&device, &user, id).await?).await?
        }
        DeviceChangeCommand::Timer { user, seconds } => messenger.set_timer(user, seconds).await?,
        DeviceChangeCommand::Mute { user, off } => messenger.set_muted(user, !off).await?,
        DeviceChangeCommand::Clear { user } => {
            messenger.delete_conversation(&user[..]).await?;
            device.try_to_catch_up().await;
            device.finish().await;
            let unsent = device.messenger.unsent_messages().await?;
            if unsent.iter().any(|it| it.conversation == device.messenger.user()) {
                telemetry::print(
                    "  not sent yet: your other devices learn of it when this one connects",
                );
            }
            let user = format_user(&user);
            let text = format!("deleted the conversation with {user}");
            return Ok(output.print(&object! { user }, |_| text)?);
        }
    };
    report_sent(device, id, STORE_TIMEOUT, output).await
}
