//! Keeps a copy of the user's access list, and sends the changes of this device to the store.
//!
//! The store keeps a blocked user's messages out of the mailbox. The device uses its copy to drop
//! the messages that are already there, and to send no automatic answers to a blocked user.
//!
//! A sender takes its blocked messages for lost, so repairs would fetch them after the block has
//! ended. A device therefore remembers when each block ended, and tells the user's other devices.

use prost::Message as _;
use switchboard_api::{
    device::v1::{key_request::Request, key_response::Response},
    v1::{self, AccessEntry, GetAccessRequest, GetAccessResponse, change_access_request::Item},
    validate::{self, ValidationError},
};

use super::{
    io::{AccessReading, KeyRequestPurpose, MessengerIo},
    output::MessengerEvent,
};
use crate::encryption::{Notice, StoredRecord, Unblock, Unblocks};

/// Changes of the access list that wait for the server. A further one is refused.
const UNSENT_ACCESS_CHANGES_MAX: usize = 1_024;

/// The newest ends of blocks that a device remembers.
const UNBLOCKS_MAX: usize = 256;

const RECORD_NAME: &str = "access";
/// The version of a copy that may lack changes of other devices.
const UNKNOWN_VERSION: u64 = u64::MAX;

#[derive(Clone, PartialEq, prost::Message)]
struct AccessRecord {
    #[prost(message, required, tag = "1")]
    confirmed: GetAccessResponse,
    /// The changes of this device. They are sent one by one, so that they keep their order.
    #[prost(message, repeated, tag = "2")]
    unsent: Vec<Item>,
    /// Oldest first.
    #[prost(message, repeated, tag = "3")]
    unblocks: Vec<Unblock>,
    #[prost(bool, tag = "4")]
    has_unshared_unblocks: bool,
    /// The version and the time of the last reading.
    #[prost(uint64, tag = "5")]
    read_version: u64,
    #[prost(uint64, tag = "6")]
    read_at_ms: u64,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct AccessState {
    stored: AccessRecord,
    /// The confirmed list with the unsent changes applied.
    list: AccessList,
    /// The last version that the gateway has named.
    announced: u64,
    /// Whether `announced` is from the login, so that the change may be old.
    is_from_login: bool,
    /// Whether the list has changed while this device was away, and was not read since.
    is_behind: bool,
    /// The id of the request with which the last finished reading began.
    answered_request: u64,
    /// Whether this process is sending the unblocks to the user's other devices.
    is_sharing: bool,
    /// True if a block has ended since the last [`Self::take_has_new_unblock`].
    has_new_unblock: bool,
}

impl AccessState {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name == RECORD_NAME
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        self.stored = AccessRecord::decode(&record.value[..]).ok()?;
        self.list = AccessList::new(&self.stored.confirmed, &self.stored.unsent);
        self.announced = self.stored.confirmed.version;
        Some(())
    }

    /// Replaces the stored part, and keeps what the gateway has announced.
    pub(crate) fn refresh(&mut self, loaded: Self) {
        self.stored = loaded.stored;
        self.list = loaded.list;
        self.answered_request = 0;
        self.is_sharing = false;
    }

    pub(crate) fn log_in(&mut self, version: u64) {
        self.announced = version;
        self.is_from_login = true;
        // Servers that keep no lists name the version 0 too, and may never answer.
        self.is_behind = ![0, self.stored.confirmed.version].contains(&version);
    }

    pub(crate) fn announce(&mut self, version: u64) {
        self.announced = version;
        self.is_from_login = false;
    }

    pub(crate) fn list(&self) -> &AccessList {
        &self.list
    }

    pub(crate) fn is_blocked(&self, user: &[u8]) -> bool {
        self.list.is_blocked(user)
    }

    /// Whether this device may now send an automatic answer to a user.
    pub(crate) fn may_answer(&self, user: &[u8], io: &MessengerIo) -> bool {
        user == io.user() || !(self.is_behind || self.is_blocked(user))
    }

    /// Whether this device is connected, and knows who was blocked while it was offline.
    pub(crate) fn is_current(&self, io: &MessengerIo) -> bool {
        io.is_online() && !self.is_behind
    }

    /// Adds a change of this device. [`Self::apply`] puts it into force.
    pub(crate) fn add_change(
        &mut self,
        change: AccessChange,
        user: &[u8],
    ) -> Result<(), ValidationError> {
        self.add_item(change.into(), user)
    }

