//! Tracks which received messages can be acknowledged. A message is *settled* when the application
//! has it or, with `manual_ack`, has acknowledged it.
//!
//! On each connection, messages arrive in ascending order of seq, beginning with the first one in
//! the mailbox. So when all messages up to a seq are settled, one `up_to_seq` acknowledges all of
//! them. Messages that are settled out of order, or that arrived on an earlier connection, are
//! acknowledged one by one.
//!
//! A direct receipt is in no mailbox, so it is always acknowledged by its own seq.
//!
//! Invariant: `up_to_seq` is below the seq of every received message that is not settled.

use std::collections::HashMap;

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Ack, Receipt},
    direct_receipt::is_direct,
};

use crate::limits::ACK_SEQS_MAX;

/// The received messages that are not settled, and the acknowledgements to send.
#[derive(Debug, Default)]
pub(super) struct AckTracker {
    /// The seqs of messages that were received on any connection and are not settled.
    unsettled: SeqSet,
    /// The highest seq of the mailbox that was received on this connection.
    last_received: u64,
    /// The highest `up_to_seq` sent on this connection.
    last_sent: u64,
    /// Settled messages above `last_sent` that are acknowledged one by one.
    single_seqs: SeqSet,
    /// Settled messages of this connection that must cause no receipt.
    unreadable_seqs: Vec<u64>,
    /// Whether an acknowledgement has to be sent.
    is_due: bool,
}

impl AckTracker {
    /// Resets the state of the last connection.
    pub(super) fn restart(&mut self) {
        self.last_received = 0;
        self.last_sent = 0;
        self.single_seqs = SeqSet::default();
        self.unreadable_seqs.clear();
        // Only the connection that has delivered a direct receipt knows its seq.
        self.unsettled.retain(|seq| !is_direct(seq));
        self.is_due = false;
    }

    /// Records a new message.
    pub(super) fn receive(&mut self, seq: u64) {
        if !is_direct(seq) {
            self.last_received = self.last_received.max(seq);
        }
        self.unsettled.insert(seq);
    }

    /// Records a duplicate. If the message is settled, its acknowledgement was lost and is due
    /// again.
    pub(super) fn receive_duplicate(&mut self, seq: u64) {
        if is_direct(seq) {
            self.single_seqs.insert(seq);
        } else {
            self.last_received = self.last_received.max(seq);
        }
        self.is_due |= !self.unsettled.contains(seq);
    }

    /// Records that the application has the message.
    pub(super) fn settle(&mut self, seq: u64) {
        if self.unsettled.remove(seq) {
            self.is_due = true;
            if seq > self.settled_up_to() {
                self.single_seqs.insert(seq);
            }
        }
    }

    /// Records that the application cannot show the message. Only the connection that has delivered
    /// the message can be told so. A later one delivers it again.
    pub(super) fn settle_unreadable(&mut self, seq: u64) {
        if self.unsettled.remove(seq) && seq <= self.last_received {
            self.unreadable_seqs.push(seq);
            self.is_due = true;
        }
    }

    /// Returns the next acknowledgement, if one is due.
    pub(super) fn next_to_send(&mut self) -> Option<Ack> {
        if !self.is_due {
            return None;
        }
        if !self.unreadable_seqs.is_empty() {
            // They come first, so that no `up_to_seq` covers them before.
            let count = self.unreadable_seqs.len().min(ACK_SEQS_MAX);
            let unreadable_seqs = self.unreadable_seqs.drain(..count).collect();
            return Some(Ack { unreadable_seqs, ..Ack::default() });
        }
        self.last_sent = self.last_sent.max(self.settled_up_to());
        let up_to_seq = self.last_sent;
        self.single_seqs.retain(|seq| seq > up_to_seq);
        let seqs = self.single_seqs.take_first(ACK_SEQS_MAX);
        self.is_due = !self.single_seqs.is_empty();
        Some(Ack { up_to_seq, seqs, ..<_>::default() })
    }

    /// Returns the highest seq up to which all messages are received on this connection and
    /// settled.
    fn settled_up_to(&self) -> u64 {
        let before_unsettled = self.unsettled.first().map(|first| first.saturating_sub(1));
        before_unsettled.map_or(self.last_received, |seq| self.last_received.min(seq))
    }
}

/// What makes two receipts equal: message id, user, device and state.
type ReceiptKey = (Bytes, Bytes, u32, i32);

/// The direct receipts that the application does not have yet.
///
/// If a direct receipt is not acknowledged in time, it arrives again with another seq. This repeat
/// must not be acknowledged before the application has the first receipt, because the servers
/// forget the receipt after either acknowledgement.
#[derive(Debug, Default)]
pub(super) struct UnsettledDirectReceipts {
    /// By seq: each receipt, and the seqs of its repeats.
    receipts: HashMap<u64, (ReceiptKey, Vec<u64>)>,
}

