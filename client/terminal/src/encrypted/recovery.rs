//! `device --data DIR backup|restore`.

use switchboard_output::{CommandError, OutputFormat, object};
use tokio::time::timeout;

use super::{
    super::{
        access::STORE_TIMEOUT,
        account::{DeviceBackupArgs, DeviceRestoreArgs},
    },
    EncryptedDevice,
};

impl EncryptedDevice {
    pub(crate) async fn backup(
        mut self,
        backup: DeviceBackupArgs,
        output: OutputFormat,
    ) -> Result<(), CommandError> {
        // The mailbox may have messages for the backup, or the key that another device has made.
        if self.wait_for_turn().await {
            self.catch_up_with_account().await?;
        }
        let messenger = self.messenger.clone();
        let recovery_key = match (backup.delete, backup.new_key) {
            (true, _) => self.drive(messenger.delete_backup()).await?.map(|()| None),
            (_, true) => self.drive(messenger.back_up_with_new_key()).await?.map(Some),
            _ => self.drive(messenger.back_up()).await?.map(Some),
        }?;
        self.finish().await;
        let text = match &recovery_key {
            Some(key) => {
                format!("recovery key: {key}\nkeep it secret, and not only on this device")
            }
            None => "recovery is off, and the backup is deleted".to_owned(),
        };
        output.print(&object! { recovery_key }, |_| text)
    }

    pub(crate) async fn restore(
        mut self,
        restore: DeviceRestoreArgs,
        output: OutputFormat,
    ) -> Result<(), CommandError> {
        self.is_restoring = true;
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
        output.print(&object! { device, other_devices }, |_| text)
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
            switchboard_process::telemetry::print(&format!(
                "  the backup was not updated: {error}"
            ));
        }
    }
}