    /// Like [`Self::add_change`], for whether the messages of `other` wake devices.
    pub(crate) fn add_mute(
        &mut self,
        other: &[u8],
        is_muted: bool,
        user: &[u8],
    ) -> Result<(), ValidationError> {
        let entry =
            AccessEntry { user: other.to_vec().into(), muted: Some(is_muted), ..<_>::default() };
        self.add_item(Item { entries: vec![entry], ..Item::default() }, user)
    }

    fn add_item(&mut self, change: Item, user: &[u8]) -> Result<(), ValidationError> {
        let change = Item { user: user.to_vec().into(), ..change };
        validate::access_change(&change)?;
        let count = self.stored.unsent.len() + 1;
        let max = UNSENT_ACCESS_CHANGES_MAX;
        if count > max {
            return Err(ValidationError::TooMany { field: "unsent changes", count, max });
        }
        self.stored.unsent.push(change);
        Ok(())
    }

    /// Whether a received message has to wait for the list. `last_request` is the last request from
    /// before its arrival. A message of a blocked user may mean that the block has just ended, so
    /// the list is read again.
    pub(crate) fn delays_message(
        &self,
        sender: &[u8],
        last_request: u64,
        io: &mut MessengerIo,
    ) -> bool {
        let mut unsent = self.stored.unsent.iter().flat_map(|change| &change.entries);
        let may_have_ended = self.is_blocked(sender)
            && self.answered_request <= last_request
            && !unsent.any(|it| it.user == sender && it.blocked());
        if may_have_ended {
            self.begin_reading(io);
        }
        may_have_ended || self.is_behind
    }

    pub(crate) fn send_due_requests(&self, io: &mut MessengerIo) {
        if self.is_behind || self.announced != self.stored.confirmed.version {
            self.begin_reading(io);
        }
        let is_changing = io.has_request(|it| matches!(it, KeyRequestPurpose::ChangeAccess(_)));
        if !is_changing
            && !self.is_behind
            && let Some(change) = self.stored.unsent.first().cloned()
        {
            let request = Request::ChangeAccess(change.clone());
            io.send_request(KeyRequestPurpose::ChangeAccess(change), request);
        }
    }

    fn begin_reading(&self, io: &mut MessengerIo) {
        if !io.has_request(|it| matches!(it, KeyRequestPurpose::ReadAccess(_))) {
            let first_request = io.last_request() + 1;
            let announced = self.announced;
            request_page(AccessReading { first_request, announced, earlier_pages: None }, io);
        }
    }

    /// Returns whether the reading has ended. After a refusal, the device keeps its copy until the
    /// gateway announces a version again.
    pub(crate) fn receive_page(
        &mut self,
        mut reading: AccessReading,
        response: Result<Response, String>,
        io: &mut MessengerIo,
    ) -> bool {
        if let Ok(Response::GetAccess(mut page)) = response {
            let entries = std::mem::take(&mut page.entries);
            let has_more = page.more;
            // The version of the first page counts, because later ones may be newer.
            let mut list = reading.earlier_pages.take().unwrap_or(page);
            list.entries.extend(entries);
            if has_more {
                request_page(AccessReading { earlier_pages: Some(list), ..reading }, io);
                return false;
            }
            self.confirm(list, self.is_from_login, io);
        }
        if self.announced == reading.announced {
            self.announced = self.stored.confirmed.version;
        }
        self.is_behind = false;
        self.answered_request = reading.first_request;
        true
    }

    pub(crate) fn receive_change_result(
        &mut self,
        change: &Item,
        response: Result<Response, String>,
        io: &mut MessengerIo,
    ) {
        if self.stored.unsent.first() == Some(change) {
            self.stored.unsent.remove(0);
        }
        if let Ok(Response::ChangeAccess(result)) = response {
            let mut list = self.stored.confirmed.clone();
            apply_change(&mut list, change);
            list.version = UNKNOWN_VERSION;
            self.announced = result.version;
            self.confirm(list, false, io);
            // A reading in flight may return the list from before the change.
            io.abandon_requests(|it| matches!(it, KeyRequestPurpose::ReadAccess(_)));
        } else if !change.entries.iter().any(|it| it.muted.is_some()) {
            // A mute is in force on the devices in any case, also if the servers keep no lists.
            io.emit(MessengerEvent::AccessRefused { reason: response.err().unwrap_or_default() });
        }
    }

