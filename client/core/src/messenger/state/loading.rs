//! Creates the state, or loads it from the database: at the start, after a failed transaction, and
//! after another process has changed the database.

use super::MessengerState;
use crate::{
    encryption::{Keyring, StoredRecord, StoredStateError, has_unknown_version},
    messenger::{
        access::AccessState,
        account::{Account, StoredAccount},
        account_settings::AccountSettings,
        backup::Backup,
        contacts::Contacts,
        io::MessengerIo,
        linking::DeviceSetups,
        local_message::{LocalMessage, MessageState},
        receiving::{Expiries, HeldMessages, ReceivedMessage, WithheldMessages},
        repair::{CatchUp, MissingMessages, ResendRequests},
        sending::{
            FileDeletions, ReadNotices, SignalState, UndeliveredMessages, UnsentReports, Uploads,
        },
    },
};

fn damaged(record: &StoredRecord) -> StoredStateError {
    StoredStateError::Damaged { name: record.name.clone() }
}

/// `None` for the records of the account and of missing messages.
fn find_loader(record: &StoredRecord) -> Option<Loader> {
    let (_, load) = LOADERS.iter().find(|(matches, _)| matches(record))?;
    Some(*load)
}

/// Adds a record to its part. Returns `None` if the record is damaged.
type Loader = fn(&mut MessengerState, &StoredRecord) -> Option<()>;
type RecordFilter = fn(&StoredRecord) -> bool;

/// Which part owns which records.
const LOADERS: &[(RecordFilter, Loader)] = &[
    (AccessState::matches_record, |this, it| this.access.add_record(it)),
    (AccountSettings::matches_record, |this, it| this.account_settings.add_record(it)),
    (Contacts::matches_record, |this, it| this.contacts.add_record(it)),
    (UndeliveredMessages::matches_record, |this, it| this.undelivered.add_record(it)),
    (ReadNotices::matches_record, |this, it| this.read_notices.add_record(it)),
    (SignalState::matches_record, |this, it| this.signals.add_record(it)),
    (Uploads::matches_record, |this, it| this.uploads.add_record(it)),
    (FileDeletions::matches_record, |this, it| this.file_deletions.add_record(it)),
    (UnsentReports::matches_record, |this, it| this.reports.add_record(it)),
    (CatchUp::matches_record, |this, it| this.catch_up.add_record(it)),
    (ResendRequests::matches_record, |this, it| this.resends.add_record(it)),
    (Expiries::matches_record, |this, it| this.expiries.add_record(it)),
    (WithheldMessages::matches_record, |this, it| this.withheld.add_record(it)),
    (DeviceSetups::matches_record, |this, it| this.setups.add_record(it)),
    (Backup::matches_record, |this, it| this.backup.add_record(it)),
];

impl MessengerState {
    /// Creates the keys of a new device.
    #[must_use]
    pub fn new(user: impl Into<Vec<u8>>, device: u16) -> Self {
        Self::create(user.into(), device)
    }

    fn create(user: Vec<u8>, device: u16) -> Self {
        Self::with_account(Account::create(user, device))
    }

