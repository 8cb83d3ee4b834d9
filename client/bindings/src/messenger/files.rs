//! Sends and saves attachments.

use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_core::text_ids::{format_message_id, format_user, parse_message_id};
use switchboard_messenger as native;

use super::Messenger;
use crate::{
    error::{MessengerError, TransferError, parse_user},
    event::{Attachment, Convert as _, MessageDetails},
    runtime::{run_transfer, with_runtime},
};

/// What a message says about its file.
#[derive(Default, uniffi::Record)]
pub struct FileOptions {
    /// Default: the last part of the path.
    #[uniffi(default = None)]
    pub name: Option<String>,
    /// Default: guessed from the name.
    #[uniffi(default = None)]
    pub media_type: Option<String>,
    /// The text of the message.
    #[uniffi(default = "")]
    pub caption: String,
    /// For example those of a reply.
    #[uniffi(default = None)]
    pub details: Option<MessageDetails>,
    /// A picture of up to 32 KiB, which travels in the message.
    #[uniffi(default = None)]
    pub thumbnail: Option<Vec<u8>>,
    /// In pixels; 0 if unknown.
    #[uniffi(default = 0)]
    pub width: u32,
    /// Like `width`.
    #[uniffi(default = 0)]
    pub height: u32,
    /// Sends a picture or a video unchanged. By default it loses its location and other metadata.
    #[uniffi(default = false)]
    pub as_file: bool,
}

fn to_native(options: Option<FileOptions>) -> native::FileOptions {
    let FileOptions { name, media_type, caption, details, thumbnail, width, height, as_file } =
        options.unwrap_or_default();
    let mut options = native::FileOptions::default();
    options.name = name;
    options.media_type = media_type;
    options.caption = caption;
    options.details = details.convert();
    options.thumbnail = thumbnail.unwrap_or_default();
    options.width = width;
    options.height = height;
    options.as_file = as_file;
    options
}

fn to_native_attachment(file: Attachment) -> native::Attachment {
    let mut converted = native::Attachment::default();
    converted.parse_reference(&file.reference);
    converted.name = file.name;
    converted.media_type = file.media_type;
    converted.bytes = file.bytes;
    converted.thumbnail = file.thumbnail.unwrap_or_default();
    converted.width = file.width;
    converted.height = file.height;
    converted
}

/// A file that waits on this device.
#[derive(uniffi::Record)]
pub struct QueuedFile {
    /// The id that its message will have.
    pub id: String,
    /// The recipient.
    pub to: String,
    /// The name of the file.
    pub name: String,
    /// The text of its message.
    pub caption: String,
    /// The size.
    pub bytes: u64,
    /// How much this process has uploaded.
    pub sent_bytes: u64,
    /// Why the file was not sent. It stays in the queue until it is retried or cancelled.
    pub failure: Option<String>,
}

impl From<native::QueuedFile> for QueuedFile {
    fn from(file: native::QueuedFile) -> Self {
        let native::QueuedFile {
            message_id,
            to_user,
            name,
            caption,
            bytes,
            sent_bytes,
            failure,
            ..
        } = file;
        let id = format_message_id(message_id);
        let to = format_user(&to_user);
        Self { id, to, name, caption, bytes, sent_bytes, failure }
    }
}

/// The progress of an upload or a download. Any thread may read it meanwhile.
#[derive(Default, uniffi::Object)]
pub struct TransferProgress(Mutex<(u64, u64)>);

#[uniffi::export]
impl TransferProgress {
    /// Both numbers are 0 until the transfer begins.
    #[uniffi::constructor]
    pub fn new() -> Self {
        Self::default()
    }

    /// The bytes that are finished.
    pub fn done(&self) -> u64 {
        self.0.lock().0
    }

    /// The size of the file.
    pub fn total(&self) -> u64 {
        self.0.lock().1
    }
}

fn report_to(progress: Option<Arc<TransferProgress>>) -> impl FnMut(u64, u64) {
    let progress = progress.unwrap_or_default();
    move |done, total| *progress.0.lock() = (done, total)
}

#[uniffi::export]
impl Messenger {
    /// Uploads a file of up to 2 GiB, and then writes its message. Returns the id of that. After an
    /// interruption, a call with the same recipient, name and content resumes the upload.
    #[uniffi::method(default(options = None, progress = None))]
    pub async fn send_file(
        &self,
        to: String,
        path: String,
        options: Option<FileOptions>,
        progress: Option<Arc<TransferProgress>>,
    ) -> Result<String, TransferError> {
        let options = to_native(options);
        run_transfer(self.native()?.send_file(parse_user(&to)?, path, options, report_to(progress)))
            .await
            .map(format_message_id)
    }

    /// Like `send`, for a file of up to 2 GiB. Returns the id of its message when the file is stored
    /// on this device. It is sent as soon as possible, also after a restart. The event `NotSent`
    /// reports a failure. A file of more than 32 MiB has to stay at `path`, unchanged.
    #[uniffi::method(default(options = None))]
    pub async fn queue_file(
        &self,
        to: String,
        path: String,
        options: Option<FileOptions>,
    ) -> Result<String, TransferError> {
        run_transfer(self.native()?.queue_file(parse_user(&to)?, path, to_native(options)))
            .await
            .map(format_message_id)
    }

    /// Like `queue_file`, for a copy of the attachment of a message, with its caption. It need not
    /// be downloaded.
    pub async fn forward_file(
        &self,
        to: String,
        file: Attachment,
    ) -> Result<String, TransferError> {
        let caption = file.caption.clone();
        let file = to_native_attachment(file);
        run_transfer(self.native()?.forward_file(parse_user(&to)?, file, caption))
            .await
            .map(format_message_id)
    }

    /// Whether a file is a picture or a video whose location cannot be removed. If so, tell the
    /// user before sending it.
    #[uniffi::method(default(options = None))]
    pub async fn may_reveal_location(
        &self,
        path: String,
        options: Option<FileOptions>,
    ) -> Result<bool, TransferError> {
        run_transfer(self.native()?.may_reveal_location(path, &to_native(options))).await
    }

    /// The files that wait on this device, oldest first.
    pub async fn queued_files(&self) -> Result<Vec<QueuedFile>, MessengerError> {
        let files = with_runtime(self.native()?.queued_files()).await?;
        Ok(files.into_iter().map(QueuedFile::from).collect())
    }

    /// Sends a queued file again that has failed.
    pub async fn retry_file(&self, id: String) -> Result<(), MessengerError> {
        let id = parse_message_id(&id).map_err(MessengerError::InvalidArgument)?;
        with_runtime(self.native()?.retry_file(id)).await
    }

    /// Removes a file from the queue. Does nothing if its message is written already.
    pub async fn cancel_file(&self, id: String) -> Result<(), MessengerError> {
        let id = parse_message_id(&id).map_err(MessengerError::InvalidArgument)?;
        with_runtime(self.native()?.cancel_file(id)).await
    }

    /// Downloads an attachment. It replaces `path` when it is whole and authentic. After an
    /// interruption, a call with the same directory resumes the download.
    #[uniffi::method(default(progress = None))]
    pub async fn save_file(
        &self,
        file: Attachment,
        path: String,
        progress: Option<Arc<TransferProgress>>,
    ) -> Result<(), TransferError> {
        let source = to_native_attachment(file);
        run_transfer(self.native()?.save_file(&source, path, report_to(progress))).await
    }
}
