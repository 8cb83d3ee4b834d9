//! Sends and saves attachments. Their chunks travel to and from the gateway, several at a time.

mod source;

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
use source::SourceChunk;
use switchboard_api::{
    device::v1::{file_request::Operation, key_request::Request},
    files::{CHUNK_BYTES, count_chunks},
};
use switchboard_core::{
    Attachment, ContentError, MessageDetails,
    limits::CHUNKS_IN_FLIGHT_MAX,
    messenger::Upload,
    picture::{MediaKind, guess_media_type},
    protocol::SendError,
    runtime::{Call, ContentCall, NewUpload},
    text_ids::format_hex,
};
use switchboard_device::new_message_id;
use tokio::{
    fs::{self, File},
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::spawn_blocking,
};

use super::{Messenger, content::check_user};
use crate::error::{ConversationError, MessengerError};

pub(crate) use self::source::FileSource;

/// What a message says about its file.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct FileOptions {
    /// Default: the last part of the path.
    pub name: Option<String>,
    /// Default: guessed from the name, or `application/octet-stream`.
    pub media_type: Option<String>,
    /// The text of the message.
    pub caption: String,
    /// For example those of a reply.
    pub details: Option<MessageDetails>,
    /// A picture of up to 32 KiB, which travels in the message.
    pub thumbnail: Vec<u8>,
    /// In pixels; 0 if unknown.
    pub width: u32,
    /// Like `width`.
    pub height: u32,
    /// Sends a picture or a video unchanged. By default it loses its location and other metadata.
    pub as_file: bool,
}

/// Gets the finished bytes and all bytes.
type OnProgress<'a> = &'a mut (dyn FnMut(u64, u64) + Send);

/// An attachment without its size, its digest and its reference.
pub(super) fn describe_file(path: &Path, options: &FileOptions) -> Attachment {
    let FileOptions { name, media_type, thumbnail, width, height, .. } = options.clone();
    let mut file = Attachment::default();
    file.name =
        name.unwrap_or_else(|| path.file_name().unwrap_or_default().to_string_lossy().into());
    file.media_type = media_type.unwrap_or_else(|| guess_media_type(&file.name).to_owned());
    file.thumbnail = thumbnail;
    file.width = width;
    file.height = height;
    file
}

impl Messenger {
    /// Uploads a file of up to 2 GiB, and then writes its message. Returns the id of that.
    /// `on_progress` gets the finished bytes and all bytes.
    ///
    /// The call waits for a connection. If its future is dropped or the process ends, a call with
    /// the same recipient, name and content resumes the upload.
    pub async fn send_file(
        &self,
        to_user: impl Into<Vec<u8>>,
        path: impl AsRef<Path>,
        options: FileOptions,
        mut on_progress: impl FnMut(u64, u64) + Send,
    ) -> Result<[u8; 16], ConversationError> {
        self.upload_boxed(check_user(to_user)?, path.as_ref(), options, &mut on_progress).await
    }

    fn upload_boxed<'a>(
        &'a self,
        to_user: Vec<u8>,
        path: &'a Path,
        options: FileOptions,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<[u8; 16], ConversationError>> {
        Box::pin(self.upload(to_user, path, options, on_progress))
    }

    async fn upload(
        &self,
        to_user: Vec<u8>,
        path: &Path,
        options: FileOptions,
        on_progress: OnProgress<'_>,
    ) -> Result<[u8; 16], ConversationError> {
        let timer_seconds = self.timer_seconds(&to_user).await?;
        let file = describe_file(path, &options);
        let FileOptions { caption, details, as_file, .. } = options;
        let path = path.to_owned();
        let described = file.clone();
        let source = spawn_blocking(move || FileSource::open(&path, &described, as_file));
        let source = source.await.map_err(io::Error::from)??;
        let new = NewUpload {
            to_user,
            file,
            caption,
            details,
            digest: source.resume_digest(),
            timer_seconds,
        };
        self.upload_source(new_message_id(), new, &source, on_progress).await
    }

    /// The timer for a file that the user sends now.
    pub(super) async fn timer_seconds(&self, user: &[u8]) -> Result<Option<u32>, MessengerError> {
        Ok(Some(self.conversation_settings(user).await?.timer_seconds))
    }

    /// Whether a file is a picture or a video whose location cannot be removed. If so, tell the
    /// user before sending it.
    pub async fn may_reveal_location(
        &self,
        path: impl AsRef<Path>,
        options: &FileOptions,
    ) -> Result<bool, ConversationError> {
        let path = path.as_ref().to_owned();
        let file = describe_file(&path, options);
        let checked = spawn_blocking(move || FileSource::check_cleaning(&path, &file));
        match checked.await.map_err(io::Error::from)? {
            Err(ConversationError::Content(
                ContentError::UncleanablePicture | ContentError::UncleanableVideo,
            )) => Ok(true),
            kind => Ok(kind? == MediaKind::Unsupported),
        }
    }

    /// Returns the id of the message: `new_id`, unless an unfinished upload is resumed.
    pub(super) async fn upload_source(
        &self,
        new_id: [u8; 16],
        mut new: NewUpload,
        source: &FileSource,
        on_progress: OnProgress<'_>,
    ) -> Result<[u8; 16], ConversationError> {
        new.file.bytes = source.bytes;
        new.file.digest = source.digest.clone();
        let begun =
            self.call_checked(Call::Content(new_id, ContentCall::BeginUpload(new.into()))).await?;
        let id = begun.message_id;
        let upload = begun.upload.ok_or(ContentError::Cancelled)?;
        let uploaded = self.upload_chunks(&upload.file, source, on_progress).await;
        if let Err(ConversationError::FileChanged) = uploaded {
            self.cancel_upload(id).await?;
        }
        uploaded?;
        Ok(self.call_checked(Call::Content(id, ContentCall::FinishUpload)).await?.message_id)
    }

    /// The files that are being uploaded, or whose upload was interrupted.
    pub async fn uploads(&self) -> Result<Vec<Upload>, MessengerError> {
        self.read_state(|state| state.uploads().to_vec()).await
    }

    /// Gives up on an upload, and frees its quota.
    pub async fn cancel_upload(&self, message_id: [u8; 16]) -> Result<(), MessengerError> {
        self.call(Call::Content(message_id, ContentCall::CancelUpload)).await
    }

    /// Downloads an attachment. It replaces `path` when it is whole and authentic. Until then it is
    /// a hidden file in the same directory, from which a later call resumes.
    pub async fn save_file(
        &self,
        file: &Attachment,
        path: impl AsRef<Path>,
        mut on_progress: impl FnMut(u64, u64) + Send,
    ) -> Result<(), ConversationError> {
        self.download_boxed(file, path.as_ref(), &mut on_progress).await
    }

    fn download_boxed<'a>(
        &'a self,
        file: &'a Attachment,
        path: &'a Path,
        on_progress: OnProgress<'a>,
    ) -> BoxFuture<'a, Result<(), ConversationError>> {
        Box::pin(self.download(file, path, on_progress))
    }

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
            let request = if may_hold {
                file.holdable_write(index, &chunk)
            } else {
                file.request(Operation::Write, index, &chunk)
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

    async fn download(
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

/// Its name depends on the attachment, so that another one never continues it.
fn partial_path(file: &Attachment, path: &Path) -> PathBuf {
    let digest =
        Sha256::new_with_prefix(&file.reference).chain_update(file.bytes.to_le_bytes()).finalize();
    path.with_file_name(format!(".{}.partial", format_hex(&digest[..16])))
}
