//! Encrypts the body of a Web Push request (RFC 8291), as one record of `aes128gcm` (RFC 8188).
//!
//! ```text
//! salt 16 │ record size 4 │ 65 │ sender's public key 65 │ ciphertext of (plaintext, 0x02) │ tag 16
//! ```
//! Only the browser can decrypt the body. Each request has its own key pair and salt.

use aws_lc_rs::{
    aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    agreement::{self, ECDH_P256, PrivateKey, UnparsedPublicKey},
    error::Unspecified,
    hkdf::{HKDF_SHA256, KeyType, Prk, Salt},
};

/// The size of an uncompressed point of P-256.
pub(super) const PUBLIC_KEY_BYTES: usize = 65;
/// The size of `auth` in a subscription.
pub(super) const AUTH_SECRET_BYTES: usize = 16;
const SALT_BYTES: usize = 16;
const KEY_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
/// The record size in the header. The plaintext, the delimiter and the tag always fit.
const RECORD_BYTES: u32 = 4_096;
/// The delimiter after the plaintext of the last record.
const LAST_RECORD_DELIMITER: u8 = 2;
/// The maximum size of a plaintext.
pub(super) const PLAINTEXT_BYTES_MAX: usize = 3_800;

/// The keys of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SubscriptionKeys {
    /// `p256dh` in the subscription.
    pub(super) public_key: [u8; PUBLIC_KEY_BYTES],
    /// `auth` in the subscription.
    pub(super) auth_secret: [u8; AUTH_SECRET_BYTES],
}

/// The public key is not a point of the curve, or the plaintext is too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid keys of the subscription")]
pub(super) struct EncryptionError;

impl From<Unspecified> for EncryptionError {
    fn from(_: Unspecified) -> Self {
        Self
    }
}

/// Encrypts with a new key pair and salt.
pub(super) fn encrypt(
    keys: &SubscriptionKeys,
    plaintext: &[u8],
) -> Result<Vec<u8>, EncryptionError> {
    let sender_key = PrivateKey::generate(&ECDH_P256)?;
    encrypt_with(keys, plaintext, &sender_key, rand::random())
}

fn encrypt_with(
    keys: &SubscriptionKeys,
    plaintext: &[u8],
    sender_key: &PrivateKey,
    salt: [u8; SALT_BYTES],
) -> Result<Vec<u8>, EncryptionError> {
    if plaintext.len() > PLAINTEXT_BYTES_MAX {
        return Err(EncryptionError);
    }
    let sender_public_key = sender_key.compute_public_key()?;
    let peer_key = UnparsedPublicKey::new(&ECDH_P256, &keys.public_key);
    let prk = agreement::agree(sender_key, peer_key, EncryptionError, |secret| {
        Ok(Salt::new(HKDF_SHA256, &keys.auth_secret).extract(secret))
    })?;
    let info = [&b"WebPush: info\0"[..], &keys.public_key, sender_public_key.as_ref()];
    let material: [u8; 32] = expand_key(&prk, &info)?;
    let prk = Salt::new(HKDF_SHA256, &salt).extract(&material);
    let key: [u8; KEY_BYTES] = expand_key(&prk, &[b"Content-Encoding: aes128gcm\0"])?;
    let nonce: [u8; NONCE_BYTES] = expand_key(&prk, &[b"Content-Encoding: nonce\0"])?;

    let mut record = plaintext.to_vec();
    record.push(LAST_RECORD_DELIMITER);
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key)?);
    let nonce = Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut record)?;

    let mut message = salt.to_vec();
    message.extend(RECORD_BYTES.to_be_bytes());
    message.push(PUBLIC_KEY_BYTES as u8);
    message.extend(sender_public_key.as_ref());
    message.extend(record);
    Ok(message)
}

/// The length of a derived key.
struct KeyLength(usize);

impl KeyType for KeyLength {
    fn len(&self) -> usize {
        self.0
    }
}

fn expand_key<const N: usize>(prk: &Prk, info: &[&[u8]]) -> Result<[u8; N], Unspecified> {
    let mut out = [0; N];
    prk.expand(info, KeyLength(N))?.fill(&mut out)?;
    Ok(out)
}

