//! Sends and receives the signals for typing and presence.
//!
//! Signals may be lost. So a device repeats them, and the state that they report expires.

use std::collections::HashMap;

use thiserror::Error;

use super::{
    Action, Change, MessengerEvent, MessengerOutput, MessengerState, activities::Activities,
};
use crate::{
    encryption::{DeviceIdentity, SignalContent, SignalKind},
    limits::{
        PRESENCE_INTERVAL_MS, PRESENCE_LIFE_MS, SIGNAL_CLOCK_SKEW_MAX_MS, SIGNALS_PER_MINUTE_MAX,
        TYPING_INTERVAL_MS, TYPING_LIFE_MS, WATCHED_USERS_MAX,
    },
};

/// Why the watched users were not changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WatchPresenceError {
    /// The list of users is too long.
    #[error("cannot watch the presence of {count} users: at most {WATCHED_USERS_MAX}")]
    TooManyUsers {
        /// The number of users.
        count: usize,
    },
}

/// What a device knows about typing and presence. It is not stored. Times are Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct SignalState {
    typing: Activities,
    presence: Activities,
    /// The users who were told that this user is typing, each with the time of the signal.
    own_typing: HashMap<Vec<u8>, u64>,
    /// The watched users, each with the time of the last request; `None` if the user is to be asked
    /// as soon as possible.
    watched: HashMap<Vec<u8>, Option<u64>>,
    /// The timestamp of the last signal sent. It rises with each signal, so that recipients notice
    /// repeats.
    last_sent_at_ms: u64,
}

impl SignalState {
    pub(super) fn end_connection(&mut self) {
        self.typing.expire_all();
        self.presence.expire_all();
        self.own_typing.clear();
        self.watched.values_mut().for_each(|asked_at_ms| *asked_at_ms = None);
    }

    /// Makes the next call report typing and presence again, because the events of a failed
    /// transaction were not shown.
    pub(super) fn report_again(&mut self) {
        self.typing.report_again();
        self.presence.report_again();
    }

    /// Ends this user's typing after a message to `to_user`. Sends no signal, because the message
    /// acts like [`SignalKind::NotTyping`].
    pub(super) fn end_own_typing(&mut self, to_user: &[u8], written_at_ms: u64) {
        self.own_typing.remove(to_user);
        self.last_sent_at_ms = self.last_sent_at_ms.max(written_at_ms.saturating_add(1));
    }

    fn next_sent_at_ms(&mut self, now_ms: u64) -> u64 {
        let next_ms = now_ms.max(self.last_sent_at_ms.saturating_add(1));
        // The clock may have been set back.
        self.last_sent_at_ms = if is_recent(next_ms, now_ms) { next_ms } else { now_ms };
        self.last_sent_at_ms
    }
}

fn is_recent(sent_at_ms: u64, now_ms: u64) -> bool {
    sent_at_ms.abs_diff(now_ms) <= SIGNAL_CLOCK_SKEW_MAX_MS
}

