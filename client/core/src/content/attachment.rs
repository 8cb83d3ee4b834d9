//! Attachments, and the encryption of their chunks. A message names its file, and has its key. The
//! chunks travel separately: a platform reads and writes the file, and passes the requests for
//! chunks to the protocol.
//!
//! Each file has a key of its own. The nonce is the index of the chunk and the size of the file, so
//! a chunk is valid only in its place, and a file cannot be cut short.

use chacha20poly1305::{ChaCha20Poly1305, KeyInit as _, Nonce, aead::Aead as _};
use switchboard_api::{
    device::v1::{
        FileRequest, file_request::Operation, file_response::Outcome, key_request::Request,
        key_response::Response,
    },
    files::{CHUNK_BYTES, FILE_BYTES_MAX, sealed_bytes},
};
use thiserror::Error;

use super::{ContentError, picture::remove_metadata};
use crate::{
    limits::{NAME_BYTES_MAX, THUMBNAIL_BYTES_MAX},
    text_ids::{format_hex, parse_hex},
};

/// Leaves room for a suffix that makes a name unique.
const SAFE_NAME_BYTES_MAX: usize = 200;
/// The end of a long name that can be its extension.
const EXTENSION_BYTES_MAX: usize = 32;

/// A file that belongs to a message. The sender chooses all fields.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Attachment {
    /// The name, without a path.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Such as `image/png`. Do not open a file as HTML or SVG because it says so.
    #[prost(string, tag = "2")]
    pub media_type: String,
    /// The size.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// A small picture; empty if there is none.
    #[prost(bytes = "vec", tag = "4")]
    pub thumbnail: Vec<u8>,
    /// In pixels; 0 if unknown.
    #[prost(uint32, tag = "5")]
    pub width: u32,
    /// Like `width`.
    #[prost(uint32, tag = "6")]
    pub height: u32,
    /// Secret. The key (32 bytes), the id (16 bytes) and the owner.
    #[prost(bytes = "vec", tag = "7")]
    pub reference: Vec<u8>,
    /// SHA-256 of the content, which a download checks. Empty if release 0.3 has sent the file.
    #[prost(bytes = "vec", tag = "8")]
    pub digest: Vec<u8>,
    // A report reads these fields as a `ReportedFile`, which also has tag 15.
}

