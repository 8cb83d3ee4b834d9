//! The calls about the account: keys, devices, blocks, reports and the backup. The calls about the
//! backup wait for a connection, and continue if their future is dropped.

use std::time::Duration;

use futures::future::BoxFuture;
use switchboard_core::{
    MessengerState, SafetyNumber,
    messenger::{AccessChange, AccessList, RecoveryError, RecoveryStatus, ReportSummary},
    runtime::{Call, ContentCall},
};
use switchboard_device::new_message_id;
use tokio::time::{Instant, sleep};

use super::Messenger;
use crate::error::{ConversationError, MessengerError};

/// How long a call waits for the present keys of a user. Then it uses those that are known.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// How often that call checks for the answer.
const LOOK_UP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How often a call checks whether its backup or restore has ended.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Messenger {
    /// Returns the safety number of this device's user and `user`. They compare it to make sure
    /// that the server has not replaced their keys. `None` until the devices of both users are
    /// known.
    ///
    /// The device first asks the store for the present key of `user`, and waits up to 5 s for a
    /// connection. [`Self::has_current_key`] says whether it got an answer.
    pub async fn safety_number(
        &self,
        user: impl Into<Vec<u8>>,
    ) -> Result<Option<SafetyNumber>, MessengerError> {
        let user = user.into();
        self.wait_for_connection().await?;
        self.look_up(&user).await?;
        self.read_state(move |state| state.safety_number(&user)).await
    }

    /// Whether the store has named the key of a user since the last [`Self::safety_number`].
    /// Otherwise the number may be that of a replaced key.
    pub async fn has_current_key(&self, user: impl Into<Vec<u8>>) -> Result<bool, MessengerError> {
        let user = user.into();
        self.read_state(move |state| state.has_current_key(&user)).await
    }

    /// Returns at once if the application has taken the device offline.
    fn wait_for_connection(&self) -> BoxFuture<'_, Result<(), MessengerError>> {
        Box::pin(async move {
            let deadline = Instant::now() + LOOK_UP_TIMEOUT;
            while self.device.wants_connection()
                && Instant::now() < deadline
                && !self.read_state(MessengerState::is_online).await?
            {
                sleep(LOOK_UP_CHECK_INTERVAL).await;
            }
            Ok(())
        })
    }

    fn look_up<'a>(&'a self, user: &'a [u8]) -> BoxFuture<'a, Result<(), MessengerError>> {
        Box::pin(async move {
            let deadline = Instant::now() + LOOK_UP_TIMEOUT;
            let mut call = Some(Call::LookUp(user.to_vec()));
            loop {
                let user = user.to_vec();
                let is_waiting =
                    self.call_and_read(call.take(), move |state, _| state.is_looking_up(&user));
                if !is_waiting.await? || Instant::now() >= deadline {
                    return Ok(());
                }
                sleep(LOOK_UP_CHECK_INTERVAL).await;
            }
        })
    }

    /// The devices of this user that have logged in, but do not belong to the account. They can be
    /// removed too. A connected device asks the store.
    pub async fn unlinked_devices(&self) -> Result<Vec<u16>, MessengerError> {
        self.look_up(&self.user).await?;
        self.read_state(|state| state.unlinked_devices().to_vec()).await
    }

    /// Whether the key of a user has changed, and [`Self::confirm_key`] was not called since. The
    /// user may have lost all devices, or an attacker may be reading the messages.
    pub async fn has_changed_key(&self, user: impl Into<Vec<u8>>) -> Result<bool, MessengerError> {
        let user = user.into();
        self.read_state(move |state| state.has_changed_key(&user)).await
    }

    /// Accepts the new key of `user`. Call it when the person who uses this device has seen that
    /// the key has changed.
    pub async fn confirm_key(&self, user: impl Into<Vec<u8>>) -> Result<(), MessengerError> {
        self.call(Call::ConfirmKey(user.into())).await
    }

    /// The devices of a user, as far as they are known.
    pub async fn devices(&self, user: impl Into<Vec<u8>>) -> Result<Vec<u16>, MessengerError> {
        let user = user.into();
        self.read_state(move |state| state.devices(&user).collect()).await
    }

    /// Whether this device belongs to the account of its user.
    pub async fn is_linked(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::is_linked).await
    }

    /// Whether this is the only device of its user. False until it is linked.
    pub async fn is_only_device(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::is_only_device).await
    }

    /// Adds a new device of this user to the account, and passes the history to it. `code` is the
    /// text that the new device shows. Returns the number of the device.
    /// [`MessengerEvent::History`](crate::MessengerEvent) reports the progress.
    pub async fn link(&self, code: impl Into<String>) -> Result<u16, MessengerError> {
        Ok(self.call_with_output(Call::Link(code.into())).await?.device)
    }

    /// Removes another device of this user.
    pub async fn remove_device(&self, device: u16) -> Result<(), MessengerError> {
        self.call(Call::RemoveDevice(device)).await
    }

    /// Whether devices of this user have yet to be removed.
    pub async fn is_removing_devices(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::is_removing_devices).await
    }

    /// Whether this device still waits for the store. That is the case while it sends messages, or
    /// tells the user's other devices about a change. Messages to users without keys do not count.
    pub async fn is_sending(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::is_sending).await
    }

    /// Gives the user a new key and a device list that contains only this device, and logs out the
    /// devices with other numbers. For users who have lost all other devices. The user's contacts
    /// are told that the key has changed. [`MessengerEvent::Linked`](crate::MessengerEvent) reports
    /// that the store has accepted the new key.
    pub async fn reset_account(&self) -> Result<(), MessengerError> {
        self.call(Call::ResetAccount).await
    }

    /// Whether the store has yet to accept or refuse [`Self::reset_account`].
    pub async fn is_resetting(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::is_resetting).await
    }

    /// Blocks or allows a user, or sets the policy, for all devices of this user. Returns when the
    /// change is stored on this device. [`AccessList::has_unsent_changes`] says whether the server
    /// has it.
    pub async fn change_access(&self, change: AccessChange) -> Result<(), MessengerError> {
        self.call(Call::ChangeAccess(change)).await
    }

    /// Who may write to this user. It works without a connection.
    pub async fn access_list(&self) -> Result<AccessList, MessengerError> {
        self.read_state(|state| state.access_list().clone()).await
    }

    /// Discloses messages of `user` to the back end; without `message_ids`, the latest 20. `reason`
    /// has up to 2,048 bytes. The report stays on this device until
    /// [`MessengerEvent::Reported`](crate::MessengerEvent).
    pub async fn report(
        &self,
        user: impl Into<Vec<u8>>,
        message_ids: Option<Vec<[u8; 16]>>,
        reason: impl Into<String>,
    ) -> Result<ReportSummary, MessengerError> {
        let id = new_message_id();
        let user = user.into();
        let reason = reason.into();
        Ok(self.call_with_output(Call::Report { id, user, message_ids, reason }).await?.report)
    }

    /// The number of reports that the server does not have yet.
    pub async fn unsent_reports(&self) -> Result<usize, MessengerError> {
        self.read_state(MessengerState::unsent_reports).await
    }

    /// Turns recovery on, or brings the backup up to date. Returns the recovery key when the server
    /// has the backup. From then on, all devices of the user keep it up to date.
    ///
    /// It fails with [`RecoveryError::BackupExists`] rather than replace a backup whose key this
    /// device has never had. Warn the user, and call [`Self::back_up_with_new_key`].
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

    /// Whether this device is new, and its user has a backup. Then ask for the recovery key before
    /// [`Self::reset_account`]. [`MessengerEvent::BackupFound`](crate::MessengerEvent) reports it.
    pub async fn has_backup_to_restore(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::has_backup_to_restore).await
    }

    /// Returns the recovery key.
    fn run_recovery_call(
        &self,
        call: ContentCall,
    ) -> BoxFuture<'_, Result<Option<String>, ConversationError>> {
        Box::pin(async move {
            self.call_content(call).await?;
            loop {
                let status = self.recovery_status().await?;
                if !status.is_busy {
                    return status.failure.map_or(Ok(status.key), |failure| Err(failure.into()));
                }
                tokio::time::sleep(RECOVERY_CHECK_INTERVAL).await;
            }
        })
    }
}
