//! The blocks of an access list. Other devices learn of a change only at their next login.

use switchboard_api::{
    limits::{ACCESS_PAGE_ENTRIES_MAX, ACCESS_USERS_MAX},
    v1::{AccessEntry, GetAccessResponse, change_access_request::Item, change_access_response},
};
use switchboard_engine::{AccessChange, AccessCommand, AccessMark, Command};

use super::Server;

impl Server {
    pub(super) fn access_version(&self, user: &[u8]) -> u64 {
        self.shard.access_status(user, self.now_ms).version
    }

    pub(super) fn change_blocks(&mut self, item: &Item) -> change_access_response::Result {
        let mut change = AccessChange::default();
        for entry in &item.entries {
            change.marks.push((entry.user.clone(), AccessMark::Blocked, entry.blocked()));
        }
        change.users_max = ACCESS_USERS_MAX;
        self.apply(&Command::Access(item.user.clone(), AccessCommand::Change(change)));
        change_access_response::Result {
            version: self.access_version(&item.user),
            ..<_>::default()
        }
    }

    pub(super) fn read_blocks(&self, user: &[u8]) -> GetAccessResponse {
        let entries = self.shard.access_list(user, &[], ACCESS_PAGE_ENTRIES_MAX).into_iter();
        let entries = entries.map(|(user, marks)| AccessEntry {
            user,
            blocked: Some(marks.has(AccessMark::Blocked)),
            ..<_>::default()
        });
        let (entries, version) = (entries.collect(), self.access_version(user));
        GetAccessResponse { entries, version, ..<_>::default() }
    }
}