/// Separators of any system, and characters that hide or reorder a part of a name.
fn is_unsafe(character: char) -> bool {
    matches!(character, '\0'..' ' | '\x7f'..='\u{9f}' | '/' | '\\' | ':' | '*' | '?' | '"' | '<' | '>' | '|')
        || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Windows opens a device for these names, with any extension.
fn is_device_name(name: &str) -> bool {
    let stem = name.as_bytes().split(|it| b". ".contains(it)).next().unwrap_or_default();
    let (start, rest) = stem.split_at(stem.len().min(3));
    let names: &[&[u8; 3]] = match rest {
        [] => &[b"con", b"prn", b"aux", b"nul"],
        [b'0'..=b'9'] => &[b"com", b"lpt"],
        _ => &[],
    };
    names.iter().any(|it| it.eq_ignore_ascii_case(start))
}

/// Keeps the beginning and the extension. The mark between them keeps the cut from forming another
/// extension.
fn shorten_name(name: &str) -> String {
    if name.len() <= SAFE_NAME_BYTES_MAX {
        return name.to_owned();
    }
    let dot = name.rfind('.').filter(|at| name.len() - at <= EXTENSION_BYTES_MAX);
    let stem = &name[..dot.unwrap_or(name.len())];
    let extension = &name[stem.strip_suffix(".tar").unwrap_or(stem).len()..];
    let kept = name.floor_char_boundary(SAFE_NAME_BYTES_MAX - "…".len() - extension.len());
    [&name[..kept], "…", extension].concat()
}

impl Attachment {
    /// Checks an attachment that this user wants to send, and makes it fit to leave.
    pub(crate) fn prepare(mut self) -> Result<Self, ContentError> {
        if self.name.is_empty() || self.name.bytes().any(|it| b"/\\\0".contains(&it)) {
            return Err(ContentError::InvalidFileName);
        }
        self.check_bounds()?;
        self.thumbnail = remove_metadata(self.thumbnail)?;
        self.sanitize().ok_or(ContentError::FileTooLarge)
    }

    fn check_bounds(&self) -> Result<(), ContentError> {
        if !(1..=NAME_BYTES_MAX).contains(&self.media_type.len()) {
            Err(ContentError::InvalidKind)
        } else if self.bytes > FILE_BYTES_MAX || self.thumbnail.len() > THUMBNAIL_BYTES_MAX {
            Err(ContentError::FileTooLarge)
        } else {
            Ok(())
        }
    }

    /// Makes the name harmless. `None` if the attachment breaks a bound.
    pub(crate) fn sanitize(mut self) -> Option<Self> {
        let mut name = String::new();
        for (at, character) in self.name.char_indices() {
            let is_at_edge = name.is_empty() || at + 1 == self.name.len();
            let is_replaced =
                is_unsafe(character) || (is_at_edge && matches!(character, '.' | ' ' | '-'));
            name.push(if is_replaced { '_' } else { character });
        }
        if name.is_empty() || is_device_name(&name) {
            name.insert(0, '_');
        }
        self.name = shorten_name(&name);
        self.check_bounds().ok().map(|()| self)
    }

    /// The reference and the digest as one text, which is the `reference` of other languages.
    #[doc(hidden)]
    #[must_use]
    pub fn format_reference(&self) -> String {
        let separator = if self.digest.is_empty() { "" } else { "." };
        format_hex(&self.reference) + separator + &format_hex(&self.digest)
    }

    /// The opposite of [`Self::format_reference`].
    #[doc(hidden)]
    pub fn parse_reference(&mut self, text: &str) {
        let (reference, digest) = text.split_once('.').unwrap_or((text, ""));
        [self.reference, self.digest] =
            [reference, digest].map(|it| parse_hex(it).unwrap_or_default());
    }

    /// The text of a message without a caption.
    #[must_use]
    pub fn fallback_text(&self) -> String {
        format!("(file: {})", self.name)
    }
}

/// Why a file was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the texts describe them")]
pub enum FileError {
    #[error("the file or a part of it is not at the server: it has expired or was deleted")]
    NotFound,
    #[error("the file is damaged: chunk {chunk} is not authentic")]
    Damaged { chunk: u32 },
    #[error(
        "the quota for attachments is used up: delete some for everyone, or wait until they expire"
    )]
    QuotaExceeded,
    #[error("the disk of the server is full: try again later")]
    StorageFull,
    #[error("the server has refused the file: {reason}")]
    Refused { reason: String },
    #[error("the file is damaged: it is not the one that its message describes")]
    WrongDigest,
}

// The methods are inlined, so that a crate which is optimized in debug builds has a fast cipher.
#[doc(hidden)]
impl Attachment {
    #[must_use]
    pub fn chunk_bytes(&self, index: u32) -> usize {
        self.bytes.saturating_sub(u64::from(index) * CHUNK_BYTES as u64).min(CHUNK_BYTES as u64)
            as usize
    }

    #[inline]
    fn cipher(&self, index: u32) -> (ChaCha20Poly1305, Nonce) {
        let mut nonce = [0; 12];
        nonce[..4].copy_from_slice(&index.to_le_bytes());
        nonce[4..].copy_from_slice(&self.bytes.to_le_bytes());
        // A short reference has no id either, so the gateway refuses it.
        let key: [u8; 32] = self.reference.first_chunk().copied().unwrap_or_default();
        (ChaCha20Poly1305::new(&key.into()), nonce.into())
    }

    /// `chunk` is the content for a write.
    #[inline]
    #[must_use]
    pub fn request(&self, operation: Operation, index: u32, chunk: &[u8]) -> Request {
        let (id, owner) =
            self.reference.get(32..).and_then(|it| it.split_at_checked(16)).unwrap_or_default();
        let mut request = FileRequest {
            operation: operation.into(),
            id: id.to_vec().into(),
            owner: owner.to_vec().into(),
            index,
            bytes: sealed_bytes(self.bytes),
            ..<_>::default()
        };
        if operation == Operation::Write {
            let (cipher, nonce) = self.cipher(index);
            request.data = cipher.encrypt(&nonce, chunk).expect("a chunk is short").into();
        }
        Request::File(request)
    }

