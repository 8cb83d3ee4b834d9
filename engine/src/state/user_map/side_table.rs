//! Per-bucket storage for the data that does not fit into a slot: mailboxes and long names.
//!
//! ```text
//!   slot ──side index──▶ single messages, side by side      no allocation for each
//!                   └──▶ pointers to queues of two or more
//! ```
//! A mailbox moves between these two tables as it grows and shrinks. The lowest bit of the
//! mailbox's side index selects the table. The lock of the bucket guards both tables.

use super::{slab::Slab, slot::SIDE_INDEX_MAX};
use crate::state::users::{Mailbox, MessageQueue, QueuedMessage};

/// The name and mailbox of a user whose name does not fit a slot.
#[derive(Debug, Default)]
pub(super) struct LongNameRecord {
    pub(super) name: Box<[u8]>,
    pub(super) mailbox: Mailbox,
}

// The chunk length of each `Slab` in this file is chosen so that a chunk takes about 1 KiB.
pub(super) type LongNameRecords = Slab<LongNameRecord, 15>;

/// The mailboxes of users whose names fit their slots. Empty mailboxes are not stored.
#[derive(Debug, Default)]
pub(super) struct MailboxTable {
    singles: Slab<QueuedMessage, 25>,
    queues: Slab<Option<Box<MessageQueue>>, 27>,
}

/// Single messages and queues can each use half of the side indexes.
const SLAB_NUMBERS_MAX: usize = SIDE_INDEX_MAX / 2;

impl MailboxTable {
    /// Stores a mailbox and returns its side index. Returns `Err(mailbox)` if it is empty or if no
    /// index is left.
    pub(super) fn insert(&mut self, mailbox: Mailbox) -> Result<usize, Mailbox> {
        match mailbox {
            Mailbox::One(message) => {
                let inserted = self.singles.insert(message, SLAB_NUMBERS_MAX);
                inserted.map(|number| number * 2).map_err(Mailbox::One)
            }
            Mailbox::Many(queue) => match self.queues.insert(Some(queue), SLAB_NUMBERS_MAX) {
                Ok(number) => Ok(number * 2 + 1),
                Err(queue) => Err(queue.map_or(Mailbox::Empty, Mailbox::Many)),
            },
            Mailbox::Empty => Err(mailbox),
        }
    }

    /// The seq of the newest message in a mailbox, if the index is in use.
    pub(super) fn newest_seq(&self, side_index: usize) -> Option<u64> {
        let number = side_index / 2;
        let newest = match side_index % 2 {
            0 => self.singles.get(number)?,
            _ => self.queues.get(number)?.as_ref()?.as_slice().last()?,
        };
        Some(newest.seq)
    }

    /// Takes a mailbox out, to be read or changed. Its index stays reserved until
    /// [`Self::put_back`].
    pub(super) fn take(&mut self, side_index: usize) -> Mailbox {
        let number = side_index / 2;
        match side_index % 2 {
            0 => Mailbox::One(std::mem::take(self.singles.get_mut(number))),
            _ => self.queues.get_mut(number).take().map_or(Mailbox::Empty, Mailbox::Many),
        }
    }

    /// Puts a mailbox back and returns its side index. The index changes if the mailbox has
    /// switched between `Mailbox::One` and `Mailbox::Many`. An empty mailbox has no index.
    pub(super) fn put_back(
        &mut self,
        side_index: usize,
        mailbox: Mailbox,
    ) -> Result<Option<usize>, Mailbox> {
        let number = side_index / 2;
        match (side_index % 2, mailbox) {
            (0, Mailbox::One(message)) => *self.singles.get_mut(number) = message,
            (1, Mailbox::Many(queue)) => *self.queues.get_mut(number) = Some(queue),
            (_, Mailbox::Empty) => {
                self.remove(side_index);
                return Ok(None);
            }
            (_, mailbox) => {
                let new_index = self.insert(mailbox)?;
                self.remove(side_index);
                return Ok(Some(new_index));
            }
        }
        Ok(Some(side_index))
    }

    pub(super) fn remove(&mut self, side_index: usize) {
        match side_index % 2 {
            0 => drop(self.singles.remove(side_index / 2)),
            _ => drop(self.queues.remove(side_index / 2)),
        }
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
        let first = mailboxes.insert(Mailbox::One(message(1))).expect("a free index");
        let second = mailboxes.insert(Mailbox::One(message(2))).expect("a free index");
        let mut mailbox = mailboxes.take(first);
        mailbox.push(message(3));
        let moved = mailboxes.put_back(first, mailbox).expect("a free index").expect("an index");
        assert_ne!(moved, first);
        let mut mailbox = mailboxes.take(moved);
        assert_eq!(mailbox.iter().map(|m| m.seq).collect::<Vec<_>>(), [1, 3]);
        mailbox.ack(1, &[]);
        assert_eq!(mailboxes.put_back(moved, mailbox).expect("a free index"), Some(first));
        assert_eq!(mailboxes.take(second).tail(), 2);
        assert_eq!(mailboxes.put_back(second, Mailbox::Empty).expect("a free index"), None);
        assert_eq!(mailboxes.take(first).tail(), 3);
        mailboxes.remove(first);
        assert!(mailboxes.singles.is_empty() && mailboxes.queues.is_empty());
    }
}
