//! The deadlines of messages. Each is a value of its recipient, so its expiry gives a notice, and
//! checkpoints, splits and erasures treat it like any value.
//!
//! | event | the deadline |
//! |---|---|
//! | a mailbox stores the message | is set by the same command |
//! | the send is repeated, refused or blocked | is not set |
//! | an ack removes the message from any mailbox, in time | is deleted |
//! | the message expires, is dropped or is purged | stays |
//! | the recipient is erased | is deleted, and so is its notice |
//! | the sender is erased | stays, like the message: it lies in the recipient's shard |
//!
//! Rejected alternatives:
//! - A flag in the queued message. It has no spare bit that an export keeps.
//! - Deleting the deadlines in the range of an ack. The range can cover messages for other devices.

use std::sync::atomic::Ordering;

use super::{ValueState, table::ValueTable};
use crate::{
    command::{DeadlineData, EnqueueWithDeadline, ValueOutcome},
    format::FORMAT_DEADLINES,
    state::ApplyContext,
    value::{DEADLINE_NAMESPACE, NEVER, ValueChange, ValueKey, ValueRecord},
};

/// A deadline that has room, and waits for its message to be stored.
pub(in crate::state) struct AdmittedDeadline(ValueRecord);

impl ValueState {
    /// Changes nothing. The result does not depend on the recipient's rules, so it reveals no block.
    pub(in crate::state) fn admit_deadline(
        &self,
        command: &EnqueueWithDeadline,
        context: &ApplyContext,
    ) -> Result<AdmittedDeadline, ValueOutcome> {
        let EnqueueWithDeadline { deadline, enqueue, memory_bytes_max, .. } = command;
        let seq = context.position.get();
        let key = ValueKey::of_deadline(&enqueue.to_user, seq);
        let data = DeadlineData {
            message_id: enqueue.message_id,
            from: enqueue.from.clone(),
            note: deadline.note.clone(),
        };
        let expires_at_ms = context.now_ms.saturating_add(deadline.ack_within_ms).min(NEVER - 1);
        let record = ValueRecord::new(&key, seq, expires_at_ms, &data.encode(), None);

        if self.index.rules.has_too_many_notices(DEADLINE_NAMESPACE.as_bytes(), *memory_bytes_max) {
            return Err(ValueOutcome::TooManyExpired);
        }
        if self.table.lock().size.memory + record.size().memory > *memory_bytes_max {
            return Err(ValueOutcome::MemoryFull);
        }
        // A deadline outlives its message, so the limit of a mailbox does not bound an erasure.
        if !self.table.lock().has_room_for_user(&key, 1) {
            return Err(ValueOutcome::UserFull);
        }
        Ok(AdmittedDeadline(record))
    }

    pub(in crate::state) fn set_deadline(&self, deadline: AdmittedDeadline) {
        self.table.lock().insert(deadline.0);
    }

    /// False if an ack need not look for deadlines.
    #[inline]
    pub(in crate::state) fn has_deadlines(&self, context: &ApplyContext) -> bool {
        self.index.deadlines.load(Ordering::Relaxed) > 0 && context.has_format(FORMAT_DEADLINES)
    }

    /// Deletes the deadlines of the messages with these `seqs`. One that has passed gives its notice.
    #[inline(never)]
    pub(in crate::state) fn delete_deadlines(
        &self,
        recipient: &[u8],
        seqs: impl Iterator<Item = u64>,
        now_ms: u64,
    ) {
        let mut table = self.table.lock();
        for seq in seqs {
            let key = ValueKey::of_deadline(recipient, seq);
            if table.get_live(&key, now_ms).is_some() {
                table.remove(key.name(), ValueChange::Deleted);
            }
        }
    }
}

impl ValueTable {
    /// Call it for each name that is added or removed.
    #[inline]
    pub(super) fn count_deadline(&self, name: &[u8], is_added: bool) {
        if !ValueKey::is_deadline(name) {
            return;
        }
        if is_added {
            self.index.deadlines.fetch_add(1, Ordering::Relaxed);
        } else {
            self.index.deadlines.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