    /// A write that is not durable when it is answered: see `FileRequest.may_hold`.
    #[inline]
    #[must_use]
    pub fn holdable_write(&self, index: u32, chunk: &[u8]) -> Request {
        let mut request = self.request(Operation::Write, index, chunk);
        if let Request::File(write) = &mut request {
            write.may_hold = true;
        }
        request
    }

    /// `sha256` is that of the whole download. The sender has the key, so authentic chunks alone do
    /// not show that all recipients get the same file.
    pub fn check_digest(&self, sha256: &[u8]) -> Result<(), FileError> {
        (self.digest.is_empty() || self.digest == sha256)
            .then_some(())
            .ok_or(FileError::WrongDigest)
    }

    /// Returns the content of a chunk that was read, or else the data of the response.
    #[inline]
    pub fn read_response(
        &self,
        operation: Operation,
        index: u32,
        response: Result<Response, String>,
    ) -> Result<Vec<u8>, FileError> {
        let Ok(Response::File(response)) = response else {
            return Err(FileError::Refused { reason: response.err().unwrap_or_default() });
        };
        match Outcome::try_from(response.outcome) {
            Ok(Outcome::Done) if operation == Operation::Read => {
                let (cipher, nonce) = self.cipher(index);
                let chunk = cipher.decrypt(&nonce, &response.data[..]).ok();
                chunk
                    .filter(|it| it.len() == self.chunk_bytes(index))
                    .ok_or(FileError::Damaged { chunk: index })
            }
            Ok(Outcome::Done) => Ok(response.data.to_vec()),
            Ok(Outcome::NotFound) => Err(FileError::NotFound),
            Ok(Outcome::QuotaExceeded) => Err(FileError::QuotaExceeded),
            Ok(Outcome::StorageFull) => Err(FileError::StorageFull),
            Ok(Outcome::Conflict) | Err(_) => {
                Err(FileError::Refused { reason: "unknown outcome".to_owned() })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_received_name_stays_in_its_directory_and_shows_its_extension() {
        for (name, safe) in [
            ("../../.ssh/config", "_._.._.ssh_config"),
            ("C:\\boot.ini", "C__boot.ini"),
            ("..", "__"),
            ("", "_"),
            (".profile", "_profile"),
            ("photo\u{202e}gpj.exe", "photo_gpj.exe"),
            ("run.exe ", "run.exe_"),
            ("a\nb\x1b", "a_b_"),
            ("NUL.txt", "_NUL.txt"),
            ("résumé 2.pdf", "résumé 2.pdf"),
        ] {
            let file = Attachment { name: name.into(), media_type: "a/b".into(), ..<_>::default() };
            assert_eq!(file.sanitize().unwrap().name, safe);
        }
    }

    #[test]
    fn a_long_name_in_any_script_keeps_its_beginning_and_its_extension() {
        for letter in ["n", "я", "報", "😀"] {
            for (end, kept) in
                [(".pdf", ".pdf"), (".tar.gz", ".tar.gz"), (".документ", ".документ")]
                    .into_iter()
                    .chain([("", ""), (".exe, and then far too much for an extension", "")])
            {
                let name = format!("2026 {}{end}", letter.repeat(300));
                let file = Attachment { name, media_type: "a/b".into(), ..<_>::default() };
                let sent = file.clone().prepare().unwrap();
                assert!(sent.name.starts_with(&format!("2026 {}", letter.repeat(40))));
                assert!(sent.name.ends_with(&format!("{letter}…{kept}")), "{}", sent.name);
                assert!(sent.name.len() <= SAFE_NAME_BYTES_MAX);
                assert_eq!(
                    [file.sanitize(), sent.clone().sanitize()],
                    [Some(sent.clone()), Some(sent)]
                );
            }
        }
    }
}
