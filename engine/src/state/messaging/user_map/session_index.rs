//! Session look-ups without a lock.
//!
//! ```text
//!   heads, one for each bucket ──▶ arena: slots of users ──▶ gateway table
//! ```
//! Writers change the index while it is read. A reader detects that and tries again (see
//! `seqlock`).
//!
//! A reader may hold the index for a short time after the map has been dropped. The memory
//! therefore stays mapped until the last reference to the index is dropped.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use smallvec::SmallVec;

use super::{
    arena::Arena,
    gateway_table::GatewayTable,
    mapped_words::MappedWords,
    slot::{DeviceSlot, SlotKey},
    slot_table::{HEAD_WORDS, SlotTable},
};
use crate::state::seqlock::try_read;
use crate::{PRIMARY_DEVICE, SessionRecord, limits::USER_BUCKETS};

/// Number of lock-free attempts before a reader falls back to the bucket lock.
const ATTEMPTS_MAX: usize = 64;
/// Number of users whose memory a batch prefetches together.
const PREFETCH_USERS: usize = 16;
/// Index in `heads` at which the key for hashing long names starts.
const SECRET_INDEX: usize = USER_BUCKETS * HEAD_WORDS;

/// The numbers of a user's devices, ascending, each with its session if it is connected.
pub type DeviceSessions = SmallVec<[(u16, Option<SessionRecord>); 2]>;

/// The answer requires the lock of the user's bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NeedsLock;

/// The memory that readers access without a lock.
#[derive(Debug)]
pub(crate) struct SessionIndex {
    /// The heads of all slot tables, then the key for hashing long names.
    heads: MappedWords,
    pub(super) arena: Arena,
    pub(super) gateways: GatewayTable,
}

impl SessionIndex {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            heads: MappedWords::new(SECRET_INDEX + 2)?,
            arena: Arena::new(),
            gateways: GatewayTable::new()?,
        })
    }

    /// Sets the key that long names are hashed with. The map must be empty.
    pub(super) fn set_secret(&self, secret: [u64; 2]) {
        let words = &self.heads.words()[SECRET_INDEX..];
        words.iter().zip(secret).for_each(|(word, value)| word.store(value, Relaxed));
    }

    fn secret(&self) -> [u64; 2] {
        std::array::from_fn(|at| self.heads.words()[SECRET_INDEX + at].load(Relaxed))
    }

    #[inline]
    pub(crate) fn key(&self, name: &[u8]) -> SlotKey {
        SlotKey::new(name, || self.secret())
    }

    #[inline]
    pub(super) fn table(&self, bucket: usize) -> SlotTable<'_> {
        let (heads, _): (&[[AtomicU64; HEAD_WORDS]], _) = self.heads.words().as_chunks();
        SlotTable { head: &heads[bucket], arena: &self.arena }
    }

    /// Finds the session of a device. Any thread may call this at any time. It writes no shared
    /// memory.
    #[inline]
    pub(crate) fn session(
        &self,
        key: &SlotKey,
        device: u16,
    ) -> Result<Option<SessionRecord>, NeedsLock> {
        self.read_table(key, |table| {
            for slot in table.slots_of(key) {
                if slot.device == device {
                    return Ok(self.session_in(&slot));
                } else if !slot.has_next {
                    return Ok(None);
                }
            }
            if table.has_overflow() { Err(NeedsLock) } else { Ok(None) }
        })
    }

    /// Like [`Self::session`], for all devices of a user.
    #[inline]
    pub(crate) fn devices(&self, key: &SlotKey) -> Result<DeviceSessions, NeedsLock> {
        self.read_table(key, |table| {
            let mut devices = DeviceSessions::new();
            for slot in table.slots_of(key) {
                if slot.implies_primary {
                    devices.push((PRIMARY_DEVICE, None));
                }
                devices.push((slot.device, self.session_in(&slot)));
            }
            if devices.is_empty() {
                if table.has_overflow() {
                    return Err(NeedsLock);
                }
                devices.push((PRIMARY_DEVICE, None));
            }
            Ok(devices)
        })
    }

    /// Repeats `read` until no write has overlapped with it.
    #[inline]
    fn read_table<R>(
        &self,
        key: &SlotKey,
        read: impl Fn(SlotTable<'_>) -> Result<R, NeedsLock>,
    ) -> Result<R, NeedsLock> {
        let table = self.table(key.bucket);
        for _ in 0..ATTEMPTS_MAX {
            if let Some(result) = try_read(table.version(), || read(table)) {
                return result;
            }
            std::hint::spin_loop();
        }
        Err(NeedsLock)
    }

    #[inline]
    pub(super) fn session_in(&self, slot: &DeviceSlot) -> Option<SessionRecord> {
        let session = slot.session?;
        let (gateway_id, incarnation) = self.gateways.get(session.gateway_number)?;
        Some(SessionRecord {
            gateway_id,
            incarnation,
            connection_id: session.connection_id,
            epoch: session.epoch,
            // A connected device is stored in a slot only if these two timestamps are equal.
            connected_at_ms: slot.last_seen_ms,
        })
    }

    /// Calls `look_up` with each name and its key, in order. Prefetches the memory of several users
    /// at a time, so that their cache misses overlap.
    pub(crate) fn for_each_key(&self, names: &[&[u8]], mut look_up: impl FnMut(&[u8], &SlotKey)) {
        for names in names.chunks(PREFETCH_USERS) {
            let mut keys = [SlotKey::NONE; PREFETCH_USERS];
            for (key, name) in keys.iter_mut().zip(names) {
                *key = self.key(name);
            }
            let keys = &keys[..names.len()];
            let prefetch = |sum: u64, key: &SlotKey| sum ^ self.table(key.bucket).prefetch(key);
            // If the loaded values were not used, the compiler would remove the loads.
            std::hint::black_box(keys.iter().fold(0, prefetch));
            for (key, name) in keys.iter().zip(names) {
                look_up(name, key);
            }
        }
    }

    /// Returns all memory to the system. Concurrent readers get wrong results, so call this only
    /// when the index is no longer needed.
    pub(super) fn discard(&self) {
        self.arena.discard();
        self.gateways.discard();
        self.heads.discard();
    }
}
