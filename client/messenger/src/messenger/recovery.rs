//! The calls about the backup. They wait for a connection, and go on if their future is dropped.

use switchboard_core::{
    MessengerState,
    messenger::{RecoveryError, RecoveryStatus},
    runtime::ContentCall,
};

use super::Messenger;
use crate::{
    error::{ConversationError, MessengerError},
    limits::RECOVERY_CHECK_INTERVAL,
};

impl Messenger {
    /// Turns recovery on, or brings the backup up to date. Returns the recovery key when the server has
    /// the backup. From then on, all devices of the user keep it up to date.
    pub async fn back_up(&self) -> Result<String, ConversationError> {
        Ok(self
            .run_recovery_call(ContentCall::BackUp { new_key: false })
            .await?
            .ok_or(RecoveryError::NoBackup)?)
    }

    /// Like [`Self::back_up`]. The previous recovery key no longer opens the backup.
    pub async fn back_up_with_new_key(&self) -> Result<String, ConversationError> {
        Ok(self
            .run_recovery_call(ContentCall::BackUp { new_key: true })
            .await?
            .ok_or(RecoveryError::NoBackup)?)
    }

    /// Turns recovery off on all devices of the user, and deletes the backup.
    pub async fn delete_backup(&self) -> Result<(), ConversationError> {
        self.run_recovery_call(ContentCall::DeleteBackup).await.map(drop)
    }

    /// Joins the account without another device. Returns when this device is linked and has the
    /// history. Receive the updates meanwhile.
    pub async fn restore(&self, recovery_key: impl Into<String>) -> Result<(), ConversationError> {
        self.run_recovery_call(ContentCall::Restore(recovery_key.into())).await.map(drop)
    }

    /// Whether recovery is on, and how the last backup or restore has ended.
    pub async fn recovery_status(&self) -> Result<RecoveryStatus, MessengerError> {
        self.read_state(MessengerState::recovery_status).await
    }

    /// Returns the recovery key.
    async fn run_recovery_call(
        &self,
        call: ContentCall,
    ) -> Result<Option<String>, ConversationError> {
        self.call_content(call).await?;
        loop {
            let status = self.recovery_status().await?;
            if !status.is_busy {
                return status.failure.map_or(Ok(status.key), |failure| Err(failure.into()));
            }
            tokio::time::sleep(RECOVERY_CHECK_INTERVAL).await;
        }
    }
}
