//! Notes which connections have got messages or lost their session, until their gateway asks.
//!
//! A journal is in memory, and follows one replica. Whenever it may have missed a change, it
//! forgets the gateway's cursor, and so the gateway learns that it has to check the shard's
//! connections itself.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use switchboard_api::v1::{gateway_event::Kind, session_changes_response::Connection};
use switchboard_engine::{Reply, Session, ShardRange, directory::backend::SessionChange};
use switchboard_raft::{AppliedEntry, Group};
use tokio::{
    sync::broadcast::{Receiver, error::TryRecvError},
    time::Instant,
};

use crate::limits::{CHANGED_CONNECTIONS_MAX, JOURNAL_GATEWAYS_MAX, JOURNAL_IDLE_MAX};

/// The journal of each shard. A task owns each journal. The outer lock is held to find or add one.
pub(crate) type ChangeJournals = Mutex<BTreeMap<u32, Weak<Mutex<ChangeJournal>>>>;

struct GatewayChanges {
    cursor: u64,
    asked_at: Instant,
    connections: HashMap<u64, Connection>,
}

pub(crate) struct ChangeJournal {
    replica: Weak<Group>,
    /// The replica's import count and range when the journal began. They reveal a snapshot or a
    /// split, which changes users without an entry.
    origin: (u64, ShardRange),
    entries: Receiver<Arc<AppliedEntry>>,
    /// By id and incarnation.
    gateways: BTreeMap<(u32, u64), GatewayChanges>,
}

fn origin_of(replica: &Group) -> (u64, ShardRange) {
    (replica.shard().import_count(), replica.shard().range())
}

impl ChangeJournal {
    pub(crate) fn new(replica: &Arc<Group>) -> Self {
        Self {
            replica: Arc::downgrade(replica),
            origin: origin_of(replica),
            entries: replica.applied_events(),
            gateways: BTreeMap::new(),
        }
    }

    pub(crate) fn follows(&self, replica: &Arc<Group>) -> bool {
        self.replica.as_ptr() == Arc::as_ptr(replica) && self.origin == origin_of(replica)
    }

    pub(crate) fn read_entries(&mut self) {
        for _ in 0..self.entries.len() {
            match self.entries.try_recv() {
                Ok(entry) => entry.replies().iter().for_each(|reply| self.record(reply)),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Lagged(_) | TryRecvError::Closed) => self.gateways.clear(),
            }
        }
    }

    fn record(&mut self, reply: &Reply) {
        let (kind, sessions, seq) = find_change(reply);
        for &Session { gateway_id, incarnation, connection_id, .. } in sessions {
            let Some(changes) = self.gateways.get_mut(&(gateway_id, incarnation)) else { continue };
            let unchanged = Connection { connection_id, ..Connection::default() };
            let connection = changes.connections.entry(connection_id).or_insert(unchanged);
            connection.tail = connection.tail.max(seq);
            connection.has_session_ended |= kind != Kind::Message;
            if changes.connections.len() > CHANGED_CONNECTIONS_MAX {
                self.gateways.remove(&(gateway_id, incarnation));
            }
        }
    }

    /// Returns the next cursor, and the changes since `cursor` if all are known.
    pub(crate) fn take(
        &mut self,
        gateway: (u32, u64),
        cursor: u64,
    ) -> (u64, Option<Vec<Connection>>) {
        self.read_entries();
        let known = self.gateways.remove(&gateway).filter(|changes| changes.cursor == cursor);
        // Random, so that no cursor of another node or of an earlier journal is valid here.
        let cursor = rand::random_range(1..=u64::MAX);
        if self.gateways.len() < JOURNAL_GATEWAYS_MAX {
            let asked_at = Instant::now();
            let connections = HashMap::new();
            self.gateways.insert(gateway, GatewayChanges { cursor, asked_at, connections });
        }
        (cursor, known.map(|changes| changes.connections.into_values().collect()))
    }

    /// Returns whether any gateway is left.
    pub(crate) fn forget_idle_gateways(&mut self) -> bool {
        self.gateways.retain(|_, changes| changes.asked_at.elapsed() < JOURNAL_IDLE_MAX);
        !self.gateways.is_empty()
    }
}

/// Returns the kind of change that a reply reports, the affected sessions, and the seq of a new
/// message.
pub(crate) fn find_change(reply: &Reply) -> (Kind, &[Session], u64) {
    match SessionChange::find(reply) {
        Some((SessionChange::Message { seq }, sessions)) => (Kind::Message, sessions, seq),
        Some((SessionChange::Replaced, sessions)) => (Kind::Replaced, sessions, 0),
        Some((SessionChange::Revoked, sessions)) => (Kind::Revoked, sessions, 0),
        Some((SessionChange::Released, sessions)) => (Kind::Released, sessions, 0),
        None => (Kind::Started, &[], 0),
    }
}