    fn confirm(&mut self, list: GetAccessResponse, is_late: bool, io: &mut MessengerIo) {
        let at_ms = io.server_time_ms();
        let new = AccessList::new(&list, &[]);
        let AccessRecord { read_version, read_at_ms, .. } = self.stored;
        if list.version != UNKNOWN_VERSION {
            self.stored.read_version = list.version;
            self.stored.read_at_ms = at_ms;
        }
        let old = std::mem::replace(&mut self.stored.confirmed, list);
        let mut has_unblocked = false;
        for entry in old.entries.iter().filter(|it| it.blocked() && !new.is_blocked(&it.user)) {
            let user = entry.user.to_vec();
            self.remember_unblock(Unblock { user, at_ms, is_late, read_version, read_at_ms });
            has_unblocked = true;
        }
        if has_unblocked {
            self.share_unblocks(io);
        }
    }

    /// Puts the confirmed list and the unsent changes into force, stores them, and reports a
    /// change.
    pub(crate) fn apply(&mut self, io: &mut MessengerIo) {
        let list = AccessList::new(&self.stored.confirmed, &self.stored.unsent);
        list.blocked.iter().filter(|it| !self.is_blocked(it)).for_each(|it| io.note_blocked(it));
        if list != self.list {
            self.list = list;
            io.emit(MessengerEvent::AccessChanged);
        }
        self.store(io);
    }

    fn store(&self, io: &mut MessengerIo) {
        io.put_record(StoredRecord {
            name: RECORD_NAME.to_owned(),
            value: self.stored.encode_to_vec(),
        });
    }

    /// Whether a message of `user` is older than the end of a block. A time of 0 is unknown.
    pub(crate) fn is_before_unblock(&self, user: &[u8], written_at_ms: u64) -> bool {
        let mut unblocks = self.stored.unblocks.iter();
        unblocks.any(|it| it.user == user && (1..it.at_ms).contains(&written_at_ms))
    }

    fn remember_unblock(&mut self, unblock: Unblock) {
        let unblocks = &mut self.stored.unblocks;
        unblocks.retain(|it| it.user != unblock.user);
        if unblocks.len() >= UNBLOCKS_MAX {
            unblocks.remove(0);
        }
        unblocks.push(unblock);
        self.has_new_unblock = true;
    }

    pub(crate) fn unblocks(&self) -> &[Unblock] {
        &self.stored.unblocks
    }

    pub(crate) fn take_has_new_unblock(&mut self) -> bool {
        std::mem::take(&mut self.has_new_unblock)
    }

    /// Merges the unblocks that another device of this user has sent.
    pub(crate) fn accept_unblocks(
        &mut self,
        Unblocks { unblocks }: Unblocks,
        io: &mut MessengerIo,
    ) {
        for new in unblocks {
            let known = self.stored.unblocks.iter().find(|it| it.user == new.user);
            if known.is_none_or(|it| new.replaces(it)) {
                self.remember_unblock(new);
            }
        }
        self.store(io);
    }

    /// Marks the unblocks as due to be sent. Call it after a new unblock, and when a device of this
    /// user may lack some.
    pub(crate) fn share_unblocks(&mut self, io: &mut MessengerIo) {
        if !self.stored.unblocks.is_empty() {
            self.stored.has_unshared_unblocks = true;
            self.is_sharing = false;
            self.store(io);
        }
    }

    pub(crate) fn has_unshared_unblocks(&self) -> bool {
        self.stored.has_unshared_unblocks
    }

    /// Returns the notice for the user's other devices, unless this process is already sending it.
    pub(crate) fn begin_sharing(&mut self) -> Option<Notice> {
        let was_sharing = std::mem::replace(&mut self.is_sharing, true);
        (!was_sharing)
            .then(|| Notice::Unblocks(Unblocks { unblocks: self.stored.unblocks.clone() }))
    }

    pub(crate) fn end_sharing(&mut self, io: &mut MessengerIo) {
        self.stored.has_unshared_unblocks = false;
        self.is_sharing = false;
        self.store(io);
    }
}

fn request_page(reading: AccessReading, io: &mut MessengerIo) {
    let last = reading.earlier_pages.as_ref().and_then(|list| list.entries.last());
    let after_user = last.map(|entry| entry.user.clone()).unwrap_or_default();
    let request = GetAccessRequest { user: io.user().to_vec().into(), after_user };
    io.send_request(KeyRequestPurpose::ReadAccess(reading), Request::GetAccess(request));
}

impl Unblock {
    /// True if `other` ends a later block: one that was still in force after this unblock. The
    /// versions are compared too, because the clocks of two devices differ a little.
    fn precedes(&self, other: &Self) -> bool {
        self.at_ms < other.read_at_ms && self.read_version < other.read_version
    }

