//! The commands of `device --data DIR` about the account: its devices and keys (`link`, `remove`,
//! `reset`, `confirm`), its backup (`backup`, `restore`), and access (`block`, `unblock`, `report`).

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use switchboard_messenger::{ConversationError, MessengerEvent, RecoveryError, Update};
use switchboard_output::{
    ErrorContext as _, OutputFormat,
    format::{format_user, parse_user},
    object, wait_with_progress,
};
use switchboard_process::telemetry;
use tokio::{task::spawn_blocking, time::timeout};

use super::EncryptedDevice;
use crate::error::DeviceError;
use crate::{
    access::{AccessAction, AccessCommand, STORE_TIMEOUT, no_answer_error},
    account::{
        DeviceBackupArgs, DeviceConfirmArgs, DeviceLinkArgs, DeviceRemoveArgs, DeviceRestoreArgs,
    },
};

/// How often a command polls whether everything has been sent. There is no `Update` for that event.
const SENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const STORED_ADVICE: &str = "do not repeat it: it is stored, and is sent when this device connects";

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

    /// Waits until this device belongs to the account and has received its whole mailbox.
    async fn catch_up_with_account(&mut self) -> Result<(), DeviceError> {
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
    async fn warn_of_backup(&mut self) -> Result<(), DeviceError> {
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
            let answer = spawn_blocking(|| io::stdin().lines().next());
            let answer = self.drive(wait_with_progress("an answer", answer)).await?;
            let answer =
                answer.ok().flatten().transpose().context("cannot ask for confirmation")?;
            if !["y", "yes"].contains(&answer.unwrap_or_default().trim().to_lowercase().as_str()) {
                return Err(DeviceError::new("the account was not reset"));
            }
        }
        Ok(())
    }

    /// Updates the backup if it is behind. A short command ends before the device would do that by
    /// itself.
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

    pub(crate) async fn run_access(
        mut self,
        command: AccessCommand,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        let is_report = matches!(command.action, AccessAction::Report { .. });
        if is_report {
            // The latest messages may still be in the mailbox.
            self.try_to_catch_up().await;
        }
        let summary = command.store(&self.messenger).await?;
        self.wait_for_server(is_report).await?;
        // Another command may have got the refusal.
        let is_blocked = self.messenger.access_list().await?.is_blocked(&command.user);
        self.finish().await;
        if !is_report && is_blocked != (command.action == AccessAction::Block) {
            return Err(DeviceError::new("the server has refused the change"));
        }
        command.print(&summary, output)
    }

    /// Waits until the server has answered the stored reports, or the changes of the access list.
    /// They are sent by whichever command holds the connection.
    pub(super) async fn wait_for_server(&mut self, is_report: bool) -> Result<(), DeviceError> {
        let answered = async {
            while self.has_unanswered(is_report).await? {
                let update = self.next_update().await?;
                if is_report
                    && matches!(update, Update::Messenger(MessengerEvent::ReportDelayed { .. }))
                {
                    return Err(DeviceError::new("the server has not accepted a report"));
                }
            }
            Ok(())
        };
        let result =
            timeout(STORE_TIMEOUT, answered).await.unwrap_or_else(|_| Err(no_answer_error()));
        result.map_err(|error| error.with_help(STORED_ADVICE))
    }

    async fn has_unanswered(&self, is_report: bool) -> Result<bool, DeviceError> {
        if is_report {
            return Ok(self.messenger.unsent_reports().await? > 0);
        }
        Ok(self.messenger.access_list().await?.has_unsent_changes)
    }
}
