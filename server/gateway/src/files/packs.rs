//! How the chunks of a file lie in objects, and why none can be replaced.
//!
//! Chunks form groups of [`PACK_CHUNKS`]. The object with the index of a group's first chunk is its
//! *head*. The head has either the whole group, a *pack*, or only that chunk. In the second case,
//! each other chunk is an object of its own.
//!
//! No object is ever overwritten, and no chunk can be read before its head exists. So each chunk
//! that is read once stays the same.
//!
//! Packs exist because a GiB travels as 8,739 chunks, and S3 charges for each object that is
//! written. A modified client can store each chunk twice, alone and in a pack. Its quota counts the
//! chunk only once.
//!
//! Rejected alternatives:
//! - Larger frames. Each connection could take megabytes, and a text would wait behind them.
//! - Merge stored chunks later. All 8,739 writes remain, and reads and deletions come on top.
//! - Multipart uploads. A part must have 5 MiB, so the gateway would hold more.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use futures::future::try_join_all;
use switchboard_api::{device::v1::file_response::Outcome, files::SEALED_CHUNK_BYTES};

use super::{FileRequestError, chunks::ChunkStore, name::FileName};
use crate::limits::PACK_CHUNKS;

const SEALED_BYTES: u64 = SEALED_CHUNK_BYTES as u64;

pub(super) const OTHER_CONTENT: FileRequestError =
    FileRequestError::Invalid("the chunk is stored already, with other content");

pub(super) fn head_of(index: u32) -> u32 {
    index - index % PACK_CHUNKS
}

/// All chunks of one group, in one buffer.
pub(super) struct JoinedPack {
    pub(super) bytes: Bytes,
    /// Slices of `bytes`, by their index in the file.
    pub(super) chunks: BTreeMap<u32, Bytes>,
}

impl JoinedPack {
    pub(super) fn join(mut chunks: BTreeMap<u32, Bytes>) -> Self {
        let bytes = Bytes::from(chunks.values().map(|it| &it[..]).collect::<Vec<_>>().concat());
        let mut rest = bytes.clone();
        chunks.values_mut().for_each(|chunk| *chunk = rest.split_to(chunk.len()));
        Self { bytes, chunks }
    }
}

impl ChunkStore {
    /// Reads the place of a chunk in its head. `None` without a head, and empty if that has only the
    /// first chunk.
    async fn read_from_head(&self, name: &FileName, index: u32) -> io::Result<Option<Bytes>> {
        let start = u64::from(index % PACK_CHUNKS) * SEALED_BYTES;
        self.read_object(name, head_of(index), start..start + SEALED_BYTES).await
    }

    pub(super) async fn read(
        &self,
        name: &FileName,
        index: u32,
    ) -> Result<Bytes, FileRequestError> {
        let packed = self.read_from_head(name, index).await?.ok_or(Outcome::NotFound)?;
        if !packed.is_empty() || head_of(index) == index {
            return Ok(packed);
        }
        // With the byte above the limit, the device reports an oversized chunk as damaged.
        Ok(self.read_object(name, index, 0..SEALED_BYTES + 1).await?.ok_or(Outcome::NotFound)?)
    }

    /// The indexes of the durable chunks.
    pub(super) async fn list_chunks(&self, name: &FileName) -> io::Result<Vec<usize>> {
        let chunks_of = |(index, bytes): (u32, u64)| {
            let most = if head_of(index) == index { PACK_CHUNKS } else { 1 };
            (index as usize..).take(bytes.div_ceil(SEALED_BYTES).clamp(1, most.into()) as usize)
        };
        Ok(self.list_objects(name).await?.into_iter().flat_map(chunks_of).collect())
    }

    /// Stores a chunk as an object of its own, unless it is stored already.
    pub(super) async fn store_chunk(
        &self,
        name: &FileName,
        index: u32,
        data: Bytes,
    ) -> Result<(), FileRequestError> {
        let mut stored = None;
        if head_of(index) != index {
            stored = self.read_from_head(name, index).await?.filter(|it| !it.is_empty());
        }
        if stored.is_none() {
            if self.create_object(name, index, data.clone()).await? {
                return Ok(());
            }
            stored = self.read_object(name, index, 0..SEALED_BYTES).await?;
        }
        let stored =
            stored.ok_or_else(|| io::Error::other("a concurrent write is not finished"))?;
        (stored == data).then_some(()).ok_or(OTHER_CONTENT)
    }

    pub(super) async fn store_each(
        &self,
        name: &FileName,
        chunks: BTreeMap<u32, Bytes>,
    ) -> Result<(), FileRequestError> {
        let writes = chunks.into_iter().map(|(index, data)| self.store_chunk(name, index, data));
        try_join_all(writes).await.map(drop)
    }

    pub(super) async fn store_pack(
        &self,
        name: &FileName,
        head: u32,
        pack: JoinedPack,
    ) -> Result<(), FileRequestError> {
        if self.create_object(name, head, pack.bytes).await? {
            return Ok(());
        }
        self.store_each(name, pack.chunks).await
    }
}
