//! Moves attachments between the disk and the gateway, a few chunks at a time.

use std::{
    io::{self, Read as _, SeekFrom},
    path::{Path, PathBuf},
};

use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use sha2::{Digest as _, Sha256};
use switchboard_api::{
    device::v1::file_request::Operation,
    files::{CHUNK_BYTES, FILE_BYTES_MAX, count_chunks},
};
use switchboard_core::{
    Attachment, ContentError, MessageDetails,
    limits::CHUNKS_IN_FLIGHT_MAX,
    messenger::Upload,
    protocol::SendError,
    runtime::{Call, ContentCall, NewUpload},
    text_ids::format_hex,
};
use switchboard_device::new_message_id;
use tokio::{
    fs::{self, File},
    io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _},
    task::spawn_blocking,
};

use super::{Messenger, content::check_user};
use crate::error::{ConversationError, MessengerError};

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
}

/// Gets the finished bytes and all bytes.
type OnProgress<'a> = &'a mut (dyn FnMut(u64, u64) + Send);

fn guess_media_type(name: &str) -> &'static str {
    match name.rsplit_once('.').unwrap_or_default().1.to_ascii_lowercase().as_str() {
        "png" => "image/png",
        "jpg" | "jpeg" => "image/jpeg",
        "gif" => "image/gif",
        "webp" => "image/webp",
        "mp3" => "audio/mpeg",
        "ogg" | "opus" => "audio/ogg",
        "m4a" => "audio/mp4",
        "mp4" => "video/mp4",
        "webm" => "video/webm",
        "pdf" => "application/pdf",
        "txt" => "text/plain",
        _ => "application/octet-stream",
    }
}

/// Returns the size, and a digest of each chunk.
fn hash_file(path: &Path) -> Result<(u64, Vec<[u8; 32]>), ConversationError> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file").into());
    }
    if metadata.len() > FILE_BYTES_MAX {
        return Err(ContentError::FileTooLarge.into());
    }
    let mut source = std::fs::File::open(path)?.take(metadata.len());
    let (mut digests, mut chunk) = (Vec::new(), Vec::with_capacity(CHUNK_BYTES));
    for _ in 0..count_chunks(metadata.len()) {
        chunk.clear();
        source.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        digests.push(Sha256::digest(&chunk).into());
    }
    Ok((metadata.len(), digests))
}

/// Its name depends on the attachment, so that another one never continues it.
fn partial_path(file: &Attachment, path: &Path) -> PathBuf {
    let digest =
        Sha256::new_with_prefix(&file.reference).chain_update(file.bytes.to_le_bytes()).finalize();
    path.with_file_name(format!(".{}.partial", format_hex(&digest[..16])))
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
        let FileOptions { name, media_type, caption, details, thumbnail, width, height } = options;
        let hashed = path.to_owned();
        let (bytes, digests) =
            spawn_blocking(move || hash_file(&hashed)).await.map_err(io::Error::from)??;
        let digest = Sha256::digest(digests.as_flattened()).into();
        let mut file = Attachment::default();
        file.name =
            name.unwrap_or_else(|| path.file_name().unwrap_or_default().to_string_lossy().into());
        file.media_type = media_type.unwrap_or_else(|| guess_media_type(&file.name).to_owned());
        (file.bytes, file.thumbnail, file.width, file.height) = (bytes, thumbnail, width, height);
        let begin =
            ContentCall::BeginUpload(NewUpload { to_user, file, caption, details, digest }.into());
        let begun = self.call_checked(Call::Content(new_message_id(), begin)).await?;
        let (id, upload) = (begun.message_id, begun.upload.ok_or(ContentError::Cancelled)?);
        if !self.upload_chunks(&upload.file, path, &digests, on_progress).await? {
            self.cancel_upload(id).await?;
            return Err(ConversationError::FileChanged);
        }
        Ok(self.call_checked(Call::Content(id, ContentCall::FinishUpload)).await?.message_id)
    }

    /// Returns false if the file has changed. A changed chunk is never encrypted, because an
    /// earlier attempt may have used its nonce.
    async fn upload_chunks(
        &self,
        file: &Attachment,
        path: &Path,
        digests: &[[u8; 32]],
        on_progress: OnProgress<'_>,
    ) -> Result<bool, ConversationError> {
        on_progress(0, file.bytes);
        let durable = self.transfer(file, Operation::Create, 0, &[]).await?;
        let mut source = File::open(path).await?;
        let (mut in_flight, mut done) = (FuturesUnordered::new(), 0);
        let count = count_chunks(file.bytes) as u32;
        for index in 0..count {
            let mut chunk = vec![0; file.chunk_bytes(index)];
            let length = match source.read_exact(&mut chunk).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
                length => length? as u64,
            };
            if digests.get(index as usize) != Some(&Sha256::digest(&chunk).into()) {
                return Ok(false);
            }
            let is_durable = durable.get(index as usize) == Some(&1);
            let written =
                (!is_durable).then(|| self.transfer(file, Operation::Write, index, &chunk));
            in_flight.push(async move {
                match written {
                    Some(written) => written.await.map(|_| length),
                    None => Ok(length),
                }
            });
            while (in_flight.len() >= CHUNKS_IN_FLIGHT_MAX || index + 1 == count)
                && let Some(length) = in_flight.next().await
            {
                done += length?;
                on_progress(done, file.bytes);
            }
        }
        Ok(true)
    }

    /// Starts a request at once.
    fn transfer<'a>(
        &self,
        file: &'a Attachment,
        operation: Operation,
        index: u32,
        chunk: &[u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, ConversationError>> {
        let response = self.device.send_key_request(file.request(operation, index, chunk));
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

    async fn download(
        &self,
        file: &Attachment,
        path: &Path,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ConversationError> {
        let partial = partial_path(file, path);
        let target = File::options()
            .create(true)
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
        let mut done = target.seek(SeekFrom::Start(first * CHUNK_BYTES as u64)).await?;
        target.set_len(done).await?;
        on_progress(done, file.bytes);
        let indexes = stream::iter(first as u32..count_chunks(file.bytes) as u32);
        let mut chunks = indexes
            .map(|index| self.transfer(file, Operation::Read, index, &[]))
            .buffered(CHUNKS_IN_FLIGHT_MAX)
            .boxed();
        while let Some(chunk) = chunks.next().await.transpose()? {
            target.write_all(&chunk).await?;
            done += chunk.len() as u64;
            on_progress(done, file.bytes);
        }
        // Only this reports a failure of the last write.
        target.flush().await?;
        Ok(target.sync_all().await?)
    }
}
