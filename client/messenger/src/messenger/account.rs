//! The calls about keys and devices.

use switchboard_core::{MessengerState, SafetyNumber, runtime::Call};
use tokio::time::{Instant, sleep};

use super::Messenger;
use crate::{
    error::MessengerError,
    limits::{LOOK_UP_CHECK_INTERVAL, LOOK_UP_TIMEOUT},
};

impl Messenger {
    /// Returns the safety number of this device's user and `user`. They compare it to make sure
    /// that the server has not replaced their keys. `None` until the devices of both users are
    /// known. A connected device first asks the store for the present key of `user`.
    pub async fn safety_number(
        &self,
        user: impl Into<Vec<u8>>,
    ) -> Result<Option<SafetyNumber>, MessengerError> {
        let user = user.into();
        self.look_up(&user).await?;
        self.read_state(move |state| state.safety_number(&user)).await
    }

    async fn look_up(&self, user: &[u8]) -> Result<(), MessengerError> {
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
}
