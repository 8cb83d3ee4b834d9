//! Adds the users of a checkpoint, which contains them bucket by bucket.
//!
//! The loader keeps a bucket locked until it meets a user of another one, and counts sessions by itself.
//! So several loaders hardly write to shared memory.

use super::{
    LockedBucket, UserMap,
    gateway_table::{OriginUse, OriginUses, SessionOrigin},
    hot_record::HotRecord,
};
use crate::{PRIMARY_DEVICE, SessionRecord, state::messaging::users::UserRecord};

/// Adds users to a map. Several threads may load the same map, each with a loader of its own. Nothing
/// else may use the map before all loaders have finished.
#[derive(Debug)]
pub(crate) struct BulkLoader<'a> {
    map: &'a UserMap,
    bucket: Option<LockedBucket<'a>>,
    /// The sessions that the gateway table has not counted yet.
    origins: OriginUses,
    has_duplicate: bool,
}

impl UserMap {
    pub(crate) fn bulk_load(&self) -> BulkLoader<'_> {
        BulkLoader { map: self, bucket: None, origins: OriginUses::default(), has_duplicate: false }
    }
}

/// Returns bucket `number`, and keeps it locked in `current`.
#[inline(always)]
fn enter_bucket<'b, 'a>(
    map: &'a UserMap,
    current: &'b mut Option<LockedBucket<'a>>,
    number: usize,
) -> &'b mut LockedBucket<'a> {
    // The previous bucket is unlocked first, which rules out a deadlock between loaders.
    let previous = current.take_if(|bucket| bucket.number != number);
    let previous_users = previous.map_or(0, |bucket| bucket.contents.totals.users as usize);
    current.get_or_insert_with(|| {
        let mut bucket = map.lock_bucket(number);
        // Buckets have nearly the same size, so this saves most steps of their growth.
        map.session_index.reserve(number, previous_users - previous_users / 16);
        bucket.contents.hot.expect_words(previous_users * HotRecord::words_for(1, 1));
        bucket
    })
}

/// Counts a session in `origins`, and returns its gateway number.
#[inline(always)]
fn count_session(map: &UserMap, origins: &mut OriginUses, origin: SessionOrigin) -> u64 {
    if let Some(used) = origins.get_mut(&origin) {
        used.sessions += 1;
        return used.number;
    }
    let number = map.session_index.gateways.acquire(origin, 1);
    origins.insert(origin, OriginUse { number, sessions: 0 });
    number
}

impl BulkLoader<'_> {
    /// Adds a user whose only data is a session on the primary device.
    pub(crate) fn add_session(&mut self, name: &[u8], session: &SessionRecord) {
        let index = &*self.map.session_index;
        let key = index.key(name);
        let number = key.hashes.bucket();
        let contents = &mut *enter_bucket(self.map, &mut self.bucket, number).contents;
        index.reserve(number, contents.totals.users as usize + 1);
        let has_name = |address| HotRecord::named(index.arena.words_from(address), name).is_some();
        let is_new = index.table(number).insert_if_absent(key.hashes.keyed, has_name, || {
            let address = contents.hot.allocate(&index.arena, HotRecord::words_for(name.len(), 1));
            let words = index.arena.words_from(address);
            let device = HotRecord::absent().write_resized(words, name, 1).device_at(0);
            let origin = SessionOrigin::of(session, session.connected_at_ms);
            device.reset(PRIMARY_DEVICE);
            device.set_online(session, count_session(self.map, &mut self.origins, origin));
            contents.totals.users += 1;
            contents.totals.sessions += 1;
            address
        });
        self.has_duplicate |= !is_new;
    }

    /// Adds a user, and takes its mailboxes.
    pub(crate) fn add_user(&mut self, name: &[u8], user: &mut UserRecord<'_>) {
        let key = self.map.key(name);
        let bucket = enter_bucket(self.map, &mut self.bucket, key.hashes.bucket());
        let acquire = |origin| count_session(self.map, &mut self.origins, origin);
        self.has_duplicate |= !bucket.write(key, |writer| writer.create(user, acquire));
    }

    /// Returns false if any user was added twice.
    pub(crate) fn finish(self) -> bool {
        for (origin, used) in self.origins {
            self.map.session_index.gateways.acquire(origin, used.sessions);
        }
        !self.has_duplicate
    }
}
