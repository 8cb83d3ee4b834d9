//! Checks the messages of one device after a run, with the checker of deliveries.

use anyhow::{Result, ensure};

use crate::checker::{ExpectedMessage, MessageChecker, MessageFault, body_hash};

/// A message to the device.
#[derive(Clone, Debug)]
pub struct InboxMessage {
    /// The message id, or any number that no other message has.
    pub id: u128,
    /// The index of the sender.
    pub from: usize,
    /// The body.
    pub body: Vec<u8>,
}

/// Fails unless `inbox` has exactly the `accepted` messages: once, unchanged, and in the order of
/// each sender.
pub fn check_inbox(accepted: &[InboxMessage], inbox: &[InboxMessage]) -> Result<()> {
    let mut checker = MessageChecker::default();
    let to = usize::MAX;
    for InboxMessage { id, from, body } in accepted {
        let body_hash = body_hash(body);
        let expected = ExpectedMessage { from: *from, to, body_hash, is_marked_as_read: false };
        let message = checker.submit(expected, id.to_be_bytes(), 0);
        checker.on_accepted(message, 0);
    }
    for InboxMessage { id, from, body } in inbox {
        checker.on_delivered(to, &id.to_be_bytes(), Some(*from), body, 0);
    }
    let unknown = checker.counts().unknown;
    ensure!(unknown == 0, "{unknown} messages in the inbox were never accepted");
    let mut faults = checker.finish();
    // An inbox shows nothing of the receipts.
    faults.retain(|(fault, _)| *fault != MessageFault::DeliveredReceiptMissing);
    ensure!(faults.is_empty(), "the inbox has faults: {faults:#?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_accepted_messages_in_their_order_pass() {
        let messages = |ids: &[u128]| -> Vec<_> {
            ids.iter().map(|id| InboxMessage { id: *id, from: 0, body: Vec::new() }).collect()
        };
        check_inbox(&messages(&[1, 2]), &messages(&[1, 2])).unwrap();
        for wrong in [&[1][..], &[2, 1], &[1, 2, 2], &[1, 2, 3]] {
            assert!(check_inbox(&messages(&[1, 2]), &messages(wrong)).is_err(), "{wrong:?}");
        }
    }
}
