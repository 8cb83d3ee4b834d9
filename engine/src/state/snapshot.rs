//! A view of the whole state as of one entry, while `apply` continues.
//!
//! ```text
//!   apply ── is about to change a user ──▶ bucket not visited yet? ──▶ copy of the user
//!                                                                            │
//!   visit(bucket) ──▶ copied users as copied, all others as they are ◀───────┘
//! ```
//! Beginning a snapshot copies nothing. The writer copies a user just before the user's first
//! change. If the snapshot has already visited the bucket of the user, no copy is needed. So the
//! extra memory is proportional to the changes, and the writer is blocked for at most one bucket
//! visit.
//!
//! Rejected alternatives:
//! - Copy a whole bucket at its first change. The writer would wait for thousands of users, and a
//!   busy shard would hold most of its state twice.
//! - Fork the process. That is unsafe with threads, and doubles the pages that are written
//!   meanwhile.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::{BufMut, BytesMut};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::{
    AccessTable, GroupHeader, MetaState, PrimaryLogins, ReplicatedState, RevocationList,
    ValueSnapshot,
    marks::MarkSnapshot,
    messaging::{
        dedup::{DedupWindow, encode_dedup},
        user_map::SnapshotCopies,
        users::{UserRecord, encode_user},
    },
    meta::encode_meta,
};
use crate::budget::{hurry_job, pause_if_due};
use crate::limits::USER_BUCKETS;

/// The state of a group as of one entry. Each bucket can be visited once.
#[derive(Debug)]
pub(crate) struct StateSnapshot {
    pub(crate) header: GroupHeader,
    pub(crate) dedup: DedupWindow,
    pub(crate) revocations: RevocationList,
    pub(crate) access: AccessTable,
    pub(crate) primary_logins: PrimaryLogins,
    pub(crate) values: ValueSnapshot,
    pub(crate) meta: Arc<MetaState>,
    /// Number of users.
    pub(crate) users: u64,
    state: Arc<ReplicatedState>,
    copies: Arc<SnapshotCopies>,
    marks: MarkSnapshot,
    is_abandoned: AtomicBool,
}

impl StateSnapshot {
    /// Begins a snapshot. The caller must ensure that no entry is applied while this function runs.
    pub(crate) fn new(state: &Arc<ReplicatedState>) -> Self {
        let dedup = state.dedup.lock().window();
        let meta = Arc::clone(&state.meta.read());
        let primary_logins = state.primary_logins.read().clone();
        let marks = state.marks.write().begin_snapshot();
        Self {
            header: state.header(),
            dedup,
            revocations: state.revocations.read().snapshot(),
            access: state.access.read().clone(),
            primary_logins,
            marks,
            values: ValueSnapshot::begin(&state.values),
            meta,
            users: state.stats().users,
            copies: state.users.snapshots().begin(),
            state: Arc::clone(state),
            is_abandoned: AtomicBool::new(false),
        }
    }

    /// While the copies of users exceed `bytes_max`, the reader hurries and writers should wait. Only
    /// for a reader that goes on at the pace of the store's own disk.
    pub(crate) fn slow_writers_beyond(&self, bytes_max: u64) {
        self.copies.slow_writers_beyond(bytes_max);
    }

    /// True if writers should wait for a snapshot of `state`. Takes no lock if there is none.
    pub(crate) fn is_any_outrun(state: &ReplicatedState) -> bool {
        let snapshots = state.users.snapshots();
        snapshots.count() > 0
            && (snapshots.is_any_outrun() || ValueSnapshot::is_any_outrun(&state.values))
    }

    /// Calls `visit` with every user of a bucket, in no defined order. A second visit of the same
    /// bucket finds no user.
    ///
    /// The bucket is locked during most of these calls, so `visit` should be short.
    pub(crate) fn visit(&self, bucket: usize, mut visit: impl FnMut(&[u8], &UserRecord<'_>)) {
        if self.copies.is_outrun() {
            hurry_job();
        }
        pause_if_due();
        let mut copies = None;
        self.state.users.read_bucket(bucket, |users| {
            copies = self.copies.take_bucket(bucket);
            let Some(copies) = &copies else { return };
            let Some(users) = users else { return };
            let mut record = UserRecord::default();
            users.for_each(|name, user| {
                if !copies.contains(name) {
                    user.read_into(&mut record);
                    visit(name, &record);
                }
            });
        });
        // The copies belong to this snapshot alone, so they are visited without the lock of the
        // bucket.
        if let Some(copies) = copies {
            copies.for_each(visit);
        }
    }

    /// Passes the marks to `write`, in parts that can each be decoded alone.
    pub(crate) fn encode_marks<E>(
        &self,
        write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.marks.encode(&self.state.marks, write)
    }

    /// The memory of the users, values and marks that have changed, and that the reader has not reached.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.copies.memory_bytes() + self.values.replaced_bytes() + self.marks.forgotten_bytes()
    }

    /// Frees the copies, and makes no further ones. The reader then misses some data, so it must
    /// ask [`Self::is_abandoned`] before it uses what it has read.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
        for bucket in 0..USER_BUCKETS {
            self.copies.take_bucket(bucket);
        }
        self.values.abandon();
        self.marks.abandon();
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::SeqCst)
    }
}

impl Drop for StateSnapshot {
    fn drop(&mut self) {
        self.state.users.snapshots().end(&self.copies);
    }
}

