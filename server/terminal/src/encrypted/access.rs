//! `device --data DIR block|unblock|report`

use switchboard_messenger::{MessengerEvent, Update};
use switchboard_output::OutputFormat;
use tokio::time::timeout;

use super::{
    super::access::{AccessAction, AccessCommand, STORE_TIMEOUT, no_answer_error},
    EncryptedDevice,
};
use crate::error::DeviceError;

const STORED_ADVICE: &str = "do not repeat it: it is stored, and is sent when this device connects";

impl EncryptedDevice {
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
