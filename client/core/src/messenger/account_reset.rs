//! Resets the account of a user after all other devices were lost.
//!
//! The device saves the new user key in its database before it publishes a device list signed with
//! that key. So a reset continues after a restart.

use super::{MessengerOutput, MessengerState};
use crate::encryption::{SignedDeviceList, key_prefix};

impl MessengerState {
    /// Gives the user a new key and a device list that contains only this device, and logs out the
    /// devices with other numbers. For users who have lost all other devices. The user's contacts
    /// are told that the key has changed. [`MessengerEvent::Linked`](super::MessengerEvent) reports
    /// that the store has accepted the new list.
    pub fn reset_account(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            messenger.account.begin_reset();
            if messenger.is_online {
                let user = messenger.user.clone();
                messenger.request_devices(&user);
            }
        })
    }

    /// Whether the store has yet to accept or refuse a reset.
    #[must_use]
    pub fn is_resetting(&self) -> bool {
        self.account.new_user_key().is_some()
    }

    /// Publishes a list with this device only. `current` is the list at the store: its other
    /// devices are removed afterwards.
    pub(super) fn continue_reset(&mut self, current: Option<&SignedDeviceList>) {
        let Some(new_key) = self.account.new_user_key().map(|key| key.public_key()) else { return };
        let verified = current.and_then(|signed| signed.verify(&self.user, None).ok());
        let mut lost = self.own_devices();
        let mut keys =
            self.contacts.get(&self.user).map(|own| own.keys.clone()).unwrap_or_default();
        self.account
            .user_key()
            .iter()
            .for_each(|key| keys.add_replaced(&key_prefix(key.public_key())));
        if let (Some(signed), Some((list, key))) = (current, verified) {
            if key == new_key {
                // The store has accepted the list before this device was restarted.
                return self.accept_own_list(signed);
            }
            lost.extend(list.devices);
            signed.replaced_keys().iter().for_each(|replaced| keys.add_replaced(replaced));
            keys.add_replaced(&key_prefix(key));
        }
        let identity = self.keyring.identity();
        let others = lost.iter().map(|device| device.device).filter(|it| *it != identity.device);
        self.account.add_lost_devices(others);
        let list = self.build_next_list(vec![identity]);
        let signed = self
            .account
            .new_user_key()
            .map(|key| list.sign_replacing(key, keys.replaced().to_vec()));
        // Publish the new list even if a `Publish` request without a list is in flight.
        self.is_publishing = false;
        self.publish_keys(signed);
    }

    /// Adopts the new key of the user, if the store has accepted a list that is signed with it.
    /// Returns whether it was adopted.
    pub(super) fn finish_reset(&mut self, accepted: &SignedDeviceList) -> bool {
        let Ok((_, key)) = accepted.verify(&self.user, None) else { return false };
        let is_finished = self.account.finish_reset(key);
        if is_finished {
            self.unconfirmed_list = None;
            // A request for heads makes each contact look up the new list.
            self.begin_catch_up();
            let new_devices: Vec<u16> = self.setups.keys().copied().collect();
            new_devices.into_iter().for_each(|device| self.cancel_setup(device));
        }
        is_finished
    }
}
