//! An array-backed queue, for mailboxes with more than one message.
//!
//! ```text
//!   messages   removed, gap not closed yet │ queued, ascending by seq │ spare capacity
//!                                          └── start
//! ```
//! Messages removed from the front leave a gap. The gap is closed when it takes half of the array,
//! so a removal takes amortized constant time. A removal further back shifts the shorter side.

use std::ops::Range;

use super::usage::UsageByKind;
use crate::state::messaging::users::QueuedMessage;

/// Arrays of this capacity or less are not shrunk.
const SHRINK_MIN: usize = 8;

/// The messages of a mailbox that has more than one message.
#[derive(Clone, Debug)]
pub(crate) struct MessageQueue {
    messages: Vec<QueuedMessage>,
    /// Index of the first queued message.
    start: u32,
    usage: UsageByKind,
    /// A lower bound of the earliest expiry, which is exact until messages are removed. A value
    /// that is too low only causes a needless scan for expired messages.
    next_expiry_ms: u64,
}

const _: () = assert!(size_of::<MessageQueue>() == 64);

impl MessageQueue {
    pub(super) fn from_two(first: QueuedMessage, second: QueuedMessage) -> Self {
        let mut queue = Self {
            messages: Vec::with_capacity(2),
            start: 0,
            usage: UsageByKind::default(),
            next_expiry_ms: u64::MAX,
        };
        queue.push(first);
        queue.push(second);
        queue
    }

    pub(super) fn usage(&self) -> UsageByKind {
        self.usage
    }

    pub(super) fn next_expiry_ms(&self) -> u64 {
        self.next_expiry_ms
    }

    pub(crate) fn as_slice(&self) -> &[QueuedMessage] {
        self.messages.get(self.start as usize..).unwrap_or(&[])
    }

    pub(super) fn as_mut_slice(&mut self) -> &mut [QueuedMessage] {
        self.messages.get_mut(self.start as usize..).unwrap_or(&mut [])
    }

    pub(super) fn reserve(&mut self, additional: usize) {
        self.messages.reserve_exact(additional);
    }

    pub(super) fn push(&mut self, message: QueuedMessage) {
        self.usage.add(&message);
        self.next_expiry_ms = self.next_expiry_ms.min(message.expires_at_ms());
        let len = self.messages.len();
        if len == self.messages.capacity() {
            self.messages.reserve_exact(capacity_for(len + 1) - len);
        }
        self.messages.push(message);
    }

    /// Removes those messages at the indexes `range` that `is_removed` selects.
    pub(super) fn remove_within(
        &mut self,
        range: Range<usize>,
        is_removed: impl Fn(&QueuedMessage) -> bool,
    ) {
        let start = self.start as usize;
        let range = start + range.start..start + range.end;
        let mut kept_end = range.start;
        for index in range.clone() {
            let message = self.messages[index];
            if is_removed(&message) {
                self.usage.subtract(&message);
            } else {
                self.messages[kept_end] = message;
                kept_end += 1;
            }
        }
        let hole = kept_end..range.end;
        if hole.is_empty() {
            return;
        }
        let messages_before = hole.start - start;
        let messages_after = self.messages.len() - hole.end;
        if messages_before <= messages_after {
            let new_start = start + hole.len();
            self.messages.copy_within(start..hole.start, new_start);
            // The limits of a mailbox keep the array far below 2^32 messages.
            self.start = u32::try_from(new_start).unwrap_or(u32::MAX);
        } else {
            self.messages.drain(hole);
        }
        self.close_gap();
        self.release_spare_capacity();
    }

    /// Makes the lower bound of the earliest expiry exact again. Visits every message.
    pub(super) fn update_next_expiry(&mut self) {
        let expiries = self.as_slice().iter().map(QueuedMessage::expires_at_ms);
        self.next_expiry_ms = expiries.min().unwrap_or(u64::MAX);
    }

    fn close_gap(&mut self) {
        let start = self.start as usize;
        if start * 2 >= self.messages.len() {
            self.messages.drain(..start);
            self.start = 0;
        }
    }

    fn release_spare_capacity(&mut self) {
        let len = self.messages.len();
        let is_mostly_spare = len * 2 < self.messages.capacity();
        // A mailbox drops a queue that has fewer than two messages.
        if is_mostly_spare && self.messages.capacity() > SHRINK_MIN && len >= 2 {
            self.messages.shrink_to(capacity_for(len + 1));
        }
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.messages.capacity()
    }
}

/// The smallest capacity for `messages` that fills a size class of the allocator.
///
/// Allocators round sizes up to a size class, with four classes for each doubling of the size. With
/// any other capacity, the array would occupy memory that it cannot use.
fn capacity_for(messages: usize) -> usize {
    let bytes = messages * size_of::<QueuedMessage>();
    bytes.next_multiple_of(bytes.next_power_of_two() / 8) / size_of::<QueuedMessage>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_fills_a_size_class() {
        for (messages, capacity) in [(3, 3), (5, 5), (10, 11), (12, 12), (13, 16), (1_000, 1_024)] {
            assert_eq!(capacity_for(messages), capacity);
        }
        for messages in 2..20_000 {
            let capacity = capacity_for(messages);
            assert!(
                capacity >= messages && capacity * 4 <= messages * 5,
                "capacity {capacity} for {messages} messages"
            );
        }
    }
}
