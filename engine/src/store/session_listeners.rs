//! Tells the connections and the watches of an embedded store what each entry has changed.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::directory::{
    DirectoryError,
    backend::{
        ChangedUsers, ConnectionSignal, ConnectionTable, LocalGateways, SessionChange, UserMark,
        WatchIndex,
    },
};
use crate::{Command, EntryReader, Reply, Session, limits::EMBEDDED_GATEWAY_ID};

#[derive(Default)]
pub(super) struct SessionListeners {
    pub(super) gateways: LocalGateways,
    /// The watches of each user. The lock is not held while a watch is woken.
    watches: Mutex<WatchIndex<Arc<ChangedUsers>>>,
    /// False until the first gateway or watch. Until then, entries are not examined.
    is_used: AtomicBool,
}

impl SessionListeners {
    pub(super) fn start_listening(&self) {
        self.is_used.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_listening(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Called after an entry is applied, and before its callers get their replies.
    pub(super) fn note_entry(&self, payload: &Bytes, replies: &[Reply]) {
        if !self.is_listening() {
            return;
        }
        let mut tables = None;
        for (change, sessions) in replies.iter().flat_map(SessionChange::find_all) {
            for session in sessions {
                let tables = tables.get_or_insert_with(|| self.gateways.list());
                if let Some((_, signal)) = find_connection(tables, session) {
                    signal.note(session.epoch, change);
                }
                if !matches!(change, SessionChange::Message { .. }) {
                    self.mark_user(&session.device.user);
                }
            }
        }
        if replies.iter().any(|reply| matches!(reply, Reply::Claimed(_) | Reply::Swept(_))) {
            self.mark_users_of_commands(payload);
        }
    }

    /// Finds the users of claims and sweeps in the entry, because their replies name no user.
    fn mark_users_of_commands(&self, payload: &Bytes) {
        if self.watches.lock().is_empty() {
            return;
        }
        for decoded in EntryReader::new(payload.clone()).into_iter().flatten().flatten() {
            if let Some(claim) = decoded.command.claim() {
                self.mark_user(&claim.device.user);
            } else if matches!(decoded.command, Command::Sweep(_)) {
                self.mark_all_users();
            }
        }
    }

    pub(super) fn mark_user(&self, user: &[u8]) {
        let mut marked = Vec::new();
        if let Some((user, watched)) = self.watches.lock().get(user) {
            watched.mark(user, .., &UserMark::Changed, &mut marked);
        }
        ChangedUsers::wake_all(marked);
    }

    pub(super) fn mark_all_users(&self) {
        let mut marked = Vec::new();
        for (user, watched) in self.watches.lock().iter_mut() {
            watched.mark(user, .., &UserMark::Changed, &mut marked);
        }
        ChangedUsers::wake_all(marked);
    }

    pub(super) fn subscribe(
        &self,
        users: &[Bytes],
        changes: &Arc<ChangedUsers>,
    ) -> Result<u64, DirectoryError> {
        self.start_listening();
        let subscription = self.watches.lock().subscribe(users, changes)?;
        for user in users {
            changes.mark(user, UserMark::Changed);
        }
        Ok(subscription)
    }

    pub(super) fn unsubscribe(&self, users: &[(Bytes, u64)]) {
        let mut watches = self.watches.lock();
        for (user, subscription) in users {
            watches.remove(user, *subscription);
        }
    }

    /// The name of a session's gateway. `None` if its connection has ended, or belongs to an earlier
    /// run of the program.
    pub(super) fn find_gateway_name(&self, session: &Session) -> Option<Arc<str>> {
        if !is_of_directory(session) {
            return Some(session.gateway_id.to_string().into());
        }
        let tables = self.gateways.list();
        let (table, signal) = find_connection(&tables, session)?;
        signal.end_reason().is_none().then(|| table.name().clone())
    }
}

/// False for a session of [`Store::claim`](super::Store::claim), whose incarnation is 0.
fn is_of_directory(session: &Session) -> bool {
    session.gateway_id == EMBEDDED_GATEWAY_ID && session.incarnation != 0
}

fn find_connection<'a>(
    tables: &'a [Arc<ConnectionTable>],
    session: &Session,
) -> Option<(&'a ConnectionTable, Arc<ConnectionSignal>)> {
    if !is_of_directory(session) {
        return None;
    }
    tables.iter().find_map(|table| Some((&**table, table.get(session.connection_id)?)))
}