    fn replaces(&self, known: &Self) -> bool {
        let is_better = !self.is_late && (known.is_late || self.at_ms > known.at_ms);
        known.precedes(self) || (is_better && !self.precedes(known))
    }
}

/// Who may write to a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessPolicy {
    /// As the operator has chosen for all users.
    #[default]
    ClusterDefault,
    /// Every user who is neither blocked nor forbidden.
    Everybody,
    /// Only allowed users.
    AllowedOnly,
}

/// A change of the access list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessChange {
    /// Nothing of this user arrives any more. The user is not told.
    Block(Vec<u8>),
    /// Ends a block. What the user has written before does not arrive.
    Unblock(Vec<u8>),
    /// Lets a user write under [`AccessPolicy::AllowedOnly`].
    Allow(Vec<u8>),
    /// Takes back [`Self::Allow`].
    Disallow(Vec<u8>),
    /// Sets who may write.
    Policy(AccessPolicy),
}

impl From<AccessChange> for Item {
    fn from(change: AccessChange) -> Self {
        let (user, blocked, allowed) = match change {
            AccessChange::Block(user) => (user, Some(true), None),
            AccessChange::Unblock(user) => (user, Some(false), None),
            AccessChange::Allow(user) => (user, None, Some(true)),
            AccessChange::Disallow(user) => (user, None, Some(false)),
            AccessChange::Policy(policy) => {
                let policy = match policy {
                    AccessPolicy::ClusterDefault => v1::AccessPolicy::ClusterDefault,
                    AccessPolicy::Everybody => v1::AccessPolicy::Everybody,
                    AccessPolicy::AllowedOnly => v1::AccessPolicy::AllowedOnly,
                };
                return Self { policy: Some(policy.into()), ..Self::default() };
            }
        };
        let entry = AccessEntry { user: user.into(), blocked, allowed, ..AccessEntry::default() };
        Self { entries: vec![entry], ..Self::default() }
    }
}

/// The access list as a device knows it, with its own changes. The users are in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessList {
    /// Nothing of these users arrives.
    pub blocked: Vec<Vec<u8>>,
    /// These users may write under [`AccessPolicy::AllowedOnly`].
    pub allowed: Vec<Vec<u8>>,
    /// The back end has forbidden these users to write.
    pub forbidden: Vec<Vec<u8>>,
    /// Who may write.
    pub policy: AccessPolicy,
    /// Whether the server has yet to answer a change of this device.
    pub has_unsent_changes: bool,
    /// The messages of these users wake no device. It follows the settings of the conversations.
    pub(crate) muted: Vec<Vec<u8>>,
}

impl AccessList {
    fn new(confirmed: &GetAccessResponse, unsent: &[Item]) -> Self {
        let mut list = confirmed.clone();
        unsent.iter().for_each(|change| apply_change(&mut list, change));
        let users = |has_flag: fn(&AccessEntry) -> bool| {
            list.entries.iter().filter(|it| has_flag(it)).map(|it| it.user.to_vec()).collect()
        };
        Self {
            blocked: users(AccessEntry::blocked),
            allowed: users(AccessEntry::allowed),
            forbidden: users(AccessEntry::forbidden),
            policy: match list.policy() {
                v1::AccessPolicy::ClusterDefault => AccessPolicy::ClusterDefault,
                v1::AccessPolicy::Everybody => AccessPolicy::Everybody,
                v1::AccessPolicy::AllowedOnly => AccessPolicy::AllowedOnly,
            },
            has_unsent_changes: !unsent.is_empty(),
            muted: users(AccessEntry::muted),
        }
    }

    /// Whether `blocked` has this user.
    #[must_use]
    pub fn is_blocked(&self, user: &[u8]) -> bool {
        self.blocked.binary_search_by(|it| it[..].cmp(user)).is_ok()
    }
}

fn apply_change(list: &mut GetAccessResponse, change: &Item) {
    list.policy = change.policy.unwrap_or(list.policy);
    for new in &change.entries {
        match list.entries.binary_search_by(|it| it.user.cmp(&new.user)) {
            Ok(at) => {
                let old = &mut list.entries[at];
                old.blocked = new.blocked.or(old.blocked);
                old.allowed = new.allowed.or(old.allowed);
                old.muted = new.muted.or(old.muted);
            }
            Err(at) => list.entries.insert(at, new.clone()),
        }
    }
}
