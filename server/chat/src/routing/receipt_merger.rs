//! Merges the receipts of one Route stream before they are stored. Does no I/O.
//!
//! A receipt is a small message to the device that sent the original message. Its id is derived
//! from its contents, so the store drops a repeated receipt as a duplicate. Receipts of one device
//! for one message are merged while they wait: only the highest state is stored, and its result
//! answers all of them.
//!
//! Invariants:
//! - Each request is answered exactly once, after all its receipts have a result.
//! - Receipts need no order, because the receiving device keeps the highest state.

use std::hash::Hasher as _;

use bytes::Bytes;
use foldhash::HashMap;
use prost::Message as _;
use siphasher::sip128::{Hasher128 as _, SipHasher24};
use switchboard_api::{
    device::v1::{Receipt, receipt::State},
    v1::{
        DeviceRef, ItemStatus, enqueue_request, message::Kind, route_request,
        route_response::Result as SendAnswer,
    },
};

use super::{ItemOutcome, is_retryable};
use crate::limits::RECEIPTS_BATCH_MAX;

/// Receipts with the same key are merged.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ReceiptKey {
    by_user: Bytes,
    by_device: u32,
    to_user: Bytes,
    to_device: u32,
    message_id: Bytes,
}

/// A receipt that is not sent to the store yet.
#[derive(Debug)]
struct PendingReceipt {
    key: ReceiptKey,
    state: State,
    at_ms: u64,
    /// The requests that contain this receipt. A request that contains it twice is listed twice.
    requests: Vec<RequestNumber>,
}

/// The number of a request on its stream. Unlike the gateway's ids, it is always unique.
type RequestNumber = u64;

/// A request with receipts that have no result yet.
#[derive(Debug)]
struct ReceiptRequest {
    /// The id that the gateway gave to the request.
    id: u64,
    /// The number of receipts without a result.
    missing: usize,
    /// The worst status of the results so far.
    status: ItemStatus,
    at_ms: u64,
}

/// A receipt in a call to the store.
#[derive(Debug)]
pub(super) struct MergedReceipt {
    pub(super) item: enqueue_request::Item,
    /// The requests that get the result.
    requests: Vec<RequestNumber>,
}

impl MergedReceipt {
    pub(super) fn recipient(&self) -> &[u8] {
        self.item.to.as_ref().map_or(&[], |to| &to.user)
    }
}

/// The unanswered receipts of one stream.
#[derive(Debug, Default)]
pub(super) struct ReceiptMerger {
    pending: Vec<PendingReceipt>,
    /// The index in `pending` of the receipt with each key.
    positions: HashMap<ReceiptKey, usize>,
    requests: HashMap<RequestNumber, ReceiptRequest>,
    next_request: RequestNumber,
    items: usize,
}

impl ReceiptMerger {
    /// Returns the number of receipts without a result, including those in flight to the store.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Whether receipts wait to be sent to the store.
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether the waiting receipts should be sent without further delay.
    pub(super) fn is_batch_full(&self) -> bool {
        self.pending.len() >= RECEIPTS_BATCH_MAX
    }

    /// Adds the receipts of a valid request.
    pub(super) fn accept(&mut self, receipts: &route_request::Receipts) {
        let Some(by) = &receipts.by else { return };
        let Some(to) = &receipts.to else { return };
        let number = self.next_request;
        self.next_request += 1;
        let missing = receipts.message_ids.len();
        self.items += missing;
        let request = ReceiptRequest { id: receipts.id, missing, status: ItemStatus::Ok, at_ms: 0 };
        self.requests.insert(number, request);
        for message_id in &receipts.message_ids {
            let key = ReceiptKey {
                by_user: by.user.clone(),
                by_device: by.device,
                to_user: to.user.clone(),
                to_device: to.device,
                message_id: message_id.clone(),
            };
            self.merge(key, receipts.state(), receipts.at_ms, number);
        }
    }

    fn merge(&mut self, key: ReceiptKey, state: State, at_ms: u64, request: RequestNumber) {
        let pending = self.positions.get(&key).and_then(|index| self.pending.get_mut(*index));
        match pending {
            Some(pending) => {
                if state > pending.state {
                    pending.state = state;
                    pending.at_ms = at_ms;
                }
                pending.requests.push(request);
            }
            None => {
                self.positions.insert(key.clone(), self.pending.len());
                self.pending.push(PendingReceipt { key, state, at_ms, requests: vec![request] });
            }
        }
    }

    /// Takes all waiting receipts, as calls to the store. A call may be split.
    pub(super) fn take_calls(&mut self) -> Vec<Vec<MergedReceipt>> {
        self.positions.clear();
        let mut calls: Vec<Vec<MergedReceipt>> = Vec::new();
        for pending in std::mem::take(&mut self.pending) {
            if calls.last().is_none_or(|call| call.len() >= RECEIPTS_BATCH_MAX) {
                calls.push(Vec::new());
            }
            if let Some(call) = calls.last_mut() {
                call.push(MergedReceipt {
                    item: receipt_item(&pending),
                    requests: pending.requests,
                });
            }
        }
        calls
    }

