//! `device --data DIR`: a device that encrypts its messages and keeps them in a database.
//!
//! Several commands can use one directory at the same time. Only one of them connects to the
//! gateway (see [`ConnectionLock`]); the others just read and write the database.

mod account;
mod connection_lock;
mod content;
mod conversation;
mod files;
mod key_file;
mod messages;

use std::{
    collections::{BTreeSet, VecDeque},
    path::{Path, PathBuf},
    time::Duration,
};

use switchboard_messenger::{MessageKey, Messenger, MessengerEvent, Update};
use switchboard_output::format::{format_device, format_user, quote_argument};
use switchboard_process::telemetry;
use tokio::{sync::mpsc, time::timeout};

use self::connection_lock::ConnectionLock;
use super::{
    DeviceLogin, connection_error, connection_notice::ConnectionNotice, device_stopped_error,
};
use crate::error::{DeviceError, cannot_open_error};

pub(crate) use self::content::{DeviceChangeCommand, DeviceHistoryArgs, change, history};
pub(crate) use self::conversation::EncryptedConversation;
pub(crate) use self::messages::{receive, search, send};

/// Name of the database file in the device's data directory.
const DATABASE: &str = "messages.db";
/// How long a command waits for another command to give up the connection. Many commands hold it
/// only briefly.
const TURN_TIMEOUT: Duration = Duration::from_secs(3);

/// A device with a database, and its connection to a gateway. The device connects when the command
/// waits for the first update.
pub(super) struct EncryptedDevice {
    messenger: Messenger,
    updates: mpsc::Receiver<Update>,
    /// The number of this device; 0 until the gateway has given it one.
    device: u16,
    data: PathBuf,
    turn: ConnectionLock,
    /// Whether the device connects again after a failure. Otherwise, the command fails.
    reconnects: bool,
    /// Whether the command itself brings this device into an account.
    is_joining: bool,
    /// Attachments that were damaged or gone.
    unsaved_files: usize,
    /// Messages whose file the server has refused. A later attempt may get it.
    refused_files: BTreeSet<MessageKey>,
    /// Messages that `recv` has printed, and that stay unread until their file can be saved.
    kept_unread: BTreeSet<MessageKey>,
    connection_notice: ConnectionNotice,
    last_notice: String,
    /// Lines for the user that are not shown yet.
    notices: Vec<String>,
    /// Updates that have arrived during [`Self::drive`].
    postponed: VecDeque<Update>,
}

impl EncryptedDevice {
    pub(super) async fn open(mut login: DeviceLogin, data: &Path) -> Result<Self, DeviceError> {
        let user = login.options.user.to_vec();
        let device = login.options.device;
        login.options.start_online = false;
        let key = key_file::read_or_create(data)?;
        let turn = ConnectionLock::new(data)?;
        let opened = Messenger::open(user, device, &data.join(DATABASE), &key, login.start()).await;
        let (messenger, updates) = opened.map_err(|error| cannot_open_error(data, &error))?;
        Ok(Self {
            device: messenger.device().await?,
            messenger,
            updates,
            data: data.to_owned(),
            turn,
            reconnects: false,
            is_joining: false,
            unsaved_files: 0,
            refused_files: BTreeSet::new(),
            kept_unread: BTreeSet::new(),
            connection_notice: ConnectionNotice::default(),
            last_notice: String::new(),
            notices: Vec::new(),
            postponed: VecDeque::new(),
        })
    }

    /// Returns the next update, and prints a notice if the user should know about it. Fails if the
    /// device cannot continue. Cancel safe.
    async fn next_update(&mut self) -> Result<Update, DeviceError> {
        match self.postponed.pop_front() {
            Some(update) => Ok(update),
            None => self.next_new_update().await,
        }
    }

