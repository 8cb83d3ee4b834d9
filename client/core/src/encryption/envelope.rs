//! The format of an encrypted message.
//!
//! The content is encrypted once, with a random key. The envelope also contains this key, encrypted
//! once for each device that may read the message. `docs/file-format.md` has a table of the bytes.

use chacha20poly1305::{
    ChaCha20Poly1305, Nonce,
    aead::{Aead, KeyInit, Payload},
};
use prost::Message as _;
use sha2::{Digest, Sha256};
use switchboard_api::franking::{commit, commitment_of, derive_content_key, derive_franking_key};
use vodozemac::olm::OlmMessage;

use super::{
    content::{Content, FrankingKey},
    error::OpenError,
    extension::Extension,
    padding::{pad, unpad},
};
use crate::limits::MESSAGE_BYTES_MAX;

/// The first bytes of every envelope. No text in UTF-8 contains the byte 0xFF. No protobuf message
/// begins with it, because it would be a field of wire type 7, which does not exist.
const MAGIC: [u8; 4] = *b"\xffSBE";

/// The version that this release writes, in the byte after [`MAGIC`].
const VERSION: u8 = 1;

const KEY_BYTES: usize = 32;
const DIGEST_BYTES: usize = 32;

/// An encrypted message, without [`MAGIC`] and the version.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Envelope {
    /// The padded content, encrypted with the content key.
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    /// The content key, for each device.
    #[prost(message, repeated, tag = "2")]
    pub(crate) keys: Vec<WrappedKey>,
    /// Marks a request or a repeated message. If it cannot be read, it leaves no gap.
    #[prost(bool, tag = "3")]
    pub(crate) is_for_one_device: bool,
    /// To a text or data. It must be the last field. Release 0.2 has none.
    #[prost(bytes = "vec", tag = "15")]
    commitment: Vec<u8>,
}

/// A further field of the content of a message with a file.
#[derive(Clone, PartialEq, prost::Message)]
struct FileSeed {
    #[prost(bytes = "vec", tag = "30")]
    seed: Vec<u8>,
}

/// The secrets that open the commitment of an envelope.
pub(crate) struct CommitmentKeys {
    pub(crate) franking_key: FrankingKey,
    /// Empty unless the commitment also proves a file.
    pub(crate) file_seed: Vec<u8>,
}

/// The keys are there if the envelope has a commitment.
pub(crate) type OpenedContent = (Content, Extension, Option<CommitmentKeys>);

/// The content key, encrypted for one device with that device's encryption session.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WrappedKey {
    /// Whether the device belongs to the sender's user and not to the recipient.
    #[prost(bool, tag = "1")]
    is_own: bool,
    #[prost(uint32, tag = "2")]
    device: u32,
    /// Whether the Olm message starts a session.
    #[prost(bool, tag = "3")]
    is_first: bool,
    #[prost(bytes = "vec", tag = "4")]
    olm_message: Vec<u8>,
}

/// The secret that each device gets through its session.
///
/// The digest binds the key to one ciphertext. Without it, a device that knows the key could
/// encrypt a different `Content` and present it to the other devices as the sender's.
pub(crate) struct ContentKey {
    key: [u8; KEY_BYTES],
    ciphertext_digest: [u8; DIGEST_BYTES],
}

impl Envelope {
    /// Encrypts a `Content`. The caller must add the wrapped keys to the envelope.
    pub(crate) fn seal(
        header: &MessageHeader<'_>,
        content: &Content,
        extension: &Extension,
    ) -> (Self, ContentKey) {
        // A new secret key of Curve25519 consists of 32 random bytes, which serve as the content
        // key.
        let mut key = *vodozemac::Curve25519SecretKey::new().to_bytes();
        let mut plain = content.encode();
        plain.extend(extension.encode_to_vec());
        if let Some(file) = content.to_reported_file(&key) {
            plain.extend(FileSeed { seed: key.to_vec() }.encode_to_vec());
            key = derive_content_key(&file);
        }
        let padded = pad(plain);
        let associated = encode_associated_data(header);
        let payload = Payload { msg: &padded, aad: &associated };
        let ciphertext = ChaCha20Poly1305::new(&key.into())
            .encrypt(&nonce(), payload)
            .expect("a content is far shorter than the 256 GiB that the cipher can encrypt");
        let ciphertext_digest = Sha256::digest(&ciphertext).into();
        let key = ContentKey { key, ciphertext_digest };
        let reportable = content.to_reportable(header.message_id);
        let commitment = reportable
            .map_or_else(Vec::new, |it| commit(&derive_franking_key(&key.key), &it).to_vec());
        (Self { ciphertext, keys: Vec::new(), is_for_one_device: false, commitment }, key)
    }

