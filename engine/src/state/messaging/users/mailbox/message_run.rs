//! A short array of consecutive messages. A mailbox consists of one run or of many.

use std::ops::RangeInclusive;

use super::UsageByKind;
use crate::{command::MessageKind, state::messaging::users::QueuedMessage};

/// Bounds what a removal scans and shifts.
const RUN_MESSAGES_MAX: usize = 64;
/// Arrays of this capacity or less are not shrunk.
const SHRINK_MIN: usize = 8;

/// Up to [`RUN_MESSAGES_MAX`] messages, ascending by seq.
#[derive(Clone, Debug)]
pub(crate) struct MessageRun {
    messages: Vec<QueuedMessage>,
    /// A lower bound of the earliest expiry, which is exact until messages are removed. A value
    /// that is too low only causes a needless scan of this run.
    next_expiry_ms: u64,
    content_bytes: u32,
    receipt_bytes: u32,
    receipts: u32,
}

impl MessageRun {
    pub(super) fn new(first: QueuedMessage) -> Self {
        let mut run = Self {
            messages: Vec::with_capacity(2),
            next_expiry_ms: u64::MAX,
            content_bytes: 0,
            receipt_bytes: 0,
            receipts: 0,
        };
        run.push(first);
        run
    }

    #[inline]
    pub(super) fn usage(&self) -> UsageByKind {
        UsageByKind {
            content_bytes: self.content_bytes.into(),
            receipt_bytes: self.receipt_bytes.into(),
            content: self.messages.len() as u32 - self.receipts,
            receipts: self.receipts,
        }
    }

    pub(super) fn next_expiry_ms(&self) -> u64 {
        self.next_expiry_ms
    }

    pub(super) fn as_slice(&self) -> &[QueuedMessage] {
        &self.messages
    }

    pub(super) fn as_mut_slice(&mut self) -> &mut [QueuedMessage] {
        &mut self.messages
    }

    pub(super) fn is_full(&self) -> bool {
        self.messages.len() == RUN_MESSAGES_MAX
    }

    /// Reserves room for more messages, as far as a run can hold them.
    pub(super) fn reserve(&mut self, additional: usize) {
        self.messages.reserve_exact(additional.min(RUN_MESSAGES_MAX - self.messages.len()));
    }

    #[inline]
    pub(super) fn push(&mut self, message: QueuedMessage) {
        if message.kind() == MessageKind::Receipt {
            self.receipts += 1;
            self.receipt_bytes += message.body_len() as u32;
        } else {
            self.content_bytes += message.body_len() as u32;
        }
        self.next_expiry_ms = self.next_expiry_ms.min(message.expires_at_ms());
        let len = self.messages.len();
        if len == self.messages.capacity() {
            self.reserve(capacity_for(len + (len / 4).max(2)) - len);
        }
        self.messages.push(message);
    }

    pub(super) fn remove(&mut self, seqs: &RangeInclusive<u64>) {
        let start = self.messages.partition_point(|message| message.seq() < *seqs.start());
        let mut end = start;
        while let Some(&message) = self.messages.get(end)
            && message.seq() <= *seqs.end()
        {
            self.subtract(&message);
            end += 1;
        }
        self.messages.drain(start..end);
        self.release_spare_capacity();
    }

    /// Also makes the lower bound of the earliest expiry exact again.
    pub(super) fn drop_expired(&mut self, now_ms: u64) {
        let mut messages = std::mem::take(&mut self.messages);
        for expired in messages.extract_if(.., |message| message.is_expired(now_ms)) {
            self.subtract(&expired);
        }
        let expiries = messages.iter().map(QueuedMessage::expires_at_ms);
        self.next_expiry_ms = expiries.min().unwrap_or(u64::MAX);
        self.messages = messages;
        self.release_spare_capacity();
    }

    fn subtract(&mut self, message: &QueuedMessage) {
        if message.kind() == MessageKind::Receipt {
            self.receipts -= 1;
            self.receipt_bytes -= message.body_len() as u32;
        } else {
            self.content_bytes -= message.body_len() as u32;
        }
    }

    fn release_spare_capacity(&mut self) {
        let len = self.messages.len();
        // The owner drops an empty run.
        if len > 0 && self.messages.capacity() > SHRINK_MIN.max(3 * len) {
            self.messages.shrink_to(capacity_for(len + 1));
        }
    }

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