impl UnsettledDirectReceipts {
    pub(super) fn insert(&mut self, receipt: &Receipt) {
        self.receipts.insert(receipt.seq, (key_of(receipt), Vec::new()));
    }

    /// If `repeat` equals an unsettled direct receipt, remembers its seq and returns true.
    pub(super) fn add_repeat(&mut self, repeat: &Receipt) -> bool {
        let key = key_of(repeat);
        let Some((_, repeats)) = self.receipts.values_mut().find(|(it, _)| *it == key) else {
            return false;
        };
        if !repeats.contains(&repeat.seq) {
            repeats.push(repeat.seq);
        }
        true
    }

    /// Removes the receipt with this seq, if there is one. Returns the seqs of its repeats.
    pub(super) fn settle(&mut self, seq: u64) -> Vec<u64> {
        self.receipts.remove(&seq).map(|(_, repeats)| repeats).unwrap_or_default()
    }
}

fn key_of(receipt: &Receipt) -> ReceiptKey {
    (receipt.message_id.clone(), receipt.by_user.clone(), receipt.by_device, receipt.state)
}

/// A sorted vector is fast enough, because the delivery window bounds the number of seqs. A B-tree
/// would make the web package larger.
#[derive(Debug, Default)]
pub(super) struct SeqSet {
    /// Ascending.
    seqs: Vec<u64>,
}

impl SeqSet {
    pub(super) fn is_empty(&self) -> bool {
        self.seqs.is_empty()
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        self.seqs.binary_search(&seq).is_ok()
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.seqs.first().copied()
    }

    pub(super) fn insert(&mut self, seq: u64) {
        if let Err(position) = self.seqs.binary_search(&seq) {
            self.seqs.insert(position, seq);
        }
    }

    /// Returns whether the set had the seq.
    pub(super) fn remove(&mut self, seq: u64) -> bool {
        let Ok(position) = self.seqs.binary_search(&seq) else { return false };
        self.seqs.remove(position);
        true
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.seqs.retain(|seq| is_kept(*seq));
    }

    /// Removes and returns the lowest seqs.
    pub(super) fn take_first(&mut self, count_max: usize) -> Vec<u64> {
        let rest = self.seqs.split_off(count_max.min(self.seqs.len()));
        std::mem::replace(&mut self.seqs, rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_settled_in_order_need_one_frame() {
        let mut acks = AckTracker::default();
        for seq in [10, 20, 30] {
            acks.receive(seq);
            acks.settle(seq);
        }
        assert_eq!(acks.next_to_send(), Some(Ack { up_to_seq: 30, ..<_>::default() }));
        assert_eq!(acks.next_to_send(), None);
    }

    #[test]
    fn an_unreadable_message_is_named_before_a_prefix_covers_it() {
        let mut acks = AckTracker::default();
        acks.receive(5);
        acks.restart();
        acks.settle_unreadable(5);
        assert_eq!(acks.next_to_send(), None, "the new connection delivers it again");
        [5, 10].into_iter().for_each(|seq| acks.receive(seq));
        acks.settle(10);
        acks.settle_unreadable(5);
        assert_eq!(acks.next_to_send().unwrap().unreadable_seqs, [5]);
        assert_eq!(acks.next_to_send().unwrap().up_to_seq, 10);
    }

    #[test]
    fn unsettled_messages_are_never_acknowledged() {
        let mut acks = AckTracker::default();
        for seq in [10, 20, 30] {
            acks.receive(seq);
        }
        assert_eq!(acks.next_to_send(), None);
        acks.settle(30);
        assert_eq!(
            acks.next_to_send(),
            Some(Ack { up_to_seq: 9, seqs: vec![30], ..<_>::default() })
        );
        acks.settle(10);
        assert_eq!(acks.next_to_send(), Some(Ack { up_to_seq: 19, ..<_>::default() }));
        acks.settle(20);
        assert_eq!(acks.next_to_send(), Some(Ack { up_to_seq: 30, ..<_>::default() }));
    }

    #[test]
    fn a_duplicate_of_a_settled_message_is_acknowledged_again() {
        let mut acks = AckTracker::default();
        acks.receive(10);
        acks.settle(10);
        assert!(acks.next_to_send().is_some());
        acks.receive_duplicate(10);
        assert_eq!(acks.next_to_send(), Some(Ack { up_to_seq: 10, ..<_>::default() }));
        acks.restart();
        acks.receive_duplicate(10);
        assert_eq!(acks.next_to_send(), Some(Ack { up_to_seq: 10, ..<_>::default() }));
    }

    #[test]
    fn messages_of_an_earlier_connection_are_acknowledged_one_by_one() {
        let mut acks = AckTracker::default();
        acks.receive(10);
        acks.restart();
        acks.settle(10);
        assert_eq!(
            acks.next_to_send(),
            Some(Ack { up_to_seq: 0, seqs: vec![10], ..<_>::default() })
        );
    }
}
