//! Recognises messages that were enqueued before, by their ids.
//!
//! The window holds the recent ids, divided into slices of log time. All replicas follow these
//! rules exactly. Ages are measured in log time:
//!
//! 1. Each entry first forgets the slices whose last id is at least as old as the dedup horizon.
//! 2. A new id is added to the newest slice. A new slice begins if there is no slice, if the newest
//!    slice began at least an eighth of the horizon ago, or if the newest slice holds an eighth of
//!    the maximum number of ids.
//! 3. While the window holds more ids than the maximum, the oldest slice is forgotten.
//!
//! So an id stays in the window for at least the horizon, unless the maximum is reached.
//!
//! ```text
//!   oldest ids       ··· removed │ forgotten │ window: slice │ slice │ slice │
//!                                └── still in the table; look-ups ignore them
//! ```
//! Forgetting a slice only moves the start of the window. Later entries remove the forgotten ids
//! from the table, a few at a time. So no entry is delayed by the removal of a whole slice.
//!
//! An id is kept as a hash of 128 bits. With 64 bits, a sender who has seen enough ids could search
//! for a collision.

mod encode;
mod id_queue;
mod id_table;

use std::{collections::VecDeque, hash::Hasher};

use siphasher::sip128::{Hasher128, SipHasher24};

pub(crate) use encode::{
    DedupIndex, decode_dedup, decode_dedup_index, decode_ids, encode_dedup, encode_dedup_index,
    encode_ids,
};
pub(crate) use id_queue::{DedupEntry, IdQueue};
use id_table::IdTable;

use crate::{
    budget::count_record,
    command::{DeviceId, Enqueue, Rules},
    format::replayed::FORMAT_LISTED_DEVICES,
    limits::{DEDUP_SLICES, DEDUP_SWEEP_ENTRY, DEDUP_SWEEP_ID},
};

/// The removal of an id prefetches the slot of the id that is this many places later.
const REMOVAL_LOOKAHEAD: u64 = 16;
/// An id takes its entry in the queue, and two slots of the table on average.
const ID_BYTES: usize = size_of::<DedupEntry>() + 2 * size_of::<u64>();

/// Keyed hash of the sending device and the message id, and from format 4 on of the receiving user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageIdHash(pub(crate) u64, pub(crate) u64);

impl MessageIdHash {
    /// Marks the change to format 4. While the mark is in the window, older ids without a recipient
    /// may be in it too.
    pub(crate) const FORMAT_CHANGE: Self = Self(0, 0);

    pub(crate) fn of(key: &[u8; 16], message: &Enqueue, format: u8) -> Self {
        let has_recipient = u32::from(format) >= FORMAT_LISTED_DEVICES;
        let to_user = if has_recipient { &message.to_user[..] } else { &[] };
        Self::new(key, &message.from, &message.message_id, to_user)
    }

    fn new(key: &[u8; 16], from: &DeviceId, message_id: &[u8; 16], to_user: &[u8]) -> Self {
        let mut hasher = SipHasher24::new_with_key(key);
        // The length prefix ensures that two different senders never produce the same hash input.
        hasher.write_u64(from.user.len() as u64);
        hasher.write(&from.user);
        hasher.write(&from.device.to_le_bytes());
        hasher.write(message_id);
        hasher.write(to_user);
        let hash = hasher.finish128();
        Self(hash.h1, hash.h2)
    }
}

/// Consecutive ids of the window that are forgotten together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeSlice {
    /// Log time of its first id.
    pub(crate) opened_ms: u64,
    /// Log time of its last id.
    pub(crate) last_ms: u64,
    /// Number of ids.
    pub(crate) ids: u64,
}

/// The ids in the window, without the table for look-ups. This is what checkpoints store.
#[derive(Clone, Debug, Default)]
pub(crate) struct DedupWindow {
    pub(crate) slices: VecDeque<TimeSlice>,
    /// Ordinal of the first id in the window. See `id_queue` for ordinals.
    pub(crate) first_ordinal: u64,
    /// The ids in the window, possibly preceded by forgotten ids that have not been freed yet.
    pub(crate) ids: IdQueue,
    /// Log time of the newest id that `dedup_ids_max` has forced out early; 0 if there is none.
    pub(crate) last_evicted_ms: u64,
}

impl DedupWindow {
    fn len(&self) -> u64 {
        self.ids.next_ordinal() - self.first_ordinal
    }

    /// Drops the oldest slice from the window, and returns the log time of the slice's last id.
    fn forget_oldest_slice(&mut self) -> u64 {
        let Some(oldest) = self.slices.pop_front() else { return 0 };
        self.first_ordinal += oldest.ids;
        oldest.last_ms
    }
}

