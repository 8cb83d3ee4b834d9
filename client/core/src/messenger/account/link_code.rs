//! The text that a new device shows, so that another device of its user can link it.

use thiserror::Error;
use vodozemac::{Curve25519PublicKey, base64_decode, base64_encode};

use crate::{encryption::DeviceIdentity, limits::DEVICES_PER_USER_MAX};

const PREFIX: &str = "switchboard-link:";

/// Why a device was not linked.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LinkCodeError {
    /// The text is not a link code.
    #[error("not a link code: copy the whole text that the new device shows")]
    Malformed,
    /// This device cannot link others, because it is not linked itself.
    #[error("this device does not belong to the account yet: link it first")]
    NotLinked,
    /// This device lacks a part of the history, so it cannot pass it on.
    #[error(
        "device {device} has not sent all earlier messages to this device yet: connect both and \
         wait, or remove device {device} if it is lost"
    )]
    HistoryIncomplete {
        /// The device that has linked this one.
        device: u16,
    },
    /// This device itself has shown the code.
    #[error("this device has shown the code itself: enter it on another device")]
    OwnCode,
    /// The new device has the number of this device.
    #[error(
        "the new device has the number of this device, {device}: start it again with another \
         number and an empty directory"
    )]
    SameNumber {
        /// The number.
        device: u16,
    },
    /// The code belongs to a device of another user.
    #[error("the code belongs to a device of {user}: only that user can link it")]
    OtherUser {
        /// The user id. Bytes that are not printable ASCII are escaped.
        user: String,
    },
    /// The user has the maximum number of devices.
    #[error("the user has {DEVICES_PER_USER_MAX} devices: remove one first")]
    TooManyDevices,
}

/// The content of a link code. Its bytes are the fields in this order.
pub(super) struct LinkCode {
    pub(super) identity: DeviceIdentity,
    /// The linking device sends this secret back, to prove that it has seen the code.
    pub(super) secret: [u8; 16],
    /// The linking device starts an encryption session with this key. So the new device need not
    /// publish keys. Publishing could overwrite the keys of an old device with the same number.
    pub(super) session_key: Curve25519PublicKey,
    pub(super) user: Vec<u8>,
}

impl LinkCode {
    pub(super) fn encode(&self) -> String {
        let identity = self.identity.to_bytes();
        let parts = [&identity[..], &self.secret, self.session_key.as_bytes(), &self.user[..]];
        format!("{PREFIX}{}", base64_encode(parts.concat()))
    }

    pub(super) fn decode(code: &str) -> Result<Self, LinkCodeError> {
        let encoded = code.trim().strip_prefix(PREFIX).ok_or(LinkCodeError::Malformed)?;
        let bytes = base64_decode(encoded).map_err(|_| LinkCodeError::Malformed)?;
        Self::from_bytes(&bytes).ok_or(LinkCodeError::Malformed)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (identity, rest) = bytes.split_at_checked(DeviceIdentity::BYTES)?;
        let (secret, rest) = rest.split_first_chunk()?;
        let (session_key, user) = rest.split_first_chunk::<32>()?;
        Some(Self {
            identity: DeviceIdentity::from_bytes(identity)?,
            secret: *secret,
            session_key: Curve25519PublicKey::from_bytes(*session_key),
            user: user.to_vec(),
        })
    }
}

/// Returns the device number in a link code.
///
/// # Errors
/// When the text is not a link code.
pub fn device_in_link_code(code: &str) -> Result<u16, LinkCodeError> {
    LinkCode::decode(code).map(|code| code.identity.device)
}
