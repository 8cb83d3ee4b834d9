//! The sessions that are revoked and not yet released. A leader reads them to close their connections.
//!
//! The record of a device says whether its session is revoked. This table repeats that, so that the
//! leader need not visit all users.

use std::{collections::BTreeMap, ops::Bound};

use parking_lot::Mutex;

use crate::command::Session;

/// A reader copies this many sessions at a time, because `apply` may wait for the lock.
const SESSIONS_PER_LOCK: usize = 1_024;

/// The sessions by their epochs. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(super) struct RevokedSessionTable(Mutex<BTreeMap<u64, Session>>);

impl RevokedSessionTable {
    pub(super) fn insert(&self, session: Session) {
        self.0.lock().insert(session.epoch, session);
    }

    pub(super) fn remove(&self, epoch: u64) {
        self.0.lock().remove(&epoch);
    }

    pub(super) fn list(&self) -> Vec<Session> {
        let mut sessions = Vec::<Session>::new();
        loop {
            let len_before = sessions.len();
            let start = sessions.last().map_or(Bound::Unbounded, |it| Bound::Excluded(it.epoch));
            let table = self.0.lock();
            let page = table.range((start, Bound::Unbounded)).take(SESSIONS_PER_LOCK);
            sessions.extend(page.map(|(_, session)| session.clone()));
            if sessions.len() - len_before < SESSIONS_PER_LOCK {
                return sessions;
            }
        }
    }
}
