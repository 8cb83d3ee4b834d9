//! Loads the state from the database: at the start, after a failed transaction, and after another
//! process has changed the database.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::Hash,
};

use prost::Message as _;
use switchboard_api::v1::Report;

use super::{
    HeldMessages, LocalMessage, MessageKey, MessageState, MessengerState, Upload,
    access::{self, AccessState},
    account::AccountState,
    backup::{self, BackupState},
    catch_up::MailboxMemory,
    contact::Contact,
    contact_keys::ContactKeys,
    expiries::{self, Expiry},
    missing_messages::{self, SentRequests},
    new_device::NewDeviceSetup,
    presence_consent::PresenceConsent,
    read_notices::ReadNotice,
    reports,
    resends::ResendRequest,
    undelivered::UndeliveredMessages,
    uploads,
};
use crate::encryption::{Keyring, StoredRecord, StoredStateError};

impl MessengerState {
    /// Restores a device from its records. `unfinished` has its messages in the states
    /// [`MessageState::Waiting`], [`MessageState::Missing`] and [`MessageState::Unsupported`], in
    /// the order of storing.
    ///
    /// # Errors
    /// When a record is damaged or missing.
    pub fn restore(
        records: impl IntoIterator<Item = StoredRecord>,
        unfinished: impl IntoIterator<Item = LocalMessage>,
    ) -> Result<Self, StoredStateError> {
        let (mut account, mut contacts, mut setups) = (None, BTreeMap::new(), HashMap::new());
        let (mut resend_requests, mut keyring) = (BTreeMap::new(), Vec::new());
        let (mut read_notices, mut consent) = (HashMap::new(), PresenceConsent::default());
        let (mut undelivered, mut mailbox) =
            (UndeliveredMessages::default(), MailboxMemory::default());
        let (mut contact_keys, mut requests) = (Vec::new(), Vec::new());
        let (mut access, mut reports) = (AccessState::default(), Vec::new());
        let (mut backup, mut expiries, mut uploads) =
            (BackupState::default(), Vec::new(), Vec::new());
        for record in records {
            let damaged = || StoredStateError::Damaged { name: record.name.clone() };
            if Contact::matches_record(&record) {
                contacts.extend([Contact::from_record(&record).ok_or_else(damaged)?]);
            } else if AccountState::matches_record(&record) {
                account = Some(AccountState::from_record(&record).ok_or_else(damaged)?);
            } else if NewDeviceSetup::matches_record(&record) {
                setups.extend(NewDeviceSetup::from_record(&record).ok_or_else(damaged)?);
            } else if ResendRequest::matches_record(&record) {
                resend_requests.extend([ResendRequest::from_record(&record).ok_or_else(damaged)?]);
            } else if ReadNotice::matches_record(&record) {
                read_notices.extend([ReadNotice::from_record(&record).ok_or_else(damaged)?]);
            } else if PresenceConsent::matches_record(&record) {
                consent.add_record(record);
            } else if UndeliveredMessages::matches_record(&record) {
                undelivered.add_record(&record).ok_or_else(damaged)?;
            } else if ContactKeys::matches_record(&record) {
                contact_keys.push(ContactKeys::decode(&record.value[..]).map_err(|_| damaged())?);
            } else if MailboxMemory::matches_record(&record) {
                mailbox = MailboxMemory::decode(&record.value[..]).map_err(|_| damaged())?;
            } else if SentRequests::matches_record(&record) {
                requests.push(record);
            } else if record.name == access::RECORD_NAME {
                access = AccessState::from_record(&record).ok_or_else(damaged)?;
            } else if record.name.starts_with(reports::RECORD_PREFIX) {
                reports.push(Report::decode(&record.value[..]).map_err(|_| damaged())?);
            } else if record.name == backup::RECORD_NAME {
                backup.stored.merge(&record.value[..]).map_err(|_| damaged())?;
            } else if record.name.starts_with(expiries::RECORD_PREFIX) {
                Expiry::decode(&record.value).ok_or_else(damaged)?.insert_into(&mut expiries);
            } else if record.name.starts_with(uploads::RECORD_PREFIX) {
                uploads.push(Upload::decode(&record.value).ok_or_else(damaged)?);
            } else {
                keyring.push(record);
            }
        }
        let account = account.ok_or(StoredStateError::NoAccount)?;
        let mut messenger = Self::with_keys(Keyring::restore(keyring)?, account);
        (messenger.contacts, messenger.setups) = (contacts, setups);
        messenger.resend_requests = resend_requests;
        (messenger.backup, messenger.expiries, messenger.uploads) = (backup, expiries, uploads);
        (messenger.undelivered, messenger.mailbox) = (undelivered, mailbox);
        (messenger.access, messenger.reports.stored) = (access, reports);
        for keys in contact_keys {
            let contact = messenger.contacts.entry(keys.user.clone()).or_default();
            contact.keys = keys;
        }
        (messenger.read_notices, messenger.presence_consent) = (read_notices, consent);
        // A device never removes itself.
        messenger.account.end_removal(messenger.device());
        for message in unfinished {
            match message.state {
                MessageState::Missing => messenger.add_missing(&message),
                MessageState::Unsupported => messenger.hold_for_retry(message),
                _ => messenger.queue_stored(&message),
            }
        }
        messenger.load_sent_requests(requests);
        Ok(messenger)
    }

