//! The content of a file that is sent. It is hashed before its upload, and each chunk is checked
//! again when it is read.

use std::{
    fs::{File, Metadata},
    io::{self, Cursor, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use sha2::{Digest as _, Sha256};
use switchboard_api::files::{CHUNK_BYTES, FILE_BYTES_MAX, count_chunks};
use switchboard_core::{
    Attachment, ContentError,
    picture::{MediaKind, SIGNATURE_BYTES, VideoCleaner, classify, remove_metadata},
};
use tokio::task::spawn_blocking;

use crate::error::ConversationError;

enum SourceContent {
    Path(PathBuf, VideoCleaner),
    Memory(Vec<u8>),
    Server(Attachment),
}

#[derive(Debug, PartialEq)]
pub(super) enum SourceChunk<'a> {
    Bytes(Vec<u8>),
    /// The chunk has to be downloaded from this file.
    Of(&'a Attachment),
}

pub(crate) struct FileSource {
    content: SourceContent,
    pub(crate) bytes: u64,
    /// SHA-256 of the content. Empty for a forwarded file of release 0.3.
    pub(crate) digest: Vec<u8>,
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

    /// Fails like [`Self::open`] if the metadata cannot be removed, but hashes nothing. Blocks.
    pub(crate) fn check_cleaning(
        path: &Path,
        file: &Attachment,
    ) -> Result<MediaKind, ConversationError> {
        let bytes = Self::check_path(path)?.len();
        let mut opened = File::open(path)?;
        let (kind, _) = inspect(&mut opened, bytes, file, false)?;
        if kind == MediaKind::Picture {
            remove_metadata(read_up_to(opened, bytes)?)?;
        }
        Ok(kind)
    }

    /// A picture or a video loses its metadata, unless `as_file` is set. `file` has the name and
    /// the type. This function blocks.
    pub(crate) fn open(
        path: &Path,
        file: &Attachment,
        as_file: bool,
    ) -> Result<Self, ConversationError> {
        let bytes = Self::check_path(path)?.len();
        let mut opened = File::open(path)?;
        let (kind, cleaner) = inspect(&mut opened, bytes, file, as_file)?;
        if kind == MediaKind::Picture {
            return Self::from_bytes(read_up_to(opened, bytes)?, file, as_file);
        }
        let (digest, chunk_digests) = hash_content(opened, bytes, &cleaner)?;
        let content = SourceContent::Path(path.to_owned(), cleaner);
        Ok(Self { content, bytes, digest, chunk_digests })
    }

    /// Like [`Self::open`], for content in memory.
    pub(crate) fn from_bytes(
        mut content: Vec<u8>,
        file: &Attachment,
        as_file: bool,
    ) -> Result<Self, ConversationError> {
        let (kind, cleaner) =
            inspect(&mut Cursor::new(&content), content.len() as u64, file, as_file)?;
        if kind == MediaKind::Picture {
            content = remove_metadata(content)?;
        }
        cleaner.clean(0, &mut content);
        let bytes = content.len() as u64;
        let (digest, chunk_digests) = hash_content(&content[..], bytes, &VideoCleaner::default())?;
        Ok(Self { content: SourceContent::Memory(content), bytes, digest, chunk_digests })
    }

    /// A file that is forwarded from the server. Its recipient checks the digest of the original.
    pub(crate) fn from_attachment(original: &Attachment) -> Self {
        Self {
            content: SourceContent::Server(original.clone()),
            bytes: original.bytes,
            digest: original.digest.clone(),
            chunk_digests: Vec::new(),
        }
    }

    /// Finds an unfinished upload of this content, also one that release 0.3 has begun.
    pub(crate) fn resume_digest(&self) -> [u8; 32] {
        match &self.content {
            SourceContent::Server(original) => Sha256::digest(&original.reference).into(),
            _ => Sha256::digest(self.chunk_digests.as_flattened()).into(),
        }
    }

    /// Refuses a chunk that has changed. It must never be encrypted, because an earlier attempt may
    /// have used its nonce.
    pub(super) async fn read_chunk(
        &self,
        index: u32,
    ) -> Result<SourceChunk<'_>, ConversationError> {
        let start = u64::from(index) * CHUNK_BYTES as u64;
        let length = (self.bytes - start).min(CHUNK_BYTES as u64);
        let (path, cleaner) = match &self.content {
            SourceContent::Server(original) => return Ok(SourceChunk::Of(original)),
            SourceContent::Memory(content) => {
                return Ok(SourceChunk::Bytes(
                    content[start as usize..][..length as usize].to_vec(),
                ));
            }
            SourceContent::Path(path, cleaner) => (path.clone(), cleaner),
        };
        let read = spawn_blocking(move || {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(start))?;
            read_up_to(file, length)
        });
        let mut chunk = read.await.map_err(io::Error::from)??;
        cleaner.clean(start as usize, &mut chunk);
        let is_same = Sha256::digest(&chunk)[..] == self.chunk_digests[index as usize];
        is_same.then_some(SourceChunk::Bytes(chunk)).ok_or(ConversationError::FileChanged)
    }
}

/// Finds the kind of `content`, and rewinds it. The cleaner changes nothing unless it is a video.
fn inspect(
    content: &mut (impl Read + Seek),
    bytes: u64,
    file: &Attachment,
    as_file: bool,
) -> Result<(MediaKind, VideoCleaner), ConversationError> {
    let mut cleaner = VideoCleaner::new(bytes as usize);
    if as_file {
        return Ok((MediaKind::Other, cleaner));
    }
    let start = read_up_to(&mut *content, SIGNATURE_BYTES as u64)?;
    let kind = classify(&file.name, &file.media_type, &start, bytes)?;
    while kind == MediaKind::Video
        && let Some(wanted) = cleaner.wanted()
    {
        content.seek(SeekFrom::Start(wanted.start as u64))?;
        cleaner.read(&read_up_to(&mut *content, wanted.len() as u64)?)?;
    }
    content.rewind()?;
    Ok((kind, cleaner))
}

/// Returns the digest of `bytes` cleaned bytes, and that of each chunk.
fn hash_content(
    content: impl Read,
    bytes: u64,
    cleaner: &VideoCleaner,
) -> Result<(Vec<u8>, Vec<[u8; 32]>), ConversationError> {
    let mut content = content.take(bytes);
    let mut whole = Sha256::new();
    let mut chunks = Vec::new();
    for _ in 0..count_chunks(bytes) {
        let mut chunk = read_up_to(&mut content, CHUNK_BYTES as u64)?;
        cleaner.clean(chunks.len() * CHUNK_BYTES, &mut chunk);
        whole.update(&chunk);
        chunks.push(Sha256::digest(&chunk).into());
    }
    match content.limit() {
        0 => Ok((whole.finalize().to_vec(), chunks)),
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
            assert_eq!(
                source.read_chunk(0).await.unwrap(),
                SourceChunk::Bytes(vec![1; CHUNK_BYTES])
            );
            assert!(matches!(source.read_chunk(1).await, Err(ConversationError::FileChanged)));
        }
    }
}
