//! Decides which command connects to the gateway when several commands share a data directory.
//!
//! The gateway allows one connection per device, so a second connection would replace the first.
//! Therefore only the command that holds a lock on the directory connects. It also sends the
//! messages that the other commands write to the database. When it exits, another command takes
//! over.

use std::{
    fs::{File, TryLockError},
    path::Path,
    time::Duration,
};

use switchboard_messenger::Messenger;
use switchboard_output::{CommandError, ErrorContext as _};
use tokio::time::{Interval, MissedTickBehavior, interval};

/// How often a command tries to take the lock and checks the database for other commands' changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The directory lock that entitles a command to connect.
#[derive(Debug)]
pub(super) struct ConnectionLock {
    /// Closing this handle releases the lock, even if the process is killed.
    directory: File,
    is_taken: bool,
    checks: Interval,
}

impl ConnectionLock {
    pub(super) fn new(data: &Path) -> Result<Self, CommandError> {
        let directory = File::open(data).context(format!("cannot open {}", data.display()))?;
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self { directory, is_taken: false, checks })
    }

    /// Whether this command holds the lock and so may connect.
    pub(super) fn is_taken(&self) -> bool {
        self.is_taken
    }

    /// Waits for the next tick, then connects if the lock is free. Also makes the messenger check
    /// the database for other commands' changes, which it reports as an `Update`. Cancel safe.
    pub(super) async fn check(&mut self, messenger: &Messenger) {
        self.checks.tick().await;
        if !self.is_taken {
            // If the file system does not support locks, every command connects.
            self.is_taken = !matches!(self.directory.try_lock(), Err(TryLockError::WouldBlock));
            if self.is_taken {
                messenger.connection().go_online();
            }
        }
        // Called only for its side effect: any call makes the messenger compare its state with the
        // database. A failure is reported as an `Update`.
        let _ = messenger.is_linked().await;
    }
}