    /// Keeps the connection going until `work` has ended.
    async fn drive<T>(&mut self, work: impl Future<Output = T>) -> Result<T, DeviceError> {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                result = &mut work => return Ok(result),
                update = self.next_new_update() => self.postponed.push_back(update?),
            }
        }
    }

    async fn next_new_update(&mut self) -> Result<Update, DeviceError> {
        let update = self.receive_update().await;
        self.notices.drain(..).for_each(|notice| telemetry::print(&notice));
        update
    }

    /// Like [`Self::next_update`], but leaves the notice in `notices`.
    async fn receive_update(&mut self) -> Result<Update, DeviceError> {
        let update = loop {
            tokio::select! {
                update = self.updates.recv() => break update.ok_or_else(device_stopped_error)?,
                () = self.turn.check(&self.messenger) => {}
            }
        };
        match &update {
            Update::Online => {
                if self.device == 0 {
                    self.device = self.messenger.connection().number();
                }
                self.reconnects = true;
                self.notices.extend(self.connection_notice.connected());
            }
            Update::Offline { replaced: true, .. } => return Err(session_replaced_error()),
            Update::Offline { reason, code, fatal, .. } if *fatal || !self.reconnects => {
                return Err(connection_error(reason, *code));
            }
            Update::Offline { reason, .. } => {
                self.notices.extend(self.connection_notice.disconnected(reason));
            }
            Update::StorageFailed { reason } => self.notify(format!("not stored: {reason}")),
            Update::Messenger(MessengerEvent::BackupFound { has_devices: false })
                if !self.is_joining =>
            {
                return Err(self.backup_found_error());
            }
            Update::Messenger(event) => {
                if let Some(notice) = self.format_notice(event) {
                    self.notify(notice);
                }
            }
            _ => {}
        }
        Ok(update)
    }

    /// Adds a notice, unless it repeats the previous one.
    fn notify(&mut self, notice: String) {
        if notice != self.last_notice {
            self.notices.push(format!("  {notice}"));
            self.last_notice = notice;
        }
    }

    /// Waits until this command holds the directory lock and may connect. Returns false after
    /// `TURN_TIMEOUT`.
    async fn wait_for_turn(&mut self) -> bool {
        let turn = async {
            while !self.turn.is_taken() {
                self.turn.check(&self.messenger).await;
            }
        };
        timeout(TURN_TIMEOUT, turn).await.is_ok()
    }

    /// The notice about an event; `None` if the user need not know about it.
    fn format_notice(&self, event: &MessengerEvent) -> Option<String> {
        Some(match event {
            MessengerEvent::WaitingForKeys { user } => {
                let user = format_user(user);
                format!("{user} has no device that encrypts: the message is sent when there is one")
            }
            MessengerEvent::DevicesAdded { user, devices } => {
                format!("{} has a new device: {}", format_user(user), format_numbers(devices))
            }
            MessengerEvent::DevicesRemoved { user, devices } => {
                format!("{} has removed a device: {}", format_user(user), format_numbers(devices))
            }
            MessengerEvent::KeyChanged { user } => key_changed_notice(user),
            MessengerEvent::InvalidKeys { user, reason } => {
                format!("ignored invalid keys of {}: {reason}", format_user(user))
            }
            MessengerEvent::Forged { from_user } => {
                format!("ignored a forged message: {} did not write it", format_user(from_user))
            }
            MessengerEvent::Unreadable { from_user, reason } => {
                format!("a message from {} cannot be read: {reason}", format_user(from_user))
            }
            MessengerEvent::UpdateNeeded { from_user } => {
                format!("a message from {} needs a newer release", format_user(from_user))
            }
            MessengerEvent::NotLinked { code, is_number_taken } if !self.is_joining => {
                let user = self.messenger.user();
                not_linked_notice(user, self.device, &self.data, code, *is_number_taken)
            }
            MessengerEvent::BackupFound { .. } if !self.is_joining => {
                format!(
                    "{} has a backup, which the recovery key opens",
                    format_user(self.messenger.user())
                )
            }
            MessengerEvent::Linked => "this device belongs to the account".to_owned(),
            MessengerEvent::Removed => "this device was removed from the account".to_owned(),
            MessengerEvent::History { device, messages, total, .. } => {
                format!("device {device} has {messages} of {total} earlier messages")
            }
            MessengerEvent::WrongClock { ahead_ms } => wrong_clock_notice(*ahead_ms),
            MessengerEvent::WaitingForConfirmation { user } => {
                let user = format_user(user);
                format!(
                    "earlier messages to {user} wait until you confirm the new key (/confirm in a chat)"
                )
            }
            MessengerEvent::GapOpened { conversation } => {
                format!(
                    "messages with {} are missing, and were requested",
                    format_user(conversation)
                )
            }
            MessengerEvent::CatchingUp { reason } => {
                format!("looking for missed messages: {reason}")
            }
            MessengerEvent::AccessRefused { reason } => {
                format!("a block was not changed: {reason}")
            }
            MessengerEvent::ReportDelayed { user, reason } => {
                format!("the report about {} waits: {reason}", format_user(user))
            }
            _ => return None,
        })
    }
}

