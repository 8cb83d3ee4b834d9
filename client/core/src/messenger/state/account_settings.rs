//! The calls about the settings that all devices of a user share.

use super::MessengerState;
use crate::content::{Amendment, ContentError};

impl MessengerState {
    /// Whether senders learn that this user has read their messages. It is on by default.
    #[must_use]
    pub fn sends_read_receipts(&self) -> bool {
        self.account_settings.sends_read_receipts()
    }

    /// The linked devices of this user that have a name, each with its number.
    pub fn device_names(&self) -> impl Iterator<Item = (u16, &str)> {
        let devices = self.contacts.own_devices().iter();
        devices.filter_map(|it| Some((it.device, self.account_settings.device_name(it)?)))
    }

    pub(crate) fn draft_read_receipts(&self, are_sent: bool) -> Amendment {
        self.account_settings.draft_read_receipts(are_sent, &self.io)
    }

    pub(crate) fn draft_device_name(
        &self,
        device: u16,
        name: &str,
    ) -> Result<Amendment, ContentError> {
        let identity = self.contacts.own_devices().iter().find(|it| it.device == device);
        let identity = identity.ok_or(ContentError::NoSuchDevice)?;
        self.account_settings.draft_device_name(identity, name, &self.io)
    }

    pub(crate) fn adopt_account_setting(&mut self, change: Amendment) {
        self.account_settings.adopt(change, &mut self.io);
    }

    /// Whether `user` learns that this user has read a message.
    pub(crate) fn reports_reads_to(&self, user: &[u8]) -> bool {
        self.sends_read_receipts() && !self.access.is_blocked(user)
    }
}
