//! Moves the chunks of attachments to and from the gateway, several at a time.

use std::{
    io,
    path::{Path, PathBuf},
};

use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use sha2::{Digest as _, Sha256};
use switchboard_api::{
    device::v1::{file_request::Operation, key_request::Request},
    files::{CHUNK_BYTES, count_chunks},
};
use switchboard_core::{
    Attachment, limits::CHUNKS_IN_FLIGHT_MAX, protocol::SendError, text_ids::format_hex,
};
use tokio::{
    fs::{self, File},
    io::{AsyncReadExt as _, AsyncWriteExt as _},
};

use super::{FileSource, Messenger, OnProgress, source::SourceChunk};
use crate::error::{ConversationError, MessengerError};

/// Its name depends on the attachment, so that another one never continues it.
fn partial_path(file: &Attachment, path: &Path) -> PathBuf {
    let digest =
        Sha256::new_with_prefix(&file.reference).chain_update(file.bytes.to_le_bytes()).finalize();
    path.with_file_name(format!(".{}.partial", format_hex(&digest[..16])))
}

impl Messenger {
    /// All chunks are durable when this returns.
    pub(crate) async fn upload_chunks(
        &self,
        file: &Attachment,
        source: &FileSource,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ConversationError> {
        on_progress(0, file.bytes);
        if count_chunks(file.bytes) == 1 {
            return self.write_missing(file, source, false, on_progress).await;
        }
        self.write_missing(file, source, true, on_progress).await?;
        // A gateway loses the chunks that it holds if it stops.
        self.write_missing(file, source, false, &mut |_, all| on_progress(all, all)).await
    }

    /// Writes the chunks that are not durable.
    async fn write_missing(
        &self,
        file: &Attachment,
        source: &FileSource,
        may_hold: bool,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ConversationError> {
        let create = file.request(Operation::Create, 0, &[]);
        let durable = self.transfer(file, Operation::Create, 0, create).await?;
        let missing: Vec<_> = (0..count_chunks(file.bytes) as u32)
            .filter(|index| durable.get(*index as usize) != Some(&1))
            .collect();
        let bytes_of = |index: u32| file.chunk_bytes(index) as u64;
        let mut done = file.bytes - missing.iter().copied().map(bytes_of).sum::<u64>();
        on_progress(done, file.bytes);
        let mut in_flight = FuturesUnordered::new();
        for &index in &missing {
            let chunk = match source.read_chunk(index).await? {
                SourceChunk::Bytes(chunk) => chunk,
                SourceChunk::Of(original) => self.download_chunk(original, index).await?,
            };
            let request = match may_hold {
                true => file.holdable_write(index, &chunk),
                false => file.request(Operation::Write, index, &chunk),
            };
            let written = self.transfer(file, Operation::Write, index, request);
            in_flight.push(async move { written.await.map(|_| index) });
            while (in_flight.len() >= CHUNKS_IN_FLIGHT_MAX || missing.last() == Some(&index))
                && let Some(written) = in_flight.next().await
            {
                done += bytes_of(written?);
                on_progress(done, file.bytes);
            }
        }
        Ok(())
    }

    fn download_chunk<'a>(
        &self,
        file: &'a Attachment,
        index: u32,
    ) -> BoxFuture<'a, Result<Vec<u8>, ConversationError>> {
        self.transfer(file, Operation::Read, index, file.request(Operation::Read, index, &[]))
    }

    /// Starts a request at once.
    fn transfer<'a>(
        &self,
        file: &'a Attachment,
        operation: Operation,
        index: u32,
        request: Request,
    ) -> BoxFuture<'a, Result<Vec<u8>, ConversationError>> {
        let response = self.device.send_key_request(request);
        Box::pin(async move {
            let response = match response.await {
                Ok(response) => Ok(response),
                Err(SendError::Refused { message, .. }) => Err(message),
                Err(SendError::Closed | SendError::OutboxFull) => {
                    return Err(MessengerError::Closed.into());
                }
            };
            Ok(file.read_response(operation, index, response)?)
        })
    }

    pub(super) async fn download(
        &self,
        file: &Attachment,
        path: &Path,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ConversationError> {
        let partial = partial_path(file, path);
        let target = File::options()
            .create(true)
            .read(true)
            .write(true)
            .truncate(false)
            .open(&partial)
            .await?
            .into_std()
            .await;
        if let Err(std::fs::TryLockError::WouldBlock) = target.try_lock() {
            return Err(
                io::Error::new(io::ErrorKind::ResourceBusy, "another call downloads it").into()
            );
        }
        let mut target = File::from_std(target);
        let result = self.download_chunks(file, &mut target, on_progress).await;
        if let Err(ConversationError::File(_)) = result {
            fs::remove_file(&partial).await?;
        }
        result?;
        Ok(fs::rename(&partial, path).await?)
    }

    async fn download_chunks(
        &self,
        file: &Attachment,
        target: &mut File,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ConversationError> {
        let first = target.metadata().await?.len().min(file.bytes) / CHUNK_BYTES as u64;
        let mut done = first * CHUNK_BYTES as u64;
        let mut digest = Sha256::new();
        target.set_len(done).await?;
        let mut earlier = vec![0; CHUNK_BYTES];
        for _ in 0..first {
            target.read_exact(&mut earlier).await?;
            digest.update(&earlier);
        }
        on_progress(done, file.bytes);
        let read = |index| self.download_chunk(file, index);
        let indexes = stream::iter(first as u32..count_chunks(file.bytes) as u32);
        let mut chunks = indexes.map(read).buffered(CHUNKS_IN_FLIGHT_MAX).boxed();
        while let Some(chunk) = chunks.next().await.transpose()? {
            target.write_all(&chunk).await?;
            digest.update(&chunk);
            done += chunk.len() as u64;
            on_progress(done, file.bytes);
        }
        file.check_digest(&digest.finalize())?;
        // Only this reports a failure of the last write.
        target.flush().await?;
        Ok(target.sync_all().await?)
    }
}
