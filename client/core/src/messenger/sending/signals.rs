//! Sends and receives the signals for typing and presence.
//!
//! Signals may be lost. So a device repeats them, and the state that they report expires.
//!
//! Only the users to whom this user has written may see its presence. So a stranger gains nothing
//! by sending a message.
//!
//! A user is typing or present while one of the user's devices is.

use std::collections::{HashMap, HashSet};

use thiserror::Error;

use crate::{
    encryption::{DeviceIdentity, SignalContent, SignalKind, StoredRecord},
    limits::{
        PRESENCE_INTERVAL_MS, PRESENCE_LIFE_MS, SIGNAL_CLOCK_SKEW_MAX_MS, TYPING_INTERVAL_MS,
        TYPING_LIFE_MS, WATCHED_USERS_MAX,
    },
    messenger::{
        access::AccessState,
        account::Account,
        contacts::Contacts,
        io::MessengerIo,
        output::{Action, MessengerEvent},
    },
};

/// The record of the setting. Its value is one byte, which is 1 if presence is allowed.
const SETTING_RECORD: &str = "presence";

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

/// The parts that decide with whom this device exchanges signals, and that encrypt them.
pub(crate) struct SignalChannel<'a> {
    pub(crate) account: &'a Account,
    pub(crate) contacts: &'a Contacts,
    pub(crate) access: &'a AccessState,
    pub(crate) io: &'a mut MessengerIo,
}

impl<'a> SignalChannel<'a> {
    /// Returns the user's devices that may exchange signals with this device. The list is empty
    /// while the user is blocked or has an unconfirmed new key.
    fn devices(&self, user: &[u8]) -> &'a [DeviceIdentity] {
        if let Some(contact) = self.contacts.get(user)
            && self.access.may_answer(user, self.io)
            && user != self.io.user()
            && !contact.has_changed_key()
        {
            return contact.devices();
        }
        &[]
    }
}

