//! The encrypted conversations of one device. Does no I/O and reads no clock.
//!
//! ```text
//! application: send, show, link, remove ─▶ ┌────────────────┐ ─▶ changes: stored first
//! gateway: received, accepted, keys     ─▶ │ MessengerState │ ─▶ actions: then carried out
//! database: records at the start        ─▶ └────────────────┘ ─▶ events: then shown
//! ```
//! | module | contents |
//! |---|---|
//! | `outgoing` | encrypts messages in order, for the current devices of the recipient |
//! | `held_messages` | keeps received messages until they can be handled, in order |
//! | `incoming` | decrypts messages, and stores them |
//! | `undelivered` | keeps messages until they are delivered, and repeats them |
//! | `send_attempt` | orders the failures and retries of a message |
//! | `catch_up` | notices at a login that messages were lost, and finds them |
//! | `heads` | tells other devices the last messages of the chains |
//! | `notices` | what devices tell each other about lost messages |
//! | `row_work` | what the runtime does for all that in the database |
//! | `missing_messages` | requests the messages that this device lacks |
//! | `resends` | sends messages again to devices that lack them |
//! | `read_notices` | tells the user's other devices which messages were read |
//! | `signals` | sends and receives the signals for typing and presence |
//! | `activities` | who is typing or present, and until when |
//! | `presence_consent` | who may see that this device is present |
//! | `access` | who may write to this user: blocks and the policy |
//! | `reports` | reports about other users |
//! | `allowances` | bounds the work that other users can cause |
//! | `account` | what this device stores about its user's account |
//! | `own_devices` | publishes the keys of this device, and the list of the user's devices |
//! | `link_code` | the text with which another device links this one |
//! | `new_device` | links a new device: passes the user's key and the earlier messages to it |
//! | `account_reset` | resets the account after all other devices were lost |
//! | `backup`, `recovery` | keep the backup up to date, and join the account with it |
//! | `body` | the kinds of content in a body |
//! | `expiries`, `uploads` | messages that will disappear, and files that are not sent yet |
//! | `key_requests` | requests to the store, and the lists of devices that they return |
//! | `contact` | the devices of a user |
//! | `contact_keys` | the earlier keys of a user, and what the present one may read |
//! | `server_clock` | the time of the servers, for a device whose own clock is wrong |
//! | `restore` | loads the state from the database |
//! | `output` | what the caller has to do |
//!
//! Invariants:
//! - The messages to a user are encrypted and sent in the order of writing.
//! - A message is acknowledged only after its content and the new keys are stored in one
//!   transaction.

mod access;
mod account;
mod account_reset;
mod activities;
mod allowances;
mod backup;
mod body;
mod catch_up;
mod contact;
mod contact_keys;
mod device_set;
mod expiries;
mod heads;
mod held_messages;
mod incoming;
mod key_requests;
mod link_code;
mod local_message;
mod missing_messages;
mod new_device;
mod notices;
mod outgoing;
mod output;
mod own_devices;
mod presence_consent;
mod read_notices;
mod recovery;
mod reports;
mod resends;
mod restore;
mod row_work;
mod send_attempt;
mod server_clock;
mod signals;
mod undelivered;
mod uploads;

use std::collections::{BTreeMap, HashMap, HashSet};

use self::{
    access::AccessState, account::AccountState, allowances::HourCounter, catch_up::MailboxMemory,
    contact::Contact, heads::AskProgress, key_requests::KeyRequestPurpose,
    missing_messages::MissingMessage, new_device::NewDeviceSetup, outgoing::OutgoingQueue,
    presence_consent::PresenceConsent, read_notices::ReadNotice, reports::UnsentReports,
    resends::ResendRequest, server_clock::ServerClock, signals::SignalState,
    undelivered::UndeliveredMessages,
};
pub use self::{
    access::{AccessChange, AccessList, AccessPolicy},
    backup::{RecoveryError, RecoveryStatus},
    held_messages::{HeldMessages, ReceivedMessage, ReceivedReceipt},
    link_code::{LinkCodeError, device_in_link_code},
    local_message::{LocalMessage, MessageBody, MessageKey, MessageState},
    outgoing::WriteError,
    output::{Action, Change, EncryptedMessage, MessengerEvent, MessengerOutput},
    own_devices::RemoveDeviceError,
    reports::ReportSummary,
    signals::WatchPresenceError,
    uploads::Upload,
};
pub(crate) use self::{
    backup::PartRows,
    local_message::StampedMessage,
    row_work::{RowTask, RowWork},
    send_attempt::SendAttempt,
};
use crate::{
    encryption::{DeviceList, KeyPrefix, Keyring, SafetyNumber, UserKey},
    protocol::KeyStatus,
};

