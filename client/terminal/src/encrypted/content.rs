//! `device --data DIR history|react|edit|delete|clear|timer|mute`: the commands that show or change
//! a conversation, with their arguments.

use std::{collections::BTreeMap, path::PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_core::text_ids::parse_message_id;
use switchboard_messenger::{ContentError, MessageKey, Timeline};
use switchboard_output::{
    CommandError, OutputFormat,
    format::{format_user, parse_user},
    object, print_json_line,
};
use switchboard_process::telemetry;

use super::{EncryptedDevice, messages::state_name};
use crate::{access::STORE_TIMEOUT, recv::PrintedMessage};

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
  switchboard device --as alice --data ./alice timer bob 86400")]
    Timer {
        /// Other user of the conversation
        #[arg(value_name = "USER", value_parser = parse_user)]
        user: Bytes,
        /// Seconds after a message was sent or seen; 0: never
        #[arg(value_name = "S")]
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

impl EncryptedDevice {
    pub(crate) async fn history(mut self, history: DeviceHistoryArgs) -> Result<(), CommandError> {
        let Timeline { page, annotations, .. } =
            self.messenger.timeline(history.user, None, history.limit).await?;
        for (message, annotations) in page.messages.iter().zip(annotations) {
            print_json_line(&AnnotatedMessage {
                message: self.save_attachment(message, history.save_to.as_deref()).await?,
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
        self.messenger.shutdown().await;
        self.check_saved_files()
    }

    /// The message of either user that has this id in the conversation with `user`.
    pub(super) async fn find_key(
        &self,
        user: &[u8],
        message_id: [u8; 16],
    ) -> Result<MessageKey, CommandError> {
        for author in [self.messenger.user(), user] {
            let key = MessageKey { from_user: author.to_vec(), message_id };
            if self.messenger.message(&key).await?.is_some_and(|(it, _)| it.conversation == user) {
                return Ok(key);
            }
        }
        Err(CommandError::usage(ContentError::NoSuchMessage))
    }

    pub(crate) async fn change(
        mut self,
        change: DeviceChangeCommand,
        output: OutputFormat,
    ) -> Result<(), CommandError> {
        let messenger = &self.messenger;
        let id = match change {
            DeviceChangeCommand::React { user, id, emoji } => {
                messenger.react(&self.find_key(&user, id).await?, emoji).await?
            }
            DeviceChangeCommand::Edit { user, id, text } => {
                messenger.edit(self.find_key(&user, id).await?.message_id, text).await?
            }
            DeviceChangeCommand::Delete { user, id, everyone: true } => {
                messenger.delete_for_everyone(self.find_key(&user, id).await?.message_id).await?
            }
            DeviceChangeCommand::Delete { user, id, everyone: false } => {
                messenger.delete_for_me(&self.find_key(&user, id).await?).await?
            }
            DeviceChangeCommand::Timer { user, seconds } => {
                messenger.set_timer(user, seconds).await?
            }
            DeviceChangeCommand::Mute { user, off } => messenger.set_muted(user, !off).await?,
            DeviceChangeCommand::Clear { user } => {
                messenger.delete_conversation(&user[..]).await?;
                self.try_to_catch_up().await;
                self.finish().await;
                let unsent = self.messenger.unsent_messages().await?;
                if unsent.iter().any(|it| it.conversation == self.messenger.user()) {
                    telemetry::print(
                        "  not sent yet: your other devices learn of it when this one connects",
                    );
                }
                let user = format_user(&user);
                let text = format!("deleted the conversation with {user}");
                return output.print(&object! { user }, |_| text);
            }
        };
        self.report_sent(id, STORE_TIMEOUT, output).await
    }
}
