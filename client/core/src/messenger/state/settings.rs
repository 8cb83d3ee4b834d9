//! The calls that follow from the settings of conversations: timers and mutes.

use super::MessengerState;
use crate::{
    encryption::{Notice, TimerSetting},
    messenger::{local_message::MessageKey, output::DeviceAddress},
};

impl MessengerState {
    pub(crate) fn start_timer(&mut self, key: MessageKey, life_ms: u64) {
        self.expiries.start(key, life_ms, &mut self.io);
    }

    pub(crate) fn resume_timer(&mut self, key: MessageKey, expires_at_ms: u64) {
        self.expiries.resume(key, expires_at_ms, &mut self.io);
    }

    pub(crate) fn expiry_due_after_ms(&self, now_ms: u64) -> Option<u64> {
        self.expiries.due_after_ms(now_ms)
    }

    pub(crate) fn take_expired(&mut self) -> Vec<MessageKey> {
        self.expiries.take_due(&mut self.io)
    }

    /// Tells a device of another user which timer is in force. Returns false if that user has
    /// caused too much work.
    pub(crate) fn send_timer(
        &mut self,
        (user, device): &DeviceAddress,
        timer: TimerSetting,
    ) -> bool {
        let is_allowed = self.contacts.allow_repair(user, &self.io);
        if is_allowed {
            self.outbox.queue_notice(user, *device, Notice::Timer(timer), &self.io);
            self.send_waiting(user);
        }
        is_allowed
    }

    /// The users whom the servers take for muted. `None` while this device may lack a part of the
    /// list, or of the settings of its user.
    pub(crate) fn muted_at_servers(&self) -> Option<Vec<Vec<u8>>> {
        let is_complete = self.knows_blocks()
            && self.has_received_all()
            && self.is_linked()
            && !self.account.awaits_history(&self.contacts);
        is_complete.then(|| self.access.list().muted.clone())
    }

    pub(crate) fn is_muted_at_servers(&self, user: &[u8]) -> bool {
        self.access.list().muted.iter().any(|it| it == user)
    }

    /// Tells the servers whether the messages of a user wake devices.
    pub(crate) fn mute_at_servers(&mut self, user: &[u8], is_muted: bool) {
        // No list can name the own user or the back end. With too many unsent changes, a later
        // comparison repeats this one.
        if self.access.add_mute(user, is_muted, self.io.user()).is_ok() {
            self.access.apply(&mut self.io);
            self.continue_access();
        }
    }
}