fn session_replaced_error() -> DeviceError {
    DeviceError::new("another process has connected as this device").with_help(
        "commands with the same --data share a connection; other devices need a number of their \
         own: --as USER/DEV",
    )
}

/// Tells the user how to link a new device. `number` is its device number, and `data` is its
/// directory.
fn not_linked_notice(
    user: &[u8],
    number: u16,
    data: &Path,
    code: &str,
    is_number_taken: bool,
) -> String {
    let this_device = quote_argument(&format_device(user, number.into()));
    let data = quote_argument(&data.display().to_string());
    let user = format_user(user);
    // The suggested command must run on a device whose number differs from the new device's.
    let other_device = match number {
        1 => format!("{user}/DEV"),
        _ => user.clone(),
    };
    let other_device = quote_argument(&other_device);
    let warning = if is_number_taken {
        format!(
            "\n  {user} has another device with the number {number}, which this one would replace. \
             If it is not lost, start again with another number and an empty directory"
        )
    } else {
        String::new()
    };
    format!(
        "this device does not belong to the account of {user} yet.{warning}\n  \
         On another device of {user}, type `/link` and the code in a chat, or run this with the \
         directory of that device:\n  \
         switchboard device --as {other_device} --data DIR link {code}\n  \
         If all other devices are lost:\n  \
         switchboard device --as {this_device} --data {data} reset\n  \
         With a recovery key, use `restore --recovery-key KEY` instead: it keeps the history"
    )
}

/// Tells the user to check the new key of a contact.
fn key_changed_notice(user: &[u8]) -> String {
    let user = format_user(user);
    format!(
        "the key of {user} has changed: compare your safety number with {user} (/safety in a chat), then /confirm"
    )
}

fn wrong_clock_notice(ahead_ms: i64) -> String {
    let difference = match (ahead_ms.unsigned_abs() + 30_000) / 60_000 {
        minutes @ ..120 => format!("{minutes} minutes"),
        minutes @ ..2_880 => format!("{} hours", (minutes + 30) / 60),
        minutes => format!("{} days", (minutes + 720) / 1_440),
    };
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "the clock of this device is {difference} {direction} the gateway's: set it, or your \
         messages show wrong times"
    )
}

fn format_numbers(numbers: &[u16]) -> String {
    let numbers: Vec<String> = numbers.iter().map(u16::to_string).collect();
    numbers.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_new_device_names_one_that_can_link_it() {
        let notice = |number, is_number_taken| {
            not_linked_notice(b"bob", number, Path::new("./new"), "CODE", is_number_taken)
        };
        for is_number_taken in [false, true] {
            assert!(notice(1, is_number_taken).contains("--as bob/DEV --data DIR link CODE"));
            assert!(notice(2, is_number_taken).contains("--as bob --data DIR link CODE"));
            let advice = "another number and an empty directory";
            assert_eq!(notice(2, is_number_taken).contains(advice), is_number_taken);
        }
        assert!(notice(2, true).contains("--as bob/2 --data ./new reset"));
    }

    #[test]
    fn a_wrong_clock_is_named_with_its_difference() {
        for (ahead_ms, difference) in [
            (359_990, "6 minutes ahead of"),
            (-7_199_990, "2 hours behind"),
            (365 * 86_400_000 - 10, "365 days ahead of"),
            (i64::MIN, "days behind"),
        ] {
            assert!(wrong_clock_notice(ahead_ms).contains(difference), "{ahead_ms}");
        }
    }
}