#[cfg(test)]
pub(crate) mod tests {
    use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};

    use super::*;

    fn decode<const N: usize>(text: &str) -> [u8; N] {
        URL_SAFE_NO_PAD.decode(text).unwrap().try_into().unwrap()
    }

    /// Decrypts a body as a browser does.
    pub(crate) fn decrypt(
        private: &PrivateKey,
        auth_secret: [u8; AUTH_SECRET_BYTES],
        message: &[u8],
    ) -> Vec<u8> {
        let (salt, rest) = message.split_at(SALT_BYTES);
        let (record_bytes, rest) = rest.split_at(4);
        assert_eq!(record_bytes, RECORD_BYTES.to_be_bytes());
        assert_eq!(usize::from(rest[0]), PUBLIC_KEY_BYTES);
        let (sender, record) = rest[1..].split_at(PUBLIC_KEY_BYTES);
        let peer_key = UnparsedPublicKey::new(&ECDH_P256, sender);
        let prk = agreement::agree(private, peer_key, EncryptionError, |secret| {
            Ok(Salt::new(HKDF_SHA256, &auth_secret).extract(secret))
        })
        .unwrap();
        let own = private.compute_public_key().unwrap();
        let material: [u8; 32] =
            expand_key(&prk, &[&b"WebPush: info\0"[..], own.as_ref(), sender]).unwrap();
        let prk = Salt::new(HKDF_SHA256, salt).extract(&material);
        let key: [u8; KEY_BYTES] = expand_key(&prk, &[b"Content-Encoding: aes128gcm\0"]).unwrap();
        let nonce = expand_key(&prk, &[b"Content-Encoding: nonce\0"]).unwrap();
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key).unwrap());
        let nonce = Nonce::assume_unique_for_key(nonce);
        let mut record = record.to_vec();
        let plain = key.open_in_place(nonce, Aad::empty(), &mut record).unwrap();
        let (last, plain) = plain.split_last().unwrap();
        assert_eq!(*last, LAST_RECORD_DELIMITER);
        plain.to_vec()
    }

    #[test]
    fn the_output_equals_the_example_of_rfc_8291() {
        let keys = SubscriptionKeys {
            public_key: decode(
                "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNto\
                 IAiw4",
            ),
            auth_secret: decode("BTBZMqHH6r4Tts7J_aSIgg"),
        };
        let sender_key: [u8; 32] = decode("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw");
        let sender_key = PrivateKey::from_private_key(&ECDH_P256, &sender_key).unwrap();
        let salt = decode("DGv6ra1nlYgDCS1FRnbzlw");
        let text = b"When I grow up, I want to be a watermelon";
        let message = encrypt_with(&keys, text, &sender_key, salt).unwrap();
        assert_eq!(
            URL_SAFE_NO_PAD.encode(message),
            "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocIn\
             mYWAmS6TlzAC8wEqKK6PBru3jl7A_yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNW\
             QexSgSxsj_Qulcy4a-fN"
        );
    }

    #[test]
    fn the_browser_can_decrypt_and_each_body_differs() {
        let private = PrivateKey::generate(&ECDH_P256).unwrap();
        let public_key = private.compute_public_key().unwrap().as_ref().try_into().unwrap();
        let keys = SubscriptionKeys { public_key, auth_secret: [7; AUTH_SECRET_BYTES] };
        let one = encrypt(&keys, b"wake").unwrap();
        let two = encrypt(&keys, b"wake").unwrap();
        assert_ne!(one, two);
        assert_eq!(decrypt(&private, keys.auth_secret, &one), b"wake");
        assert_eq!(decrypt(&private, keys.auth_secret, &two), b"wake");
    }

    #[test]
    fn a_key_that_is_not_on_the_curve_and_a_long_plaintext_are_refused() {
        let invalid = SubscriptionKeys {
            public_key: [4; PUBLIC_KEY_BYTES],
            auth_secret: [7; AUTH_SECRET_BYTES],
        };
        assert_eq!(encrypt(&invalid, b"wake"), Err(EncryptionError));
        let private = PrivateKey::generate(&ECDH_P256).unwrap();
        let public_key = private.compute_public_key().unwrap().as_ref().try_into().unwrap();
        let keys = SubscriptionKeys { public_key, auth_secret: [7; AUTH_SECRET_BYTES] };
        assert!(encrypt(&keys, &[0; PLAINTEXT_BYTES_MAX + 1]).is_err());
        assert!(encrypt(&keys, &[0; PLAINTEXT_BYTES_MAX]).is_ok());
    }
}
