//! The watched users whose sessions may have changed.

use std::collections::BTreeSet;

use bytes::Bytes;
use event_listener::Event;
use parking_lot::Mutex;

use super::connection_table::wait_for;

/// A set, so that a watch that is not read takes no more memory than its users.
#[derive(Debug)]
pub struct ChangedUsers {
    watched: BTreeSet<Bytes>,
    /// The lock is held to add users, or to take all.
    changed: Mutex<BTreeSet<Bytes>>,
    marked: Event,
}

impl ChangedUsers {
    /// All users count as changed at first.
    pub(super) fn new(watched: BTreeSet<Bytes>) -> Self {
        Self { changed: Mutex::new(watched.clone()), watched, marked: Event::new() }
    }

    pub fn watched(&self) -> &BTreeSet<Bytes> {
        &self.watched
    }

    pub fn mark(&self, user: &[u8]) {
        self.changed.lock().extend(self.watched.get(user).cloned());
        self.marked.notify(1);
    }

    pub fn mark_all(&self) {
        self.changed.lock().clone_from(&self.watched);
        self.marked.notify(1);
    }

    /// Waits until a user is marked, and takes all marks.
    pub(super) async fn take(&self) -> BTreeSet<Bytes> {
        let take = || {
            let changed = std::mem::take(&mut *self.changed.lock());
            (!changed.is_empty()).then_some(changed)
        };
        wait_for(&self.marked, take).await
    }
}
