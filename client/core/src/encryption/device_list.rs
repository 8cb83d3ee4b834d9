//! The devices of a user, signed with the user's key.
//!
//! The server stores the list, but cannot add a device to it, because it does not have the user's
//! key. Devices that write to a user remember the user's key and the version of the list.

use prost::Message as _;
use switchboard_api::signed_list::{ListContent, ListedDevice, SignedList};
use vodozemac::{Curve25519PublicKey, Ed25519PublicKey, Ed25519SecretKey, Ed25519Signature};

use super::error::DeviceListError;
use super::extension::KeyPrefix;
use super::identity::DeviceIdentity;
use crate::limits::DEVICES_PER_USER_MAX;

/// The key of a user. All devices of the user have it, and sign with it.
pub struct UserKey(Ed25519SecretKey);

impl std::fmt::Debug for UserKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("UserKey").field(&self.public_key()).finish()
    }
}

impl UserKey {
    /// Creates the key of a new user.
    #[must_use]
    pub fn create() -> Self {
        Self(Ed25519SecretKey::new())
    }

    /// Restores a key from [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        Self(Ed25519SecretKey::from_slice(bytes))
    }

    /// The secret bytes. Store them encrypted, and pass them only to other devices of the user.
    #[must_use]
    pub fn to_bytes(&self) -> Box<[u8; 32]> {
        self.0.to_bytes()
    }

    /// The public key.
    #[must_use]
    pub fn public_key(&self) -> Ed25519PublicKey {
        self.0.public_key()
    }
}

/// The devices of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceList {
    /// The user.
    pub user: Vec<u8>,
    /// Grows with each change.
    pub version: u64,
    /// At most 16 devices.
    pub devices: Vec<DeviceIdentity>,
}

/// A list with its signature, as the server stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedDeviceList(Vec<u8>);

impl DeviceList {
    /// Signs the list.
    #[must_use]
    pub fn sign(&self, key: &UserKey) -> SignedDeviceList {
        self.sign_replacing(key, Vec::new())
    }

    /// Signs the list, and the statement that the user's earlier keys are no longer valid.
    pub(crate) fn sign_replacing(
        &self,
        key: &UserKey,
        replaced_keys: Vec<KeyPrefix>,
    ) -> SignedDeviceList {
        let mut content = ListContent::default();
        content.user = self.user.clone();
        content.version = self.version;
        content.replaced_keys = replaced_keys;
        for device in &self.devices {
            let mut listed = ListedDevice::default();
            listed.device = device.device.into();
            listed.agreement_key = device.agreement_key.to_vec();
            listed.signing_key = device.signing_key.as_bytes().to_vec();
            content.devices.push(listed);
        }
        let mut signed = SignedList::default();
        signed.list = content.encode_to_vec();
        signed.user_key = key.public_key().as_bytes().to_vec();
        signed.signature = key.0.sign(&signed.signed_bytes()).to_bytes().to_vec();
        SignedDeviceList(signed.encode_to_vec())
    }
}

impl SignedDeviceList {
    /// Wraps a list from the server without checking it. Call [`Self::verify`] before trusting it.
    #[must_use]
    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// The bytes to publish.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The earlier keys of the user. Call [`Self::verify`] first.
    pub(crate) fn replaced_keys(&self) -> Vec<KeyPrefix> {
        SignedList::parse(&self.0).map_or_else(Vec::new, |(_, content)| content.replaced_keys)
    }

    /// Checks that the list belongs to `user` and is signed. If an earlier list was seen, pass its
    /// key and version as `known`. This list must then have the same key, and at least that
    /// version. Returns the list and the user's key.
    ///
    /// # Errors
    /// See [`DeviceListError`].
    pub fn verify(
        &self,
        user: &[u8],
        known: Option<(Ed25519PublicKey, u64)>,
    ) -> Result<(DeviceList, Ed25519PublicKey), DeviceListError> {
        let malformed = DeviceListError::Malformed;
        let signed = SignedList::decode(&self.0[..]).map_err(|_| malformed.clone())?;
        let key: [u8; 32] = signed.user_key[..].try_into().map_err(|_| malformed.clone())?;
        let key = Ed25519PublicKey::from_slice(&key).map_err(|_| malformed.clone())?;
        let signature = Ed25519Signature::from_slice(&signed.signature);
        let signature = signature.map_err(|_| malformed.clone())?;
        key.verify(&signed.signed_bytes(), &signature).map_err(|_| DeviceListError::Signature)?;
        let list = DeviceList::decode(&signed.list).ok_or(malformed)?;
        if list.user != user {
            return Err(DeviceListError::OtherUser);
        }
        match known {
            Some((known_key, _)) if known_key != key => Err(DeviceListError::KeyChanged),
            Some((_, known)) if list.version < known => {
                Err(DeviceListError::Outdated { version: list.version, known })
            }
            _ => Ok((list, key)),
        }
    }
}

impl DeviceList {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let ListContent { user, version, devices, .. } = ListContent::decode(bytes).ok()?;
        let devices = devices.into_iter().map(|message| {
            let signing_key: [u8; 32] = message.signing_key.try_into().ok()?;
            Some(DeviceIdentity {
                device: message.device.try_into().ok()?,
                agreement_key: Curve25519PublicKey::from_slice(&message.agreement_key).ok()?,
                signing_key: Ed25519PublicKey::from_slice(&signing_key).ok()?,
            })
        });
        let devices: Vec<DeviceIdentity> = devices.collect::<Option<_>>()?;
        let is_valid = devices.len() <= DEVICES_PER_USER_MAX
            && devices
                .iter()
                .zip(devices.iter().skip(1))
                .all(|(one, next)| one.device < next.device);
        is_valid.then_some(Self { user, version, devices })
    }
}
