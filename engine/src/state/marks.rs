//! The marks of calls: which calls have taken effect lately, and with what result.
//!
//! TCP goes on sending the bytes of a closed socket, so an attempt of a call can arrive long after
//! its repeat was answered. The first attempt in the log leaves a mark, and `apply` runs no other one.
//! `repeats` has those rules; this file has the table.
//!
//! A mark names no user. So after a split both halves keep all marks until they expire.
//!
//! From format 11 on, a shard forgets no mark early. Its leader bounds their memory: it refuses calls
//! before they reach the log.
//!
//! Most final refusals leave a mark too. Cancelling a claim is an rpc of its own, because a node of
//! 0.7.0 would run a claim with an unknown flag as a real claim.
//!
//! Rejected alternatives:
//! - A check by the leader alone. It must see entries that are not yet applied, and a new leader
//!   has forgotten the calls.
//! - A budget that `apply` enforces. No one number of bytes suits small and large nodes.
//! - A deadline in each request. It needs agreeing clocks, and lengthens a failover.
//! - A floor of connection ids for each gateway. It does not protect a newer login at another
//!   gateway.
//! - The leader's term in each request. Plain gRPC clients know no term.
//! - Resetting the socket (`SO_LINGER`). The reset does not reach through a proxy.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::{Arc, Weak},
};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::{Mutex, RwLock};

use crate::{
    budget::pause_if_due,
    codec::{ByteReader, DecodeError},
    command::{CommandStatus, MarkId},
    limits::{MARK_LIFE_MS, MARKS_MAX},
};

/// Files and the state's hash have one part for each bucket.
const BUCKETS: usize = 64;
/// A snapshot reads this many marks under one lock.
const MARKS_PER_READ: usize = 1_024;
/// The id, the position, the time, the status and two numbers.
const ENCODED_MARK_BYTES: u64 = 16 + 8 + 8 + 1 + 2 * 8;
/// One entry forgets at most this many expired marks, so that it stays short.
const EXPIRED_MARKS_PER_ENTRY: usize = 4_096;
/// An idle group writes no entry to forget this many expired marks.
const IDLE_MARKS_MAX: usize = 64;
/// An id and its mark, in nodes of a tree that are a little more than half full.
const TREE_BYTES_PER_MARK: usize = 96;

/// What a group remembers of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The position of the command that has left the mark.
    pub(crate) position: u64,
    /// The log time of that command.
    pub(crate) at_ms: u64,
    pub(crate) status: CommandStatus,
    /// The numbers in the reply. Their meaning depends on the command.
    pub(crate) numbers: [u64; 2],
}

impl Mark {
    fn expires_at_ms(self) -> u64 {
        self.at_ms.saturating_add(MARK_LIFE_MS)
    }
}

/// The marks by their ids.
#[derive(Debug)]
pub(crate) struct MarkBuckets([BTreeMap<MarkId, Mark>; BUCKETS]);

impl Default for MarkBuckets {
    fn default() -> Self {
        Self([const { BTreeMap::new() }; BUCKETS])
    }
}

impl MarkBuckets {
    fn index_of(id: MarkId) -> usize {
        usize::from(id.0[0]) % BUCKETS
    }

    fn get(&self, id: MarkId) -> Option<Mark> {
        self.0[Self::index_of(id)].get(&id).copied()
    }

    fn bucket_mut(&mut self, id: MarkId) -> &mut BTreeMap<MarkId, Mark> {
        &mut self.0[Self::index_of(id)]
    }

    /// Adds the marks of one encoded bucket. No position may be above `last_position`.
    pub(crate) fn decode(&mut self, part: Bytes, last_position: u64) -> Result<(), DecodeError> {
        let mut reader = ByteReader::new(part);
        while reader.remaining() > 0 {
            let at = reader.offset();
            let id = MarkId(reader.array()?);
            let mark = Mark {
                position: reader.u64()?,
                at_ms: reader.u64()?,
                status: CommandStatus::decode(&mut reader)?,
                numbers: [reader.u64()?, reader.u64()?],
            };
            if mark.position > last_position || self.bucket_mut(id).insert(id, mark).is_some() {
                return Err(DecodeError::Range { what: "mark", at });
            }
        }
        Ok(())
    }
}

/// The marks that have left the table since a snapshot began. `None` once the snapshot is abandoned.
/// Lock order: the table first.
type ForgottenMarks = Mutex<Option<MarkBuckets>>;

/// The marks as of one entry. It copies only those that expire meanwhile: a mark never changes, and a
/// later one has a higher position.
#[derive(Debug)]
pub(super) struct MarkSnapshot {
    last_position: u64,
    forgotten: Arc<ForgottenMarks>,
}

impl MarkSnapshot {
    pub(super) fn forgotten_bytes(&self) -> u64 {
        let forgotten = self.forgotten.lock();
        let count: usize = forgotten.iter().flat_map(|it| &it.0).map(BTreeMap::len).sum();
        (count * TREE_BYTES_PER_MARK) as u64
    }

