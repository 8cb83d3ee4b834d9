//! Keeps a copy of the user's access list, and sends the changes of this device to the store.
//!
//! The store keeps a blocked user's messages out of the mailbox. The device needs the list for those
//! that are there already, and to send nothing by itself to such a user.

mod list;
mod unblocks;

use prost::Message as _;
use switchboard_api::{
    device::v1::{key_request::Request, key_response::Response},
    v1::{GetAccessRequest, GetAccessResponse, change_access_request::Item},
    validate::{self, ValidationError},
};

use self::list::apply_change;
pub use self::list::{AccessChange, AccessList, AccessPolicy};
use super::{Change, KeyRequestPurpose, MessengerEvent, MessengerOutput, MessengerState};
use crate::{
    encryption::{StoredRecord, Unblock},
    limits::UNSENT_ACCESS_CHANGES_MAX,
};

pub(super) const RECORD_NAME: &str = "access";
/// The version of a copy that may lack changes of other devices.
const UNKNOWN_VERSION: u64 = u64::MAX;

#[derive(Clone, PartialEq, prost::Message)]
struct AccessRecord {
    #[prost(message, required, tag = "1")]
    confirmed: GetAccessResponse,
    /// They are sent one by one, so that they keep their order.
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
pub(super) struct AccessState {
    stored: AccessRecord,
    /// Follows from `stored`.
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
}

/// A reading of the list, which takes one request for each page.
#[derive(Debug)]
pub(super) struct AccessReading {
    first_request: u64,
    announced: u64,
    earlier_pages: Option<GetAccessResponse>,
}

impl AccessState {
    /// `None` if the record is damaged.
    pub(super) fn from_record(record: &StoredRecord) -> Option<Self> {
        let stored = AccessRecord::decode(&record.value[..]).ok()?;
        let list = AccessList::new(&stored.confirmed, &stored.unsent);
        Some(Self { announced: stored.confirmed.version, stored, list, ..Self::default() })
    }

    /// Adds what `running` knows of the connection to a state from the database.
    pub(super) fn continuing(self, running: &Self) -> Self {
        Self {
            stored: self.stored,
            list: self.list,
            answered_request: 0,
            is_sharing: false,
            ..*running
        }
    }

    pub(super) fn log_in(&mut self, version: u64) {
        (self.announced, self.is_from_login) = (version, true);
        // Servers that keep no lists name the version 0 too, and may never answer.
        self.is_behind = ![0, self.stored.confirmed.version].contains(&version);
    }

    pub(super) fn is_blocked(&self, user: &[u8]) -> bool {
        self.list.is_blocked(user)
    }
}

impl MessengerState {
    /// Who may write to this user. Only a device of `switchboard-messenger` or of the web client
    /// keeps the list.
    #[must_use]
    pub fn access_list(&self) -> &AccessList {
        &self.access.list
    }

    /// Whether this device may now send something by itself to a user.
    pub(crate) fn may_answer(&self, user: &[u8]) -> bool {
        user == self.user || !(self.access.is_behind || self.access.is_blocked(user))
    }

    /// Whether this device is connected, and knows who was blocked while it was away.
    pub(crate) fn knows_blocks(&self) -> bool {
        self.is_online && !self.access.is_behind
    }

    /// The change is in force on this device at once, and is stored until the server has answered.
    pub(crate) fn change_access(
        &mut self,
        change: AccessChange,
        now_ms: u64,
    ) -> Result<MessengerOutput, ValidationError> {
        let change = Item { user: self.user.clone().into(), ..change.into() };
        validate::access_change(&change)?;
        let (count, max) = (self.access.stored.unsent.len() + 1, UNSENT_ACCESS_CHANGES_MAX);
        if count > max {
            return Err(ValidationError::TooMany { field: "unsent changes", count, max });
        }
        self.access.stored.unsent.push(change);
        Ok(self.call(now_ms, Self::apply_access))
    }

    pub(crate) fn access_changed(&mut self, version: u64, now_ms: u64) -> MessengerOutput {
        (self.access.announced, self.access.is_from_login) = (version, false);
        self.call(now_ms, Self::continue_access)
    }

    /// Whether a received message has to wait for the list. `last_request` is the last request from
    /// before its arrival. If the store lets a blocked user through, the block may just have ended.
    pub(super) fn awaits_access(&mut self, sender: &[u8], last_request: u64) -> bool {
        let AccessState { stored, answered_request, .. } = &self.access;
        let mut unsent = stored.unsent.iter().flat_map(|change| &change.entries);
        let may_have_ended = self.access.is_blocked(sender)
            && *answered_request <= last_request
            && !unsent.any(|it| it.user == sender && it.blocked());
        if may_have_ended {
            self.begin_reading_access();
        }
        may_have_ended || self.access.is_behind
    }