/// See the [module](self).
#[derive(Debug)]
pub struct MessengerState {
    user: Vec<u8>,
    keyring: Keyring,
    account: AccountState,
    /// While this device is not linked: the list of the user's devices at the store. This device
    /// does not know the user's key yet, so the server could have forged the list.
    unconfirmed_list: Option<DeviceList>,
    /// By user. The user of this device is a contact too.
    contacts: BTreeMap<Vec<u8>, Contact>,
    /// By recipient.
    outgoing: BTreeMap<Vec<u8>, OutgoingQueue>,
    held: HeldMessages,
    undelivered: UndeliveredMessages,
    mailbox: MailboxMemory,
    asked_for_heads: HashMap<Vec<u8>, AskProgress>,
    heads_answers: HashMap<row_work::DeviceAddress, AskProgress>,
    /// The users whose lists are looked up although no message waits for that.
    look_ups: HashSet<Vec<u8>>,
    unlinked_devices: Vec<u16>,
    missing: BTreeMap<MessageKey, MissingMessage>,
    /// The messages in the state [`MessageState::Unsupported`].
    unsupported: HashSet<MessageKey>,
    /// Requests to resend a message, keyed by the id that the resent message gets.
    resend_requests: BTreeMap<[u8; 16], ResendRequest>,
    /// Keyed by the id of the message that carries the notice.
    read_notices: HashMap<[u8; 16], ReadNotice>,
    presence_consent: PresenceConsent,
    signals: SignalState,
    access: AccessState,
    reports: UnsentReports,
    backup: backup::BackupState,
    recovery: recovery::RecoveryProgress,
    /// The messages that will disappear, the next one first.
    expiries: Vec<expiries::Expiry>,
    uploads: Vec<Upload>,
    strangers_repair_cost: HourCounter,
    refills: HourCounter,
    /// New devices of this user that have not yet received the user's key and the whole history.
    setups: HashMap<u16, NewDeviceSetup>,
    /// The state of this device's keys at the store.
    key_status: KeyStatus,
    is_publishing: bool,
    is_changing_list: bool,
    requests: HashMap<u64, KeyRequestPurpose>,
    /// Divides the numbers of one-time keys. It is 1, except in a simulation.
    pub(crate) key_divisor: usize,
    last_request: u64,
    last_order: u64,
    /// How many messages this process has encrypted in vain for the user's other devices.
    abandoned_copies: u64,
    is_online: bool,
    /// Whether all messages that were waiting when the device connected have arrived.
    is_mailbox_drained: bool,
    /// The time of the current call, Unix milliseconds.
    now_ms: u64,
    server_clock: ServerClock,
    /// What the current call has produced so far.
    output: MessengerOutput,
    row_work: Option<RowWork>,
}

impl MessengerState {
    /// Creates the keys of a new device.
    #[must_use]
    pub fn new(user: impl Into<Vec<u8>>, device: u16) -> Self {
        let mut keyring = Keyring::new(device);
        let fallback_key = keyring.create_fallback_key().key;
        Self::with_keys(keyring, AccountState::new(user.into(), fallback_key))
    }

    fn with_keys(keyring: Keyring, account: AccountState) -> Self {
        Self {
            user: account.user().to_vec(),
            keyring,
            account,
            unconfirmed_list: None,
            contacts: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            held: HeldMessages::default(),
            undelivered: UndeliveredMessages::default(),
            mailbox: MailboxMemory::default(),
            asked_for_heads: HashMap::new(),
            heads_answers: HashMap::new(),
            look_ups: HashSet::new(),
            unlinked_devices: Vec::new(),
            missing: BTreeMap::new(),
            unsupported: HashSet::new(),
            resend_requests: BTreeMap::new(),
            read_notices: HashMap::new(),
            presence_consent: PresenceConsent::default(),
            signals: SignalState::default(),
            access: AccessState::default(),
            reports: UnsentReports::default(),
            backup: <_>::default(),
            recovery: <_>::default(),
            expiries: Vec::new(),
            uploads: Vec::new(),
            strangers_repair_cost: HourCounter::default(),
            refills: HourCounter::default(),
            setups: HashMap::new(),
            key_status: KeyStatus::default(),
            is_publishing: false,
            is_changing_list: false,
            requests: HashMap::new(),
            key_divisor: 1,
            last_request: 0,
            last_order: 0,
            abandoned_copies: 0,
            is_online: false,
            is_mailbox_drained: false,
            now_ms: 0,
            server_clock: ServerClock::default(),
            output: MessengerOutput::default(),
            row_work: None,
        }
    }

    /// The user of this device.
    #[must_use]
    pub fn user(&self) -> &[u8] {
        &self.user
    }

    /// Received messages that are not acknowledged yet. The gateway does not deliver them a second
    /// time on the same connection.
    #[must_use]
    pub fn held_messages(&self) -> &HeldMessages {
        &self.held
    }

    /// The number of this device.
    #[must_use]
    pub fn device(&self) -> u16 {
        self.keyring.identity().device
    }

    /// Whether this device belongs to the account of its user, so that it can send messages.
    #[must_use]
    pub fn is_linked(&self) -> bool {
        let key = self.account.user_key().map(UserKey::public_key);
        let own = self.contacts.get(&self.user).filter(|own| key.is_some() && own.key() == key);
        let identity = self.keyring.identity();
        self.unconfirmed_list.is_none() && own.is_some_and(|own| own.devices().contains(&identity))
    }

