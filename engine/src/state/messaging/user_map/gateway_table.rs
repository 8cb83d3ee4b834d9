//! Stores once what the sessions of a gateway have in common, under a *gateway number* of 32 bits.
//!
//! A number without sessions is reused. A reader that has just read the number from a record may then
//! find another gateway. But the version of the record's bucket has changed as well (see `seqlock`),
//! so the reader tries again.

use std::{
    collections::{BTreeSet, HashMap, hash_map::Entry},
    hash::{Hash, Hasher},
    sync::atomic::Ordering::Relaxed,
};

use foldhash::fast::FixedState;
use parking_lot::Mutex;

use super::arena::{Arena, ArenaBlock};
use crate::state::SessionRecord;

/// The bits of a session's time that its hot record holds. They last until the year 2527.
pub(super) const LOW_TIME_BITS: u32 = 44;
const ORIGIN_WORDS: usize = 4;

/// The fields that many sessions share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SessionOrigin {
    pub(super) gateway_id: u32,
    pub(super) incarnation: u64,
    /// The start of the session, minus the time in the hot record. It is 0 unless a clock is wrong.
    pub(super) connected_base_ms: u64,
    /// The same difference for the time at which the device was last seen.
    pub(super) seen_base_ms: u64,
}

impl Hash for SessionOrigin {
    /// One word is faster to hash than four. The bases are nearly always 0.
    #[inline]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(
            self.incarnation.rotate_left(32) ^ u64::from(self.gateway_id) ^ self.seen_base_ms,
        );
    }
}

impl SessionOrigin {
    #[inline]
    pub(super) fn of(session: &SessionRecord, last_seen_ms: u64) -> Self {
        let low_ms = session.connected_at_ms % (1 << LOW_TIME_BITS);
        Self {
            gateway_id: session.gateway_id,
            incarnation: session.incarnation,
            connected_base_ms: session.connected_at_ms - low_ms,
            seen_base_ms: last_seen_ms.wrapping_sub(low_ms),
        }
    }
}

/// A gateway number, and how many sessions have it.
#[derive(Debug)]
pub(super) struct OriginUse {
    pub(super) number: u64,
    pub(super) sessions: u64,
}

pub(super) type OriginUses = HashMap<SessionOrigin, OriginUse, FixedState>;

/// The origins of all sessions in a map.
#[derive(Debug, Default)]
pub(super) struct GatewayTable {
    /// A gateway number is an address in this arena.
    arena: Arena,
    /// Locked when a session begins or ends, unless it replaces one of the same origin.
    uses: Mutex<OriginUses>,
}

impl GatewayTable {
    /// The origin with this number; `None` for number 0.
    #[inline(always)]
    pub(super) fn get(&self, number: u64) -> Option<SessionOrigin> {
        let words = self.arena.words_from(number).first_chunk::<ORIGIN_WORDS>()?;
        Some(SessionOrigin {
            gateway_id: words[0].load(Relaxed) as u32,
            incarnation: words[1].load(Relaxed),
            connected_base_ms: words[2].load(Relaxed),
            seen_base_ms: words[3].load(Relaxed),
        })
    }

    /// Counts more sessions of `origin`, and returns its number.
    pub(super) fn acquire(&self, origin: SessionOrigin, sessions: u64) -> u64 {
        let mut uses = self.uses.lock();
        let used = uses.entry(origin).or_insert_with(|| self.store(origin));
        used.sessions += sessions;
        used.number
    }

    #[cold]
    fn store(&self, origin: SessionOrigin) -> OriginUse {
        let number = self.arena.take(ORIGIN_WORDS).address;
        assert!(number <= u64::from(u32::MAX), "a shard has sessions of a billion gateways");
        let words = self.arena.words_from(number);
        words[0].store(origin.gateway_id.into(), Relaxed);
        words[1].store(origin.incarnation, Relaxed);
        words[2].store(origin.connected_base_ms, Relaxed);
        words[3].store(origin.seen_base_ms, Relaxed);
        OriginUse { number, sessions: 0 }
    }

    /// Counts one session less, and frees the number after its last session. Ignores number 0.
    pub(super) fn release(&self, number: u64) {
        let Some(origin) = self.get(number) else { return };
        let mut uses = self.uses.lock();
        let Entry::Occupied(mut used) = uses.entry(origin) else { return };
        used.get_mut().sessions -= 1;
        if used.get().sessions == 0 {
            used.remove();
            self.arena.free(ArenaBlock { address: number, order: ORIGIN_WORDS.ilog2() });
        }
    }

    /// The gateway id and the incarnation of all sessions.
    pub(super) fn list(&self) -> BTreeSet<(u32, u64)> {
        self.uses.lock().keys().map(|origin| (origin.gateway_id, origin.incarnation)).collect()
    }

    pub(super) fn discard(&self) {
        self.arena.discard();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(incarnation: u64) -> SessionOrigin {
        SessionOrigin { gateway_id: 1, incarnation, connected_base_ms: 0, seen_base_ms: 0 }
    }

    #[test]
    fn incarnation_keeps_its_number_while_a_session_has_it() {
        let gateways = GatewayTable::default();
        let first = gateways.acquire(origin(5), 1);
        assert_ne!(gateways.acquire(origin(6), 1), first);
        assert_eq!(gateways.acquire(origin(5), 1), first);
        gateways.release(first);
        assert_ne!(gateways.acquire(origin(9), 1), first, "the number is still in use");
        assert_eq!(gateways.get(first), Some(origin(5)));
        gateways.release(first);
        assert_eq!(gateways.acquire(origin(7), 1), first);
        assert_eq!(gateways.get(first), Some(origin(7)));
    }
}