    /// Encodes the envelope as a message body.
    pub(crate) fn to_body(&self) -> Vec<u8> {
        [&MAGIC[..], &[VERSION], &self.encode_to_vec()].concat()
    }

    pub(crate) fn parse(body: &[u8]) -> Result<Self, OpenError> {
        let rest = body.strip_prefix(&MAGIC).ok_or(OpenError::NotAnEnvelope)?;
        // The store must have tagged the same bytes. An envelope without the field may end like
        // one.
        let is_tagged = |it: &Self| {
            it.commitment.is_empty() || commitment_of(body).is_some_and(|end| it.commitment == end)
        };
        match rest.split_first() {
            Some((&VERSION, message)) => {
                Self::decode(message).ok().filter(is_tagged).ok_or(OpenError::Forged)
            }
            Some((&version, _)) => Err(OpenError::Version { version }),
            None => Err(OpenError::Forged),
        }
    }

    /// Returns the wrapped content key for `device`. `is_own` says whether the device belongs to
    /// the sender's user.
    pub(crate) fn key_for(&self, is_own: bool, device: u16) -> Option<&WrappedKey> {
        self.keys.iter().find(|key| key.is_own == is_own && key.device == u32::from(device))
    }

    /// Decrypts the content.
    pub(crate) fn open(
        &self,
        header: &MessageHeader<'_>,
        key: &ContentKey,
    ) -> Result<OpenedContent, OpenError> {
        if Sha256::digest(&self.ciphertext)[..] != key.ciphertext_digest {
            return Err(OpenError::Forged);
        }
        let payload = Payload { msg: &self.ciphertext, aad: &encode_associated_data(header) };
        let padded = ChaCha20Poly1305::new(&key.key.into()).decrypt(&nonce(), payload);
        let plain = unpad(padded.map_err(|_| OpenError::Forged)?).ok_or(OpenError::Content)?;
        let (content, extension) = Content::decode(&plain)
            .zip(Extension::decode(&plain[..]).ok())
            .ok_or(OpenError::Content)?;
        if self.commitment.is_empty() {
            return Ok((content, extension, None));
        }
        let franking_key = derive_franking_key(&key.key);
        // A longer message might not fit into a report.
        let is_provable = content.to_reportable(header.message_id).is_some_and(|it| {
            it.body.len() <= MESSAGE_BYTES_MAX && self.commitment == commit(&franking_key, &it)
        });
        if !is_provable {
            return Err(OpenError::Forged);
        }
        let seed = FileSeed::decode(&plain[..]).unwrap_or_default().seed;
        let is_bound = seed.len() == KEY_BYTES
            && content.to_reported_file(&seed).is_some_and(|it| derive_content_key(&it) == key.key);
        let file_seed = if is_bound { seed } else { Vec::new() };
        Ok((content, extension, Some(CommitmentKeys { franking_key, file_seed })))
    }
}

impl WrappedKey {
    pub(crate) fn new(is_own: bool, device: u16, message: &OlmMessage) -> Self {
        let (kind, olm_message) = message.to_parts();
        let is_first = kind == OLM_PRE_KEY;
        Self { is_own, device: device.into(), is_first, olm_message }
    }

    pub(crate) fn parse_olm_message(&self) -> Result<OlmMessage, OpenError> {
        let kind = if self.is_first { OLM_PRE_KEY } else { OLM_NORMAL };
        OlmMessage::from_parts(kind, &self.olm_message).map_err(|_| OpenError::Forged)
    }
}

/// Whether a body is an encrypted message, of this release or of a newer one.
#[must_use]
pub fn is_envelope(body: &[u8]) -> bool {
    body.starts_with(&MAGIC)
}

pub(crate) fn is_for_one_device(body: &[u8]) -> bool {
    Envelope::parse(body).is_ok_and(|envelope| envelope.is_for_one_device)
}

/// Whether only a newer release can parse an envelope.
pub(crate) fn has_unknown_version(body: &[u8]) -> bool {
    matches!(Envelope::parse(body), Err(OpenError::Version { .. }))
}

