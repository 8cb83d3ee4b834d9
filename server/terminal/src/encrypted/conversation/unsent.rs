//! What the user of a chat has done, and what has not left the device: texts, files, and changes
//! of messages.

use switchboard_messenger::{LocalMessage, QueuedFile};
use switchboard_process::telemetry;
use tokio::time::Instant;

use super::{
    super::{messages::WAITING_ADVICE, queued_files::describe_unsent},
    EncryptedConversation,
};
use crate::error::DeviceError;

impl EncryptedConversation {
    async fn unsent_messages(&self) -> Result<Vec<LocalMessage>, DeviceError> {
        let mut messages = self.messenger().unsent_messages().await?;
        messages.retain(|it| it.conversation == self.with);
        Ok(messages)
    }

    pub(super) async fn queued_files(&self) -> Result<Vec<QueuedFile>, DeviceError> {
        let mut files = self.messenger().queued_files().await?;
        files.retain(|it| it.to_user == self.with);
        Ok(files)
    }

    /// Also notes the progress of an upload.
    pub(super) async fn find_unsent(&mut self) -> Result<bool, DeviceError> {
        // A file leaves the queue after its message is written, so the queue is read first.
        let files = self.messenger().queued_files().await?;
        let sent_bytes = files.iter().map(|it| it.sent_bytes).sum();
        if std::mem::replace(&mut self.sent_bytes, sent_bytes) != sent_bytes {
            self.progress_at = Instant::now();
        }
        let has_file = files.iter().any(|it| it.to_user == self.with && it.failure.is_none());
        Ok(has_file || !self.unsent_messages().await?.is_empty())
    }

    /// Fails if anything waits, or if a file of this chat has failed. Names what has no line with a
    /// mark.
    pub(super) async fn check_all_sent(&self) -> Result<(), DeviceError> {
        let mut files = self.queued_files().await?;
        let messages = self.unsent_messages().await?;
        files.retain(|it| it.failure.is_none() || self.own_files.contains(&it.message_id));
        for file in &files {
            telemetry::print(&format!("  {}", describe_unsent(file)));
        }
        for message in &messages {
            if self.messenger().message(&message.key).await?.is_none() {
                let text = message.body.text().unwrap_or_default();
                telemetry::print(&format!("  not sent yet: {text:?}"));
            }
        }
        let count = files.len() + messages.len();
        let error = DeviceError::new(format!("messages that were not sent: {count}"));
        match count {
            0 => Ok(()),
            _ if files.iter().any(|it| it.failure.is_some()) => Err(error),
            _ => Err(error.with_help(WAITING_ADVICE)),
        }
    }
}
