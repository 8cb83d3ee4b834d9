//! The errors of calls, grouped by what the caller may do next.

use std::time::Duration;

use switchboard_api::{reasons, v1::ItemStatus};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// Why a call failed as a whole. In a batch each item also has its own status.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The call was not executed, and the same call would be rejected again.
    #[error("rejected ({reason}): {message}")]
    Rejected {
        /// The reason in UPPER_SNAKE_CASE, as in `google.rpc.ErrorInfo`.
        reason: String,
        /// A description for humans.
        message: String,
    },
    /// The call was not executed, or is safe to repeat. The same call may succeed later.
    #[error("temporarily unavailable, try again in {retry_after:?}: {message}")]
    Retryable {
        /// The reason in UPPER_SNAKE_CASE, as in `google.rpc.ErrorInfo`. Empty if the server sent
        /// none.
        reason: String,
        /// Minimum delay before a retry.
        retry_after: Duration,
        /// A description for humans.
        message: String,
    },
    /// The call may have been executed.
    #[error("outcome unknown: {message}")]
    OutcomeUnknown {
        /// A description for humans.
        message: String,
    },
}

impl Error {
    pub(crate) fn rejected(reason: &str, message: impl Into<String>) -> Self {
        Self::Rejected { reason: reason.to_owned(), message: message.into() }
    }

    /// Whether the store has refused the call because its memory is full. That ends when data is read,
    /// deleted or has expired. The client does not repeat such a call by itself.
    #[must_use]
    pub fn is_memory_full(&self) -> bool {
        matches!(self, Self::Retryable { reason, .. } if reason == reasons::MEMORY_FULL)
    }

    /// Whether the same call would be rejected again.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected { .. })
    }
}

/// The status of the items of a call that has failed as a whole.
#[must_use]
pub fn item_status_after(error: &Error) -> ItemStatus {
    match error {
        Error::Retryable { reason, .. } if reason == reasons::OVERLOADED => ItemStatus::Overloaded,
        _ if error.is_memory_full() => ItemStatus::Overloaded,
        _ => ItemStatus::Unavailable,
    }
}

impl From<switchboard_api::validate::ValidationError> for Error {
    fn from(fault: switchboard_api::validate::ValidationError) -> Self {
        Self::rejected(fault.reason(), fault.to_string())
    }
}

/// The `reason` that this library gives to calls that reached no node.
pub(crate) const NO_CONNECTION: &str = "NO_CONNECTION";

/// True if the node tells its clients to use another node.
pub(crate) fn is_dismissal(status: &Status) -> bool {
    matches!(reason(status).as_str(), reasons::OUT_OF_SERVICE | reasons::TOO_MANY_CONNECTIONS)
}

/// The wait before a retry, if the server does not specify it.
pub(crate) const RETRY_AFTER_DEFAULT: Duration = Duration::from_millis(50);

/// Converts a gRPC status. A status with `RetryInfo` means that the call was not executed.
/// UNAVAILABLE without `RetryInfo` may also mean that the connection broke while the call was
/// executed.
pub(crate) fn from_status(status: &Status) -> Error {
    let message = status.message().to_owned();
    if let Some(retry_after) = status.get_details_retry_info().and_then(|info| info.retry_delay) {
        return Error::Retryable { reason: reason(status), retry_after, message };
    }
    match status.code() {
        Code::ResourceExhausted => retryable(&reason(status), message),
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Aborted
        | Code::Unknown
        | Code::Internal
        | Code::Ok => Error::OutcomeUnknown { message },
        Code::Unimplemented if reason(status).is_empty() => {
            let advice = "if the node has an older release, upgrade all nodes, and then run \
                          `switchboard cluster upgrade`";
            Error::rejected(code_name(status.code()), format!("{message}: {advice}"))
        }
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::DataLoss
        | Code::Unauthenticated => {
            let reason = match reason(status) {
                none if none.is_empty() => code_name(status.code()).to_owned(),
                reason => reason,
            };
            Error::Rejected { reason, message }
        }
    }
}

