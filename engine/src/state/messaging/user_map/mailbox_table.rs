//! The mailboxes of one bucket that have messages. A device refers to its mailbox by a number.

use crate::{prefetch::prefetch_bytes, state::messaging::users::Mailbox};

/// A full table grows by this part.
const GROWTH_DIVISOR: usize = 8;
const GROWTH_MIN: usize = 4;

/// Number 0 stands for an empty mailbox.
#[derive(Debug, Default)]
pub(super) struct MailboxTable {
    mailboxes: Vec<Mailbox>,
    free_numbers: Vec<u32>,
}

fn position_of(number: u64) -> usize {
    (number as usize).wrapping_sub(1)
}

impl MailboxTable {
    #[inline]
    pub(super) fn get(&self, number: u64) -> &Mailbox {
        self.mailboxes.get(position_of(number)).unwrap_or(&Mailbox::Empty)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Mailbox> {
        self.mailboxes.get_mut(position_of(number))
    }

    #[inline]
    pub(super) fn prefetch(&self, number: u64) {
        prefetch_bytes(self.get(number), size_of::<Mailbox>());
    }

    /// Stores a mailbox unless it is empty, and returns its number.
    #[inline]
    pub(super) fn insert(&mut self, mailbox: Mailbox) -> u32 {
        if mailbox.is_empty() {
            return 0;
        }
        if let Some(number) = self.free_numbers.pop() {
            self.mailboxes[position_of(number.into())] = mailbox;
            return number;
        }
        if self.mailboxes.len() == self.mailboxes.capacity() {
            self.mailboxes.reserve_exact((self.mailboxes.len() / GROWTH_DIVISOR).max(GROWTH_MIN));
        }
        self.mailboxes.push(mailbox);
        u32::try_from(self.mailboxes.len()).expect("a bucket has fewer than 2^32 mailboxes")
    }

    /// Takes a mailbox out, and frees its number.
    #[inline]
    pub(super) fn remove(&mut self, number: u64) -> Mailbox {
        let Some(mailbox) = self.get_mut(number).map(std::mem::take) else { return Mailbox::Empty };
        self.free_numbers.push(number as u32);
        if self.is_empty() && self.mailboxes.len() > GROWTH_MIN {
            *self = Self::default();
        }
        mailbox
    }

    /// No message expires before this time. Visits every mailbox.
    pub(super) fn next_expiry_ms(&self) -> u64 {
        self.mailboxes.iter().map(Mailbox::next_expiry_ms).min().unwrap_or(u64::MAX)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free_numbers.len() == self.mailboxes.len()
    }

    /// True if three quarters of the table are free, and at least `bytes_min`.
    #[inline]
    pub(super) fn is_sparse(&self, bytes_min: usize) -> bool {
        let free = self.free_numbers.len();
        free * 4 > self.mailboxes.len() * 3 && free * size_of::<Mailbox>() > bytes_min
    }

    #[cfg(test)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.mailboxes.capacity() * size_of::<Mailbox>()
    }
}