    /// Frees the forgotten marks, and keeps no further ones.
    pub(super) fn abandon(&self) {
        *self.forgotten.lock() = None;
    }

    /// Passes each bucket that has marks to `write`. So a group without marks has the files and the
    /// hash of format 9.
    pub(super) fn encode<E>(
        &self,
        table: &RwLock<CallMarks>,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut out = BytesMut::new();
        for bucket in 0..BUCKETS {
            out.clear();
            for (id, mark) in self.read_bucket(table, bucket) {
                out.put_slice(&id.0);
                out.put_u64_le(mark.position);
                out.put_u64_le(mark.at_ms);
                out.put_u8(mark.status.to_u8());
                out.put_u64_le(mark.numbers[0]);
                out.put_u64_le(mark.numbers[1]);
            }
            if !out.is_empty() {
                write(&out)?;
            }
        }
        Ok(())
    }

    /// The result is ascending by id.
    fn read_bucket(&self, table: &RwLock<CallMarks>, bucket: usize) -> Vec<(MarkId, Mark)> {
        let mut marks = Vec::new();
        let mut start = Bound::Unbounded;
        loop {
            pause_if_due();
            let count_before = marks.len();
            let table = table.read();
            let piece = table.by_id.0[bucket].range((start, Bound::Unbounded)).take(MARKS_PER_READ);
            marks.extend(piece.map(|(id, mark)| (*id, *mark)));
            let Some((last_id, _)) = marks[count_before..].last() else { break };
            start = Bound::Excluded(*last_id);
        }
        if let Some(forgotten) = self.forgotten.lock().as_ref() {
            marks.extend(forgotten.0[bucket].iter().map(|(id, mark)| (*id, *mark)));
        }
        marks.retain(|(_, mark)| mark.position <= self.last_position);
        marks.sort_by_key(|(id, _)| *id);
        // A mark may have been forgotten after it was read.
        marks.dedup_by_key(|(id, _)| *id);
        marks
    }
}

/// The marks of one group.
#[derive(Debug, Default)]
pub(crate) struct CallMarks {
    by_id: MarkBuckets,
    /// Oldest first.
    by_age: VecDeque<MarkId>,
    /// The last position and the forgotten marks of each [`MarkSnapshot`].
    snapshots: Vec<(u64, Weak<ForgottenMarks>)>,
}

impl CallMarks {
    pub(crate) fn new(by_id: MarkBuckets) -> Self {
        let marks = by_id.0.iter().flat_map(|bucket| bucket.iter());
        let mut by_position = Vec::from_iter(marks.map(|(id, mark)| (mark.position, *id)));
        by_position.sort_unstable();
        let by_age = by_position.into_iter().map(|(_, id)| id).collect();
        Self { by_id, by_age, snapshots: Vec::new() }
    }

    pub(super) fn begin_snapshot(&mut self) -> MarkSnapshot {
        let newest = self.by_age.back().and_then(|id| self.get(*id));
        let last_position = newest.map_or(0, |mark| mark.position);
        let forgotten = Arc::new(Mutex::new(Some(MarkBuckets::default())));
        self.snapshots.retain(|(_, forgotten)| forgotten.strong_count() > 0);
        self.snapshots.push((last_position, Arc::downgrade(&forgotten)));
        MarkSnapshot { last_position, forgotten }
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        let queue_bytes = self.by_age.capacity() * size_of::<MarkId>();
        (self.by_age.len() * TREE_BYTES_PER_MARK + queue_bytes) as u64
    }

    /// The length of all parts that [`MarkSnapshot::encode`] writes.
    pub(crate) fn encoded_len(&self) -> u64 {
        self.by_age.len() as u64 * ENCODED_MARK_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_age.is_empty()
    }

    pub(crate) fn get(&self, id: MarkId) -> Option<Mark> {
        self.by_id.get(id)
    }

    /// The id must have no mark.
    pub(crate) fn insert(&mut self, id: MarkId, mark: Mark) {
        self.by_id.bucket_mut(id).insert(id, mark);
        self.by_age.push_back(id);
    }

    /// Forgets the oldest mark if there are [`MARKS_MAX`].
    pub(crate) fn make_room(&mut self) {
        if self.by_age.len() >= MARKS_MAX {
            self.forget_oldest();
        }
    }

