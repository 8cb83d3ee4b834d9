//! Tells the connections and the watches of an embedded store what each entry has changed.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::directory::{
    DirectoryError,
    backend::{
        ChangedUsers, ConnectionSignal, ConnectionTable, LocalGateways, SessionChange, UserMark,
        WatchIndex,
    },
};
use crate::{
    command::{Command, DeviceId, EntryReader, Release, Reply, Session},
    limits::EMBEDDED_GATEWAY_ID,
    shard::Shard,
};

#[derive(Default)]
pub(super) struct SessionListeners {
    pub(super) gateways: LocalGateways,
    /// The connections of all gateways, by id. The lock is not held while a connection is notified.
    connections: RwLock<BTreeMap<u64, LocalConnection>>,
    /// The device and the connection id of each claim whose future was dropped since the last round of
    /// the upkeep.
    abandoned_claims: Mutex<Vec<(DeviceId, u64)>>,
    /// True in a snapshot of an open store, whose connections are in another process.
    has_remote_connections: AtomicBool,
    /// The watches of each user. The lock is not held while a watch is woken.
    watches: Mutex<WatchIndex<Arc<ChangedUsers>>>,
    /// False until the first gateway or watch. Until then, entries are not examined.
    is_used: AtomicBool,
}

#[derive(Clone)]
struct LocalConnection {
    gateway: Arc<str>,
    signal: Arc<ConnectionSignal>,
}

impl SessionListeners {
    /// Ends all connections, and wakes the watches of presence, which then notice that the store is closed.
    pub(super) fn close_all(&self) {
        self.gateways.close_all();
        self.mark_all_users();
    }

    /// From now on, each session of the state counts as connected.
    pub(super) fn assume_remote_connections(&self) {
        self.has_remote_connections.store(true, Ordering::Relaxed);
    }

    /// Call it before the claim is committed.
    pub(super) fn add_connection(&self, table: &ConnectionTable, id: u64) {
        if let Some(signal) = table.get(id) {
            let connection = LocalConnection { gateway: table.name().clone(), signal };
            self.connections.write().insert(id, connection);
        }
    }

    pub(super) fn remove_connection(&self, id: u64) {
        self.connections.write().remove(&id);
    }

    pub(super) fn count_connections(&self) -> usize {
        self.connections.read().len()
    }

    fn find_connection(&self, session: &Session) -> Option<LocalConnection> {
        if !is_of_directory(session) {
            return None;
        }
        self.connections.read().get(&session.connection_id).cloned()
    }

    pub(super) fn note_abandoned_claim(&self, device: DeviceId, connection_id: u64) {
        self.abandoned_claims.lock().push((device, connection_id));
    }

    pub(super) fn take_abandoned_claims(&self) -> Vec<(DeviceId, u64)> {
        std::mem::take(&mut self.abandoned_claims.lock())
    }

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
        for (change, sessions) in replies.iter().flat_map(SessionChange::find_all) {
            for session in sessions {
                if let Some(connection) = self.find_connection(session) {
                    connection.signal.note(session.epoch, change);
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
        if !is_of_directory(session) || self.has_remote_connections.load(Ordering::Relaxed) {
            return Some(session.gateway_id.to_string().into());
        }
        let LocalConnection { gateway, signal } = self.find_connection(session)?;
        signal.end_reason().is_none().then_some(gateway)
    }
}

/// False for a session that was stored without a connection. Its incarnation is 0.
fn is_of_directory(session: &Session) -> bool {
    session.gateway_id == EMBEDDED_GATEWAY_ID && session.incarnation != 0
}

/// The release of the session that a claim has got. `None` if that session has ended.
pub(super) fn plan_release(shard: &Shard, device: DeviceId, connection_id: u64) -> Option<Command> {
    let session =
        shard.session(&device.user, device.device)?.to_session(&device.user, device.device);
    let is_of_claim = is_of_directory(&session) && session.connection_id == connection_id;
    is_of_claim.then_some(Command::Release(Release { device, epoch: session.epoch }))
}
