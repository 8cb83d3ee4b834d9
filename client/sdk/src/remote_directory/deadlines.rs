//! The deadlines of messages: their refusals, and the notices of missed ones.

use switchboard_api::{DEADLINE_NAMESPACE, reasons, v1};
use switchboard_engine::{
    DirectoryError, ExpiryReceipt,
    directory::MissedDeadline,
    internal::{DeadlineData, TakeRequest, directory_backend::missed_deadline},
};
use switchboard_wire::{decode_device, encode_ack, encode_take};

use super::connector::StoreConnector;

/// Fails if the store has refused a message because of its deadline.
pub(super) fn check_result(result: &v1::enqueue_response::Result) -> Result<(), DirectoryError> {
    match result.explain_deadline_refusal() {
        None => Ok(()),
        Some((reasons::TOO_MANY_DEADLINES, _)) => Err(DirectoryError::TooManyDeadlines),
        Some((reason, message)) => {
            Err(DirectoryError::Rejected { reason: reason.to_owned(), message: message.to_owned() })
        }
    }
}

pub(super) async fn take_notices(
    store: &StoreConnector,
    request: TakeRequest,
) -> Result<Vec<MissedDeadline>, DirectoryError> {
    let taken = store.finish_call(store.client.take_expired(encode_take(&request))).await?;
    Ok(taken.into_iter().filter_map(read_notice).collect())
}

/// Returns `None` for a value that a program of an earlier release has put into the namespace.
fn read_notice(notice: v1::ExpiredValue) -> Option<MissedDeadline> {
    let v1::MissedDeadline { message_id, from, note } = notice.deadline?;
    let message_id = message_id[..].try_into().ok()?;
    let data = DeadlineData { message_id, from: decode_device(from), note };
    Some(missed_deadline(notice.user, data, notice.expired_at_ms, notice.receipt.parse().ok()?))
}

pub(super) async fn ack_notices(
    store: &StoreConnector,
    receipts: Vec<ExpiryReceipt>,
) -> Result<(), DirectoryError> {
    let request = encode_ack(DEADLINE_NAMESPACE.into(), receipts);
    store.finish_call(store.client.ack_expired(request)).await
}