    /// Whether this is the only device of its user. False until it is linked.
    #[must_use]
    pub fn is_only_device(&self) -> bool {
        self.is_linked() && self.own_devices().len() == 1
    }

    /// The known devices of a user.
    pub fn devices(&self, user: &[u8]) -> impl Iterator<Item = u16> {
        let devices = self.contacts.get(user).map_or(&[][..], Contact::devices);
        devices.iter().map(|identity| identity.device)
    }

    /// Returns the safety number of this device's user and `user`. `None` until the devices of both
    /// are known.
    #[must_use]
    pub fn safety_number(&self, user: &[u8]) -> Option<SafetyNumber> {
        let own = self.account.user_key()?.public_key();
        let other = self.contacts.get(user)?.key()?;
        Some(SafetyNumber::new((&self.user, &own), (user, &other)))
    }

    /// Whether the key of a user has changed, and [`Self::confirm_key`] was not called since.
    #[must_use]
    pub fn has_changed_key(&self, user: &[u8]) -> bool {
        user != self.user && self.contacts.get(user).is_some_and(Contact::has_changed_key)
    }

    /// Accepts the new key of `user`. Call it when the person who uses this device has seen that
    /// the key has changed. The devices of `user` then get the earlier messages that are not
    /// delivered, or that they have requested.
    pub fn confirm_key(&mut self, user: &[u8], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let Some(contact) = messenger.contacts.get_mut(user) else { return };
            if contact.confirm_key() {
                messenger.store_contact(user);
                messenger.check_undelivered(user);
                messenger.load_requested_messages();
                messenger.send_waiting(user);
            }
        })
    }

    fn store_contact(&mut self, user: &[u8]) {
        self.backup.note_change();
        let Some(contact) = self.contacts.get(user) else { return };
        let records = contact.to_record(user).into_iter().chain([contact.keys.to_record(user)]);
        self.output.changes.extend(records.map(Change::PutRecord));
    }

    /// Remembers that this user has written a message for a key of `user`. Returns whether that makes
    /// the present key doubtful.
    fn learn_written_for(&mut self, user: &[u8], key: &KeyPrefix, is_confirmed: bool) -> bool {
        let had_changed = self.has_changed_key(user);
        let contact = self.contacts.entry(user.to_vec()).or_default();
        if user != self.user && contact.keys.add_written_for(key, is_confirmed) {
            self.store_contact(user);
        }
        let is_doubtful = !had_changed && self.has_changed_key(user);
        if is_doubtful {
            self.output.events.push(MessengerEvent::KeyChanged { user: user.to_vec() });
        }
        is_doubtful
    }

    /// Marks the device as online, and resumes pending requests and sends. Call it when the device
    /// has connected to a gateway.
    pub fn connected(&mut self, status: KeyStatus, now_ms: u64) -> MessengerOutput {
        (self.is_online, self.key_status) = (true, status);
        self.is_mailbox_drained = false;
        self.call(now_ms, Self::retry_pending_work)
    }

    /// Records that the mailbox backlog has arrived, so that history transfers to new devices can
    /// finish. Call it on `Event::Drained`.
    pub fn drained(&mut self, now_ms: u64) -> MessengerOutput {
        self.is_mailbox_drained = true;
        self.call(now_ms, |messenger| {
            messenger.look_up_undelivered();
            messenger.continue_setups();
        })
    }

    /// Marks the device as offline. Call it when the connection has ended.
    pub fn disconnected(&mut self) {
        self.is_online = false;
        self.signals.end_connection();
    }

    /// Retries the work that is waiting for the keys of other users. Call it once or twice a
    /// minute.
    pub fn tick(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, Self::retry_pending_work)
    }

    fn retry_pending_work(&mut self) {
        if !self.is_online {
            return;
        }
        self.continue_access();
        self.send_next_report();
        self.continue_recovery();
        self.check_own_keys();
        self.change_device_list();
        for contact in self.contacts.values_mut() {
            contact.has_no_usable_list = false;
            contact.without_keys.clear();
        }
        self.held.senders().iter().for_each(|user| self.request_devices(user));
        self.continue_catch_up();
        self.continue_heads_answers();
        self.look_up_undelivered();
        self.load_requested_messages();
        self.queue_read_notices();
        self.send_all_waiting();
        self.continue_setups();
    }

    /// The time of the servers as of the last call, Unix milliseconds.
    pub(crate) fn server_time_ms(&self) -> u64 {
        self.server_clock.now_ms()
    }

    /// Runs one call, and returns what its caller has to do.
    fn call(&mut self, now_ms: u64, run: impl FnOnce(&mut Self)) -> MessengerOutput {
        self.set_time(now_ms);
        run(self);
        self.take_output()
    }

    pub(crate) fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.server_clock.advance(now_ms);
    }

    /// Ends a call.
    pub(crate) fn take_output(&mut self) -> MessengerOutput {
        if let Some(record) = self.backup.take_change() {
            self.output.changes.push(Change::PutRecord(record));
        }
        self.update_signals();
        let keys = self.keyring.take_changes().into_iter().chain(self.account.take_change());
        self.output.changes.extend(keys.map(Change::PutRecord));
        std::mem::take(&mut self.output)
    }
}
