//! Adds the users of a checkpoint, whole buckets at a time.
//!
//! A checkpoint contains the users bucket by bucket. Within a bucket, nearly all users are in the
//! order of their hash. So the slots of a bucket are collected first, and then its table is written
//! once, from the first slot to the last. Users who do not fit a slot, or who have more than just a
//! session, are added one by one afterwards.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::{
    UserMap,
    bucket::LockedBucket,
    gateway_table::GatewayIncarnation,
    slot::{
        DeviceSlot, HASH_AND_LENGTH_MASK, LAST_SEEN_MS_MAX, SLOT_WORDS, SlotSession, sort_hash_of,
    },
};
use crate::{
    SessionRecord,
    state::messaging::users::{UserRecord, UserTotals},
};

/// Adds users to a map. Several threads may load the same map, each with a loader of its own.
#[derive(Debug)]
pub(crate) struct BulkLoader<'a> {
    map: &'a UserMap,
    /// The bucket whose users are currently being buffered.
    bucket: usize,
    slots: Vec<[u64; SLOT_WORDS]>,
    /// Buffered users who cannot be bulk-loaded, and are inserted one by one.
    others: Vec<(Bytes, UserRecord)>,
    /// For each gateway incarnation: its gateway number, and the number of sessions that the
    /// gateway table has not counted yet.
    gateways: HashMap<GatewayIncarnation, (u32, u32), FixedState>,
    has_duplicate: bool,
}

impl UserMap {
    pub(crate) fn bulk_load(&self) -> BulkLoader<'_> {
        BulkLoader {
            map: self,
            bucket: 0,
            slots: Vec::new(),
            others: Vec::new(),
            gateways: HashMap::default(),
            has_duplicate: false,
        }
    }
}

impl BulkLoader<'_> {
    /// Adds a user whose only data is a session on the primary device. Sets `last_seen_ms` to the
    /// start of the session.
    pub(crate) fn add_session(&mut self, name: &[u8], record: SessionRecord) {
        let key = self.map.session_index.key(name);
        self.begin_bucket(key.bucket);
        let last_seen_ms = record.connected_at_ms;
        let gateway_number = if key.has_long_name() || last_seen_ms > LAST_SEEN_MS_MAX {
            None
        } else {
            self.acquire_gateway_number((record.gateway_id, record.incarnation))
        };
        let Some(gateway_number) = gateway_number else {
            let user = UserRecord::from_session(record);
            return self.others.push((Bytes::copy_from_slice(name), user));
        };
        let SessionRecord { epoch, connection_id, .. } = record;
        let session = Some(SlotSession { gateway_number, epoch, connection_id });
        self.slots.push(DeviceSlot::new(&key, session, last_seen_ms).pack());
    }

    pub(crate) fn add_user(&mut self, name: &[u8], user: UserRecord) {
        self.begin_bucket(self.map.session_index.key(name).bucket);
        self.others.push((Bytes::copy_from_slice(name), user));
    }

    /// Flushes the buffered users into the map. Returns false if any user was added twice.
    pub(crate) fn finish(mut self) -> bool {
        self.flush();
        !self.has_duplicate
    }

    /// Returns the gateway number for `incarnation`, and increments its session count.
    fn acquire_gateway_number(&mut self, incarnation: GatewayIncarnation) -> Option<u32> {
        if let Some((number, uncounted)) = self.gateways.get_mut(&incarnation) {
            *uncounted += 1;
            return Some(*number);
        }
        let number = self.map.session_index.gateways.acquire(incarnation)?;
        self.gateways.insert(incarnation, (number, 0));
        Some(number)
    }

    fn begin_bucket(&mut self, bucket: usize) {
        if bucket != self.bucket {
            self.flush();
            self.bucket = bucket;
        }
    }

    fn flush(&mut self) {
        // Update the session counts in the gateway table before storing the slots. With the counts
        // too low, another thread could end some of these sessions and so free a gateway number
        // that is still in use.
        for (number, uncounted) in
            self.gateways.values_mut().filter(|(_, uncounted)| *uncounted > 0)
        {
            self.map.session_index.gateways.add_sessions(*number, std::mem::take(uncounted));
        }
        let slots = &mut self.slots;
        if !slots.is_empty() {
            let key = |slot: &[u64; SLOT_WORDS]| (slot[0] & HASH_AND_LENGTH_MASK, slot[1], slot[2]);
            if !slots.is_sorted_by_key(key) {
                slots.sort_by_key(key);
            }
            self.has_duplicate |= slots.windows(2).any(|pair| key(&pair[0]) == key(&pair[1]));
            self.has_duplicate |=
                !self.map.with_bucket(self.bucket, |bucket| bucket.insert_slots(slots));
            slots.clear();
        }
        if !self.others.is_empty() {
            // These users come in the order of their hashes. In a table that grows with them, all would
            // have their homes at its beginning, and most would overflow.
            let added: usize = self.others.iter().map(|(_, user)| user.devices().len()).sum();
            self.map.with_bucket(self.bucket, |bucket| {
                let users = bucket.totals().users as usize + self.others.len();
                bucket.table.reserve(bucket.contents.occupied_slots + added, users);
            });
        }
        for (name, user) in self.others.drain(..) {
            self.has_duplicate |= !self.map.insert(&name, user);
        }
    }
}

