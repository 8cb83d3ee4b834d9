//! Keeps files on the device until their messages are written.

mod sender;

use std::{
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_core::{Attachment, FileError, MessageDetails};
use switchboard_device::new_message_id;
use tokio::{sync::watch, task::spawn_blocking};

pub(super) use self::sender::FileSender;
use super::{
    FileOptions, Messenger,
    content::check_user,
    files::{FileSource, describe_file},
};
use crate::{
    database::FileDescription,
    error::{ConversationError, MessengerError},
    update::QueuedFile,
};

/// Files that wait on a device.
const QUEUED_FILES_MAX: usize = 256;

/// The largest queued file of which the database gets a copy. The copy passes through memory.
const COPIED_FILE_BYTES_MAX: u64 = 32 << 20;

/// What the handles of a messenger share with its [`FileSender`].
#[derive(Debug, Default)]
pub(super) struct FileQueue {
    /// Whether the device is connected. It also signals that the queue may have changed.
    pub(super) is_online: watch::Sender<bool>,
    /// The file that is being uploaded, and its finished bytes. Locked to copy them.
    progress: Mutex<([u8; 16], u64)>,
}

#[cfg(unix)]
fn decode_path(bytes: &[u8]) -> PathBuf {
    <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(bytes).into()
}

#[cfg(not(unix))]
fn decode_path(bytes: &[u8]) -> PathBuf {
    String::from_utf8_lossy(bytes).into_owned().into()
}

/// The [`FileDescription::version`] of a file without a copy.
fn version_of(metadata: &fs::Metadata) -> io::Result<Vec<u8>> {
    let date = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok([&metadata.len().to_le_bytes()[..], &date.as_nanos().to_le_bytes()].concat())
}

/// Returns the description of a file, and its content unless that is too large. A picture or a
/// video that cannot be cleaned is refused now, while the user is there. Blocks.
fn read_file(
    to_user: Vec<u8>,
    path: &Path,
    options: FileOptions,
) -> Result<(FileDescription, Option<Vec<u8>>), ConversationError> {
    let mut description = FileDescription {
        to_user,
        file: describe_file(path, &options),
        caption: options.caption,
        details: options.details.as_ref().map(MessageDetails::to_json).unwrap_or_default(),
        as_file: options.as_file,
        ..<_>::default()
    };
    let metadata = FileSource::check_path(path)?;
    let opened = fs::File::open(path)?;
    description.file.bytes = metadata.len();
    if metadata.len() > COPIED_FILE_BYTES_MAX {
        if !options.as_file {
            FileSource::check_cleaning(path, &description.file)?;
        }
        description.path = std::path::absolute(path)?.into_os_string().into_encoded_bytes();
        description.version = version_of(&metadata)?;
        return Ok((description, None));
    }
    let mut content = Vec::new();
    opened.take(metadata.len()).read_to_end(&mut content)?;
    let source = FileSource::from_bytes(content.clone(), &description.file, options.as_file)?;
    description.version = source.digest;
    Ok((description, Some(content)))
}

impl Messenger {
    /// Like [`Self::send`], for a file of up to 2 GiB. Returns the id of its message when the file
    /// is stored on this device. It is sent as soon as possible, also after a restart.
    /// [`Update::FileFailed`](crate::Update) reports a failure.
    ///
    /// The database gets a copy of a file of up to 32 MiB. A larger one has to stay at `path`,
    /// unchanged. If the same file waits already, with the same options and timer, it is not
    /// queued again.
    pub async fn queue_file(
        &self,
        to_user: impl Into<Vec<u8>>,
        path: impl AsRef<Path>,
        options: FileOptions,
    ) -> Result<[u8; 16], ConversationError> {
        self.queue_boxed(check_user(to_user)?, path.as_ref().to_owned(), options).await
    }

    fn queue_boxed(
        &self,
        to_user: Vec<u8>,
        path: PathBuf,
        options: FileOptions,
    ) -> BoxFuture<'_, Result<[u8; 16], ConversationError>> {
        Box::pin(async move {
            let timer_seconds = self.timer_seconds(&to_user).await?;
            let read = spawn_blocking(move || read_file(to_user, &path, options));
            let (description, content) = read.await.map_err(io::Error::from)??;
            self.store_queued(FileDescription { timer_seconds, ..description }, content).await
        })
    }

    /// Like [`Self::queue_file`], for a copy of the attachment of a message. It need not be
    /// downloaded: the device reads it from the server when its turn comes.
    pub async fn forward_file(
        &self,
        to_user: impl Into<Vec<u8>>,
        file: Attachment,
        caption: impl Into<String>,
    ) -> Result<[u8; 16], ConversationError> {
        let to_user = check_user(to_user)?;
        if file.reference.is_empty() {
            return Err(FileError::NotFound.into());
        }
        let description = FileDescription {
            caption: caption.into(),
            timer_seconds: self.timer_seconds(&to_user).await?,
            details: MessageDetails::Forwarded {}.to_json(),
            to_user,
            file,
            ..<_>::default()
        };
        self.store_queued(description, None).await
    }

    async fn store_queued(
        &self,
        description: FileDescription,
        content: Option<Vec<u8>>,
    ) -> Result<[u8; 16], ConversationError> {
        let id = self.choose_file_id(&description).await?;
        self.read_database(move |it| it.queue_file(id, &description, content.as_deref())).await?;
        self.file_queue.is_online.send_modify(|_| {});
        Ok(id)
    }

    /// The id of the same file in the queue, or of its interrupted upload, or else a new one.
    async fn choose_file_id(&self, new: &FileDescription) -> Result<[u8; 16], MessengerError> {
        let uploads = self.uploads().await?;
        let queued = self.read_database(|database| database.queued_files()).await?;
        let is_same =
            |old: &FileDescription| FileDescription { failure: None, ..old.clone() } == *new;
        if let Some((id, _)) = queued.iter().find(|(_, old)| is_same(old)) {
            return Ok(*id);
        }
        if queued.len() >= QUEUED_FILES_MAX {
            let reason = format!("{QUEUED_FILES_MAX} files wait already: cancel some");
            return Err(MessengerError::NotStored { reason });
        }
        let interrupted = uploads.iter().find(|it| {
            (&it.message.conversation, &it.file.name, it.file.bytes)
                == (&new.to_user, &new.file.name, new.file.bytes)
                && queued.iter().all(|(id, _)| *id != it.message.key.message_id)
        });
        Ok(interrupted.map_or_else(new_message_id, |it| it.message.key.message_id))
    }

    /// The files that wait on this device, oldest first.
    pub async fn queued_files(&self) -> Result<Vec<QueuedFile>, MessengerError> {
        let queued = self.read_database(|database| database.queued_files()).await?;
        let (sending, sent_bytes) = *self.file_queue.progress.lock();
        let describe =
            |(id, it)| QueuedFile::new(id, it, if id == sending { sent_bytes } else { 0 });
        Ok(queued.into_iter().map(describe).collect())
    }

    /// Sends a queued file again that has failed.
    pub async fn retry_file(&self, message_id: [u8; 16]) -> Result<(), MessengerError> {
        self.read_database(move |database| database.set_file_failure(message_id, None)).await?;
        self.file_queue.is_online.send_modify(|_| {});
        Ok(())
    }

    /// Removes a file from the queue. Does nothing if its message is written already.
    pub async fn cancel_file(&self, message_id: [u8; 16]) -> Result<(), MessengerError> {
        self.read_database(move |database| database.remove_queued_file(message_id)).await?;
        self.file_queue.is_online.send_modify(|_| {});
        self.cancel_upload(message_id).await
    }

    pub(super) fn cancel_files_to<'a>(
        &'a self,
        user: &'a [u8],
    ) -> BoxFuture<'a, Result<(), MessengerError>> {
        Box::pin(async move {
            for file in self.queued_files().await?.iter().filter(|it| it.to_user == user) {
                self.cancel_file(file.message_id).await?;
            }
            Ok(())
        })
    }
}
