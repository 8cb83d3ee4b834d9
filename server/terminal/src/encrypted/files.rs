//! Attachments: downloads for `--save-to`, uploads of the files that the database keeps until they
//! are sent, and the progress of both.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use indicatif::ProgressBar;
use switchboard_messenger::{
    ConversationError, FileError, FileOptions, LocalMessage, MessageKey, Messenger, QueuedFile,
};
use switchboard_output::{
    ErrorContext as _, format::format_user, progress_style, wait_with_progress,
};
use switchboard_process::telemetry;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{super::recv::PrintedMessage, EncryptedDevice};
use crate::{access::STORE_TIMEOUT, error::DeviceError};

/// A download fails after this long without a chunk.
const DOWNLOAD_STALL_MAX: Duration = Duration::from_secs(120);
const RESUME_ADVICE: &str = "the same command resumes the transfer";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// A file is hashed before its upload shows any progress.
const HASHED_BYTES_PER_SECOND_MIN: u64 = 10 << 20;

/// Creates the directory, and returns an unused path in it. A broken link counts as used.
pub(super) fn unused_path(directory: &Path, name: &str) -> Result<PathBuf, DeviceError> {
    std::fs::create_dir_all(directory).context(format!("cannot create {}", directory.display()))?;
    let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
    let mut path = directory.join(name);
    let mut number = 1;
    while path.symlink_metadata().is_ok() {
        number += 1;
        path = directory.join(format!("{stem} ({number}){extension}"));
    }
    Ok(path)
}

/// Shows the progress on a terminal. Returns when a transfer that has begun stalls.
async fn show_until_stalled(mut progress: watch::Receiver<(u64, u64)>, stall_max: Duration) {
    let bar =
        ProgressBar::no_length().with_style(progress_style("{wide_bar} {bytes} of {total_bytes}"));
    let mut is_moving = progress.changed().await.is_ok();
    while is_moving {
        let (done, total) = *progress.borrow();
        bar.set_length(total);
        bar.set_position(done);
        is_moving = matches!(timeout(stall_max, progress.changed()).await, Ok(Ok(())));
    }
}

impl EncryptedDevice {
    /// Saves the file of `message` in `directory`, and returns the line to print. A bad file is only
    /// counted, so that it does not hold up later messages. Any other failure is an error, which
    /// leaves the message unread.
    pub(super) async fn save_attachment(
        &mut self,
        message: &LocalMessage,
        directory: Option<&Path>,
    ) -> Result<PrintedMessage, DeviceError> {
        let mut printed = PrintedMessage::from_stored(message);
        let Some(directory) = directory else { return Ok(printed) };
        let Some(file) = message.body.file() else { return Ok(printed) };
        let Some(line) = &mut printed.file else { return Ok(printed) };
        let path = unused_path(directory, &file.name)?;
        let messenger = self.messenger.clone();
        let (progress, shown) = watch::channel((0, 0));
        let download =
            messenger.save_file(&file, &path, |done, total| _ = progress.send((done, total)));
        match self.transfer(Box::pin(download), shown, DOWNLOAD_STALL_MAX).await? {
            Ok(()) => line.path = Some(path.display().to_string()),
            Err(ConversationError::File(error)) => {
                self.unsaved_files += 1;
                if matches!(error, FileError::Refused { .. }) {
                    self.refused_files.insert(message.key.clone());
                }
                line.error = Some(error.to_string());
                telemetry::print(&format!("  {} was not saved: {error}", file.name));
            }
            Err(error) => return Err(DeviceError::from(error).with_help(RESUME_ADVICE)),
        }
        Ok(printed)
    }

    /// True if the message has a file and a timer. The timer must not start while the user cannot
    /// save the file.
    pub(super) async fn has_disappearing_file(
        &self,
        key: &MessageKey,
    ) -> Result<bool, DeviceError> {
        Ok(self.messenger.message(key).await?.is_some_and(|(message, annotations)| {
            message.body.file().is_some() && annotations.expires_at_ms.is_some()
        }))
    }

    pub(super) fn check_saved_files(&self) -> Result<(), DeviceError> {
        match self.unsaved_files {
            0 => Ok(()),
            count => Err(DeviceError::new(format!("attachments that were not saved: {count}"))
                .with_help("`history USER --save-to DIR` tries again")),
        }
    }

    async fn transfer<T>(
        &mut self,
        work: impl Future<Output = T>,
        progress: watch::Receiver<(u64, u64)>,
        stall_max: Duration,
    ) -> Result<T, DeviceError> {
        if !self.wait_for_turn().await {
            return Err(DeviceError::new("another command with this directory is connected")
                .with_help("end it first; an open chat has the command /save"));
        }
        self.reconnects |= self.messenger.connection().number() != 0;
        tokio::select! {
            result = wait_with_progress("the transfer of a file", self.drive(work)) => result,
            () = show_until_stalled(progress, stall_max) => {
                let error = format!("the transfer has stalled for {} s", stall_max.as_secs());
                Err(DeviceError::new(error).with_help(RESUME_ADVICE))
            }
            _ = tokio::signal::ctrl_c() => {
                Err(DeviceError::new("interrupted").with_help(RESUME_ADVICE))
            }
        }
    }

