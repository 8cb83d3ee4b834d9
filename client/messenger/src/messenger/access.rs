//! The calls that protect a user from others: blocks, the policy and reports.

use switchboard_core::{
    MessengerState,
    messenger::{AccessChange, AccessList, ReportSummary},
    runtime::Call,
};
use switchboard_device::new_message_id;

use super::Messenger;
use crate::error::MessengerError;

impl Messenger {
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
        let (id, user, reason) = (new_message_id(), user.into(), reason.into());
        Ok(self.call_with_output(Call::Report { id, user, message_ids, reason }).await?.report)
    }

    /// The number of reports that the server does not have yet.
    pub async fn unsent_reports(&self) -> Result<usize, MessengerError> {
        self.read_state(MessengerState::unsent_reports).await
    }
}