    /// Sends the requests that are due.
    pub(super) fn continue_access(&mut self) {
        if !self.is_online {
            return;
        }
        if self.access.is_behind || self.access.announced != self.access.stored.confirmed.version {
            self.begin_reading_access();
        }
        let is_changing = self.has_request(|it| matches!(it, KeyRequestPurpose::ChangeAccess(_)));
        if !is_changing
            && !self.access.is_behind
            && let Some(change) = self.access.stored.unsent.first().cloned()
        {
            let request = Request::ChangeAccess(change.clone());
            self.send_key_request(KeyRequestPurpose::ChangeAccess(change), request);
        }
        self.continue_sharing_unblocks();
    }

    fn begin_reading_access(&mut self) {
        if !self.has_request(|it| matches!(it, KeyRequestPurpose::ReadAccess(_))) {
            let (first_request, announced) = (self.last_request + 1, self.access.announced);
            self.request_access_page(AccessReading {
                first_request,
                announced,
                earlier_pages: None,
            });
        }
    }

    fn request_access_page(&mut self, reading: AccessReading) {
        let last = reading.earlier_pages.as_ref().and_then(|list| list.entries.last());
        let after_user = last.map(|entry| entry.user.clone()).unwrap_or_default();
        let request = GetAccessRequest { user: self.user.clone().into(), after_user };
        self.send_key_request(KeyRequestPurpose::ReadAccess(reading), Request::GetAccess(request));
    }

    /// After a refusal, the device keeps its copy until the gateway names a version again.
    pub(super) fn receive_access_page(
        &mut self,
        mut reading: AccessReading,
        response: Result<Response, String>,
    ) {
        if let Ok(Response::GetAccess(mut page)) = response {
            let (entries, has_more) = (std::mem::take(&mut page.entries), page.more);
            // The version of the first page counts, because later ones may be newer.
            let mut list = reading.earlier_pages.take().unwrap_or(page);
            list.entries.extend(entries);
            if has_more {
                return self
                    .request_access_page(AccessReading { earlier_pages: Some(list), ..reading });
            }
            self.confirm_access(list, self.access.is_from_login);
        }
        if self.access.announced == reading.announced {
            self.access.announced = self.access.stored.confirmed.version;
        }
        (self.access.is_behind, self.access.answered_request) = (false, reading.first_request);
        self.apply_access();
    }

    pub(super) fn receive_access_result(
        &mut self,
        change: &Item,
        response: Result<Response, String>,
    ) {
        if self.access.stored.unsent.first() == Some(change) {
            self.access.stored.unsent.remove(0);
        }
        if let Ok(Response::ChangeAccess(result)) = response {
            let mut list = self.access.stored.confirmed.clone();
            apply_change(&mut list, change);
            (list.version, self.access.announced) = (UNKNOWN_VERSION, result.version);
            self.confirm_access(list, false);
            // Its answer may be older than the change.
            self.requests.retain(|_, it| !matches!(it, KeyRequestPurpose::ReadAccess(_)));
        } else {
            let reason = response.err().unwrap_or_default();
            self.output.events.push(MessengerEvent::AccessRefused { reason });
        }
        self.apply_access();
    }

    fn confirm_access(&mut self, list: GetAccessResponse, is_late: bool) {
        let at_ms = self.server_time_ms();
        let new = AccessList::new(&list, &[]);
        let AccessRecord { read_version, read_at_ms, .. } = self.access.stored;
        if list.version != UNKNOWN_VERSION {
            (self.access.stored.read_version, self.access.stored.read_at_ms) =
                (list.version, at_ms);
        }
        let old = std::mem::replace(&mut self.access.stored.confirmed, list);
        let mut has_unblocked = false;
        for entry in old.entries.iter().filter(|it| it.blocked() && !new.is_blocked(&it.user)) {
            let user = entry.user.to_vec();
            self.remember_unblock(Unblock { user, at_ms, is_late, read_version, read_at_ms });
            has_unblocked = true;
        }
        if has_unblocked {
            self.share_unblocks();
        }
    }

    /// Stores and reports a change, and continues the work that depends on the list.
    fn apply_access(&mut self) {
        let list = AccessList::new(&self.access.stored.confirmed, &self.access.stored.unsent);
        if let Some(work) = &mut self.row_work {
            work.blocked
                .extend(list.blocked.iter().filter(|it| !self.access.is_blocked(it)).cloned());
        }
        if list != self.access.list {
            self.access.list = list;
            self.output.events.push(MessengerEvent::AccessChanged);
        }
        self.store_access();
        self.continue_access();
        if self.is_online {
            self.open_held();
            self.send_all_waiting();
            self.continue_setups();
        }
    }

    fn store_access(&mut self) {
        let (name, value) = (RECORD_NAME.to_owned(), self.access.stored.encode_to_vec());
        self.output.changes.push(Change::PutRecord(StoredRecord { name, value }));
    }
}
