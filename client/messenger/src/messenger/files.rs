//! Sends and saves attachments.

mod source;
mod transfer;

use std::{io, path::Path};

use futures::future::BoxFuture;
use switchboard_core::{
    Attachment, ContentError, MessageDetails,
    messenger::Upload,
    picture::{MediaKind, guess_media_type},
    runtime::{Call, ContentCall, NewUpload},
};
use switchboard_device::new_message_id;
use tokio::task::spawn_blocking;

pub(crate) use self::source::FileSource;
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
    (file.thumbnail, file.width, file.height) = (thumbnail, width, height);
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
        (new.file.bytes, new.file.digest) = (source.bytes, source.digest.clone());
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
}