    /// Returns a warning if the file may reveal a location. A file that cannot be read gets no
    /// warning, because [`Self::queue_file`] reports it.
    pub(super) async fn warn_of_location(
        &self,
        path: &Path,
        options: &FileOptions,
    ) -> Option<String> {
        let is_due =
            !options.as_file && self.messenger.may_reveal_location(path, options).await.ok()?;
        is_due.then(|| format!("{} may have a location, which cannot be removed", path.display()))
    }

    pub(super) async fn queue_file(
        &self,
        to: Vec<u8>,
        path: &Path,
        options: FileOptions,
    ) -> Result<[u8; 16], DeviceError> {
        match self.messenger.queue_file(to, path, options).await {
            Err(ConversationError::Io(error)) => {
                Err(DeviceError::new(format!("cannot read {}: {error}", path.display())))
            }
            result => Ok(result?),
        }
    }

    /// Returns the id of the file's message when that is written. The file is uploaded by whichever
    /// command holds the connection.
    pub(super) async fn upload(
        &mut self,
        to: Vec<u8>,
        path: &Path,
        options: FileOptions,
        stall_max: Duration,
    ) -> Result<[u8; 16], DeviceError> {
        if let Some(warning) = self.warn_of_location(path, &options).await {
            telemetry::print(&format!("  {warning}"));
        }
        let id = self.queue_file(to, path, options).await?;
        self.reconnects |= self.messenger.connection().number() != 0;
        self.wait_for_files(Some(id), stall_max).await.map_err(|it| it.with_help(QUEUED_ADVICE))?;
        let left = self.messenger.queued_files().await?.into_iter().find(|it| it.message_id == id);
        match left.and_then(|file| file.failure) {
            Some(reason) => {
                self.messenger.cancel_file(id).await?;
                Err(DeviceError::new(reason))
            }
            None if self.messenger.sent_message(id).await?.is_some() => Ok(id),
            None => Err(DeviceError::new("another command has cancelled the file")),
        }
    }

    /// Sends the files that earlier commands have left, and names those that remain.
    pub(super) async fn send_queued_files(&mut self) -> Result<(), DeviceError> {
        if self.turn.is_taken() && !self.messenger.queued_files().await?.is_empty() {
            match self.wait_for_files(None, STORE_TIMEOUT).await {
                Ok(()) => self.wait_until_sent().await,
                Err(error) => telemetry::print(&format!("  {}", error.message())),
            }
            for file in self.messenger.queued_files().await? {
                telemetry::print(&format!("  {}", describe_unsent(&file)));
            }
        }
        Ok(())
    }

    async fn wait_for_files(
        &mut self,
        id: Option<[u8; 16]>,
        stall_max: Duration,
    ) -> Result<(), DeviceError> {
        let largest = self.messenger.queued_files().await?.iter().map(|it| it.bytes).max();
        let hashing = Duration::from_secs(largest.unwrap_or(0) / HASHED_BYTES_PER_SECOND_MIN);
        let messenger = self.messenger.clone();
        let (progress, shown) = watch::channel((1, 0));
        let upload = self.drive(follow_queue(&messenger, id, progress));
        tokio::select! {
            biased;
            result = wait_with_progress("the upload of a file", upload) => result?,
            () = show_until_stalled(shown, stall_max + hashing) => {
                Err(DeviceError::new(format!("the upload has stalled for {} s", stall_max.as_secs())))
            }
            _ = tokio::signal::ctrl_c() => Err(DeviceError::new("interrupted")),
        }
    }
}

const QUEUED_ADVICE: &str = "do not send it again: it is stored, and the next `recv` or `chat` \
    continues with it";

/// Says what has become of a file that is still in the queue.
pub(super) fn describe_unsent(file: &QueuedFile) -> String {
    let user = format_user(&file.to_user);
    let caption = if file.caption.is_empty() {
        String::new()
    } else {
        format!(" with the caption {:?}", file.caption)
    };
    let name = format!("{:?} to {user}{caption}", file.name);
    match &file.failure {
        Some(reason) => format!("{name} was not sent: {reason} (/retry or /cancel in a chat)"),
        None => format!("{name} is not sent yet, and waits on this device"),
    }
}

/// Returns when the file `id` has left the queue or has failed; without an id, when all have.
async fn follow_queue(
    messenger: &Messenger,
    id: Option<[u8; 16]>,
    progress: watch::Sender<(u64, u64)>,
) -> Result<(), DeviceError> {
    loop {
        let mut files = messenger.queued_files().await?;
        files.retain(|it| it.failure.is_none());
        if !files.iter().any(|it| id.is_none_or(|id| it.message_id == id)) {
            return Ok(());
        }
        let sizes = (files[0].sent_bytes, files[0].bytes);
        progress.send_if_modified(|shown| std::mem::replace(shown, sizes) != sizes);
        sleep(PROGRESS_INTERVAL).await;
    }
}
