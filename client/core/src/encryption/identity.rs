//! The public keys of a device, and the safety number. Two users compare that number to check that
//! the server has not replaced their keys.

use std::fmt;

use sha2::{Digest, Sha512};
use vodozemac::{Curve25519PublicKey, Ed25519PublicKey, Ed25519Signature};

use super::error::SessionError;

/// The number and the public keys by which other devices recognise a device. They never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceIdentity {
    /// The number of the device, as in the device protocol.
    pub device: u16,
    /// Other devices use this key to agree on secrets with the device.
    pub agreement_key: Curve25519PublicKey,
    /// Other devices use this key to check the signatures of the device's one-time keys.
    pub signing_key: Ed25519PublicKey,
}

/// A key that a device publishes, so that one other device can start an encryption session with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OneTimeKey {
    /// The public key.
    pub key: Curve25519PublicKey,
    /// The signature of its device.
    pub signature: Ed25519Signature,
}

impl DeviceIdentity {
    /// Length of [`Self::to_bytes`].
    pub(crate) const BYTES: usize = 66;

    /// Encodes the device number and the public keys.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let number = self.device.to_le_bytes();
        [&number[..], self.agreement_key.as_bytes(), self.signing_key.as_bytes()].concat()
    }

    /// `None` if the bytes are not from [`Self::to_bytes`].
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (number, keys) = bytes.split_first_chunk::<2>()?;
        let (agreement_key, signing_key) = keys.split_first_chunk::<32>()?;
        Some(Self {
            device: u16::from_le_bytes(*number),
            agreement_key: Curve25519PublicKey::from(*agreement_key),
            signing_key: Ed25519PublicKey::from_slice(signing_key.try_into().ok()?).ok()?,
        })
    }
}

impl OneTimeKey {
    /// The bytes to publish: the key and its signature.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.key.as_bytes()[..], &self.signature.to_bytes()].concat()
    }

    /// Restores a key from [`Self::to_bytes`]. `None` if the bytes are not a key.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (key, signature) = bytes.split_first_chunk::<32>()?;
        let signature = Ed25519Signature::from_slice(signature).ok()?;
        Some(Self { key: Curve25519PublicKey::from(*key), signature })
    }

    /// Checks that `device` has signed the key.
    pub(crate) fn verify(&self, device: &DeviceIdentity) -> Result<(), SessionError> {
        device
            .signing_key
            .verify(&signed_bytes(&self.key), &self.signature)
            .map_err(|_| SessionError::Signature { device: device.device })
    }
}

/// The bytes that a device signs for a one-time key. Because of the prefix, the signature is not
/// valid for anything else.
pub(crate) fn signed_bytes(key: &Curve25519PublicKey) -> Vec<u8> {
    [&b"switchboard one-time key 1"[..], key.as_bytes()].concat()
}

/// Repetitions of the hash. They make it expensive to search for a key with a similar number.
const ITERATIONS: u32 = 5_200;
const GROUPS_PER_USER: usize = 6;

/// Sixty digits that depend on the keys of two users. The users compare the digits in person or by
/// phone. The digits differ if the server has given one of the users a wrong key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SafetyNumber([[u32; GROUPS_PER_USER]; 2]);

impl SafetyNumber {
    /// Calculates the number for two users, in either order.
    #[must_use]
    pub fn new(one: (&[u8], &Ed25519PublicKey), other: (&[u8], &Ed25519PublicKey)) -> Self {
        let one = compute_digit_groups(one);
        let other = compute_digit_groups(other);
        Self(if one <= other { [one, other] } else { [other, one] })
    }
}

/// Twelve groups of five digits.
impl fmt::Display for SafetyNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.0.iter().flatten().map(|group| format!("{group:05}"));
        f.write_str(&groups.collect::<Vec<_>>().join(" "))
    }
}

/// Six groups of five digits for one user.
fn compute_digit_groups((user, key): (&[u8], &Ed25519PublicKey)) -> [u32; GROUPS_PER_USER] {
    let first = [&b"switchboard safety number 1"[..], key.as_bytes(), user].concat();
    let mut digest = Sha512::digest(&first);
    for _ in 1..ITERATIONS {
        digest = Sha512::new().chain_update(digest).chain_update(key.as_bytes()).finalize();
    }
    let mut groups = [0; GROUPS_PER_USER];
    for (group, bytes) in groups.iter_mut().zip(digest.as_chunks::<5>().0) {
        let number = bytes.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte));
        *group = (number % 100_000) as u32;
    }
    groups
}