    /// Handles the outcomes of a call, one for each receipt. Returns an answer for each request
    /// whose receipts now all have a result.
    pub(super) fn complete(
        &mut self,
        call: Vec<MergedReceipt>,
        outcomes: &[ItemOutcome],
    ) -> Vec<SendAnswer> {
        let mut answers = Vec::new();
        for (index, receipt) in call.into_iter().enumerate() {
            let outcome = outcomes.get(index).copied().unwrap_or(ItemOutcome::MISSING);
            for number in receipt.requests {
                self.items -= 1;
                let Some(request) = self.requests.get_mut(&number) else { continue };
                request.missing -= 1;
                request.at_ms = request.at_ms.max(outcome.at_ms);
                request.status = worse_status(request.status, outcome.status);
                if request.missing == 0 {
                    answers.extend(self.requests.remove(&number).map(|request| SendAnswer {
                        id: request.id,
                        status: request.status.into(),
                        at_ms: request.at_ms,
                        ..Default::default()
                    }));
                }
            }
        }
        answers
    }
}

/// Returns the status of a request whose receipts have the statuses `a` and `b`. A retryable status
/// has priority over other failures, and a failure has priority over success.
fn worse_status(a: ItemStatus, b: ItemStatus) -> ItemStatus {
    let severity = |status| match status {
        ItemStatus::Ok | ItemStatus::Duplicate => 0,
        status if is_retryable(status) => 2,
        _ => 1,
    };
    match (severity(a), severity(b)) {
        (0, 0) => ItemStatus::Ok,
        (of_a, of_b) if of_b > of_a => b,
        _ => a,
    }
}

fn receipt_item(receipt: &PendingReceipt) -> enqueue_request::Item {
    let PendingReceipt { key, state, at_ms, .. } = receipt;
    let body = Receipt {
        message_id: key.message_id.clone(),
        state: (*state).into(),
        by_user: key.by_user.clone(),
        by_device: key.by_device,
        at_ms: *at_ms,
        seq: 0,
    };
    enqueue_request::Item {
        to: Some(DeviceRef { user: key.to_user.clone(), device: key.to_device }),
        message_id: receipt_id(&key.message_id, &key.by_user, key.by_device, *state),
        from: Some(DeviceRef { user: key.by_user.clone(), device: key.by_device }),
        ttl_ms: 0,
        kind: Kind::Receipt.into(),
        body: body.encode_to_vec().into(),
        device_list_version: None,
        is_from_user: true,
        ..enqueue_request::Item::default()
    }
}

