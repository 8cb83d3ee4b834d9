//! The calls about settings. A conversation has a timer and can be muted. All devices of a user
//! share the setting for read receipts and the names of the devices.

use super::MessengerState;
use crate::{
    content::{Amendment, ContentError},
    encryption::{Notice, Stamp, TimerSetting},
    limits::TIMER_CHECK_INTERVAL_MS,
    messenger::{
        local_message::{LocalMessage, MessageKey, MessageState},
        output::DeviceAddress,
        receiving::WithheldMessage,
        sending::ReadNoticeKind,
    },
};

impl MessengerState {
    pub(crate) fn start_timer(&mut self, key: MessageKey, life_ms: u64) {
        self.expiries.start(key, life_ms, &mut self.io);
    }

    /// Continues a timer of another device, which ends at this time of the servers. It runs for at
    /// most `life_ms`, because the clock of that device may be wrong.
    pub(crate) fn resume_timer(&mut self, key: MessageKey, ends_at_ms: u64, life_ms: Option<u64>) {
        let left_ms = self.io.time_until_ms(ends_at_ms).min(life_ms.unwrap_or(u64::MAX));
        self.expiries.start(key, left_ms, &mut self.io);
    }

    /// Stores notices that the timer of a received message runs, for [`Self::send_timer_starts`].
    pub(crate) fn share_timer(&mut self, key: &MessageKey, arrived_at_ms: u64) {
        for device in self.other_own_devices() {
            let kind = ReadNoticeKind::TimerStarts;
            self.read_notices.add(device, kind, &key.from_user, &[key.message_id], &mut self.io);
        }
        self.backup.note_timer_start(arrived_at_ms);
    }

    pub(crate) fn send_timer_starts(&mut self) {
        self.queue_read_notices();
        self.send_to_own_devices();
    }

    /// Gives a stamp the true end of its running timer, before another device gets it. The stored
    /// end may come from a wrong clock.
    pub(crate) fn correct_timer(&self, key: &MessageKey, stamp: &mut Option<Stamp>) {
        if let Some(stamp) = stamp
            && matches!(stamp.timer_started_at_ms(), Some(1..))
            && let Some(times) = self.expiries.server_times_ms(key)
        {
            stamp.expires_at_ms = times.end;
        }
    }

    /// Whether this device has read all that may tell it of timers on other devices.
    fn knows_timers(&self) -> bool {
        self.io.is_mailbox_drained()
            && !self.is_receiving()
            && !self.backup.is_restoring()
            && self.catch_up.own_answers_wait_ms(&self.io).is_none()
    }

    /// True if withheld messages wait for the answers of the user's other devices.
    pub(crate) fn is_withholding_for_own_answers(&self) -> bool {
        !self.withheld.is_empty() && self.catch_up.own_answers_wait_ms(&self.io).is_some()
    }

    /// How long [`Self::release_withheld`] can wait, if the device's clock shows `now_ms`. `None` if
    /// no message is withheld.
    pub(crate) fn withheld_due_after_ms(&self, now_ms: u64) -> Option<u64> {
        if self.withheld.is_empty() {
            return None;
        }
        // A sleep and a clock that is set back show only in a reading of the clock.
        let pause_ms = self.catch_up.withheld_wait_ms(now_ms).min(TIMER_CHECK_INTERVAL_MS);
        let Some(answers_wait_ms) = self.catch_up.own_answers_wait_ms(&self.io) else {
            return Some(pause_ms);
        };
        let passed_ms = now_ms.saturating_sub(self.io.now_ms());
        Some(pause_ms.min(answers_wait_ms.saturating_sub(passed_ms)))
    }

    /// Call it when a part of the mailbox's backlog or of a backup has arrived. The next part may
    /// end a timer, so the withheld messages wait for it.
    pub(super) fn extend_withheld_wait(&mut self) {
        if !self.withheld.is_empty() {
            self.catch_up.start_withheld_wait(&mut self.io);
        }
    }

    /// Returns true if a new message has to stay hidden until [`Self::release_withheld`] names it.
    pub(crate) fn withhold(
        &mut self,
        message: &LocalMessage,
        disappears: bool,
        is_history: bool,
    ) -> bool {
        let LocalMessage { key, conversation, state, .. } = message;
        let may_have_ended = disappears && *state >= MessageState::Unread && !self.knows_timers();
        let would_overtake = !is_history && self.withheld.has_conversation(conversation);
        if !may_have_ended && !would_overtake {
            return false;
        }
        if self.withheld.is_empty() {
            self.catch_up.start_withheld_wait(&mut self.io);
        }
        let conversation = conversation.clone();
        self.withheld.add(WithheldMessage { key: key.clone(), conversation, is_history });
        true
    }

    pub(crate) fn is_withheld(&self, key: &MessageKey) -> bool {
        self.withheld.contains(key)
    }

    /// Returns the messages that may appear now, and stores the list of the others.
    pub(crate) fn release_withheld(&mut self) -> Vec<WithheldMessage> {
        let has_waited = self.catch_up.withheld_wait_ms(self.io.now_ms()) == 0;
        let is_due = has_waited || self.knows_timers();
        let released = if is_due { self.withheld.take_all() } else { Vec::new() };
        self.withheld.store_changes(&mut self.io);
        released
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

    /// Whether senders learn that this user has read their messages. It is on by default.
    #[must_use]
    pub fn sends_read_receipts(&self) -> bool {
        self.account_settings.sends_read_receipts()
    }

    /// The linked devices of this user that have a name, each with its number.
    pub fn device_names(&self) -> impl Iterator<Item = (u16, &str)> {
        let devices = self.contacts.own_devices().iter();
        devices.filter_map(|it| Some((it.device, self.account_settings.device_name(it)?)))
    }

    pub(crate) fn draft_read_receipts(&self, are_sent: bool) -> Amendment {
        self.account_settings.draft_read_receipts(are_sent, &self.io)
    }

    pub(crate) fn draft_device_name(
        &self,
        device: u16,
        name: &str,
    ) -> Result<Amendment, ContentError> {
        let identity = self.contacts.own_devices().iter().find(|it| it.device == device);
        let identity = identity.ok_or(ContentError::NoSuchDevice)?;
        self.account_settings.draft_device_name(identity, name, &self.io)
    }

    pub(crate) fn adopt_account_setting(&mut self, change: Amendment) {
        self.account_settings.adopt(change, &mut self.io);
    }

    /// Whether `user` learns that this user has read a message.
    pub(crate) fn reports_reads_to(&self, user: &[u8]) -> bool {
        self.sends_read_receipts() && !self.access.is_blocked(user)
    }
}
