//! Encrypts the chunks of an attachment. A platform reads and writes the file, and passes these
//! requests to the protocol.
//!
//! Each file has a key of its own. The nonce is the index of the chunk and the size of the file, so
//! a chunk is valid only in its place, and a file cannot be cut short.

use chacha20poly1305::{ChaCha20Poly1305, KeyInit as _, Nonce, aead::Aead as _};
use switchboard_api::{
    device::v1::{
        FileRequest, file_request::Operation, file_response::Outcome, key_request::Request,
        key_response::Response,
    },
    files::{CHUNK_BYTES, sealed_bytes},
};
use thiserror::Error;

use super::Attachment;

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