/// What a device knows about typing and presence. Only the setting is stored. Times are Unix
/// milliseconds.
#[derive(Debug, Default)]
pub(crate) struct SignalState {
    is_presence_allowed: bool,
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
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name == SETTING_RECORD
    }

    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        self.is_presence_allowed = record.value == [1];
        Some(())
    }

    /// Adopts the stored setting.
    pub(crate) fn refresh(&mut self, loaded: &Self) {
        self.is_presence_allowed = loaded.is_presence_allowed;
    }

    pub(crate) fn end_connection(&mut self) {
        self.typing.expire_all();
        self.presence.expire_all();
        self.own_typing.clear();
        self.watched.values_mut().for_each(|asked_at_ms| *asked_at_ms = None);
    }

    /// Makes the next call report typing and presence again, because the events of a failed
    /// transaction were not shown.
    pub(crate) fn report_again(&mut self) {
        self.typing.report_again();
        self.presence.report_again();
    }

    /// Ends this user's typing after a message to `to_user`. Sends no signal, because the message
    /// acts like [`SignalKind::NotTyping`].
    pub(crate) fn end_own_typing(&mut self, to_user: &[u8], written_at_ms: u64) {
        self.own_typing.remove(to_user);
        self.last_sent_at_ms = self.last_sent_at_ms.max(written_at_ms.saturating_add(1));
    }

    fn next_sent_at_ms(&mut self, now_ms: u64) -> u64 {
        let next_ms = now_ms.max(self.last_sent_at_ms.saturating_add(1));
        // The clock may have been set back.
        self.last_sent_at_ms = if is_recent(next_ms, now_ms) { next_ms } else { now_ms };
        self.last_sent_at_ms
    }

    pub(crate) fn is_presence_allowed(&self) -> bool {
        self.is_presence_allowed
    }

    fn shares_presence_with(&self, user: &[u8], contacts: &Contacts) -> bool {
        self.is_presence_allowed && contacts.has_written_to(user)
    }

    pub(crate) fn is_typing(&self, user: &[u8]) -> bool {
        self.typing.is_reported(user)
    }

    pub(crate) fn is_present(&self, user: &[u8]) -> bool {
        self.presence.is_reported(user)
    }

    pub(crate) fn wake_at_ms(&self) -> Option<u64> {
        let requests =
            self.watched.values().flatten().map(|it| it.saturating_add(PRESENCE_INTERVAL_MS));
        requests.chain(self.typing.next_expiry_ms()).chain(self.presence.next_expiry_ms()).min()
    }

    pub(crate) fn set_typing(
        &mut self,
        to_user: &[u8],
        is_typing: bool,
        channel: &mut SignalChannel<'_>,
    ) {
        let now_ms = channel.io.now_ms();
        self.own_typing.retain(|_, at_ms| now_ms.abs_diff(*at_ms) < TYPING_LIFE_MS);
        if !is_typing {
            if self.own_typing.remove(to_user).is_some() {
                self.send(to_user, SignalKind::NotTyping, channel);
            }
            return;
        }
        let age_ms = self.own_typing.get(to_user).map(|at_ms| now_ms.abs_diff(*at_ms));
        let is_due = age_ms.is_none_or(|age_ms| age_ms >= TYPING_INTERVAL_MS);
        if is_due && self.send(to_user, SignalKind::Typing, channel) {
            self.own_typing.insert(to_user.to_vec(), now_ms);
        }
    }

    pub(crate) fn allow_presence(&mut self, is_allowed: bool, channel: &mut SignalChannel<'_>) {
        self.is_presence_allowed = is_allowed;
        channel.io.put_record(StoredRecord {
            name: SETTING_RECORD.to_owned(),
            value: vec![is_allowed.into()],
        });
        if !is_allowed {
            for user in self.presence.active_users() {
                self.send(&user, SignalKind::NotPresent, channel);
            }
            self.presence.expire_all();
        }
    }

    pub(crate) fn watch(&mut self, users: Vec<Vec<u8>>) -> Result<(), WatchPresenceError> {
        if users.len() > WATCHED_USERS_MAX {
            return Err(WatchPresenceError::TooManyUsers { count: users.len() });
        }
        self.watched.retain(|user, _| users.contains(user));
        for user in users {
            self.watched.entry(user).or_default();
        }
        Ok(())
    }

    /// Sends the presence requests that are due, and reports changes. Runs at the end of every
    /// call.
    pub(crate) fn update(&mut self, channel: &mut SignalChannel<'_>) {
        let now_ms = channel.io.now_ms();
        let mut watched = std::mem::take(&mut self.watched);
        let SignalChannel { contacts, access, .. } = *channel;
        for (user, asked_at_ms) in &mut watched {
            if !self.shares_presence_with(user, contacts) {
                *asked_at_ms = None;
            } else if asked_at_ms.is_none_or(|it| now_ms.abs_diff(it) >= PRESENCE_INTERVAL_MS) {
                let is_sent = self.send(user, SignalKind::PresenceRequest, channel);
                *asked_at_ms = is_sent.then_some(now_ms);
            }
        }
        for (user, is_typing) in self.typing.take_changes(now_ms, &|user| !access.is_blocked(user))
        {
            channel.io.emit(MessengerEvent::Typing { user, is_typing });
        }
        let is_visible = |user: &[u8]| {
            watched.contains_key(user)
                && self.is_presence_allowed
                && contacts.has_written_to(user)
                && !access.is_blocked(user)
        };
        for (user, is_present) in self.presence.take_changes(now_ms, &is_visible) {
            channel.io.emit(MessengerEvent::Presence { user, is_present });
        }
        self.watched = watched;
    }

    /// Decrypts a signal, and handles it if a known device has sent it.
    pub(crate) fn receive(
        &mut self,
        user: &[u8],
        device: u16,
        body: &[u8],
        channel: &mut SignalChannel<'_>,
    ) {
        let Some(sender) = channel.devices(user).iter().find(|it| it.device == device) else {
            return;
        };
        let cipher = channel.account.keyring().signal_cipher();
        if let Some(content) = cipher.open(body, channel.io.user(), user, sender) {
            self.accept(user, device, content, channel);
        }
    }

    /// Marks a device as not typing, because its message has arrived. Typing signals from before
    /// `written_at_ms` are ignored if they arrive later.
    pub(crate) fn end_typing_of(
        &mut self,
        user: &[u8],
        device: u16,
        written_at_ms: u64,
        io: &MessengerIo,
    ) {
        // The last key press may have been in the same millisecond.
        let sent_at_ms = written_at_ms.saturating_add(1);
        if user != io.user() && is_recent(sent_at_ms, io.now_ms()) {
            self.typing.record((user.to_vec(), device), sent_at_ms, None);
        }
    }

    fn accept(
        &mut self,
        user: &[u8],
        device: u16,
        content: SignalContent,
        channel: &mut SignalChannel<'_>,
    ) {
        let SignalContent { kind, sent_at_ms } = content;
        let now_ms = channel.io.now_ms();
        if !is_recent(sent_at_ms, now_ms) {
            return;
        }
        let (activities, life_ms) = match kind {
            SignalKind::Typing => (&mut self.typing, Some(TYPING_LIFE_MS)),
            SignalKind::NotTyping => (&mut self.typing, None),
            _ if !self.shares_presence_with(user, channel.contacts) => return,
            SignalKind::PresenceRequest | SignalKind::Present => {
                (&mut self.presence, Some(PRESENCE_LIFE_MS))
            }
            SignalKind::NotPresent => (&mut self.presence, None),
        };
        let until_ms = life_ms.map(|life_ms| now_ms.saturating_add(life_ms));
        let is_new = activities.record((user.to_vec(), device), sent_at_ms, until_ms);
        if is_new && kind == SignalKind::PresenceRequest {
            self.send(user, SignalKind::Present, channel);
        }
    }

    /// Returns false if no signal can be sent to this user now.
    fn send(&mut self, to_user: &[u8], kind: SignalKind, channel: &mut SignalChannel<'_>) -> bool {
        let devices = channel.devices(to_user);
        let SignalChannel { account, contacts, io, .. } = channel;
        if !io.is_online() || devices.is_empty() || !account.is_linked(contacts) {
            return false;
        }
        let content = SignalContent { kind, sent_at_ms: self.next_sent_at_ms(io.now_ms()) };
        let body = account.keyring().signal_cipher().seal(content, io.user(), to_user, devices);
        io.act(Action::Signal { to_user: to_user.to_vec(), body });
        true
    }
}

