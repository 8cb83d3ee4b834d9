//! Per-bucket storage for the data that does not fit into a slot: mailboxes and details.
//!
//! ```text
//!   slot ──side index──▶ single messages, side by side      no allocation for each
//!                   └──▶ pointers to queues of two or more
//! ```
//! A mailbox moves between these two tables as it grows and shrinks. The lowest bit of the
//! mailbox's side index selects the table. The lock of the bucket guards both tables.

use super::slab::Slab;
use crate::state::messaging::users::{
    Mailbox, MessageQueue, QueuedMessage, UserRecord, put_bytes, take_bytes,
};

// The chunk length of each `Slab` in this file is chosen so that a chunk takes at most 1 KiB.
pub(super) type DetailsTable = Slab<PackedDetails, 31>;

/// Empty mailboxes are not stored.
#[derive(Debug, Default)]
pub(super) struct MailboxTable {
    singles: Slab<QueuedMessage, 25>,
    queues: Slab<Option<Box<MessageQueue>>, 27>,
}

impl MailboxTable {
    /// The seq of the newest message in a mailbox, if the index is in use.
    pub(super) fn newest_seq(&self, side_index: usize) -> Option<u64> {
        let number = side_index / 2;
        let newest = match side_index % 2 {
            0 => self.singles.get(number)?,
            _ => self.queues.get(number)?.as_ref()?.as_slice().last()?,
        };
        Some(newest.seq())
    }

    /// Takes a mailbox out, to be read or changed. Its index stays reserved until
    /// [`Self::store`].
    pub(super) fn take(&mut self, side_index: usize) -> Mailbox {
        let number = side_index / 2;
        match side_index % 2 {
            0 => Mailbox::One(std::mem::take(self.singles.get_mut(number))),
            _ => self.queues.get_mut(number).take().map_or(Mailbox::Empty, Mailbox::Many),
        }
    }

    /// Stores a mailbox in place of the one that was taken from `old_index`, and returns its side
    /// index. The index changes with the kind of the mailbox. An empty mailbox has none.
    pub(super) fn store(&mut self, old_index: Option<usize>, mailbox: Mailbox) -> Option<usize> {
        match (old_index.map(|index| (index % 2, index / 2)), mailbox) {
            (Some((0, number)), Mailbox::One(message)) => *self.singles.get_mut(number) = message,
            (Some((1, number)), Mailbox::Many(queue)) => *self.queues.get_mut(number) = Some(queue),
            (_, mailbox) => {
                old_index.into_iter().for_each(|index| self.remove(index));
                return match mailbox {
                    Mailbox::Empty => None,
                    Mailbox::One(message) => Some(self.singles.insert(message) * 2),
                    Mailbox::Many(queue) => Some(self.queues.insert(Some(queue)) * 2 + 1),
                };
            }
        }
        old_index
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.singles.is_empty() && self.queues.is_empty()
    }

    pub(super) fn remove(&mut self, side_index: usize) {
        match side_index % 2 {
            0 => drop(self.singles.remove(side_index / 2)),
            _ => drop(self.queues.remove(side_index / 2)),
        }
    }
}

const MAILBOX_BYTES: usize = size_of::<u32>();
const NO_MAILBOX: u32 = u32::MAX;
/// Enough for most users, so that the buffer seldom grows.
const BUFFER_BYTES: usize = 1_024;
const CACHE_LINE_BYTES: usize = 64;

/// All that a user has besides slots and mailboxes, in one allocation.
///
/// ```text
///   mailbox of the first device, 4 bytes │ name, if it is long │ details (see `users::details`)
/// ```
/// The user's first slot points here instead of to its mailbox. The mailbox field has a fixed size,
/// so that a message does not change the size of the allocation.
#[derive(Debug, Default)]
pub(super) struct PackedDetails(Box<[u8]>);

impl PackedDetails {
    pub(super) fn set(
        &mut self,
        mailbox_index: Option<usize>,
        long_name: &[u8],
        user: &UserRecord,
    ) {
        let mut packed = Vec::with_capacity(BUFFER_BYTES);
        packed.extend(mailbox_index.map_or(NO_MAILBOX, |index| index as u32).to_le_bytes());
        put_bytes(&mut packed, long_name);
        user.pack_details(&mut packed);
        if packed.len() == self.0.len() {
            self.0.copy_from_slice(&packed);
        } else {
            self.0 = packed.as_slice().into();
        }
    }

    pub(super) fn mailbox_index(&self) -> Option<usize> {
        let index = u32::from_le_bytes(*self.0.first_chunk()?);
        (index != NO_MAILBOX).then_some(index as usize)
    }

    pub(super) fn long_name(&self) -> &[u8] {
        take_bytes(&mut &self.0[MAILBOX_BYTES..])
    }

    pub(super) fn add_to(&self, user: &mut UserRecord) {
        let mut packed = &self.0[MAILBOX_BYTES..];
        take_bytes(&mut packed);
        user.unpack_details(packed);
    }

    /// Loads all cache lines. The returned value has no meaning.
    pub(super) fn prefetch(&self) -> u64 {
        self.0.iter().step_by(CACHE_LINE_BYTES).fold(0, |sum, byte| sum ^ u64::from(*byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(seq: u64) -> QueuedMessage {
        QueuedMessage::for_test(seq, 0)
    }

    #[test]
    fn mailbox_moves_as_it_grows_and_shrinks_and_leaves_nothing_behind() {
        let mut mailboxes = MailboxTable::default();
        let first = mailboxes.store(None, Mailbox::One(message(1))).expect("a free index");
        let second = mailboxes.store(None, Mailbox::One(message(2))).expect("a free index");
        let mut mailbox = mailboxes.take(first);
        mailbox.push(message(3));
        let moved = mailboxes.store(Some(first), mailbox).expect("an index");
        assert_ne!(moved, first);
        let mut mailbox = mailboxes.take(moved);
        assert_eq!(mailbox.iter().map(|m| m.seq()).collect::<Vec<_>>(), [1, 3]);
        mailbox.ack(1, &[]);
        assert_eq!(mailboxes.store(Some(moved), mailbox), Some(first));
        assert_eq!(mailboxes.take(second).tail(), 2);
        assert_eq!(mailboxes.store(Some(second), Mailbox::Empty), None);
        assert_eq!(mailboxes.take(first).tail(), 3);
        mailboxes.remove(first);
        assert!(mailboxes.is_empty());
    }
}
