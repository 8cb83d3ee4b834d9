//! The settings that all devices of a user share: read receipts, and the names of the devices.
//!
//! Each change is a private amendment, so the history and the backup carry it like a message. This
//! part keeps the latest change of each setting in one record.

use prost::Message as _;

use super::{io::MessengerIo, output::MessengerEvent};
use crate::{
    content::{Amendment, AmendmentKind, ContentError},
    encryption::{DeviceIdentity, StoredRecord},
    limits::{ACCOUNT_SETTINGS_MAX, DEVICE_NAME_BYTES_MAX},
};

const RECORD_NAME: &str = "account-settings";
/// A value that names a device begins with this many bytes of the device's key. A later device can
/// have the same number, and must not inherit the name.
const DEVICE_KEY_BYTES: usize = 16;

/// See the module documentation. It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AccountSettings {
    /// Sorted by version.
    #[prost(message, repeated, tag = "1")]
    changes: Vec<Amendment>,
}

/// Tells the settings of one kind apart.
fn subject_of(change: &Amendment) -> &[u8] {
    match change.kind() {
        AmendmentKind::DeviceName => change.value.get(..DEVICE_KEY_BYTES).unwrap_or_default(),
        _ => &[],
    }
}

fn device_key(device: &DeviceIdentity) -> &[u8] {
    &device.agreement_key.as_bytes()[..DEVICE_KEY_BYTES]
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= DEVICE_NAME_BYTES_MAX && !name.contains(char::is_control)
}

impl AccountSettings {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name == RECORD_NAME
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        *self = Self::decode(&record.value[..]).ok()?;
        Some(())
    }

    fn position(&self, kind: AmendmentKind, subject: &[u8]) -> Option<usize> {
        self.changes.iter().position(|it| it.kind() == kind && subject_of(it) == subject)
    }

    fn find(&self, kind: AmendmentKind, subject: &[u8]) -> Option<&Amendment> {
        self.changes.get(self.position(kind, subject)?)
    }

    pub(crate) fn sends_read_receipts(&self) -> bool {
        self.find(AmendmentKind::ReadReceipts, &[]).is_none_or(|it| it.value != [0])
    }

    pub(crate) fn device_name(&self, device: &DeviceIdentity) -> Option<&str> {
        let change = self.find(AmendmentKind::DeviceName, device_key(device))?;
        let name = str::from_utf8(change.value.get(DEVICE_KEY_BYTES..)?).ok()?;
        (!name.is_empty() && is_valid_name(name)).then_some(name)
    }

    pub(crate) fn draft_read_receipts(&self, are_sent: bool, io: &MessengerIo) -> Amendment {
        self.draft(AmendmentKind::ReadReceipts, &[are_sent.into()], io)
    }

    pub(crate) fn draft_device_name(
        &self,
        device: &DeviceIdentity,
        name: &str,
        io: &MessengerIo,
    ) -> Result<Amendment, ContentError> {
        if !is_valid_name(name) {
            return Err(ContentError::InvalidDeviceName);
        }
        let value = [device_key(device), name.as_bytes()].concat();
        Ok(self.draft(AmendmentKind::DeviceName, &value, io))
    }

    fn draft(&self, kind: AmendmentKind, value: &[u8], io: &MessengerIo) -> Amendment {
        let mut change = Amendment::new(kind, value);
        let known = self.find(kind, subject_of(&change));
        change.version =
            known.map_or(0, |it| it.version.saturating_add(1)).max(io.server_time_ms());
        change
    }

    /// Puts a change of any device of this user into force, unless a later one is known.
    pub(crate) fn adopt(&mut self, change: Amendment, io: &mut MessengerIo) {
        if let Some(at) = self.position(change.kind(), subject_of(&change)) {
            let known = &self.changes[at];
            if (known.version, &known.ids) >= (change.version, &change.ids) {
                return;
            }
            self.changes.remove(at);
        }
        let at = self.changes.partition_point(|it| it.version <= change.version);
        self.changes.insert(at, change);
        if self.changes.len() > ACCOUNT_SETTINGS_MAX
            && let Some(oldest) =
                self.changes.iter().position(|it| it.kind() == AmendmentKind::DeviceName)
        {
            self.changes.remove(oldest);
        }
        io.put_record(StoredRecord { name: RECORD_NAME.to_owned(), value: self.encode_to_vec() });
        io.emit(MessengerEvent::SettingsChanged { conversation: io.user().to_vec() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_has_the_documented_bytes_and_the_latest_change_wins() {
        let mut settings = AccountSettings::default();
        let mut io = MessengerIo::default();
        let change = |version, value| Amendment {
            version,
            ..Amendment::new(AmendmentKind::ReadReceipts, &[value])
        };
        settings.adopt(change(7, 0), &mut io);
        settings.adopt(change(6, 1), &mut io);
        assert!(!settings.sends_read_receipts());
        assert_eq!(settings.encode_to_vec(), [10, 7, 8, 14, 40, 7, 50, 1, 0]);
        assert_eq!(settings.draft_read_receipts(true, &io), change(8, 1));
    }
}