    fn load_sent_requests(&mut self, mut records: Vec<StoredRecord>) {
        records.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        for (key, missing) in &mut self.missing {
            let name = missing_messages::record_name(key);
            let record = records.binary_search_by(|it| it.name.cmp(&name)).map(|at| &records[at]);
            let requests = record.ok().and_then(|it| SentRequests::decode(&it.value[..]).ok());
            missing.requests = requests.unwrap_or_default();
        }
    }

    /// Replaces the state after a transaction has failed. `held` is what [`Self::held_messages`]
    /// returned before that transaction. Requests in flight are forgotten: [`Self::tick`] repeats
    /// them.
    ///
    /// # Errors
    /// Like [`Self::restore`]. The state is unchanged then.
    pub fn reload(
        &mut self,
        records: Vec<StoredRecord>,
        unfinished: Vec<LocalMessage>,
        held: HeldMessages,
    ) -> Result<(), StoredStateError> {
        let restored = match records.is_empty() {
            // Nothing was ever stored, so no keys were published.
            true => Self::new(&self.user[..], self.device()),
            false => Self::restore(records, unfinished)?,
        };
        self.signals.report_again();
        *self = Self {
            // The request ids continue, so that late responses do not match new requests.
            last_request: self.last_request,
            is_online: self.is_online,
            is_mailbox_drained: self.is_mailbox_drained,
            key_status: self.key_status,
            server_clock: self.server_clock,
            signals: std::mem::take(&mut self.signals),
            row_work: self.row_work.take().map(|_| <_>::default()),
            held,
            access: restored.access.continuing(&self.access),
            ..restored
        };
        Ok(())
    }

    /// Loads the changes that another process has made to the database. Messages and requests in
    /// flight stay, so that [`Self::tick`] sends only what is new. `unfinished` is as in
    /// [`Self::restore`].
    ///
    /// # Errors
    /// Like [`Self::restore`]. The state is unchanged then.
    pub fn refresh(
        &mut self,
        records: Vec<StoredRecord>,
        unfinished: &[LocalMessage],
    ) -> Result<(), StoredStateError> {
        if records.is_empty() {
            // No process has stored anything yet.
            return Ok(());
        }
        let requests =
            records.iter().filter(|it| SentRequests::matches_record(it)).cloned().collect();
        let stored = Self::restore(records, [])?;
        (self.undelivered, self.mailbox) = (stored.undelivered, stored.mailbox);
        (self.keyring, self.account) = (stored.keyring, stored.account);
        for (user, contact) in stored.contacts {
            self.contacts.entry(user).or_default().refresh(contact);
        }
        self.setups.retain(|device, setup| {
            stored.setups.get(device).is_some_and(|stored| setup.has_same_code(stored))
        });
        insert_missing(&mut self.setups, stored.setups);
        self.resend_requests.retain(|id, _| stored.resend_requests.contains_key(id));
        for (id, request) in stored.resend_requests {
            self.resend_requests.entry(id).or_insert(request);
        }
        self.read_notices.retain(|id, _| stored.read_notices.contains_key(id));
        insert_missing(&mut self.read_notices, stored.read_notices);
        self.presence_consent = stored.presence_consent;
        (self.expiries, self.uploads) = (stored.expiries, stored.uploads);
        self.backup.refresh(stored.backup);
        self.access = stored.access.continuing(&self.access);
        self.reports.stored = stored.reports.stored;
        let in_state =
            |state: MessageState| unfinished.iter().filter(move |message| message.state == state);
        let missing: HashSet<MessageKey> =
            in_state(MessageState::Missing).map(|message| message.key.clone()).collect();
        self.missing.retain(|key, _| missing.contains(key));
        in_state(MessageState::Missing).for_each(|message| self.add_missing(message));
        self.load_sent_requests(requests);
        self.unsupported = in_state(MessageState::Unsupported).map(|it| it.key.clone()).collect();
        self.refresh_waiting(in_state(MessageState::Waiting));
        Ok(())
    }
}

fn insert_missing<K: Eq + Hash, V>(known: &mut HashMap<K, V>, stored: HashMap<K, V>) {
    for (key, value) in stored {
        known.entry(key).or_insert(value);
    }
}