impl MessengerState {
    /// Tells a user whether this user is typing. Call it with `true` at every key press: few of
    /// these calls send a signal. Typing ends with the next message, or after [`TYPING_LIFE_MS`].
    /// Does nothing before the first message between the two users.
    pub fn set_typing(&mut self, to_user: &[u8], is_typing: bool, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let told = &mut messenger.signals.own_typing;
            told.retain(|_, at_ms| now_ms.abs_diff(*at_ms) < TYPING_LIFE_MS);
            if !is_typing {
                if told.remove(to_user).is_some() {
                    messenger.send_signal(to_user, SignalKind::NotTyping);
                }
                return;
            }
            let age_ms = told.get(to_user).map(|at_ms| now_ms.abs_diff(*at_ms));
            let is_due = age_ms.is_none_or(|age_ms| age_ms >= TYPING_INTERVAL_MS);
            if is_due && messenger.send_signal(to_user, SignalKind::Typing) {
                messenger.signals.own_typing.insert(to_user.to_vec(), now_ms);
            }
        })
    }

    /// Sets whether this device shows its presence and sees that of others. Two users see each
    /// other only if both allow it, and each has written to the other. The setting is stored, and
    /// is off by default.
    pub fn allow_presence(&mut self, is_allowed: bool, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let record = messenger.presence_consent.set_allowed(is_allowed);
            messenger.output.changes.push(Change::PutRecord(record));
            if !is_allowed {
                for user in messenger.signals.presence.active_users() {
                    messenger.send_signal(&user, SignalKind::NotPresent);
                }
                messenger.signals.presence.expire_all();
            }
        })
    }

    /// Replaces the users for whom [`MessengerEvent::Presence`] is reported, such as those whose
    /// conversations are open.
    ///
    /// # Errors
    /// See [`WatchPresenceError`].
    pub fn watch_presence(
        &mut self,
        users: Vec<Vec<u8>>,
        now_ms: u64,
    ) -> Result<MessengerOutput, WatchPresenceError> {
        if users.len() > WATCHED_USERS_MAX {
            return Err(WatchPresenceError::TooManyUsers { count: users.len() });
        }
        self.signals.watched.retain(|user, _| users.contains(user));
        for user in users {
            self.signals.watched.entry(user).or_default();
        }
        Ok(self.poll_signals(now_ms))
    }

    /// Whether `user` is typing, according to the last [`MessengerEvent::Typing`].
    #[must_use]
    pub fn is_typing(&self, user: &[u8]) -> bool {
        self.signals.typing.is_reported(user)
    }

    /// Whether `user` is present, according to the last [`MessengerEvent::Presence`].
    #[must_use]
    pub fn is_present(&self, user: &[u8]) -> bool {
        self.signals.presence.is_reported(user)
    }

    /// Handles a signal. It is ignored unless it is new and a known device has encrypted it.
    pub fn receive_signal(
        &mut self,
        from_user: &[u8],
        from_device: u16,
        body: &[u8],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let Some(contact) = messenger.contacts.get_mut(from_user) else { return };
            if contact.signals.add(1, now_ms) > SIGNALS_PER_MINUTE_MAX {
                return;
            }
            let mut devices = messenger.signal_devices(from_user).iter();
            let Some(sender) = devices.find(|it| it.device == from_device) else { return };
            let cipher = messenger.keyring.signal_cipher();
            if let Some(content) = cipher.open(body, &messenger.user, from_user, sender) {
                messenger.accept_signal(from_user, from_device, content);
            }
        })
    }

    /// When to call [`Self::poll_signals`], Unix milliseconds. Any other call may change this time.
    /// It may be in the past.
    #[must_use]
    pub fn signals_wake_at_ms(&self) -> Option<u64> {
        let SignalState { typing, presence, watched, .. } = &self.signals;
        let requests = watched.values().flatten().map(|it| it.saturating_add(PRESENCE_INTERVAL_MS));
        requests.chain(typing.next_expiry_ms()).chain(presence.next_expiry_ms()).min()
    }

    /// Sends the presence requests that are due, and reports typing and presence that have expired.
    pub fn poll_signals(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |_| {})
    }

    /// Sends the requests that are due, and reports changes. Runs at the end of every
    /// `MessengerState::call`.
    pub(super) fn update_signals(&mut self) {
        let (now_ms, mut watched) = (self.now_ms, std::mem::take(&mut self.signals.watched));
        for (user, asked_at_ms) in &mut watched {
            if !self.presence_consent.includes(user) {
                *asked_at_ms = None;
            } else if asked_at_ms.is_none_or(|it| now_ms.abs_diff(it) >= PRESENCE_INTERVAL_MS) {
                let is_sent = self.send_signal(user, SignalKind::PresenceRequest);
                *asked_at_ms = is_sent.then_some(now_ms);
            }
        }
        let is_welcome = |user: &[u8]| !self.access.is_blocked(user);
        for (user, is_typing) in self.signals.typing.take_changes(now_ms, is_welcome) {
            self.output.events.push(MessengerEvent::Typing { user, is_typing });
        }
        let consent = &self.presence_consent;
        let is_visible =
            |user: &[u8]| watched.contains_key(user) && consent.includes(user) && is_welcome(user);
        for (user, is_present) in self.signals.presence.take_changes(now_ms, is_visible) {
            self.output.events.push(MessengerEvent::Presence { user, is_present });
        }
        self.signals.watched = watched;
    }

    /// Marks a device as not typing, because its message has arrived. Typing signals from before
    /// `written_at_ms` are ignored if they arrive later.
    pub(super) fn end_typing_of(&mut self, user: &[u8], device: u16, written_at_ms: u64) {
        if user != self.user {
            // The last key press may have been in the same millisecond.
            let (kind, sent_at_ms) = (SignalKind::NotTyping, written_at_ms.saturating_add(1));
            self.accept_signal(user, device, SignalContent { kind, sent_at_ms });
        }
    }

    fn accept_signal(&mut self, user: &[u8], device: u16, content: SignalContent) {
        let SignalContent { kind, sent_at_ms } = content;
        if !is_recent(sent_at_ms, self.now_ms) {
            return;
        }
        let SignalState { typing, presence, .. } = &mut self.signals;
        let (activities, life_ms) = match kind {
            SignalKind::Typing => (typing, Some(TYPING_LIFE_MS)),
            SignalKind::NotTyping => (typing, None),
            _ if !self.presence_consent.includes(user) => return,
            SignalKind::PresenceRequest | SignalKind::Present => (presence, Some(PRESENCE_LIFE_MS)),
            SignalKind::NotPresent => (presence, None),
        };
        let until_ms = life_ms.map(|life_ms| self.now_ms.saturating_add(life_ms));
        let is_new = activities.record((user.to_vec(), device), sent_at_ms, until_ms);
        if is_new && kind == SignalKind::PresenceRequest {
            self.send_signal(user, SignalKind::Present);
        }
    }

    /// Returns the user's devices that may exchange signals with this device. The list is empty
    /// while the user is blocked or has an unconfirmed new key.
    fn signal_devices(&self, user: &[u8]) -> &[DeviceIdentity] {
        match self.contacts.get(user).filter(|_| self.may_answer(user)) {
            Some(contact) if user != self.user && !contact.has_changed_key() => contact.devices(),
            _ => &[],
        }
    }

    /// Returns false if no signal can be sent to this user now.
    fn send_signal(&mut self, to_user: &[u8], kind: SignalKind) -> bool {
        if !self.is_online || self.signal_devices(to_user).is_empty() || !self.is_linked() {
            return false;
        }
        let content = SignalContent { kind, sent_at_ms: self.signals.next_sent_at_ms(self.now_ms) };
        let devices = self.signal_devices(to_user);
        let body = self.keyring.signal_cipher().seal(content, &self.user, to_user, devices);
        self.output.actions.push(Action::Signal { to_user: to_user.to_vec(), body });
        true
    }
}
