//! The errors: one enum for each operation.

/// Why a `Content` was not encrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// There is no encryption session with `device`: claim one of its keys and call
    /// [`Keyring::start_session`](crate::Keyring::start_session).
    #[error("no session with device {device}: claim one of its one-time keys first")]
    NoSession {
        /// The device.
        device: u16,
    },
    /// The message would have no reader.
    #[error("no device to encrypt for")]
    NoDevices,
}

/// Why no session was started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The device has not signed the one-time key, so the key may be forged.
    #[error("one-time key of device {device} has an invalid signature")]
    Signature {
        /// The device.
        device: u16,
    },
    /// No shared secret can be computed with this key.
    #[error("one-time key of device {device} is unusable")]
    UnusableKey {
        /// The device.
        device: u16,
    },
}

/// Why an envelope was not decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The body is not an envelope, for example because the sender does not encrypt.
    #[error("not an encrypted message")]
    NotAnEnvelope,
    /// A newer release has encrypted the message.
    #[error("envelope version {version} is not supported: update this application")]
    Version {
        /// The version.
        version: u8,
    },
    /// The sender did not know this device, or left it out.
    #[error("the message was not encrypted for this device")]
    NotForThisDevice,
    /// This device has lost the session, or never had it. Start a new session, and ask the sender
    /// to send the message again.
    #[error("no session that can decrypt the message")]
    NoSession,
    /// The message was decrypted before, or its key is gone: a session keeps the keys of the last
    /// 40 skipped messages.
    #[error("the message was decrypted before")]
    Repeated,
    /// A device with other keys has sent the message. It may be an earlier device with the same
    /// device number.
    #[error("the message was sent by a device with other keys")]
    OtherDevice,
    /// The message was changed, or belongs to another sender, recipient or message id.
    #[error("the message is not authentic")]
    Forged,
    /// The message is authentic, but its content cannot be read.
    #[error("the content of the message cannot be read")]
    Content,
}

/// Why a list of devices was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceListError {
    /// The bytes are not a list of devices.
    #[error("not a list of devices")]
    Malformed,
    /// The list was not signed with the key that it names.
    #[error("list of devices has an invalid signature")]
    Signature,
    /// The list belongs to another user.
    #[error("list of devices belongs to another user")]
    OtherUser,
    /// The user has a new key. Ask the person who uses the application whether to accept it. If
    /// they agree, verify the list again without a known key.
    #[error("the user's key has changed")]
    KeyChanged,
    /// A newer list was seen before.
    #[error("list of devices has version {version}, but version {known} is known")]
    Outdated {
        /// The version of the list.
        version: u64,
        /// The version that is known.
        known: u64,
    },
}

/// Why a keyring could not be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoredStateError {
    /// The record of the device's own keys is missing.
    #[error("the keys of this device are missing")]
    NoAccount,
    /// A record cannot be read.
    #[error("record `{name}` is damaged")]
    Damaged {
        /// The name of the record.
        name: String,
    },
}
