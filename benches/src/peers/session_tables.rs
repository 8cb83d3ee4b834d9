//! Hash maps that could store sessions: a map with locks, and concurrent maps of other crates.
//!
//! All maps store a name of `N` bytes and the sessions of two devices inline, and the rest of a user in
//! one allocation. This favours the peers, because it fits only users with such a name and two devices.

use foldhash::fast::FixedState;
use parking_lot::RwLock;
use switchboard_engine::internal::SessionRecord;

use crate::workload::messenger_users::{LIST_OF_TWO, PUSH_TOKEN, sessions};
use crate::workload::sized_user;

/// What a shard knows about a device's keys, in fields of fixed size: their record on disk, two counts,
/// and the history of the mailbox.
const KEY_FIELDS: &[u8] = &[7; 40 + 4 + 20];
/// The version of a list, its two device numbers, and the lengths of list and push token.
const LIST_FIELDS: &[u8] = &[7; 8 + 4 + 4];

/// A user as a peer stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserValue {
    devices: [u16; 2],
    sessions: [SessionRecord; 2],
    details: Box<[u8]>,
}

impl UserValue {
    /// User `n` of [`crate::workload::messenger_users`].
    pub fn of_user(n: u64) -> Self {
        let details =
            [PUSH_TOKEN, KEY_FIELDS, KEY_FIELDS, LIST_FIELDS, LIST_OF_TWO].concat().into();
        Self { details, ..Self::without_details(n) }
    }

    /// Only the sessions of that user.
    pub fn without_details(n: u64) -> Self {
        let both = sessions(n);
        Self {
            devices: both.map(|(device, _)| device),
            sessions: both.map(|(_, session)| session),
            details: Box::default(),
        }
    }

    fn connection_of(&self, device: u16) -> Option<u64> {
        Some(self.sessions[self.devices.iter().position(|it| *it == device)?].connection_id)
    }
}

/// A thread-safe map from users to sessions.
pub trait SessionTable<const N: usize>: Send + Sync {
    /// Creates an empty map with room for `users`.
    fn presized(users: usize) -> Self;
    /// Adds or replaces a user.
    fn insert(&self, name: [u8; N], user: UserValue);
    /// Looks up the session of a device, and returns its connection id.
    fn connection_of(&self, name: &[u8; N], device: u16) -> Option<u64>;

    /// Adds the first `count` users.
    fn fill(&self, count: u64) {
        (0..count).for_each(|n| self.insert(sized_user(n), UserValue::of_user(n)));
    }
}

/// Number of locks, each around a hash table.
const LOCKS: usize = 64;

type LockedMap<const N: usize> = RwLock<hashbrown::HashMap<[u8; N], UserValue, FixedState>>;

/// Hash tables of `hashbrown`, each with a lock. The hash of a name selects the table.
pub struct LockedMaps<const N: usize> {
    hasher: FixedState,
    maps: Vec<LockedMap<N>>,
}

impl<const N: usize> LockedMaps<N> {
    fn map_of(&self, name: &[u8; N]) -> &LockedMap<N> {
        use std::hash::BuildHasher;
        // The tables use the lowest and the highest bits of the hash, so the lock is chosen by
        // other bits.
        let hash = self.hasher.hash_one(name);
        &self.maps[(hash >> 32) as usize % LOCKS]
    }
}

impl<const N: usize> SessionTable<N> for LockedMaps<N> {
    fn presized(users: usize) -> Self {
        let hasher = FixedState::with_seed(1);
        let map = |_| {
            RwLock::new(hashbrown::HashMap::with_capacity_and_hasher(
                users / LOCKS,
                FixedState::with_seed(1),
            ))
        };
        Self { hasher, maps: (0..LOCKS).map(map).collect() }
    }

    fn insert(&self, name: [u8; N], user: UserValue) {
        self.map_of(&name).write().insert(name, user);
    }

    fn connection_of(&self, name: &[u8; N], device: u16) -> Option<u64> {
        self.map_of(name).read().get(name)?.connection_of(device)
    }
}

#[cfg(feature = "peers")]
mod concurrent {
    use super::{FixedState, SessionTable, UserValue};

    /// `dashmap`: a lock for each shard.
    pub type DashMap<const N: usize> = dashmap::DashMap<[u8; N], UserValue, FixedState>;

    impl<const N: usize> SessionTable<N> for DashMap<N> {
        fn presized(users: usize) -> Self {
            Self::with_capacity_and_hasher(users, FixedState::with_seed(1))
        }

        fn insert(&self, name: [u8; N], user: UserValue) {
            Self::insert(self, name, user);
        }

        fn connection_of(&self, name: &[u8; N], device: u16) -> Option<u64> {
            self.get(name)?.connection_of(device)
        }
    }

    /// `papaya`: lock-free reads.
    pub type Papaya<const N: usize> = papaya::HashMap<[u8; N], UserValue, FixedState>;

    impl<const N: usize> SessionTable<N> for Papaya<N> {
        fn presized(users: usize) -> Self {
            Self::with_capacity_and_hasher(users, FixedState::with_seed(1))
        }

        fn insert(&self, name: [u8; N], user: UserValue) {
            self.pin().insert(name, user);
        }

        fn connection_of(&self, name: &[u8; N], device: u16) -> Option<u64> {
            self.pin().get(name)?.connection_of(device)
        }
    }

    /// `scc`: a lock for each bucket, with optimistic reads.
    pub type Scc<const N: usize> = scc::HashMap<[u8; N], UserValue, FixedState>;

    impl<const N: usize> SessionTable<N> for Scc<N> {
        fn presized(users: usize) -> Self {
            Self::with_capacity_and_hasher(users, FixedState::with_seed(1))
        }

        fn insert(&self, name: [u8; N], user: UserValue) {
            self.upsert_sync(name, user);
        }

        fn connection_of(&self, name: &[u8; N], device: u16) -> Option<u64> {
            self.read_sync(name, |_, user| user.connection_of(device))?
        }
    }
}

#[cfg(feature = "peers")]
pub use concurrent::{DashMap, Papaya, Scc};