/// Computes the message id of a receipt: SipHash-2-4-128 with an all-zero key over the message id,
/// the length of the user id (one byte), the user id, the device (four bytes, little-endian) and
/// the state (one byte).
///
/// The key need not be secret. The store detects duplicates per sender, so a device that forges ids
/// can only suppress its own receipts.
fn receipt_id(message_id: &[u8], by_user: &[u8], by_device: u32, state: State) -> Bytes {
    let mut hasher = SipHasher24::new();
    hasher.write(message_id);
    hasher.write(&[by_user.len() as u8]);
    hasher.write(by_user);
    hasher.write(&by_device.to_le_bytes());
    hasher.write(&[state as u8]);
    Bytes::copy_from_slice(&hasher.finish128().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: ItemOutcome =
        ItemOutcome { status: ItemStatus::Ok, at_ms: 9, ..ItemOutcome::MISSING };
    const DUPLICATE: ItemOutcome =
        ItemOutcome { status: ItemStatus::Duplicate, at_ms: 4, ..ItemOutcome::MISSING };
    const UNAVAILABLE: ItemOutcome =
        ItemOutcome { status: ItemStatus::Unavailable, at_ms: 0, ..ItemOutcome::MISSING };
    const MAILBOX_FULL: ItemOutcome =
        ItemOutcome { status: ItemStatus::MailboxFull, at_ms: 0, ..ItemOutcome::MISSING };

    fn request(id: u64, state: State, messages: &[u8]) -> route_request::Receipts {
        let device =
            |user: &'static [u8]| Some(DeviceRef { user: Bytes::from_static(user), device: 1 });
        route_request::Receipts {
            id,
            by: device(b"bob"),
            to: device(b"alice"),
            state: state.into(),
            message_ids: messages.iter().map(|m| Bytes::from(vec![*m; 16])).collect(),
            at_ms: 100 + id,
        }
    }

    fn receipt(item: &enqueue_request::Item) -> Receipt {
        assert_eq!(item.kind(), Kind::Receipt);
        assert_eq!(item.from.as_ref().unwrap().user, "bob");
        assert_eq!(item.to.as_ref().unwrap().user, "alice");
        assert_eq!(item.message_id.len(), 16);
        Receipt::decode(item.body.clone()).unwrap()
    }

    fn single(calls: Vec<Vec<MergedReceipt>>) -> Vec<MergedReceipt> {
        assert_eq!(calls.len(), 1);
        calls.into_iter().next().unwrap()
    }

    #[test]
    fn the_highest_state_is_stored_and_its_result_answers_all_requests() {
        let mut receipts = ReceiptMerger::default();
        receipts.accept(&request(1, State::Delivered, &[7, 8]));
        receipts.accept(&request(2, State::Read, &[7]));
        receipts.accept(&request(3, State::Delivered, &[7]));
        let call = single(receipts.take_calls());
        assert!(!receipts.has_pending());
        let bodies: Vec<_> = call.iter().map(|merged| receipt(&merged.item)).collect();
        assert_eq!(bodies.len(), 2);
        assert_eq!((bodies[0].state(), bodies[0].at_ms, bodies[0].seq), (State::Read, 102, 0));
        assert_eq!((bodies[1].state(), bodies[1].at_ms), (State::Delivered, 101));
        let mut answers = receipts.complete(call, &[OK, DUPLICATE]);
        answers.sort_by_key(|answer| answer.id);
        assert_eq!(answers.iter().map(|a| a.id).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(answers.iter().all(|a| a.status() == ItemStatus::Ok && a.at_ms == 9));
        assert_eq!((receipts.items(), receipts.requests.len()), (0, 0));
    }

    #[test]
    fn a_receipt_at_the_store_is_not_merged_with_later_ones() {
        let mut receipts = ReceiptMerger::default();
        receipts.accept(&request(1, State::Delivered, &[7]));
        let first = single(receipts.take_calls());
        receipts.accept(&request(2, State::Read, &[7]));
        let second = single(receipts.take_calls());
        assert_ne!(first[0].item.message_id, second[0].item.message_id);
        assert_eq!(receipts.complete(second, &[OK])[0].id, 2);
        assert_eq!(receipts.complete(first, &[OK])[0].id, 1);
    }

    #[test]
    fn a_request_is_answered_after_its_last_receipt_with_the_worst_status() {
        let cases = [
            (OK, MAILBOX_FULL, ItemStatus::MailboxFull),
            (MAILBOX_FULL, UNAVAILABLE, ItemStatus::Unavailable),
            (UNAVAILABLE, MAILBOX_FULL, ItemStatus::Unavailable),
            (DUPLICATE, OK, ItemStatus::Ok),
        ];
        for (first, second, expected) in cases {
            let mut receipts = ReceiptMerger::default();
            receipts.accept(&request(1, State::Delivered, &[7]));
            let before = single(receipts.take_calls());
            receipts.complete(before, &[OK]);
            receipts.accept(&request(2, State::Delivered, &[1, 2]));
            let call = single(receipts.take_calls());
            let answers = receipts.complete(call, &[first, second]);
            assert_eq!(answers.len(), 1);
            assert_eq!(answers[0].status(), expected);
        }
    }

    #[test]
    fn repeated_messages_and_missing_results_are_handled() {
        let mut receipts = ReceiptMerger::default();
        receipts.accept(&request(1, State::Delivered, &[7, 7]));
        let call = single(receipts.take_calls());
        assert_eq!(call.len(), 1);
        let answers = receipts.complete(call, &[]);
        assert_eq!(answers[0].status(), ItemStatus::Unavailable);
        assert_eq!(receipts.items(), 0);
    }

    #[test]
    fn the_id_of_a_receipt_depends_only_on_its_contents() {
        let id = receipt_id(&[7; 16], b"bob", 1, State::Delivered);
        assert_eq!(id, receipt_id(&[7; 16], b"bob", 1, State::Delivered));
        for other in [
            receipt_id(&[8; 16], b"bob", 1, State::Delivered),
            receipt_id(&[7; 16], b"bobby", 1, State::Delivered),
            receipt_id(&[7; 16], b"bob", 2, State::Delivered),
            receipt_id(&[7; 16], b"bob", 1, State::Read),
        ] {
            assert_ne!(id, other);
        }
    }

    #[test]
    fn many_receipts_are_split_into_calls() {
        let mut receipts = ReceiptMerger::default();
        for id in 0..3 {
            let mut many = request(id, State::Read, &[]);
            many.message_ids = (0..1024_u64)
                .map(|n| Bytes::from([n.to_le_bytes(), id.to_le_bytes()].concat()))
                .collect();
            receipts.accept(&many);
        }
        assert!(receipts.is_batch_full());
        let calls = receipts.take_calls();
        assert_eq!(calls.len(), 6);
        let mut answered = 0;
        for call in calls {
            let outcomes = vec![OK; call.len()];
            answered += receipts.complete(call, &outcomes).len();
        }
        assert_eq!((answered, receipts.items()), (3, 0));
    }
}
