//! The arguments of the commands that show or change a conversation. They need `--data`.

use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, Subcommand};
use switchboard_core::text_ids::parse_message_id;
use switchboard_output::format::parse_user;

/// Print a conversation with its edits and reactions as JSON, one message per line, oldest first
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice history bob --limit 10")]
pub(super) struct DeviceHistoryArgs {
    /// Other user of the conversation
    #[arg(value_name = "USER", value_parser = parse_user)]
    pub(super) user: Bytes,
    /// Maximum number of messages
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(super) limit: usize,
    /// Also save the attachments in this directory
    #[arg(long, value_name = "DIR")]
    pub(super) save_to: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(super) enum DeviceChangeCommand {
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
        /// Seconds after a message was written; 0: never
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
