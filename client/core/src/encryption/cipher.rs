//! Encrypts what the database and the backup store.
//!
//! Names and ids are stored as keyed hashes, so that they can be looked up. Everything else is
//! encrypted with XChaCha20-Poly1305 and a random nonce.

use chacha20poly1305::{
    KeyInit as _, XChaCha20Poly1305, XNonce,
    aead::{Aead as _, Payload},
};
use sha2::{Digest as _, Sha256};

use crate::text_ids::{format_hex, parse_hex};

const NONCE_BYTES: usize = 24;

/// See the module documentation.
pub struct Cipher {
    aead: XChaCha20Poly1305,
    hash_key: [u8; 32],
}

impl Cipher {
    pub(crate) const HASH_BYTES: usize = 16;

    /// `key` has secret random bytes.
    #[must_use]
    pub fn new(key: &[u8; 32]) -> Self {
        let derive = |purpose: &[u8]| Sha256::new().chain_update(key).chain_update(purpose);
        let content_key = derive(b"content").finalize();
        let hash_key = derive(b"hash").finalize();
        Self { aead: XChaCha20Poly1305::new(&content_key), hash_key: hash_key.into() }
    }

    /// A keyed hash of a name or an id.
    #[must_use]
    pub fn hash(&self, parts: &[&[u8]]) -> Vec<u8> {
        let mut hasher = Sha256::new_with_prefix(self.hash_key);
        for part in parts {
            hasher.update((part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        hasher.finalize()[..Self::HASH_BYTES].to_vec()
    }

    /// Encrypts a value for a row. It can be decrypted only as a value of this row.
    #[must_use]
    pub fn encrypt(&self, row: &[u8], value: &[u8]) -> Vec<u8> {
        let random = [uuid::Uuid::new_v4().into_bytes(), uuid::Uuid::new_v4().into_bytes()];
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(&random.as_flattened()[..NONCE_BYTES]);
        let nonce = XNonce::from(nonce);
        let payload = Payload { msg: value, aad: row };
        let encrypted = self.aead.encrypt(&nonce, payload);
        let encrypted = encrypted.expect("a value is far shorter than the cipher allows");
        [nonce.as_slice(), &encrypted].concat()
    }

    /// `None` if the value was changed, or was encrypted with another key or for another row.
    #[must_use]
    pub fn decrypt(&self, row: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = value.split_first_chunk::<NONCE_BYTES>()?;
        let payload = Payload { msg: encrypted, aad: row };
        self.aead.decrypt(&XNonce::from(*nonce), payload).ok()
    }
}

pub(crate) fn random_bytes() -> [u8; 32] {
    *vodozemac::Ed25519SecretKey::new().to_bytes()
}

/// The key of a backup, and the form in which people write it down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecoveryKey(pub(crate) [u8; 20]);

impl RecoveryKey {
    /// Takes the first 20 bytes.
    pub(crate) fn from_prefix(bytes: &[u8]) -> Option<Self> {
        bytes.first_chunk().copied().map(Self)
    }

    fn with_checksum(self) -> Vec<u8> {
        [&self.0, &Sha256::digest(&self.0[..])[..4]].concat()
    }

    /// Twelve groups of four hexadecimal digits.
    pub(crate) fn format(self) -> String {
        let mut text = format_hex(&self.with_checksum());
        (1..12).rev().for_each(|group| text.insert(4 * group, '-'));
        text
    }

    /// Ignores letter case and separators, and reads letters that look like digits as those.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let to_digit = |byte: u8| match byte.to_ascii_lowercase() {
            b'o' => '0',
            b'i' | b'l' => '1',
            other => other.into(),
        };
        let digits: String = text.bytes().filter(u8::is_ascii_alphanumeric).map(to_digit).collect();
        let bytes = parse_hex(&digits)?;
        Self::from_prefix(&bytes).filter(|key| key.with_checksum() == bytes)
    }

    pub(crate) fn cipher(self, user: &[u8]) -> Cipher {
        Cipher::new(&Sha256::digest([&b"switchboard backup 1"[..], &self.0, user].concat()).into())
    }
}
