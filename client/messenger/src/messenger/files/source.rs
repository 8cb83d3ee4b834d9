//! The content of a file that is sent. It is hashed before its upload, and each chunk is checked
//! again when it is read.

use std::{
    fs::{File, Metadata},
    io::{self, Read, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use sha2::{Digest as _, Sha256};
use switchboard_api::files::{CHUNK_BYTES, FILE_BYTES_MAX, count_chunks};
use switchboard_core::{
    Attachment, ContentError,
    picture::{SIGNATURE_BYTES, is_picture, remove_metadata},
};
use tokio::task::spawn_blocking;

use crate::error::ConversationError;

enum SourceContent {
    Path(PathBuf),
    Memory(Vec<u8>),
}

pub(crate) struct FileSource {
    content: SourceContent,
    pub(crate) bytes: u64,
    /// SHA-256 of the content.
    pub(crate) digest: [u8; 32],
    chunk_digests: Vec<[u8; 32]>,
}

fn read_up_to(reader: impl Read, bytes: u64) -> io::Result<Vec<u8>> {
    let mut data = Vec::with_capacity(bytes as usize);
    reader.take(bytes).read_to_end(&mut data)?;
    Ok(data)
}

impl FileSource {
    /// Refuses what is too large, or no regular file.
    pub(crate) fn check_path(path: &Path) -> Result<Metadata, ConversationError> {
        let metadata = std::fs::metadata(path)?;
        if !metadata.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file").into());
        }
        if metadata.len() > FILE_BYTES_MAX {
            return Err(ContentError::FileTooLarge.into());
        }
        Ok(metadata)
    }

    /// A picture loses its metadata, unless `as_file` is set. `file` has the name and the type. This
    /// function blocks.
    pub(crate) fn open(
        path: &Path,
        file: &Attachment,
        as_file: bool,
    ) -> Result<Self, ConversationError> {
        let bytes = Self::check_path(path)?.len();
        let mut opened = File::open(path)?;
        let start = read_up_to(&opened, SIGNATURE_BYTES as u64)?;
        opened.rewind()?;
        if !as_file && is_picture(&file.name, &file.media_type, &start, bytes)? {
            return Self::from_bytes(read_up_to(opened, bytes)?, file, as_file);
        }
        let (digest, chunk_digests) = hash_content(opened, bytes)?;
        Ok(Self { content: SourceContent::Path(path.to_owned()), bytes, digest, chunk_digests })
    }

    /// Like [`Self::open`], for content in memory.
    pub(crate) fn from_bytes(
        mut content: Vec<u8>,
        file: &Attachment,
        as_file: bool,
    ) -> Result<Self, ConversationError> {
        if !as_file && is_picture(&file.name, &file.media_type, &content, content.len() as u64)? {
            content = remove_metadata(content)?;
        }
        let bytes = content.len() as u64;
        let (digest, chunk_digests) = hash_content(&content[..], bytes)?;
        Ok(Self { content: SourceContent::Memory(content), bytes, digest, chunk_digests })
    }

    /// Finds an unfinished upload of this content, also one that release 0.3 has begun.
    pub(crate) fn resume_digest(&self) -> [u8; 32] {
        Sha256::digest(self.chunk_digests.as_flattened()).into()
    }

    /// Refuses a chunk that has changed. It must never be encrypted, because an earlier attempt may
    /// have used its nonce.
    pub(super) async fn read_chunk(&self, index: u32) -> Result<Vec<u8>, ConversationError> {
        let start = u64::from(index) * CHUNK_BYTES as u64;
        let length = (self.bytes - start).min(CHUNK_BYTES as u64);
        let path = match &self.content {
            SourceContent::Memory(content) => {
                return Ok(content[start as usize..][..length as usize].to_vec());
            }
            SourceContent::Path(path) => path.clone(),
        };
        let read = spawn_blocking(move || {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(start))?;
            read_up_to(file, length)
        });
        let chunk = read.await.map_err(io::Error::from)??;
        let is_same = Sha256::digest(&chunk)[..] == self.chunk_digests[index as usize];
        is_same.then_some(chunk).ok_or(ConversationError::FileChanged)
    }
}

/// Returns the digest of `bytes` bytes, and that of each chunk.
fn hash_content(
    content: impl Read,
    bytes: u64,
) -> Result<([u8; 32], Vec<[u8; 32]>), ConversationError> {
    let (mut content, mut whole, mut chunks) = (content.take(bytes), Sha256::new(), Vec::new());
    for _ in 0..count_chunks(bytes) {
        let chunk = read_up_to(&mut content, CHUNK_BYTES as u64)?;
        whole.update(&chunk);
        chunks.push(Sha256::digest(&chunk).into());
    }
    match content.limit() {
        0 => Ok((whole.finalize().into(), chunks)),
        _ => Err(ConversationError::FileChanged),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_chunk_that_has_changed_since_the_hash_is_not_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, vec![1; CHUNK_BYTES + 2]).unwrap();
        let source = FileSource::open(file.path(), &Attachment::default(), false).unwrap();
        for end in [&[1, 2][..], &[1]] {
            std::fs::write(&file, [&[1; CHUNK_BYTES][..], end].concat()).unwrap();
            assert_eq!(source.read_chunk(0).await.unwrap().len(), CHUNK_BYTES);
            assert!(matches!(source.read_chunk(1).await, Err(ConversationError::FileChanged)));
        }
    }
}