impl StateSnapshot {
    /// A hash of everything that must be equal on all replicas.
    ///
    /// The order of users within a bucket may differ between replicas. So each user and value is
    /// hashed separately, and the hashes are summed. Locations of messages are left out, because
    /// they also differ between replicas. The hash does not cover the last applied log id, which is
    /// reported separately.
    pub(crate) fn hash(&self) -> u128 {
        let mut buffer = BytesMut::new();
        let mut users = 0_u128;
        for bucket in 0..USER_BUCKETS {
            self.visit(bucket, |name, user| {
                buffer.clear();
                encode_user(&mut buffer, name, user, None);
                users = users.wrapping_add(xxh3_128(&buffer));
            });
        }
        let values = self.values.take_records().map(|record| {
            buffer.clear();
            record.encode_replicated(&mut buffer);
            xxh3_128(&buffer)
        });
        let sum = values.fold(users, u128::wrapping_add);
        buffer.clear();
        buffer.put_u128_le(sum);
        self.header.encode_content(&mut buffer);
        encode_dedup(&mut buffer, &self.dedup);
        let mut hasher = Xxh3::new();
        hasher.update(&buffer.split());
        // Adds no bytes if there are no revocations. So builds that do not know revocations compute
        // the same hash.
        let Ok(()) = self.revocations.encode::<Infallible>(|part| {
            hasher.update(part);
            Ok(())
        });
        encode_meta(&mut buffer, &self.meta);
        let mut add_part = |part: &[u8]| {
            buffer.put_u128_le(xxh3_128(part));
            Ok::<_, Infallible>(())
        };
        let Ok(()) = self.access.encode(&mut add_part);
        let Ok(()) = self.encode_marks(&mut add_part);
        let Ok(()) = self.primary_logins.encode(&mut add_part);
        hasher.update(&buffer);
        hasher.digest128()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::{limits::USER_BUCKETS, state::messaging::users::QueuedMessage};

    fn user_name(number: u8) -> Bytes {
        Bytes::from(vec![b'u', number])
    }

    /// Adds a message to a user, or removes the user.
    fn change_user(state: &ReplicatedState, (number, removes): (u8, bool)) {
        state.users.write(&user_name(number), |user| {
            user.device_or_insert(1).change_mailbox(|mailbox| {
                if removes {
                    mailbox.clear();
                } else {
                    let tail = mailbox.tail();
                    mailbox.push(QueuedMessage::for_test(tail + 1, tail));
                }
            });
        });
    }

    fn collect_mailbox_tails(state: &ReplicatedState) -> BTreeMap<Bytes, u64> {
        let tail = |number| {
            let name = user_name(number);
            let tail = state.users.read(&name, |user| Some(user.device(1)?.mailbox().tail()));
            tail.map(|tail| (name, tail))
        };
        (0..=u8::MAX).filter_map(tail).collect()
    }

    fn visit(snapshot: &StateSnapshot, bucket: usize, seen: &mut BTreeMap<Bytes, u64>) {
        snapshot.visit(bucket, |name, user| {
            let tail = user.devices.first().map_or(0, |device| device.mailbox.tail());
            assert!(seen.insert(Bytes::copy_from_slice(name), tail).is_none(), "seen twice");
        });
    }

    #[test]
    fn copies_take_about_the_memory_of_their_users() {
        let state = Arc::new(ReplicatedState::new(GroupHeader::new(1)));
        let users = 20 * USER_BUCKETS as u64;
        let add_messages = |seq| {
            for number in 0..users {
                state.users.write(&number.to_le_bytes(), |user| {
                    let message = QueuedMessage::for_test(seq, seq - 1);
                    user.device_or_insert(1).change_mailbox(|mailbox| mailbox.push(message));
                });
            }
        };
        add_messages(1);
        let snapshot = StateSnapshot::new(&state);
        add_messages(2);
        let bytes_per_user = snapshot.copied_bytes() / users;
        assert!((60..150).contains(&bytes_per_user), "{bytes_per_user}");
        snapshot.abandon();
        add_messages(3);
        assert_eq!(snapshot.copied_bytes(), 0);
    }

    proptest! {
        // Each case visits all buckets several times.
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn snapshot_shows_the_state_at_its_beginning_despite_later_changes(
            first in proptest::collection::vec(any::<(u8, bool)>(), 0..300),
            meanwhile in proptest::collection::vec((any::<(u8, bool)>(), 0..USER_BUCKETS), 0..300),
        ) {
            let state = Arc::new(ReplicatedState::new(GroupHeader::new(1)));
            first.iter().for_each(|step| change_user(&state, *step));
            let expected = collect_mailbox_tails(&state);
            let snapshot = StateSnapshot::new(&state);
            let mut seen = BTreeMap::new();
            for (step, bucket) in meanwhile {
                change_user(&state, step);
                visit(&snapshot, bucket, &mut seen);
            }
            // A second snapshot has copies of its own.
            let later = StateSnapshot::new(&state);
            let mut seen_later = BTreeMap::new();
            let expected_later = collect_mailbox_tails(&state);
            for bucket in 0..USER_BUCKETS {
                change_user(&state, (bucket as u8, bucket % 3 == 0));
                visit(&snapshot, bucket, &mut seen);
                visit(&later, bucket, &mut seen_later);
            }
            prop_assert_eq!(seen, expected);
            prop_assert_eq!(seen_later, expected_later);
            drop((snapshot, later));
            prop_assert_eq!(state.users.snapshots().count(), 0);
        }
    }
}
