//! Applies the steps of a hand-over.
//!
//! Predecessor and successor apply the same entries up to the seal. There each keeps its part of
//! the range, so no user ever has two owners. Message ids and remembered replies name no user, and
//! stay in both groups until they expire.

use std::sync::atomic::Ordering;

use super::{
    ReplicatedState,
    header::{HandOver, HandOverPhase},
};
use crate::{
    command::{CommandStatus, HandOverCommand, ShardRange},
    format::replayed::{FORMAT_DATES, FORMAT_SMALL_TRIMS, FORMAT_UNLIMITED_REVOCATIONS},
    limits::{SHARDS_MAX, TRIM_RECORDS_MAX, USER_BUCKETS, VALUE_BUCKETS},
    log::GroupId,
    value::{KeyRouting, NoticeId, ValueKey},
};

const _: () = assert!(USER_BUCKETS == VALUE_BUCKETS && USER_BUCKETS <= u16::MAX as usize);

impl ReplicatedState {
    pub(crate) fn range(&self) -> ShardRange {
        ShardRange(self.range.load(Ordering::Acquire))
    }

    pub(crate) fn owns_value(&self, key: &ValueKey) -> bool {
        let own = self.range();
        own == ShardRange::ALL
            || own.contains(KeyRouting::of_value_lazily(key, || self.key_routing()))
    }

    pub(crate) fn owns_notice(&self, id: NoticeId) -> bool {
        self.range().contains_hash(|| id.routing_hash(self.key_routing()))
    }

    pub(crate) fn has_rules_of_users(&self) -> bool {
        !self.revocations.read().is_empty() || !self.access.read().is_unused()
    }

    pub(crate) fn hand_over(&self) -> Option<HandOver> {
        self.header.read().hand_over
    }

    pub(crate) fn has_small_trims(&self) -> bool {
        self.format() >= FORMAT_SMALL_TRIMS
    }

    /// True if this group is the successor of a hand-over that is not sealed yet.
    pub(super) fn is_unsealed_copy(&self) -> bool {
        let header = self.header.read();
        let Some(hand_over) = header.hand_over else { return false };
        hand_over.successor == header.group && hand_over.phase == HandOverPhase::Copying
    }

    /// Assigns this state, which is a copy of the predecessor's, to the group `successor`. Returns false
    /// unless the state has a hand-over to that group in the expected phase.
    pub(crate) fn assign_to_successor(&self, successor: GroupId, generation: Option<u8>) -> bool {
        let mut header = self.header.write();
        header.group = successor;
        let Some(current) = header.hand_over else { return false };
        if current.successor != successor {
            return false;
        }
        // A restored cell copies a shard that was sealed for a move to the lost cell.
        if let Some(generation) = generation
            && current.is_move()
            && current.phase == HandOverPhase::Sealed
        {
            header.range = current.range;
            header.generation = header.generation.max(generation);
            self.range.store(current.range.0, Ordering::Release);
            return true;
        }
        current.phase == HandOverPhase::Copying && generation.is_none()
    }

    #[inline(never)]
    pub(super) fn apply_hand_over(&self, command: HandOverCommand, position: u64) -> CommandStatus {
        use HandOverCommand::{Trim, TrimPiece};
        use HandOverPhase::{Copying, Sealed, Trimming};
        let group = self.header.read().group;
        let mut own = self.range();
        let is_own = move |range| [ShardRange::ALL, range].contains(&own);
        let begin = |range, successor| {
            Some(HandOver { id: position, range, predecessor: group, successor, phase: Copying })
        };
        let next = match (command, self.hand_over()) {
            (HandOverCommand::Begin(range), None)
                if is_own(range) && range.shards() < SHARDS_MAX =>
            {
                begin(range, range.successor_group())
            }
            (HandOverCommand::BeginMove(successor), None) => {
                match ShardRange::of_moved_group(successor) {
                    Some((range, _)) if is_own(range) && successor != group => {
                        begin(range, successor)
                    }
                    _ => return CommandStatus::Fenced,
                }
            }
            (HandOverCommand::Abort(id), Some(current))
                if current.id == id && current.phase == Copying =>
            {
                None
            }
            (HandOverCommand::Seal(id), Some(current))
                if current.id == id && current.phase == Copying =>
            {
                own = current.range_after_seal(group);
                self.values.table.lock().watchers.end_all();
                let mut header = self.header.write();
                header.calendar.is_foreign |= current.is_move()
                    && group == current.successor
                    && u32::from(header.format) >= FORMAT_DATES;
                Some(HandOver { phase: Sealed, ..current })
            }
            (Trim(id) | TrimPiece(id, _), Some(current)) if current.id == id => match current.phase
            {
                Copying => return CommandStatus::Fenced,
                _ if own == ShardRange::NONE => return CommandStatus::Fenced,
                _ if current.is_move() => None,
                // Readers learn of the new phase before the first user is gone.
                Sealed => Some(HandOver { phase: Trimming(0), ..current }),
                Trimming(first) => {
                    let records_max = match command {
                        TrimPiece(_, records) => usize::from(records).max(1),
                        _ => TRIM_RECORDS_MAX,
                    };
                    let next = self.trim(first, records_max, position);
                    next.map(|next| HandOver { phase: Trimming(next), ..current })
                }
            },
            _ => return CommandStatus::Fenced,
        };
        let mut header = self.header.write();
        header.range = own;
        header.hand_over = next;
        self.range.store(own.0, Ordering::Release);
        CommandStatus::Ok
    }

    /// Removes what lies outside of the range, from bucket `first` on. Returns the next bucket, if any.
    fn trim(&self, first: u16, records_max: usize, position: u64) -> Option<u16> {
        let own = self.range();
        let has_small_trims = self.has_small_trims();
        let routing = self.key_routing();
        let mut visited = 0;
        for bucket in usize::from(first)..USER_BUCKETS {
            if visited >= records_max {
                return Some(bucket as u16);
            }
            self.users.write_bucket(
                bucket,
                |_| true,
                |name, user| {
                    visited += 1;
                    if !own.contains(name) {
                        user.clear();
                    }
                },
            );
            if !has_small_trims {
                visited += self.values.table.lock().trim_bucket(bucket, own, routing);
            }
            self.access.write().trim_bucket(bucket, own);
            self.primary_logins.write().trim_bucket(bucket, own);
        }
        if self.format() >= FORMAT_UNLIMITED_REVOCATIONS
            && !self.revocations.write().trim(own, records_max)
        {
            return Some(USER_BUCKETS as u16);
        }
        if has_small_trims
            && !self.values.table.lock().trim_next(records_max, own, routing, position)
        {
            return Some(USER_BUCKETS as u16);
        }
        self.access.write().trim_reports(own);
        // Earlier formats remove their revocations in the last step.
        self.revocations.write().trim(own, usize::MAX);
        None
    }
}
