//! The key of a backup, and the form in which people write it down.

use sha2::{Digest as _, Sha256};

use super::cipher::Cipher;
use crate::text_ids::{format_hex, parse_hex};

pub(crate) fn random_bytes() -> [u8; 32] {
    *vodozemac::Ed25519SecretKey::new().to_bytes()
}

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
