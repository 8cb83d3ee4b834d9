//! `device --data DIR backup|restore`.

use std::io::{self, IsTerminal as _};

use switchboard_messenger::{ConversationError, MessengerEvent, RecoveryError, Update};
use switchboard_output::{ErrorContext as _, OutputFormat, format::format_user, object};
use switchboard_process::telemetry;
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    super::{
        access::{STORE_TIMEOUT, no_answer_error},
        account::{DeviceBackupArgs, DeviceRestoreArgs},
    },
    EncryptedDevice,
};
use crate::error::DeviceError;

impl EncryptedDevice {
    pub(crate) async fn backup(
        mut self,
        backup: DeviceBackupArgs,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        // The mailbox may have messages for the backup, or the key that another device has made.
        if self.wait_for_turn().await {
            self.catch_up_with_account().await?;
        }
        let messenger = self.messenger.clone();
        let recovery_key = match (backup.delete, backup.new_key) {
            (true, _) => self.drive(messenger.delete_backup()).await?.map(|()| None),
            (_, true) => self.drive(messenger.back_up_with_new_key()).await?.map(Some),
            _ => self.drive(messenger.back_up()).await?.map(Some),
        }
        .map_err(|error| match error {
            ConversationError::Recovery(RecoveryError::BackupExists) => DeviceError::new(error)
                .with_help("`backup --new-key` deletes that backup and its conversations for good"),
            error => error.into(),
        })?;
        self.finish().await;
        let text = match &recovery_key {
            Some(key) => {
                format!("recovery key: {key}\nkeep it secret, and not only on this device")
            }
            None => "recovery is off, and the backup is deleted".to_owned(),
        };
        Ok(output.print(&object! { recovery_key }, |_| text)?)
    }

    pub(crate) async fn restore(
        mut self,
        restore: DeviceRestoreArgs,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        self.is_joining = true;
        let messenger = self.messenger.clone();
        let mut restored = Box::pin(messenger.restore(restore.recovery_key));
        // The call must precede the login: a device that finds no other one starts a new account.
        match futures::poll!(&mut restored) {
            std::task::Poll::Ready(result) => result?,
            std::task::Poll::Pending => self.drive(restored).await??,
        }
        let device = messenger.device().await?;
        let mut other_devices = messenger.devices(messenger.user()).await?;
        other_devices.retain(|other| *other != device);
        self.finish().await;
        let mut text = format!("restored the account on device {device}");
        if !other_devices.is_empty() {
            text += &format!(
                "\nit also has the devices {other_devices:?}: `remove` those that are lost"
            );
        }
        Ok(output.print(&object! { device, other_devices }, |_| text)?)
    }

    pub(super) fn backup_found_error(&self) -> DeviceError {
        DeviceError::new(format!(
            "{} has no device, but a backup: `restore --recovery-key KEY` brings the account back, \
             and `reset` starts a new one without its conversations",
            format_user(self.messenger.user())
        ))
    }

    /// Warns before a reset on a new device whose user has a backup. On a terminal, it also asks.
    pub(super) async fn warn_of_backup(&mut self) -> Result<(), DeviceError> {
        let user = self.messenger.user().to_vec();
        // The device looks for a backup before it reports its place in the account.
        let known = async {
            loop {
                match self.next_update().await? {
                    Update::Messenger(
                        MessengerEvent::Linked | MessengerEvent::NotLinked { .. },
                    ) => break,
                    Update::Messenger(MessengerEvent::InvalidKeys { user: of, .. })
                        if of == user =>
                    {
                        break;
                    }
                    _ => {}
                }
            }
            Ok::<(), DeviceError>(())
        };
        timeout(STORE_TIMEOUT, known).await.map_err(|_| no_answer_error())??;
        if !self.messenger.has_backup_to_restore().await? {
            return Ok(());
        }
        telemetry::print(&format!(
            "warning: {} has a backup. `restore --recovery-key KEY` brings the account back, but \
             not after a reset.",
            format_user(&user)
        ));
        if io::stdin().is_terminal() {
            telemetry::print("Start a new account without the conversations? [y/N]");
            let answer = self.drive(spawn_blocking(|| io::stdin().lines().next())).await?;
            let answer =
                answer.ok().flatten().transpose().context("cannot ask for confirmation")?;
            if !["y", "yes"].contains(&answer.unwrap_or_default().trim().to_lowercase().as_str()) {
                return Err(DeviceError::new("the account was not reset"));
            }
        }
        Ok(())
    }

    /// A short command ends before the device would update the backup by itself.
    pub(super) async fn update_backup(&mut self) {
        let messenger = self.messenger.clone();
        if self.turn.is_taken()
            && self.messenger.connection().number() != 0
            && messenger.recovery_status().await.is_ok_and(|it| it.is_behind)
            && let Ok(Ok(Err(error))) =
                timeout(STORE_TIMEOUT, self.drive(messenger.back_up())).await
        {
            telemetry::print(&format!("  the backup was not updated: {error}"));
        }
    }
}
