//! The format and the keys of an encrypted signal. `docs/file-format.md` has a table of the bytes.
//!
//! Two devices derive the key from their agreement keys. So a signal changes no encryption session,
//! and nothing has to be stored for it.

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use switchboard_api::limits::SIGNAL_BYTES_MAX;
use vodozemac::olm::Account;
use vodozemac::{Curve25519PublicKey, Curve25519SecretKey};

use super::identity::DeviceIdentity;
use crate::limits::DEVICES_PER_USER_MAX;

const VERSION: u8 = 1;
const NONCE_BYTES: usize = 24;
/// Bytes for each recipient device: the device number, the kind, the time and the authentication
/// tag.
const PART_BYTES: usize = 2 + 1 + 8 + 16;

const _: () = assert!(1 + NONCE_BYTES + DEVICES_PER_USER_MAX * PART_BYTES <= SIGNAL_BYTES_MAX);

/// What a signal says about its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum SignalKind {
    Typing = 1,
    NotTyping = 2,
    /// The sender is present, and asks whether the recipient is.
    PresenceRequest = 3,
    Present = 4,
    NotPresent = 5,
}

impl SignalKind {
    const ALL: [Self; 5] =
        [Self::Typing, Self::NotTyping, Self::PresenceRequest, Self::Present, Self::NotPresent];
}

/// A signal before it is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SignalContent {
    pub(crate) kind: SignalKind,
    /// Unix milliseconds by the clock of the sending device.
    pub(crate) sent_at_ms: u64,
}

/// Encrypts and decrypts the signals of one device.
pub(crate) struct SignalCipher {
    device: u16,
    private_key: Curve25519SecretKey,
    public_key: Curve25519PublicKey,
}

/// The user and the agreement key of the sender or the recipient.
type SignalParty<'a> = (&'a [u8], Curve25519PublicKey);

impl SignalCipher {
    pub(super) fn new(account: &Account, device: u16) -> Self {
        // vodozemac reveals the private agreement key only in the stored form of an account.
        #[derive(Deserialize)]
        struct StoredAccount {
            diffie_hellman_key: Curve25519SecretKey,
        }
        let stored: StoredAccount = serde_json::to_vec(&account.pickle())
            .and_then(|json| serde_json::from_slice(&json))
            .expect("every stored account has an agreement key");
        Self {
            device,
            private_key: stored.diffie_hellman_key,
            public_key: account.curve25519_key(),
        }
    }

    /// Encrypts a signal for the devices of a user. Devices with an unusable key are left out.
    pub(crate) fn seal(
        &self,
        content: SignalContent,
        own_user: &[u8],
        to_user: &[u8],
        devices: &[DeviceIdentity],
    ) -> Vec<u8> {
        // A new secret key serves as the source of random bytes for the nonce.
        let random = Curve25519SecretKey::new().to_bytes();
        let nonce: [u8; NONCE_BYTES] = *random.first_chunk().expect("a key is longer");
        let plaintext = [&[content.kind as u8][..], &content.sent_at_ms.to_le_bytes()].concat();
        let mut body = [&[VERSION][..], &nonce].concat();
        for device in devices {
            let parties = [(own_user, self.public_key), (to_user, device.agreement_key)];
            let Some(cipher) = self.derive_cipher(device, parties) else { continue };
            let ciphertext = cipher.encrypt(&nonce.into(), &plaintext[..]);
            body.extend(device.device.to_le_bytes());
            body.extend(ciphertext.expect("a signal is far shorter than the cipher allows"));
        }
        body
    }

    /// Decrypts a signal. `None` if `sender` has not encrypted it for this device, or if this
    /// release does not know its version or kind.
    pub(crate) fn open(
        &self,
        body: &[u8],
        own_user: &[u8],
        from_user: &[u8],
        sender: &DeviceIdentity,
    ) -> Option<SignalContent> {
        let (nonce, parts) = body.strip_prefix(&[VERSION])?.split_first_chunk::<NONCE_BYTES>()?;
        let number = self.device.to_le_bytes();
        let ciphertext = parts.chunks(PART_BYTES).find_map(|part| part.strip_prefix(&number))?;
        let parties = [(from_user, sender.agreement_key), (own_user, self.public_key)];
        let plaintext =
            self.derive_cipher(sender, parties)?.decrypt(&(*nonce).into(), ciphertext).ok()?;
        let (kind, time) = plaintext.split_first()?;
        Some(SignalContent {
            kind: SignalKind::ALL.into_iter().find(|known| *known as u8 == *kind)?,
            sent_at_ms: u64::from_le_bytes(time.try_into().ok()?),
        })
    }

    /// The cipher for signals from the first party to the second. Each direction has its own key,
    /// so a server cannot return a signal to its sender.
    fn derive_cipher(
        &self,
        other: &DeviceIdentity,
        parties: [SignalParty<'_>; 2],
    ) -> Option<XChaCha20Poly1305> {
        let mut key = Sha256::new_with_prefix(b"switchboard signal 1");
        key.update(self.private_key.diffie_hellman(&other.agreement_key)?.as_bytes());
        for (user, agreement_key) in parties {
            key.update(agreement_key.as_bytes());
            key.update((user.len() as u64).to_le_bytes());
            key.update(user);
        }
        Some(XChaCha20Poly1305::new(&key.finalize()))
    }
}
