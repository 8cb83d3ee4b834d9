//! `--save-to`, and the progress of transfers.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use indicatif::ProgressBar;
use switchboard_messenger::{ConversationError, FileError, LocalMessage, MessageKey};
use switchboard_output::{ErrorContext as _, progress_style};
use switchboard_process::telemetry;
use tokio::{sync::watch, time::timeout};

use super::{super::recv::PrintedMessage, EncryptedDevice};
use crate::error::DeviceError;

/// A download fails after this long without a chunk.
const DOWNLOAD_STALL_MAX: Duration = Duration::from_secs(120);
const RESUME_ADVICE: &str = "the same command resumes the transfer";

/// Creates the directory, and returns a path in it that nothing has, not even a broken link.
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
pub(super) async fn show_until_stalled(
    mut progress: watch::Receiver<(u64, u64)>,
    stall_max: Duration,
) {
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
    /// A bad file does not hold up later messages. Any other failure leaves its message unread.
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

    /// The timer of such a message must not start while the user cannot save its file.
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
            result = self.drive(work) => result,
            () = show_until_stalled(progress, stall_max) => {
                let error = format!("the transfer has stalled for {} s", stall_max.as_secs());
                Err(DeviceError::new(error).with_help(RESUME_ADVICE))
            }
            _ = tokio::signal::ctrl_c() => {
                Err(DeviceError::new("interrupted").with_help(RESUME_ADVICE))
            }
        }
    }
}
