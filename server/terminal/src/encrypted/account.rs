//! `device --data DIR link|remove|reset|confirm`: commands about devices and keys.

use std::time::Duration;

use switchboard_messenger::{MessengerEvent, Update};
use switchboard_output::format::{format_user, parse_user};
use switchboard_output::{OutputFormat, object};
use tokio::time::timeout;

use super::{
    super::access::{STORE_TIMEOUT, no_answer_error},
    super::account::{DeviceConfirmArgs, DeviceLinkArgs, DeviceRemoveArgs},
    EncryptedDevice,
};
use crate::error::DeviceError;

/// How often a command polls whether everything has been sent. There is no `Update` for that event.
const SENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl EncryptedDevice {
    pub(crate) async fn link(
        mut self,
        link: DeviceLinkArgs,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        self.connect_to_account().await?;
        let device = self.messenger.link(link.code).await?;
        loop {
            match self.next_account_update().await? {
                Update::Messenger(MessengerEvent::History {
                    device: receiver,
                    is_complete: true,
                    ..
                }) if receiver == device => break,
                _ => {}
            }
        }
        self.finish().await;
        Ok(output.print(&object! { device }, |_| format!("linked device {device}"))?)
    }

    pub(crate) async fn remove(
        mut self,
        remove: DeviceRemoveArgs,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        let device = remove.device;
        self.check_other_device(device)?;
        self.connect_to_account().await?;
        self.check_removable(device).await?;
        self.messenger.remove_device(device).await?;
        while self.messenger.is_removing_devices().await? {
            self.next_account_update().await?;
        }
        self.finish().await;
        Ok(output.print(&object! { device }, |_| format!("removed device {device}"))?)
    }

    pub(crate) async fn reset(mut self, output: OutputFormat) -> Result<(), DeviceError> {
        self.is_joining = true;
        let was_linked = self.messenger.is_linked().await?;
        self.connect().await?;
        if !was_linked {
            self.warn_of_backup().await?;
        }
        self.messenger.reset_account().await?;
        let reset = async {
            loop {
                match self.next_update().await? {
                    Update::Messenger(MessengerEvent::Linked) => break,
                    Update::Messenger(MessengerEvent::InvalidKeys { user, reason })
                        if user == self.messenger.user()
                            && !self.messenger.is_resetting().await? =>
                    {
                        return Err(DeviceError::new(reason));
                    }
                    _ => {}
                }
            }
            // The other devices are removed one by one.
            while self.messenger.is_removing_devices().await? {
                self.next_update().await?;
            }
            Ok::<(), DeviceError>(())
        };
        timeout(STORE_TIMEOUT, reset).await.map_err(|_| no_answer_error())??;
        self.finish().await;
        let user = format_user(self.messenger.user());
        let device = self.device;
        Ok(output.print(&object! { device }, |_| {
            format!("{user} has a new key, and device {device} is the only one")
        })?)
    }

    pub(crate) async fn confirm(
        mut self,
        confirm: DeviceConfirmArgs,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        let id = parse_user(&confirm.user).map_err(DeviceError::usage)?;
        // A key that the device learns of only after connecting has not been seen by the user.
        let confirmed = self.messenger.has_changed_key(id.to_vec()).await?;
        self.messenger.confirm_key(id.to_vec()).await?;
        if confirmed {
            // The confirmation is stored, so the next connection sends the messages too.
            self.try_to_catch_up().await;
        }
        self.messenger.shutdown().await;
        let user = format_user(&id);
        let text = if confirmed {
            format!("confirmed the new key of {user}")
        } else {
            format!("{user} has no new key to confirm")
        };
        Ok(output.print(&object! { user, confirmed }, |_| text)?)
    }

    /// Receives and sends what waits, unless another command is connected and does that.
    pub(super) async fn try_to_catch_up(&mut self) {
        if self.wait_for_turn().await {
            let drained =
                async { while self.next_update().await.is_ok_and(|it| it != Update::Drained) {} };
            let _ = timeout(STORE_TIMEOUT, drained).await;
        }
    }

    /// Waits until the change has been sent to the user's other devices, then disconnects. If
    /// sending fails, they learn of the change when they connect.
    pub(super) async fn finish(&mut self) {
        self.wait_until_sent().await;
        self.update_backup().await;
        self.messenger.shutdown().await;
    }

    /// Waits until the user's other devices and the backup can learn what this command has shown.
    pub(super) async fn share_timers(&mut self) {
        if self.turn.is_taken() && self.messenger.connection().number() != 0 {
            self.wait_until_sent().await;
        }
        self.update_backup().await;
    }

    /// Waits for a limited time until the device has sent all that it can send.
    pub(super) async fn wait_until_sent(&mut self) {
        let sent = async {
            while self.messenger.is_sending().await? {
                if let Ok(update) = timeout(SENT_CHECK_INTERVAL, self.next_update()).await {
                    update?;
                }
            }
            Ok::<(), DeviceError>(())
        };
        let _ = timeout(STORE_TIMEOUT, sent).await;
    }

    /// Connects. Fails if another command stays connected, or if the first attempt fails.
    async fn connect(&mut self) -> Result<(), DeviceError> {
        if !self.wait_for_turn().await {
            let error = "another command with this directory is connected";
            return Err(DeviceError::new(error)
                .with_help("end it first; an open chat has the commands /link and /remove"));
        }
        while self.next_update().await? != Update::Online {}
        Ok(())
    }

    /// Connects, and checks that this device belongs to the account.
    async fn connect_to_account(&mut self) -> Result<(), DeviceError> {
        self.connect().await?;
        while !self.messenger.is_linked().await? {
            self.next_account_update().await?;
        }
        Ok(())
    }

    /// Also waits until the mailbox has arrived.
    pub(super) async fn catch_up_with_account(&mut self) -> Result<(), DeviceError> {
        let mut is_drained = false;
        while !is_drained || !self.messenger.is_linked().await? {
            is_drained |= self.next_account_update().await? == Update::Drained;
        }
        Ok(())
    }

    /// Like [`Self::next_update`], but fails if the store does not answer, or if this device does
    /// not belong to the account.
    async fn next_account_update(&mut self) -> Result<Update, DeviceError> {
        let update = timeout(STORE_TIMEOUT, self.next_update()).await;
        let update = update.map_err(|_| no_answer_error())??;
        match update {
            Update::Messenger(MessengerEvent::NotLinked { .. } | MessengerEvent::Removed) => {
                Err(DeviceError::new("this device does not belong to the account"))
            }
            Update::Messenger(MessengerEvent::InvalidKeys { user, reason })
                if user == self.messenger.user() =>
            {
                Err(DeviceError::new(reason))
            }
            update => Ok(update),
        }
    }

    async fn has_device(&self, device: u16) -> Result<bool, DeviceError> {
        Ok(self.messenger.devices(self.messenger.user()).await?.contains(&device)
            || self.messenger.unlinked_devices().await?.contains(&device))
    }

    /// Fails if `device` is this device, which cannot remove itself.
    fn check_other_device(&self, device: u16) -> Result<(), DeviceError> {
        if device == self.device {
            return Err(DeviceError::usage(
                "this is the number of this device: remove it on another one",
            ));
        }
        Ok(())
    }

    /// Fails unless `device` is another device of this user.
    pub(super) async fn check_removable(&self, device: u16) -> Result<(), DeviceError> {
        self.check_other_device(device)?;
        if !self.has_device(device).await? {
            let user = format_user(self.messenger.user());
            return Err(DeviceError::new(format!("{user} has no linked device {device}")));
        }
        Ok(())
    }
}