    /// When an entry is due that forgets marks. Without it, a shard that refuses all calls for the memory
    /// of its marks would never free them.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.find_by_age(IDLE_MARKS_MAX).map(Mark::expires_at_ms)
    }

    /// True if more marks have expired than one entry forgets.
    pub(crate) fn has_backlog(&self, now_ms: u64) -> bool {
        self.find_by_age(EXPIRED_MARKS_PER_ENTRY).is_some_and(|mark| mark.expires_at_ms() <= now_ms)
    }

    /// The oldest mark has the `rank` 0.
    fn find_by_age(&self, rank: usize) -> Option<Mark> {
        self.get(*self.by_age.get(rank)?)
    }

    pub(crate) fn forget_expired(&mut self, now_ms: u64) {
        for _ in 0..EXPIRED_MARKS_PER_ENTRY {
            if self.find_by_age(0).is_none_or(|oldest| oldest.expires_at_ms() > now_ms) {
                return;
            }
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let Some(id) = self.by_age.pop_front() else { return };
        let Some(mark) = self.by_id.bucket_mut(id).remove(&id) else { return };
        for (last_position, forgotten) in &self.snapshots {
            if mark.position <= *last_position
                && let Some(forgotten) = forgotten.upgrade()
                && let Some(forgotten) = forgotten.lock().as_mut()
            {
                forgotten.bucket_mut(id).insert(id, mark);
            }
        }
        if self.by_age.len() <= self.by_age.capacity() / 8 {
            self.by_age.shrink_to(2 * self.by_age.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::command::Command;

    fn id(number: u64) -> MarkId {
        MarkId::of_call(&number.to_le_bytes(), &Command::Tick, 0)
    }

    fn marks_up_to(count: u64) -> CallMarks {
        let mut marks = CallMarks::default();
        for number in 1..=count {
            let status = CommandStatus::Ok;
            marks.insert(
                id(number),
                Mark { position: number, at_ms: number, status, numbers: [1, 2] },
            );
        }
        marks
    }

    fn encode(snapshot: &MarkSnapshot, table: &RwLock<CallMarks>) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let Ok(()) = snapshot.encode::<Infallible>(table, |part| {
            parts.push(Bytes::copy_from_slice(part));
            Ok(())
        });
        parts
    }

    fn reload(mut marks: CallMarks, last_position: u64) -> Result<CallMarks, DecodeError> {
        let parts = encode(&marks.begin_snapshot(), &RwLock::new(marks));
        let mut buckets = MarkBuckets::default();
        for part in parts {
            buckets.decode(part, last_position)?;
        }
        Ok(CallMarks::new(buckets))
    }

    #[test]
    fn reloaded_marks_expire_oldest_first() {
        let mut marks = reload(marks_up_to(300), 300).unwrap();
        marks.forget_expired(MARK_LIFE_MS + 100);
        for number in 1..=300 {
            assert_eq!(marks.get(id(number)).is_some(), number > 100);
        }
        marks.forget_expired(MARK_LIFE_MS + 300);
        assert!(marks.is_empty());
        assert!(marks.by_age.capacity() < 8);
    }

    #[test]
    fn a_mark_after_the_last_entry_is_refused() {
        assert!(reload(marks_up_to(3), 2).is_err());
    }

    #[test]
    fn a_snapshot_does_not_see_later_changes() {
        let count = (BUCKETS * MARKS_PER_READ + 9_000) as u64;
        let table = RwLock::new(marks_up_to(count));
        let snapshot = table.write().begin_snapshot();
        let before = encode(&snapshot, &table);
        let encoded_len: usize = before.iter().map(Bytes::len).sum();
        assert_eq!(encoded_len as u64, count * ENCODED_MARK_BYTES);

        table.write().forget_expired(MARK_LIFE_MS + 100);
        let later = Mark { position: count + 1, ..table.read().get(id(count)).unwrap() };
        table.write().insert(id(1), later);
        table.write().insert(id(count + 1), later);
        assert!(encode(&snapshot, &table) == before);
        assert_eq!(snapshot.forgotten_bytes(), 100 * TREE_BYTES_PER_MARK as u64);
    }

    #[test]
    fn an_abandoned_snapshot_keeps_no_expired_marks() {
        let mut marks = marks_up_to(200);
        let snapshot = marks.begin_snapshot();
        marks.forget_expired(MARK_LIFE_MS + 100);
        snapshot.abandon();
        marks.forget_expired(MARK_LIFE_MS + 200);
        assert_eq!(snapshot.forgotten_bytes(), 0);
    }

    #[test]
    fn entries_are_due_until_few_expired_marks_are_left() {
        assert_eq!(marks_up_to(IDLE_MARKS_MAX as u64).next_due_ms(), None);
        let count = (EXPIRED_MARKS_PER_ENTRY + IDLE_MARKS_MAX + 1) as u64;
        let mut marks = marks_up_to(count);
        let now_ms = MARK_LIFE_MS + count;
        assert!(marks.has_backlog(now_ms) && !marks.has_backlog(MARK_LIFE_MS));
        marks.forget_expired(now_ms);
        assert_eq!((marks.has_backlog(now_ms), marks.next_due_ms()), (false, Some(now_ms)));
        marks.forget_expired(now_ms);
        assert_eq!((marks.memory_bytes(), marks.next_due_ms()), (0, None));
    }
}
