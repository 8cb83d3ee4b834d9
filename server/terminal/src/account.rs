//! The arguments of the commands about the account, and of `search`. They need `--data`.

use clap::Args;

/// Add another device of this user to the account, and send it the message history
///
/// The new device shows its code when it connects for the first time.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice link switchboard-link:AgB3…")]
pub(super) struct DeviceLinkArgs {
    /// Code that the new device shows
    #[arg(value_name = "CODE")]
    pub(super) code: String,
}

/// Remove another device of this user, for example a lost one
///
/// The removed device is logged out and gets no further messages.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice remove 2")]
pub(super) struct DeviceRemoveArgs {
    /// Number of the device
    #[arg(value_name = "DEV")]
    pub(super) device: u16,
}

/// Start a new account with this device only, after all other devices were lost
///
/// Everybody who writes to this user is told that the key has changed. If the user has a backup,
/// `restore` is the better way: the command warns of that, and on a terminal it asks first.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice reset")]
pub(super) struct DeviceResetArgs {}

/// Accept the new key of a user, and send the messages that wait for that
///
/// Compare the safety number first: /safety shows it in a chat.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice confirm bob")]
pub(super) struct DeviceConfirmArgs {
    /// User whose key has changed
    #[arg(value_name = "USER")]
    pub(super) user: String,
}

/// Search the messages on this device and print them as JSON, one per line, newest first
///
/// `state` is the delivery status: waiting, sent, delivered, read or refused. A received message is
/// unread or read.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice search 'train station'
  switchboard device --as alice --data ./alice search '' --limit 10")]
pub(super) struct DeviceSearchArgs {
    /// Text in the messages or in the names of their files; letter case and accents do not matter
    #[arg(value_name = "TEXT")]
    pub(super) text: String,
    /// Maximum number of messages
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(super) limit: usize,
}

/// Turn recovery on or bring the backup up to date, and print the recovery key
///
/// All devices of the user then keep the backup up to date. Whoever has the key and a login of the
/// user can read the history and join the account.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice backup")]
pub(super) struct DeviceBackupArgs {
    /// Replace the recovery key, also one that this device has never had, and its backup
    #[arg(long)]
    pub(super) new_key: bool,
    /// Turn recovery off, and delete the backup
    #[arg(long, conflicts_with = "new_key")]
    pub(super) delete: bool,
}

/// Join the account with the recovery key, without another device
///
/// Contacts see no change of keys. A device with the same number is replaced.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./new restore --recovery-key 5c1e-90ab-…")]
pub(super) struct DeviceRestoreArgs {
    /// Key that `backup` has printed
    #[arg(long, value_name = "KEY", env = "SWITCHBOARD_RECOVERY_KEY", hide_env_values = true)]
    pub(super) recovery_key: String,
}