/// An error for a call that was not executed, for a temporary reason.
pub(crate) fn retryable(reason: &str, message: String) -> Error {
    Error::Retryable { reason: reason.to_owned(), retry_after: RETRY_AFTER_DEFAULT, message }
}

pub(crate) fn no_answer() -> Error {
    Error::OutcomeUnknown { message: "no leader has answered in time".to_owned() }
}

pub(crate) fn queue_full() -> Error {
    retryable(reasons::OVERLOADED, "too many calls of this client wait for the node".to_owned())
}

/// Turns the status of an item that has to be repeated into an error.
pub(crate) fn check_answered(status: ItemStatus) -> Result<ItemStatus, Error> {
    match status {
        ItemStatus::Overloaded => {
            Err(retryable(reasons::OVERLOADED, "it is overloaded, or its disks are full".into()))
        }
        ItemStatus::Unavailable => Err(no_answer()),
        _ => Ok(status),
    }
}

/// Like [`check_answered`], for a result that can name the memory as the cause.
pub(crate) fn check_stored(status: ItemStatus, is_memory_full: bool) -> Result<ItemStatus, Error> {
    if is_memory_full && status == ItemStatus::Overloaded {
        return Err(retryable(reasons::MEMORY_FULL, reasons::MEMORY_FULL_MESSAGE.to_owned()));
    }
    check_answered(status)
}

pub(crate) const NO_ANSWER: &str = "no leader of the value's shard has answered";

pub(crate) fn no_leader_of_value() -> Error {
    retryable(reasons::UNAVAILABLE, NO_ANSWER.to_owned())
}

pub(crate) fn runtime_ended() -> Error {
    Error::rejected("RUNTIME_ENDED", "the runtime of this client has ended: connect again")
}

pub(crate) fn several_clusters(explanation: &str) -> Error {
    Error::rejected(reasons::SEVERAL_CLUSTERS, explanation)
}

/// An error for a call to a node that accepts no connection.
pub(crate) fn no_connection(address: &str, status: &Status) -> Error {
    let message = format!("cannot connect to the node at {address}: {}", status.message());
    retryable(NO_CONNECTION, message)
}

/// The reason in the status details, or an empty string.
pub(crate) fn reason(status: &Status) -> String {
    status.get_details_error_info().map(|info| info.reason).unwrap_or_default()
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
        _ => "UNKNOWN",
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    #[test]
    fn retry_info_means_that_the_call_was_not_executed() {
        let wait = Duration::from_millis(120);
        let details = ErrorDetails::with_retry_info(Some(wait));
        let status = Status::with_error_details(Code::Unavailable, "no leader", details);
        let reason = String::new();
        let message = "no leader".to_owned();
        assert_eq!(from_status(&status), Error::Retryable { reason, retry_after: wait, message });
    }

    #[test]
    fn a_broken_connection_leaves_the_outcome_unknown() {
        let error = from_status(&Status::unavailable("broken pipe"));
        assert!(matches!(error, Error::OutcomeUnknown { .. }));
    }

    #[test]
    fn a_refusal_carries_its_reason() {
        let metadata = std::collections::HashMap::new();
        let details = ErrorDetails::with_error_info("USER_LENGTH", "switchboard", metadata);
        let status = Status::with_error_details(Code::InvalidArgument, "no user", details);
        assert_eq!(from_status(&status), Error::rejected("USER_LENGTH", "no user"));
        let plain = from_status(&Status::not_found("no such key"));
        assert_eq!(plain, Error::rejected("NOT_FOUND", "no such key"));
    }

    #[test]
    fn a_call_that_the_node_does_not_know_advises_an_upgrade() {
        let error = from_status(&Status::unimplemented("no such call"));
        let Error::Rejected { reason, message } = error else { panic!("{error:?}") };
        assert_eq!(reason, "UNIMPLEMENTED");
        assert!(message.starts_with("no such call: "), "{message}");
        assert!(message.ends_with("run `switchboard cluster upgrade`"), "{message}");
    }
}
