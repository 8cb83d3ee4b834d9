//! Each subscription is one watch of the pipe.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;
use switchboard_engine::{
    DirectoryError, directory::DeviceSession, internal::directory_backend::*,
};

use super::{
    lines::{encode_name, read_bytes, read_sessions},
    link::{PipeLink, next_number},
};

#[derive(Default)]
struct PipedWatches {
    users_by_request: HashMap<u64, Vec<Bytes>>,
    last_reports: HashMap<Bytes, Vec<DeviceSession>>,
}

pub(super) struct PipedPresence {
    link: Arc<PipeLink>,
    watches: Arc<Mutex<PipedWatches>>,
}

impl PipedPresence {
    pub(super) fn new(link: Arc<PipeLink>) -> Self {
        Self { link, watches: Arc::default() }
    }

    fn set_users(&self, request: u64, users: Vec<Bytes>) {
        let names = Vec::from_iter(users.iter().map(|user| encode_name(user)));
        self.watches.lock().users_by_request.insert(request, users);
        if names.is_empty() {
            self.link.write(&json!({"type": "unwatch", "request": request}));
        } else {
            self.link.write(&json!({"type": "watch", "request": request, "users": names}));
        }
    }
}

impl PresenceBackend for PipedPresence {
    fn subscribe(
        &self,
        users: &[Bytes],
        changes: &Arc<ChangedUsers>,
    ) -> Result<u64, DirectoryError> {
        let request = next_number();
        let watches = self.watches.clone();
        let changes = changes.clone();
        self.link.listen(request, move |line| {
            if line["type"] == "done" {
                return;
            }
            assert_eq!(line["type"], "presence", "{line}");
            let user = read_bytes(&line["user"]);
            let mut watches = watches.lock();
            if watches.users_by_request[&request].contains(&user) {
                watches.last_reports.insert(user.clone(), read_sessions(&user, &line));
                changes.mark(&user, UserMark::Changed);
                ChangedUsers::wake_all(vec![changes.clone()]);
            }
        });
        self.set_users(request, users.to_vec());
        Ok(request)
    }

    fn unsubscribe(&self, users: &[(Bytes, u64)]) {
        for (user, request) in users {
            let mut remaining = self.watches.lock().users_by_request[request].clone();
            remaining.retain(|other| other != user);
            self.set_users(*request, remaining);
        }
    }

    fn read_sessions(&self, user: &Bytes) -> Result<Vec<DeviceSession>, DirectoryError> {
        Ok(self.watches.lock().last_reports[user].clone())
    }

    fn check_open(&self) -> Result<(), DirectoryError> {
        Ok(())
    }
}
