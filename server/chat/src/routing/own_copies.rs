//! Copies of messages for the sender's other devices.
//!
//! A copy is stored only after its message, so no device shows a refused message as sent. The
//! message is reported as *sent* only after the copy is durable or was refused permanently, for
//! example because the mailboxes of the sender's devices are full. A refused copy does not make the
//! message fail.

use bytes::Bytes;
use switchboard_api::{
    own_copy,
    v1::{DeviceRef, enqueue_request, enqueue_response},
};

use super::{ItemOutcome, is_retryable, ordered_sends::QueuedSend};

/// For each stored message with `to_own_devices` set, makes a copy for the sender's other devices.
/// Returns the positions of these messages in the call, and the copies.
pub(super) fn make_own_copies(
    call: &[QueuedSend],
    outcomes: &[ItemOutcome],
) -> (Vec<usize>, Vec<enqueue_request::Item>) {
    let to_copy = call
        .iter()
        .zip(outcomes)
        .enumerate()
        .filter(|(_, (send, outcome))| send.to_own_devices && outcome.is_durable());
    to_copy.filter_map(|(position, (send, _))| Some((position, make_copy(&send.item)?))).unzip()
}

/// Makes the copy of `item`. Returns `None` if no id for the copy can be derived from the message
/// id. Validation has already refused such messages.
fn make_copy(item: &enqueue_request::Item) -> Option<enqueue_request::Item> {
    let user = item.from.as_ref()?.user.clone();
    let message_id = Bytes::copy_from_slice(&own_copy::id(&item.message_id)?);
    let to = Some(DeviceRef { user, device: 0 });
    // `device_list_version` is about the devices of the recipient, not of the sender.
    Some(enqueue_request::Item { to, message_id, device_list_version: None, ..item.clone() })
}

/// Merges the results of the copies into `outcomes`. If a copy failed with a retryable status, its
/// message gets that status too, so that the gateway resends the message.
pub(super) fn merge_copy_results(
    outcomes: &mut [ItemOutcome],
    positions: &[usize],
    results: &[enqueue_response::Result],
) {
    for (position, result) in positions.iter().zip(results) {
        if is_retryable(result.status())
            && let Some(outcome) = outcomes.get_mut(*position)
        {
            *outcome = ItemOutcome::from_result(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::{ItemStatus, route_request::Send};

    use super::{super::ordered_sends::OrderedSends, *};

    fn call_with_one_send(to_own_devices: bool) -> Vec<QueuedSend> {
        let device =
            |user: &'static [u8]| Some(DeviceRef { user: Bytes::from_static(user), device: 1 });
        let send = Send {
            id: 1,
            from: device(b"alice"),
            to: device(b"bob"),
            message_id: Bytes::from_static(&[0x70; 16]),
            body: Bytes::from_static(b"hello"),
            to_own_devices,
            ..Send::default()
        };
        OrderedSends::default().accept(vec![send], 0).calls.remove(0)
    }

    fn outcome(status: ItemStatus) -> ItemOutcome {
        ItemOutcome { status, at_ms: 7, ..ItemOutcome::MISSING }
    }

    #[test]
    fn stored_messages_are_copied_to_all_own_devices_on_request() {
        let (positions, items) =
            make_own_copies(&call_with_one_send(true), &[outcome(ItemStatus::Ok)]);
        assert_eq!(positions, [0]);
        let to = items[0].to.clone().unwrap();
        assert_eq!((to.user.as_ref(), to.device), (&b"alice"[..], 0));
        assert_eq!(items[0].body, "hello");
        assert_eq!(own_copy::original(&items[0].message_id), Some([0x70; 16]));
        assert_eq!(
            make_own_copies(&call_with_one_send(true), &[outcome(ItemStatus::Duplicate)]).0,
            [0]
        );
        assert!(
            make_own_copies(&call_with_one_send(true), &[outcome(ItemStatus::MailboxFull)])
                .0
                .is_empty()
        );
        assert!(
            make_own_copies(&call_with_one_send(false), &[outcome(ItemStatus::Ok)]).0.is_empty()
        );
    }

    #[test]
    fn a_message_is_retried_if_its_copy_failed_but_not_if_the_copy_was_refused() {
        let result = |status: ItemStatus| enqueue_response::Result {
            status: status.into(),
            ..Default::default()
        };
        let cases = [
            (ItemStatus::Ok, ItemStatus::Ok),
            (ItemStatus::MailboxFull, ItemStatus::Ok),
            (ItemStatus::Unavailable, ItemStatus::Unavailable),
            (ItemStatus::Overloaded, ItemStatus::Overloaded),
        ];
        for (copy_status, expected) in cases {
            let mut outcomes = [outcome(ItemStatus::Ok)];
            merge_copy_results(&mut outcomes, &[0], &[result(copy_status)]);
            assert_eq!(outcomes[0].status, expected);
        }
    }
}
