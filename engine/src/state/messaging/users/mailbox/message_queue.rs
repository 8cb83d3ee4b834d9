//! An array-backed queue, for mailboxes with more than one message.
//!
//! ```text
//!   messages   removed, gap not closed yet │ queued, ascending by seq │ spare capacity
//!                                          └── start
//! ```
//! Messages removed from the front leave a gap. The gap is closed when it takes half of the array,
//! so a removal takes amortized constant time.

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

    /// Removes the first `count` messages. At least one message must remain.
    pub(super) fn drop_first(&mut self, count: usize) {
        let end = (self.start as usize + count).min(self.messages.len());
        for removed in &self.messages[self.start as usize..end] {
            self.usage.subtract(removed);
        }
        // The limits of a mailbox keep the array far below 2^32 messages.
        self.start = u32::try_from(end).unwrap_or(u32::MAX);
        self.close_gap();
    }

    fn close_gap(&mut self) {
        let (start, len) = (self.start as usize, self.messages.len());
        if start * 2 < len {
            return;
        }
        self.messages.drain(..start);
        self.start = 0;
        let len = self.messages.len();
        if self.messages.capacity() > SHRINK_MIN && len * 2 < self.messages.capacity() {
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