/// A shard's dedup window, with a hash table for looking up its message ids.
#[derive(Debug, Default)]
pub(crate) struct Dedup {
    window: DedupWindow,
    table: IdTable,
    /// All ids with a lower ordinal have been removed from the table.
    removed_below: u64,
}

impl Dedup {
    /// Builds the table for a window.
    pub(crate) fn new(window: DedupWindow) -> Self {
        let mut table = IdTable::default();
        let first = window.first_ordinal;
        for ((id, _), ordinal) in window.ids.iter_from(first).zip(first..) {
            count_record();
            table.insert(id.0, ordinal as u32);
        }
        Self { window, table, removed_below: first }
    }

    /// A copy of the window, which shares the memory of the ids.
    pub(crate) fn window(&self) -> DedupWindow {
        self.window.clone()
    }

    /// Forgets the slices that are older than the horizon.
    pub(crate) fn forget_old_slices(&mut self, now_ms: u64, rules: &Rules) {
        while let Some(oldest) = self.window.slices.front() {
            if oldest.last_ms.saturating_add(rules.dedup_horizon_ms) > now_ms {
                break;
            }
            self.window.forget_oldest_slice();
        }
        self.remove_forgotten(DEDUP_SWEEP_ENTRY);
    }

    /// Removes at most `ids_max` forgotten ids from the table.
    fn remove_forgotten(&mut self, ids_max: u64) {
        let end = self.window.first_ordinal.min(self.removed_below + ids_max);
        for ordinal in self.removed_below..end {
            if let Some((ahead, _)) = self.window.ids.get(ordinal + REMOVAL_LOOKAHEAD) {
                self.prefetch(ahead);
            }
            if let Some((id, _)) = self.window.ids.get(ordinal) {
                self.table.remove(id.0, ordinal as u32);
            }
        }
        if end > self.removed_below {
            self.removed_below = end;
            self.window.ids.drop_below(end);
        }
    }

    /// Prefetches the memory that [`Self::seq_of`] accesses first.
    #[inline]
    pub(crate) fn prefetch(&self, id: &MessageIdHash) {
        self.table.prefetch(id.0);
    }

    /// The seq of the message with this id, if the id is in the window.
    pub(crate) fn seq_of(&self, id: &MessageIdHash) -> Option<u64> {
        let DedupWindow { first_ordinal, ids, .. } = &self.window;
        // The table stores the lower 32 bits of each ordinal. The stored ordinals span less than
        // 2^32, so the upper bits can be recovered from the lowest ordinal, `removed_below`.
        let ordinal_of =
            |low: u32| self.removed_below + u64::from(low.wrapping_sub(self.removed_below as u32));
        let entry = |low| {
            let ordinal = ordinal_of(low);
            if ordinal >= *first_ordinal { ids.get(ordinal) } else { None }
        };
        let found = self.table.find(id.0, |low| entry(low).is_some_and(|(other, _)| other == id));
        found.and_then(entry).map(|(_, seq)| *seq)
    }

    /// Adds [`MessageIdHash::FORMAT_CHANGE`] behind the ids that were hashed without a recipient.
    pub(crate) fn mark_format_change(&mut self, seq: u64, now_ms: u64, rules: &Rules) {
        if self.window.len() > 0 {
            self.insert(MessageIdHash::FORMAT_CHANGE, seq, now_ms, rules);
        }
    }

    /// Adds an id that is not in the window.
    pub(crate) fn insert(&mut self, id: MessageIdHash, seq: u64, now_ms: u64, rules: &Rules) {
        let slice_ms = (rules.dedup_horizon_ms / u64::from(DEDUP_SLICES)).max(1);
        let slice_ids = u64::from((rules.dedup_ids_max / DEDUP_SLICES).max(1));
        let is_complete = |slice: &TimeSlice| {
            now_ms >= slice.opened_ms.saturating_add(slice_ms) || slice.ids >= slice_ids
        };
        let window = &mut self.window;
        if window.slices.back().is_none_or(is_complete) {
            window.slices.push_back(TimeSlice { opened_ms: now_ms, last_ms: now_ms, ids: 0 });
        }
        if let Some(slice) = window.slices.back_mut() {
            slice.last_ms = now_ms;
            slice.ids += 1;
            self.table.insert(id.0, window.ids.next_ordinal() as u32);
            window.ids.push((id, seq));
        }
        while window.len() > u64::from(rules.dedup_ids_max) && window.slices.len() > 1 {
            window.last_evicted_ms = window.forget_oldest_slice();
        }
        self.remove_forgotten(DEDUP_SWEEP_ID);
    }

