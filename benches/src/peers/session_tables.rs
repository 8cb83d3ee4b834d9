//! Hash maps that could store sessions: a map with locks, and concurrent maps of other crates.
//!
//! All maps store a name of 16 bytes and a session of 40 bytes inline, and hash with foldhash, as
//! Switchboard does. Inline names favour the peers, because they save one heap allocation per name.

use foldhash::fast::FixedState;
use parking_lot::RwLock;

use crate::workload::{STAMP_MS, UserName, mix, user};

/// A session as a peer stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionValue {
    /// Id of the gateway.
    pub gateway_id: u32,
    /// Incarnation of the gateway.
    pub incarnation: u64,
    /// Id of the connection.
    pub connection_id: u64,
    /// Epoch of the claim.
    pub epoch: u64,
    /// Time of the claim.
    pub connected_at_ms: u64,
}

impl SessionValue {
    /// The session of user `n`.
    pub fn of_user(n: u64) -> Self {
        Self {
            gateway_id: 1 + (n % 64) as u32,
            incarnation: 1,
            connection_id: mix(n ^ 1),
            epoch: n,
            connected_at_ms: STAMP_MS,
        }
    }
}

/// A thread-safe map from users to sessions.
pub trait SessionTable: Send + Sync {
    /// Creates an empty map.
    fn new_empty() -> Self;
    /// Adds or replaces a session.
    fn insert(&self, name: UserName, session: SessionValue);
    /// Looks up the session of user `name`, and returns its connection id.
    fn connection_of(&self, name: &UserName) -> Option<u64>;

    /// Adds sessions of the first `count` users.
    fn fill(&self, count: u64) {
        (0..count).for_each(|n| self.insert(user(n), SessionValue::of_user(n)));
    }
}

/// Number of locks, each around a hash table.
const LOCKS: usize = 64;

type LockedMap = RwLock<hashbrown::HashMap<UserName, SessionValue, FixedState>>;

/// Hash tables of `hashbrown`, each with a lock. The hash of a name selects the table.
pub struct LockedMaps {
    hasher: FixedState,
    maps: Vec<LockedMap>,
}

impl LockedMaps {
    fn map_of(&self, name: &UserName) -> &LockedMap {
        use std::hash::BuildHasher;
        // The tables use the lowest and the highest bits of the hash, so the lock is chosen by
        // other bits.
        let hash = self.hasher.hash_one(name);
        &self.maps[(hash >> 32) as usize % LOCKS]
    }
}

impl SessionTable for LockedMaps {
    fn new_empty() -> Self {
        let hasher = FixedState::with_seed(1);
        let map = |_| RwLock::new(hashbrown::HashMap::with_hasher(FixedState::with_seed(1)));
        Self { hasher, maps: (0..LOCKS).map(map).collect() }
    }

    fn insert(&self, name: UserName, session: SessionValue) {
        self.map_of(&name).write().insert(name, session);
    }

    fn connection_of(&self, name: &UserName) -> Option<u64> {
        self.map_of(name).read().get(name).map(|session| session.connection_id)
    }
}

#[cfg(feature = "peers")]
mod concurrent {
    use super::{FixedState, SessionTable, SessionValue, UserName};

    /// `dashmap`: a lock for each shard.
    pub type DashMap = dashmap::DashMap<UserName, SessionValue, FixedState>;

    impl SessionTable for DashMap {
        fn new_empty() -> Self {
            Self::with_hasher(FixedState::with_seed(1))
        }

        fn insert(&self, name: UserName, session: SessionValue) {
            Self::insert(self, name, session);
        }

        fn connection_of(&self, name: &UserName) -> Option<u64> {
            self.get(name).map(|session| session.connection_id)
        }
    }

    /// `papaya`: lock-free reads.
    pub type Papaya = papaya::HashMap<UserName, SessionValue, FixedState>;

    impl SessionTable for Papaya {
        fn new_empty() -> Self {
            Self::with_hasher(FixedState::with_seed(1))
        }

        fn insert(&self, name: UserName, session: SessionValue) {
            self.pin().insert(name, session);
        }

        fn connection_of(&self, name: &UserName) -> Option<u64> {
            self.pin().get(name).map(|session| session.connection_id)
        }
    }

    /// `scc`: a lock for each bucket, with optimistic reads.
    pub type Scc = scc::HashMap<UserName, SessionValue, FixedState>;

    impl SessionTable for Scc {
        fn new_empty() -> Self {
            Self::with_hasher(FixedState::with_seed(1))
        }

        fn insert(&self, name: UserName, session: SessionValue) {
            self.upsert_sync(name, session);
        }

        fn connection_of(&self, name: &UserName) -> Option<u64> {
            self.read_sync(name, |_, session| session.connection_id)
        }
    }
}

#[cfg(feature = "peers")]
pub use concurrent::{DashMap, Papaya, Scc};
