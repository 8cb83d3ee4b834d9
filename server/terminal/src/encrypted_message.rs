//! Encrypted messages that reach a command without `--data`.
//!
//! Only the database of the device has the keys to decrypt them. So they are not acknowledged, and
//! stay in the mailbox until a command with `--data` receives them.

use switchboard_api::limits::WINDOW_MAX;
use switchboard_device::Incoming;
use switchboard_output::format::format_user;

use crate::error::DeviceError;

/// Counts the encrypted messages that a command has left in the mailbox.
#[derive(Debug, Default)]
pub(super) struct EncryptedMessageCounter(u32);

impl EncryptedMessageCounter {
    /// The delivery window that a command must request. Once this many messages are unacknowledged,
    /// the gateway stops delivering.
    pub(super) const WINDOW: u32 = WINDOW_MAX;

    pub(super) fn format_notice(message: &Incoming) -> String {
        let from = format_user(&message.from_user);
        format!("  an encrypted message from {from} stays in the mailbox: use --data to read it")
    }

    /// Counts a message. Fails once encrypted messages fill the delivery window.
    pub(super) fn add(&mut self) -> Result<(), DeviceError> {
        self.0 += 1;
        if self.0 < Self::WINDOW { Ok(()) } else { self.check() }
    }

    /// Fails if a message was left in the mailbox.
    pub(super) fn check(&self) -> Result<(), DeviceError> {
        if self.0 == 0 {
            return Ok(());
        }
        let error = format!("encrypted messages that stay in the mailbox: {}", self.0);
        Err(DeviceError::new(error)
            .with_help("use --data with the directory of this device to read them"))
    }
}