impl LockedBucket<'_> {
    /// Adds sorted slots of connected users. Returns false if one of the users exists.
    fn insert_slots(&mut self, slots: &[[u64; SLOT_WORDS]]) -> bool {
        debug_assert!(slots.is_sorted_by_key(|slot| sort_hash_of(slot[0])));
        if self.contents.occupied_slots == 0 && self.table.fill(slots).is_ok() {
            self.contents.occupied_slots = slots.len();
            let count = slots.len() as u64;
            let added = UserTotals { users: count, sessions: count, ..UserTotals::default() };
            self.contents.totals = self.contents.totals.plus(added);
            return slots.iter().all(|slot| !self.is_in_overflow(slot));
        }
        slots.iter().all(|slot| self.insert_slot(&DeviceSlot::unpack(*slot)))
    }

    fn is_in_overflow(&self, words: &[u64; SLOT_WORDS]) -> bool {
        let name = DeviceSlot::unpack(*words).short_name();
        let is_in_overflow = |(name, length): ([u8; 16], usize)| {
            self.contents.overflow.contains_key(name.get(..length).unwrap_or(&[]))
        };
        !self.contents.overflow.is_empty() && name.is_some_and(is_in_overflow)
    }

    fn insert_slot(&mut self, slot: &DeviceSlot) -> bool {
        let user = self.take_user(&[*slot]);
        let Some((name, length)) = slot.short_name() else { return false };
        let name = name.get(..length).unwrap_or(&[]);
        let insert = |record: &mut UserRecord| {
            let is_new = record.devices().is_empty();
            if is_new {
                *record = user;
            }
            is_new
        };
        let key = self.index.key(name);
        let is_new = self.change(name, &key, |_| (), insert);
        // `change` has acquired its own references for the stored slot.
        self.release_gateways(&[*slot], &[]);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::limits::USER_BUCKETS;

    fn session_record(n: u64) -> SessionRecord {
        let (gateway_id, connected_at_ms) = ((n % 5) as u32, 1_000 + n);
        SessionRecord { gateway_id, incarnation: 1, connection_id: n, epoch: n, connected_at_ms }
    }

    fn user_with_two_devices(n: u64) -> UserRecord {
        let mut user = UserRecord::from_session(session_record(n));
        user.device_or_insert(2).last_seen_ms = n;
        user
    }

    /// Generates short and long names from a small set, in which some buckets hold several users.
    fn user_name(n: u64) -> Vec<u8> {
        vec![b'a' + (n % 26) as u8; 1 + (n % 30) as usize]
    }

    fn collect_users(map: &UserMap) -> BTreeMap<Vec<u8>, String> {
        let mut users = BTreeMap::new();
        for bucket in 0..USER_BUCKETS {
            map.read_bucket(bucket, |bucket| {
                let Some(bucket) = bucket else { return };
                assert!(bucket.table.is_consistent());
                bucket.for_each(|name, user| {
                    assert!(users.insert(name.to_vec(), format!("{user:?}")).is_none());
                });
            });
        }
        users
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn bulk_load_gives_the_same_map_as_single_writes(
            numbers in proptest::collection::btree_map(0_u64..390, any::<bool>(), 0..200),
            is_ordered in any::<bool>(),
        ) {
            let (written, filled) = (UserMap::new(&[7; 16]), UserMap::new(&[7; 16]));
            let mut users: Vec<_> = numbers
                .into_iter()
                .map(|(n, is_only_session)| (user_name(n), n, is_only_session))
                .collect();
            if is_ordered {
                users.sort_by_key(|(name, ..)| written.session_index.key(name).bucket);
            }
            let mut loader = filled.bulk_load();
            for (name, n, is_only_session) in &users {
                if *is_only_session {
                    loader.add_session(name, session_record(*n));
                    written.insert(name, UserRecord::from_session(session_record(*n)));
                } else {
                    loader.add_user(name, user_with_two_devices(*n));
                    written.insert(name, user_with_two_devices(*n));
                }
            }
            prop_assert!(loader.finish());
            prop_assert_eq!(collect_users(&filled), collect_users(&written));
            for bucket in 0..USER_BUCKETS {
                let totals = |map: &UserMap| {
                    map.read_bucket(bucket, |bucket| bucket.map(|bucket| bucket.totals()))
                };
                prop_assert_eq!(totals(&filled), totals(&written));
                prop_assert_eq!(filled.totals(), written.totals());
            }
            // Removing all users frees each gateway number once, which panics if the counts are
            // wrong.
            for (name, ..) in &users {
                filled.write(name, |user| *user = UserRecord::default());
            }
            prop_assert!(collect_users(&filled).is_empty());
            let Some((name, n, _)) = users.first() else { return Ok(()) };
            for case in 0..3 {
                let mut loader = filled.bulk_load();
                for is_session in [case % 2 == 0, case == 0] {
                    if is_session {
                        loader.add_session(name, session_record(*n))
                    } else {
                        loader.add_user(name, user_with_two_devices(*n))
                    }
                }
                prop_assert!(!loader.finish(), "the same user twice");
                filled.write(name, |user| *user = UserRecord::default());
            }
        }
    }
}
