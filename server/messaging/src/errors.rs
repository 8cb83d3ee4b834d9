//! The gRPC statuses of the messenger's calls.

use switchboard_api::{reasons, v1::ItemStatus};
pub(crate) use switchboard_node::errors::*;
use switchboard_raft::Group;
use tonic::{Code, Status};

/// `min_position` is higher than any position that the shard has assigned.
pub(crate) fn unknown_position(position: u64) -> Status {
    let message = format!("min_position {position} is higher than every position in this shard");
    status(Code::InvalidArgument, reasons::POSITION_UNKNOWN, message, None)
}

/// A message cannot be read from the disk. The caller may repeat if another replica takes over.
pub(crate) fn unreadable_message(replica: &Group, error: &dyn std::error::Error) -> Status {
    tracing::error!(%error, "cannot read a message from the disk");
    if replica.may_get_stand_in() {
        return not_yet("this replica is damaged, and another one may take over");
    }
    status(Code::DataLoss, reasons::UNREADABLE, format!("cannot read a message: {error}"), None)
}

pub(crate) fn purge_overtaken(waited: std::time::Duration) -> Status {
    let message = format!(
        "nothing was purged, because messages have arrived in the {} ms for which the call has \
         waited for a leader: purge again to remove them too",
        waited.as_millis()
    );
    status(Code::FailedPrecondition, reasons::OVERTAKEN, message, None)
}

pub(crate) fn list_refused(error: &switchboard_api::signed_list::ListChangeError) -> Status {
    status(Code::InvalidArgument, reasons::LIST_REFUSED, error.to_string(), None)
}

/// The status has no `reason`, because each reason of UNAVAILABLE means that the call had no effect.
pub(crate) fn removal_awaits_keys() -> Status {
    Status::unavailable(
        "the device is locked out, but stays until another device has published its keys: repeat \
         the request",
    )
}

pub(crate) fn no_room_for_revocation() -> Status {
    let message = "the login of the device was not revoked, because its shard has too many \
                   revocations: ask the operator to revoke it. It gets no more encrypted messages";
    status(Code::FailedPrecondition, reasons::TOO_MANY_REVOCATIONS, message.to_owned(), None)
}

pub(crate) fn forged_report(index: usize) -> Status {
    let message = format!("wrong proof for `messages[{index}]`: report it exactly as it arrived");
    status(Code::InvalidArgument, reasons::WRONG_PROOF, message, None)
}

/// Turns a retryable status of a request with one item into an error for the whole call.
pub(crate) fn fail_if_retryable(status: ItemStatus) -> Result<ItemStatus, Status> {
    match status {
        ItemStatus::Unavailable | ItemStatus::Overloaded => {
            Err(Status::unavailable("the store cannot answer the request now: repeat it"))
        }
        status => Ok(status),
    }
}