fn is_recent(sent_at_ms: u64, now_ms: u64) -> bool {
    sent_at_ms.abs_diff(now_ms) <= SIGNAL_CLOCK_SKEW_MAX_MS
}

/// A user and the number of a device.
type UserDevice = (Vec<u8>, u16);

/// One kind of activity of other users. Times are Unix milliseconds.
#[derive(Debug, Default)]
struct Activities {
    /// The time of each device's newest signal, by the clock of that device.
    newest_sent_at_ms: HashMap<UserDevice, u64>,
    /// The active devices, each with the end of its activity.
    active_until_ms: HashMap<UserDevice, u64>,
    /// The users that the application shows as active.
    reported: HashSet<Vec<u8>>,
    /// Whether the application may have missed changes.
    is_report_lost: bool,
}

impl Activities {
    /// Records that a device is active until `until_ms`, or that it is not active. Returns false,
    /// and changes nothing, if the signal is repeated or older than the newest signal of that
    /// device.
    fn record(&mut self, device: UserDevice, sent_at_ms: u64, until_ms: Option<u64>) -> bool {
        let newest_ms = self.newest_sent_at_ms.entry(device.clone()).or_default();
        if sent_at_ms <= *newest_ms {
            return false;
        }
        *newest_ms = sent_at_ms;
        match until_ms {
            Some(until_ms) => self.active_until_ms.insert(device, until_ms),
            None => self.active_until_ms.remove(&device),
        };
        true
    }

    fn active_users(&self) -> HashSet<Vec<u8>> {
        self.active_until_ms.keys().map(|(user, _)| user.clone()).collect()
    }

    fn is_reported(&self, user: &[u8]) -> bool {
        self.reported.contains(user)
    }

    /// Lets all activities expire at the next call of [`Self::take_changes`].
    fn expire_all(&mut self) {
        self.active_until_ms.values_mut().for_each(|until_ms| *until_ms = 0);
    }

    /// Lets the next call of [`Self::take_changes`] return all users.
    fn report_again(&mut self) {
        self.is_report_lost = true;
    }

    fn next_expiry_ms(&self) -> Option<u64> {
        self.active_until_ms.values().copied().min()
    }

    /// Returns the users whose activity has changed since the last call, and whether they are
    /// active. Users who are not visible count as not active.
    fn take_changes(
        &mut self,
        now_ms: u64,
        is_visible: &dyn Fn(&[u8]) -> bool,
    ) -> Vec<(Vec<u8>, bool)> {
        self.active_until_ms.retain(|_, until_ms| *until_ms > now_ms);
        let mut active = self.active_users();
        active.retain(|user| is_visible(user));
        let mut changed: Vec<Vec<u8>> =
            active.symmetric_difference(&self.reported).cloned().collect();
        if std::mem::take(&mut self.is_report_lost) {
            changed.extend(self.newest_sent_at_ms.keys().map(|(user, _)| user.clone()));
        }
        changed.sort_unstable();
        changed.dedup();
        self.reported = active;
        changed.iter().map(|user| (user.clone(), self.is_reported(user))).collect()
    }
}
