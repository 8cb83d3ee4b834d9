//! Users with devices, for the tests.

use switchboard_core::{Content, ContentKind, DeviceIdentity, Keyring, MessageHeader, OpenError};

pub(crate) struct User {
    pub(crate) devices: Vec<Keyring>,
}

impl User {
    pub(crate) fn new(devices: u16) -> Self {
        Self { devices: (1..=devices).map(Keyring::new).collect() }
    }

    pub(crate) fn identities(&self) -> Vec<DeviceIdentity> {
        self.devices.iter().map(Keyring::identity).collect()
    }
}

pub(crate) fn text(text: &str, to: &str) -> Content {
    let kind = ContentKind::Text(text.to_owned());
    Content::new(to, 1_700_000_000_000, kind)
}

pub(crate) fn header(id: u8, from: &str, device: u16) -> MessageHeader<'_> {
    MessageHeader { message_id: [id; 16], from_user: from.as_bytes(), from_device: device }
}

/// Starts an encryption session from `one` to `other`, with a one-time key of `other`.
pub(crate) fn connect(one: &mut Keyring, other_user: &str, other: &mut Keyring) {
    let key = other.create_one_time_keys(1)[0];
    one.start_session(other_user.as_bytes(), &other.identity(), &key).unwrap();
}

/// Stores and restores a keyring, as when its application is restarted.
pub(crate) fn restart(
    keyring: &mut Keyring,
    stored: &mut std::collections::BTreeMap<String, Vec<u8>>,
) {
    stored.extend(keyring.take_changes().into_iter().map(|record| (record.name, record.value)));
    let records = stored.clone().into_iter();
    *keyring = Keyring::restore(
        records.map(|(name, value)| switchboard_core::StoredRecord { name, value }),
    )
    .unwrap();
}

/// Encrypts a message of Alice's first device, and decrypts it on Bob's first device.
pub(crate) fn encrypt_and_decrypt(
    alice: &mut Keyring,
    bob: &mut Keyring,
    id: u8,
    content: &Content,
) -> Result<Content, OpenError> {
    let header = header(id, "alice", 1);
    let body = alice.seal(&header, content, &[bob.identity()], &[]).unwrap();
    bob.open(&header, &body, &alice.identity(), b"bob")
}
