//! Message franking: lets a recipient prove who has sent an encrypted message, and what it said.
//!
//! 1. The sender [commits](commit) to the content with a random key. The key travels inside the
//!    encryption, and the commitment [at the end of the envelope](append_commitment).
//! 2. The store delivers the message with a [tag](FrankedDelivery::tag) over the commitment, the
//!    sender, the recipient and the time.
//! 3. The recipient checks the commitment, and keeps key, time and tag.
//! 4. A report discloses content and key. The store computes the commitment, and checks its tag.
//!
//! The key of a message with a file is [derived](derive_content_key) from the description of that
//! file. So the same commitment also proves the file.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};

use crate::v1::{ReportableContent, ReportedFile};

/// Length of a franking key, and of a commitment.
pub const KEY_BYTES: usize = 32;
/// Length of a tag.
pub const TAG_BYTES: usize = 16;

const ENVELOPE_MAGIC: &[u8] = b"\xffSBE";
/// Begins protobuf field 15, with 32 bytes. Clients that do not know the field skip it.
const COMMITMENT_FIELD: [u8; 2] = [15 << 3 | 2, KEY_BYTES as u8];

/// Computes the commitment to `content`. Without the key, it reveals nothing about the content.
#[must_use]
pub fn commit(key: &[u8; KEY_BYTES], content: &ReportableContent) -> [u8; KEY_BYTES] {
    let ReportableContent { message_id, body, is_text } = content;
    let fields: [&[u8]; 4] = [b"switchboard commitment", message_id, body, &[u8::from(*is_text)]];
    authenticate(key, &fields).finalize().into_bytes().into()
}

/// The key that encrypts a message with this file.
#[must_use]
pub fn derive_content_key(file: &ReportedFile) -> [u8; KEY_BYTES] {
    let ReportedFile { name, media_type, bytes, thumbnail, sha256, seed } = file;
    let name = name.as_bytes();
    let media_type = media_type.as_bytes();
    let bytes = bytes.to_le_bytes();
    let fields = [&b"switchboard file"[..], name, media_type, &bytes, thumbnail, sha256];
    authenticate(seed, &fields).finalize().into_bytes().into()
}

/// The key of the commitment. It is a hash, so it does not disclose `content_key`.
#[must_use]
pub fn derive_franking_key(content_key: &[u8; KEY_BYTES]) -> [u8; KEY_BYTES] {
    Sha256::new_with_prefix(b"switchboard franking 1").chain_update(content_key).finalize().into()
}

/// Adds a commitment to an encoded envelope, as its last field.
pub fn append_commitment(envelope: &mut Vec<u8>, commitment: &[u8; KEY_BYTES]) {
    envelope.extend(COMMITMENT_FIELD);
    envelope.extend(commitment);
}

/// Finds the commitment in the body of a message. A recipient must use this function too, so that
/// it checks the same bytes that the store has tagged.
#[must_use]
pub fn commitment_of(body: &[u8]) -> Option<&[u8; KEY_BYTES]> {
    let (rest, commitment) = body.strip_prefix(ENVELOPE_MAGIC)?.split_last_chunk()?;
    rest.ends_with(&COMMITMENT_FIELD).then_some(commitment)
}

/// What the store attests with a tag.
#[derive(Clone, Copy, Debug)]
pub struct FrankedDelivery<'a> {
    /// From the envelope.
    pub commitment: &'a [u8; KEY_BYTES],
    /// The sending user.
    pub sender: &'a [u8],
    /// The receiving user.
    pub recipient: &'a [u8],
    /// When the message was stored, Unix milliseconds.
    pub enqueued_at_ms: u64,
}

impl FrankedDelivery<'_> {
    /// Computes the tag with the secret of the recipient's shard.
    #[must_use]
    pub fn tag(&self, secret: &[u8]) -> [u8; TAG_BYTES] {
        let digest = self.authenticate(secret).finalize().into_bytes();
        std::array::from_fn(|index| digest[index])
    }

    /// Compares in constant time.
    #[must_use]
    pub fn has_tag(&self, secret: &[u8], tag: &[u8]) -> bool {
        tag.len() == TAG_BYTES && self.authenticate(secret).verify_truncated_left(tag).is_ok()
    }

    fn authenticate(&self, secret: &[u8]) -> Hmac<Sha256> {
        let Self { commitment, sender, recipient, enqueued_at_ms } = *self;
        let time = enqueued_at_ms.to_le_bytes();
        authenticate(secret, &[b"switchboard tag", commitment, sender, recipient, &time])
    }
}

/// Each field follows its length, so that no byte can move from one field into the next.
fn authenticate(key: &[u8], fields: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts keys of any length");
    for field in fields {
        mac.update(&(field.len() as u64).to_le_bytes());
        mac.update(field);
    }
    mac
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_envelope_has_a_commitment() {
        for (start, is_found) in [(&b"\xffSBE\x01"[..], true), (b"hello", false)] {
            let mut body = start.to_vec();
            assert_eq!(commitment_of(&body), None);
            append_commitment(&mut body, &[7; KEY_BYTES]);
            assert_eq!(commitment_of(&body), is_found.then_some(&[7; KEY_BYTES]));
        }
    }

    #[test]
    fn the_key_of_a_file_keeps_its_bytes() {
        let file = ReportedFile {
            name: "a.png".into(),
            media_type: "image/png".into(),
            bytes: 5,
            thumbnail: "small".into(),
            sha256: vec![2; 32].into(),
            seed: vec![1; 32].into(),
        };
        let key = derive_franking_key(&derive_content_key(&file));
        assert_eq!(key[..8], 0x5a72_d5e9_548e_c60c_u64.to_be_bytes());
    }

    #[test]
    fn a_tag_fits_only_its_own_delivery() {
        let real = FrankedDelivery {
            commitment: &[1; KEY_BYTES],
            sender: b"ann",
            recipient: b"abel",
            enqueued_at_ms: 5,
        };
        let tag = real.tag(b"secret");
        assert!(real.has_tag(b"secret", &tag));
        assert!(!real.has_tag(b"another", &tag) && !real.has_tag(b"secret", &tag[..1]));
        for forged in [
            FrankedDelivery { commitment: &[2; KEY_BYTES], ..real },
            FrankedDelivery { sender: b"anna", recipient: b"bel", ..real },
            FrankedDelivery { sender: b"abel", recipient: b"ann", ..real },
            FrankedDelivery { enqueued_at_ms: 6, ..real },
        ] {
            assert!(!forged.has_tag(b"secret", &tag), "{forged:?}");
        }
    }
}
