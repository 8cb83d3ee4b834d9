//! `device --data DIR`: a device that encrypts its messages and keeps them in a database.
//!
//! Several commands can use one directory at the same time. Only one of them connects to the
//! gateway (see [`ConnectionLock`]); the others just read and write the database.

mod access;
mod account;
mod connection_lock;
mod content;
mod conversation;
mod files;
mod key_file;
mod messages;
mod notice;
mod queued_files;
mod recovery;

use std::{
    collections::{BTreeSet, VecDeque},
    path::{Path, PathBuf},
    time::Duration,
};

use switchboard_messenger::{MessageKey, Messenger, MessengerEvent, Update};
use switchboard_process::telemetry;
use tokio::{sync::mpsc, time::timeout};

use self::connection_lock::ConnectionLock;
pub(crate) use self::content::{DeviceChangeCommand, DeviceHistoryArgs, change, history};
pub(crate) use self::conversation::EncryptedConversation;
pub(crate) use self::messages::{receive, search, send};
use super::{
    DeviceLogin, connection_error, connection_notice::ConnectionNotice, device_stopped_error,
};
use crate::error::{DeviceError, cannot_open_error};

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
}

fn session_replaced_error() -> DeviceError {
    DeviceError::new("another process has connected as this device").with_help(
        "commands with the same --data share a connection; other devices need a number of their \
         own: --as USER/DEV",
    )
}