    /// Number of ids in the window.
    pub(crate) fn len(&self) -> u64 {
        self.window.len()
    }

    /// Forgotten ids do not count, because each new id frees more than one of them.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.len() * ID_BYTES as u64
    }

    /// The effective dedup horizon: `dedup_horizon_ms`, or less if `dedup_ids_max` forces ids out
    /// earlier.
    pub(crate) fn horizon_ms(&self, now_ms: u64, rules: &Rules) -> u64 {
        match self.window.last_evicted_ms {
            0 => rules.dedup_horizon_ms,
            last_evicted_ms => rules.dedup_horizon_ms.min(now_ms.saturating_sub(last_evicted_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(horizon: u64, ids: u32) -> Rules {
        Rules { dedup_horizon_ms: horizon, dedup_ids_max: ids, ..Rules::default() }
    }

    /// Returns a different hash for each `n`. The hashes are spread over the table like real ones.
    fn id_hash(n: u64) -> MessageIdHash {
        MessageIdHash(n.wrapping_mul(0x9E37_79B9_7F4A_7C15), n)
    }

    #[test]
    fn id_is_recognised_for_the_horizon_and_forgotten_soon_after() {
        let rules = rules(800, 1_000);
        let mut dedup = Dedup::default();
        for t in 0..100 {
            dedup.forget_old_slices(t * 10, &rules);
            dedup.insert(id_hash(t), t + 1, t * 10, &rules);
            for seen in (0..=t).filter(|seen| t * 10 - seen * 10 < 800) {
                assert_eq!(dedup.seq_of(&id_hash(seen)), Some(seen + 1), "{seen} at {t}");
            }
            for seen in (0..=t).filter(|seen| t * 10 - seen * 10 >= 900) {
                assert_eq!(dedup.seq_of(&id_hash(seen)), None, "{seen} at {t}");
            }
        }
        assert_eq!(dedup.horizon_ms(990, &rules), 800);
        dedup.forget_old_slices(10_000, &rules);
        assert_eq!(dedup.len(), 0);
    }

    #[test]
    fn maximum_number_of_ids_shortens_the_horizon() {
        let rules = rules(1_000_000, 80);
        let mut dedup = Dedup::default();
        for t in 0..1_000 {
            dedup.insert(id_hash(t), t + 1, t, &rules);
            assert!(dedup.len() <= 80);
        }
        assert!((70..=80).contains(&dedup.len()));
        assert!((70..=81).contains(&dedup.horizon_ms(999, &rules)));
        assert_eq!(dedup.seq_of(&id_hash(999)), Some(1_000));
        assert_eq!(dedup.seq_of(&id_hash(900)), None);
    }

    /// The ids of a forgotten slice are removed from the table step by step. Until then, one of
    /// these ids may be inserted again.
    #[test]
    fn forgotten_id_can_be_inserted_again_before_it_is_removed_from_the_table() {
        let rules = rules(1_000, 100_000);
        let mut dedup = Dedup::default();
        for n in 0..20_000 {
            dedup.insert(id_hash(n), n + 1, 0, &rules);
        }
        dedup.forget_old_slices(1_000, &rules);
        assert!(dedup.removed_below < 20_000, "all removed at once");
        for n in (0..20_000).step_by(3) {
            assert_eq!(dedup.seq_of(&id_hash(n)), None);
            dedup.insert(id_hash(n), 100_000 + n, 1_000, &rules);
            assert_eq!(dedup.seq_of(&id_hash(n)), Some(100_000 + n));
        }
        for _ in 0..100 {
            dedup.forget_old_slices(1_001, &rules);
        }
        assert_eq!(dedup.removed_below, 20_000);
        assert_eq!(dedup.seq_of(&id_hash(3)), Some(100_003));
        assert_eq!(dedup.len(), 6_667);
    }

    #[test]
    fn hashes_differ_between_senders_and_keys() {
        let key = [7; 16];
        let a = MessageIdHash::new(&key, &DeviceId::new("ab", 1), &[0; 16], b"");
        let b = MessageIdHash::new(&key, &DeviceId::new("a", 1), &[0; 16], b"");
        assert_ne!(a, b);
        assert_ne!(a, MessageIdHash::new(&[8; 16], &DeviceId::new("ab", 1), &[0; 16], b""));
        assert_eq!(a, MessageIdHash::new(&key, &DeviceId::new("ab", 1), &[0; 16], b""));
    }
}
