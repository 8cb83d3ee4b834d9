//! Waits for the files that the database keeps until they are sent, and names those that are not.

use std::{path::Path, time::Duration};

use switchboard_messenger::{ConversationError, FileOptions, Messenger, QueuedFile};
use switchboard_output::format::format_user;
use switchboard_process::telemetry;
use tokio::{sync::watch, time::sleep};

use super::{EncryptedDevice, files::show_until_stalled};
use crate::access::STORE_TIMEOUT;
use crate::error::DeviceError;

const QUEUED_ADVICE: &str = "do not send it again: it is stored, and the next `recv` or `chat` \
    continues with it";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// A file is hashed before its upload shows any progress.
const HASHED_BYTES_PER_SECOND_MIN: u64 = 10 << 20;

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

impl EncryptedDevice {
    /// `None` also if the file cannot be read: queueing it reports that.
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
        tokio::select! {
            biased;
            result = self.drive(follow_queue(&messenger, id, progress)) => result?,
            () = show_until_stalled(shown, stall_max + hashing) => {
                Err(DeviceError::new(format!("the upload has stalled for {} s", stall_max.as_secs())))
            }
            _ = tokio::signal::ctrl_c() => Err(DeviceError::new("interrupted")),
        }
    }
}