/// The numbers that vodozemac gives the two kinds of Olm messages.
const OLM_PRE_KEY: usize = 0;
const OLM_NORMAL: usize = 1;

impl ContentKey {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        [self.key, self.ciphertext_digest].concat()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (key, digest) = bytes.split_first_chunk()?;
        Some(Self { key: *key, ciphertext_digest: digest.try_into().ok()? })
    }
}

/// Each key encrypts only one `Content`, so the nonce can be constant.
fn nonce() -> Nonce {
    Nonce::default()
}

/// Encodes the header, to which the ciphertext is bound. Only the last part has a variable length,
/// so different headers never have the same encoding.
fn encode_associated_data(header: &MessageHeader<'_>) -> Vec<u8> {
    let MessageHeader { message_id, from_user, from_device } = header;
    let mut bytes = Vec::with_capacity(64 + from_user.len());
    bytes.extend_from_slice(b"switchboard envelope 1");
    bytes.extend_from_slice(message_id);
    bytes.extend_from_slice(&from_device.to_le_bytes());
    bytes.extend_from_slice(from_user);
    bytes
}

/// The parts of a message that the server knows. An envelope can be decrypted only with the header
/// that it was encrypted with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageHeader<'a> {
    /// The id of the message.
    pub message_id: [u8; 16],
    /// The sending user.
    pub from_user: &'a [u8],
    /// The sending device.
    pub from_device: u16,
}

#[cfg(test)]
mod tests {
    use switchboard_api::franking::append_commitment;

    use super::*;
    use crate::{ContentKind, encryption::content::DetailedText};

    const HEADER: MessageHeader<'_> =
        MessageHeader { message_id: [1; 16], from_user: b"alice", from_device: 1 };

    fn seal(length: usize) -> (Envelope, ContentKey) {
        let content = Content::new("bob", 1, ContentKind::Data(vec![7; length]));
        Envelope::seal(&HEADER, &content, &Extension::default())
    }

    fn has_proof(body: &[u8], key: &ContentKey) -> Result<bool, OpenError> {
        Ok(Envelope::parse(body)?.open(&HEADER, key)?.2.is_some())
    }

    #[test]
    fn a_commitment_that_no_report_could_open_is_forged() {
        let (envelope, key) = seal(MESSAGE_BYTES_MAX);
        assert_eq!(has_proof(&envelope.to_body(), &key), Ok(true));
        let hidden_from_store = [&envelope.to_body()[..], b"\x18\x00"].concat();
        assert_eq!(has_proof(&hidden_from_store, &key), Err(OpenError::Forged));
        let wrong = Envelope { commitment: seal(5).0.commitment, ..envelope };
        assert_eq!(has_proof(&wrong.to_body(), &key), Err(OpenError::Forged));
        let (too_long, key) = seal(MESSAGE_BYTES_MAX + 1);
        assert_eq!(has_proof(&too_long.to_body(), &key), Err(OpenError::Forged));
    }

    #[test]
    fn the_key_of_a_message_with_a_digest_derives_from_its_file() {
        for digest in [&b"\x42\x01d"[..], b""] {
            let details = [&[0, 0x1a, 3 + digest.len() as u8], &b"\x0a\x01n"[..], digest].concat();
            let data = DetailedText { text: "look", details: &details }.pack();
            let content = Content::new("bob", 1, ContentKind::Data(data));
            let (envelope, key) = Envelope::seal(&HEADER, &content, &Extension::default());
            let (opened, _, keys) = envelope.open(&HEADER, &key).unwrap();
            let file = opened.to_reported_file(&keys.unwrap().file_seed);
            let derived = file.map(|it| derive_content_key(&it));
            assert_eq!((opened, derived), (content, (!digest.is_empty()).then_some(key.key)));
        }
    }

    #[test]
    fn an_envelope_of_release_0_2_may_end_like_a_commitment() {
        let (envelope, key) = seal(5);
        let mut wrapped = WrappedKey::default();
        append_commitment(&mut wrapped.olm_message, &[9; 32]);
        let body = Envelope { keys: vec![wrapped], commitment: Vec::new(), ..envelope }.to_body();
        assert!(commitment_of(&body).is_some());
        assert_eq!(has_proof(&body, &key), Ok(false));
    }
}