    fn with_account(account: Account) -> Self {
        Self {
            io: MessengerIo::new(account.user().to_vec()),
            access: <_>::default(),
            contacts: Contacts::new(account.user().to_vec()),
            account,
            account_settings: <_>::default(),
            outbox: <_>::default(),
            undelivered: <_>::default(),
            read_notices: <_>::default(),
            signals: <_>::default(),
            uploads: <_>::default(),
            file_deletions: <_>::default(),
            reports: <_>::default(),
            catch_up: <_>::default(),
            missing: <_>::default(),
            resends: <_>::default(),
            held: <_>::default(),
            expiries: <_>::default(),
            withheld: <_>::default(),
            setups: <_>::default(),
            backup: <_>::default(),
            backup_search: <_>::default(),
            recovery: <_>::default(),
        }
    }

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
        Self::load(records.into_iter().collect(), unfinished.into_iter().collect())
    }

    fn load(
        records: Vec<StoredRecord>,
        unfinished: Vec<LocalMessage>,
    ) -> Result<Self, StoredStateError> {
        let (mut this, requests) = Self::load_records(records)?;
        this.missing.load(&unfinished, requests);
        let Self { io, access, contacts, outbox, undelivered, held, .. } = &mut this;
        for message in unfinished {
            match message.state {
                MessageState::Missing => {}
                MessageState::Unsupported => {
                    // Another attempt costs a request for the sender's devices, and a write.
                    if let Some(message) = ReceivedMessage::from_unsupported(message)
                        && !(contacts.is_stranger(&message.from_user)
                            && has_unknown_version(&message.body))
                    {
                        held.hold(message, None, contacts, access, io);
                    }
                }
                _ => outbox.queue_stored(&message, undelivered, io),
            }
        }
        Ok(this)
    }

    /// Also returns the records of [`MissingMessages`], which can be read only with their messages.
    fn load_records(
        records: Vec<StoredRecord>,
    ) -> Result<(Self, Vec<StoredRecord>), StoredStateError> {
        let mut account = None;
        let mut keys = Vec::new();
        let mut requests = Vec::new();
        let mut others = Vec::new();
        for record in records {
            if StoredAccount::matches_record(&record) {
                account =
                    Some(StoredAccount::from_record(&record).ok_or_else(|| damaged(&record))?);
            } else if MissingMessages::matches_record(&record) {
                requests.push(record);
            } else if find_loader(&record).is_some() {
                others.push(record);
            } else {
                keys.push(record);
            }
        }
        let account = account.ok_or(StoredStateError::NoAccount)?;
        let mut this = Self::with_account(Account::new(Keyring::restore(keys)?, account));
        for record in &others {
            find_loader(record)
                .and_then(|load| load(&mut this, record))
                .ok_or_else(|| damaged(record))?;
        }
        Ok((this, requests))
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
        let mut loaded = match records.is_empty() {
            // Nothing was ever stored, so no keys were published.
            true => Self::create(self.user().to_vec(), self.device()),
            false => Self::load(records, unfinished)?,
        };
        // The connection and the signals outlive a transaction.
        std::mem::swap(&mut loaded.io, &mut self.io);
        std::mem::swap(&mut loaded.access, &mut self.access);
        std::mem::swap(&mut loaded.signals, &mut self.signals);
        std::mem::swap(&mut loaded.expiries, &mut self.expiries);
        loaded.io.roll_back();
        loaded.expiries.refresh(std::mem::take(&mut self.expiries));
        loaded.access.refresh(std::mem::take(&mut self.access));
        loaded.signals.refresh(&self.signals);
        loaded.signals.report_again();
        loaded.account.set_key_status(self.account.key_status());
        loaded.held = held;
        *self = loaded;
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
        let (loaded, requests) = Self::load_records(records)?;
        self.access.refresh(loaded.access);
        self.contacts.refresh(loaded.contacts);
        self.account.refresh(loaded.account);
        self.account_settings = loaded.account_settings;
        self.undelivered = loaded.undelivered;
        self.outbox.refresh(unfinished, &self.undelivered, &self.io);
        self.read_notices.refresh(loaded.read_notices);
        self.signals.refresh(&loaded.signals);
        self.uploads = loaded.uploads;
        self.file_deletions = loaded.file_deletions;
        self.reports.refresh(loaded.reports);
        self.catch_up.refresh(loaded.catch_up);
        self.missing.load(unfinished, requests);
        self.resends.refresh(loaded.resends);
        self.expiries.refresh(loaded.expiries);
        self.withheld = loaded.withheld;
        self.setups.refresh(loaded.setups);
        self.backup.refresh(loaded.backup);
        Ok(())
    }
}
