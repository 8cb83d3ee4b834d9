//! Maps errors to gRPC statuses and to the statuses of items. `switchboard-admin` has the errors
//! that only operators get.
//!
//! Every status carries a `google.rpc.ErrorInfo` (domain `switchboard`, reason in UPPER_SNAKE). It
//! carries a `google.rpc.RetryInfo` if the request had no effect and a retry may succeed. Items of
//! a batch have an [`ItemStatus`] instead.

use std::{collections::HashMap, time::Duration};

use switchboard_api::{
    reasons,
    v1::{ForwardedError, ItemStatus},
    validate::ValidationError,
};
use switchboard_engine::internal::{
    FormatFeature,
    limits::{ACKED_NOTICES_MAX, EXPIRY_RULES_MAX},
};
use switchboard_engine::{CommandStatus, ValueError};
use switchboard_raft::{BarrierError, Overloaded, ProposeError, limits::OVERLOADED_RETRY_MAX};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::limits::RETRY_AFTER;

const DOMAIN: &str = "switchboard";

/// Builds a status with a reason. `retry_after` promises that the request had no effect.
pub fn status(code: Code, reason: &str, message: String, retry_after: Option<Duration>) -> Status {
    let mut details = ErrorDetails::with_error_info(reason, DOMAIN, HashMap::new());
    if retry_after.is_some() {
        details.set_retry_info(retry_after);
    }
    Status::with_error_details(code, message, details)
}

/// Why this node or another one does not take a call, for callers that do not speak gRPC.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", .0.message())]
pub struct NodeRefusal(pub(crate) Status);

impl NodeRefusal {
    pub(crate) fn is_temporary(&self) -> bool {
        self.0.code() == Code::Unavailable
    }

    /// True if the node that was asked as a leader is silent, does not lead, or has no majority.
    pub(crate) fn is_from_lost_leader(&self) -> bool {
        let Some(info) = self.0.get_details_error_info() else { return false };
        let lost = [
            reasons::NODE_UNREACHABLE,
            reasons::OUTCOME_UNKNOWN,
            reasons::NOT_LEADER,
            reasons::NO_QUORUM,
        ];
        lost.contains(&info.reason.as_str()) && !is_unknown_peer_call(&self.0)
    }
}

// Requests

/// The request as a whole violates an API limit.
pub fn invalid_request(fault: &ValidationError) -> Status {
    status(Code::InvalidArgument, fault.reason(), fault.to_string(), None)
}

/// Replaces tonic's error for a request that is too large by the error that the API promises.
pub fn unreadable_request(error: Status) -> Status {
    // tonic's decoder refuses messages above its size limit with this code. No handler uses it.
    if error.code() == Code::OutOfRange { request_too_large() } else { error }
}

pub(crate) fn request_too_large() -> Status {
    let message = format!(
        "the request is too large: the limit is {} bytes",
        switchboard_api::limits::REQUEST_BYTES_MAX
    );
    status(Code::InvalidArgument, reasons::REQUEST_TOO_LARGE, message, None)
}

/// Another cell has forwarded a request that is not about a user or a shard.
pub fn stays_in_cell() -> Status {
    Status::unimplemented("this request does not cross cells")
}

pub(crate) fn too_many_streams(kind: &str, max: usize) -> Status {
    too_many_watches(format!("too many {kind}: the limit is {max}, so close some"))
}

pub(crate) fn watch_memory_full(bytes_max: u64) -> Status {
    too_many_watches(format!(
        "too many watches at this node: the limit is {bytes_max} bytes of its memory, so close \
         some or ask another node"
    ))
}

fn too_many_watches(message: String) -> Status {
    status(Code::ResourceExhausted, reasons::TOO_MANY_WATCHES, message, Some(RETRY_AFTER))
}

// The state of this node

/// The node is stopping.
pub fn shutting_down() -> Status {
    let message = "the store is shutting down: try again".to_owned();
    status(Code::Unavailable, reasons::STOPPING, message, Some(RETRY_AFTER))
}

/// The node does not belong to a cluster.
pub fn not_initialized() -> Status {
    let message = "this node does not belong to a cluster yet: create one with `switchboard \
                   cluster init`, or start the node with --single";
    status(Code::Unavailable, reasons::NOT_INITIALIZED, message.to_owned(), Some(RETRY_AFTER))
}

/// A precondition of the request is not met yet, but soon will be.
pub fn not_yet(condition: &str) -> Status {
    status(
        Code::Unavailable,
        reasons::NOT_YET,
        format!("{condition}: try again"),
        Some(RETRY_AFTER),
    )
}

/// A bug, such as a task that panicked.
pub fn internal(message: String) -> Status {
    tracing::error!(%message, "internal error");
    status(Code::Internal, reasons::INTERNAL, message, None)
}

// Proposals and reads

pub(crate) fn overloaded(error: Overloaded) -> Status {
    let retry_after = Some(error.retry_after);
    status(Code::ResourceExhausted, reasons::OVERLOADED, error.to_string(), retry_after)
}

/// The command would make the state grow beyond its memory limit.
pub fn memory_full() -> Status {
    let message = reasons::MEMORY_FULL_MESSAGE.to_owned();
    status(Code::ResourceExhausted, reasons::MEMORY_FULL, message, Some(OVERLOADED_RETRY_MAX))
}

/// True for an error of [`memory_full`], also from another node.
pub fn is_memory_full(error: &Status) -> bool {
    has_reason(error, reasons::MEMORY_FULL)
}

pub(crate) fn has_reason(error: &Status, reason: &str) -> bool {
    error.get_details_error_info().is_some_and(|info| info.reason == reason)
}

pub(crate) fn from_propose_error(error: &ProposeError) -> Status {
    let message = error.to_string();
    match error {
        ProposeError::NotLeader { .. } => {
            status(Code::Unavailable, reasons::NOT_LEADER, message, Some(RETRY_AFTER))
        }
        // No retry info, because the command may still be applied.
        ProposeError::OutcomeUnknown => {
            status(Code::Unavailable, reasons::OUTCOME_UNKNOWN, message, None)
        }
        ProposeError::Stopped => shutting_down(),
        ProposeError::Refused { status: CommandStatus::TooLarge, .. } => {
            status(Code::InvalidArgument, reasons::TOO_LARGE, message, None)
        }
        ProposeError::Refused { .. } => {
            status(Code::InvalidArgument, reasons::INVALID, message, None)
        }
    }
}

/// The read barrier failed, so the read cannot have the requested consistency.
pub fn from_barrier_error(error: &BarrierError) -> Status {
    let message = error.to_string();
    match error {
        BarrierError::NotLeader { .. } => {
            status(Code::Unavailable, reasons::NOT_LEADER, message, Some(RETRY_AFTER))
        }
        BarrierError::NoQuorum => {
            status(Code::Unavailable, reasons::NO_QUORUM, message, Some(RETRY_AFTER))
        }
        BarrierError::Stopped => shutting_down(),
    }
}

/// The cluster writes an old format, which lacks the commands that the call needs.
pub fn format_too_old(call: &str, feature: FormatFeature) -> Status {
    let needed = feature.first_format();
    let message = format!(
        "{call} needs storage format {needed}: run `switchboard cluster upgrade` once every node has \
         this release"
    );
    status(Code::FailedPrecondition, reasons::FORMAT_TOO_OLD, message, None)
}

/// Why a node serves no clients while its cluster [rises](crate::Replicas::is_rising).
pub(crate) const FORMAT_NOT_RAISED: &str = "the cluster does not have its storage format yet. If this \
    lasts, start a majority of its nodes with this release, or finish `switchboard cluster init`";

pub(crate) fn format_not_raised() -> Status {
    status(Code::Unavailable, reasons::NOT_YET, FORMAT_NOT_RAISED.to_owned(), Some(RETRY_AFTER))
}

/// Converts the engine's status for a single-command call into an error, if the command was
/// refused.
pub fn check_applied(applied: CommandStatus) -> Result<(), Status> {
    let (code, reason, message) = match applied {
        CommandStatus::Ok | CommandStatus::Duplicate => return Ok(()),
        CommandStatus::UnknownGateway => (
            Code::NotFound,
            reasons::UNKNOWN_GATEWAY,
            "no live process has this id and incarnation: register again",
        ),
        CommandStatus::Fenced => (
            Code::FailedPrecondition,
            reasons::FENCED,
            "a newer change has replaced the state that this request is for: look at the current \
             state first",
        ),
        CommandStatus::MailboxFull => {
            (Code::ResourceExhausted, reasons::MAILBOX_FULL, "the mailbox is full")
        }
        CommandStatus::TooLarge => {
            (Code::InvalidArgument, reasons::TOO_LARGE, "the request exceeds a limit")
        }
        CommandStatus::Invalid => (
            Code::InvalidArgument,
            reasons::INVALID,
            "the request is not possible in the current state",
        ),
        CommandStatus::Overloaded => (
            Code::ResourceExhausted,
            reasons::OVERLOADED,
            "the store is overloaded: try again later",
        ),
        CommandStatus::Unavailable => {
            let message = "the request cannot be carried out now: try again later";
            return Err(status(
                Code::Unavailable,
                reasons::UNAVAILABLE,
                message.to_owned(),
                Some(RETRY_AFTER),
            ));
        }
    };
    Err(status(code, reason, message.to_owned(), None))
}

// Kept expiries

/// A request has failed one of the engine's checks.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn invalid_value_call(error: ValueError) -> Status {
    let reason = match error {
        ValueError::TooLong(_) => reasons::TEXT_LENGTH,
        _ => reasons::INVALID,
    };
    status(Code::InvalidArgument, reason, error.to_string(), None)
}

pub(crate) fn lifetime_without_rule() -> Status {
    let message = "the request has both `off` and `lifetime_ms`: set only one".to_owned();
    status(Code::InvalidArgument, reasons::INVALID, message, None)
}

pub(crate) fn too_many_receipts(count: usize) -> Status {
    let message = format!("the request has {count} receipts: the limit is {ACKED_NOTICES_MAX}");
    status(Code::InvalidArgument, reasons::TOO_MANY_ITEMS, message, None)
}

/// `shard` names one that lacks the rule, if others have it.
pub(crate) fn no_expiry_rule(namespace: &[u8], shard: Option<u32>) -> Status {
    let namespace = namespace.escape_ascii();
    let message = match shard {
        Some(shard) => format!(
            "shard {shard} does not keep the expired values of the namespace `{namespace}`, but \
             others do: repeat `switchboard value keep-expired`"
        ),
        None => format!(
            "the namespace `{namespace}` does not keep its expired values: turn that on with \
             `switchboard value keep-expired`"
        ),
    };
    status(Code::FailedPrecondition, reasons::NO_EXPIRY_RULE, message, None)
}

/// The cluster has as many rules as a shard takes.
pub(crate) fn too_many_expiry_rules() -> Status {
    let message = format!(
        "{EXPIRY_RULES_MAX} namespaces keep their expired values, which is the limit: turn one off \
         with `switchboard value keep-expired --off`"
    );
    status(Code::FailedPrecondition, reasons::TOO_MANY_EXPIRY_RULES, message, None)
}

/// One shard has failed with `error`, so the call must not promise that it had no effect.
pub(crate) fn rule_is_incomplete(error: Status) -> Status {
    if error.code() != Code::Unavailable && error.code() != Code::ResourceExhausted {
        return error;
    }
    let cause = error.message();
    let message =
        format!("the rule may have changed in only some shards, so repeat the call: {cause}");
    status(Code::Unavailable, reasons::OUTCOME_UNKNOWN, message, None)
}

pub(crate) fn notices_unreachable(shard: u32) -> Status {
    let message = format!(
        "shard {shard} does not answer, and the others have no expired value: see `switchboard \
         cluster status`"
    );
    status(Code::Unavailable, reasons::NOT_LEADER, message, Some(RETRY_AFTER))
}

// Watches

pub fn watch_interrupted() -> Status {
    let message = "the watch or a replica has fallen behind, so events are missing: watch again";
    status(Code::Unavailable, reasons::WATCH_INTERRUPTED, message.to_owned(), Some(RETRY_AFTER))
}

// Items of a batch

/// The status of an item whose command was applied.
pub fn item_status(applied: CommandStatus) -> ItemStatus {
    match applied {
        CommandStatus::Ok => ItemStatus::Ok,
        CommandStatus::Duplicate => ItemStatus::Duplicate,
        CommandStatus::Fenced => ItemStatus::Fenced,
        CommandStatus::MailboxFull => ItemStatus::MailboxFull,
        CommandStatus::TooLarge => ItemStatus::TooLarge,
        CommandStatus::Invalid => ItemStatus::Invalid,
        CommandStatus::UnknownGateway => ItemStatus::UnknownGateway,
        CommandStatus::Overloaded => ItemStatus::Overloaded,
        CommandStatus::Unavailable => ItemStatus::Unavailable,
    }
}

// Other nodes

/// The shard has no known leader, or this node got a request that only the leader can answer.
pub fn no_leader(shard: u32) -> Status {
    let message = format!("this node knows no leader of shard {shard}");
    status(Code::Unavailable, reasons::NOT_LEADER, message, Some(RETRY_AFTER))
}

/// A call was held in vain. It had no effect.
pub fn no_leader_in_time() -> Status {
    let message = "the shard has no leader: see `switchboard cluster status`".to_owned();
    status(Code::Unavailable, reasons::NOT_LEADER, message, Some(RETRY_AFTER))
}

/// A leader has got a call, and may have carried it out.
pub fn leader_silent() -> Status {
    let message = "no leader has answered: the call may have taken effect".to_owned();
    status(Code::Unavailable, reasons::OUTCOME_UNKNOWN, message, None)
}

pub fn wrong_answer() -> Status {
    internal("the answer is for another request".to_owned())
}

/// A request cannot be forwarded. It had no effect.
pub(crate) fn peer_unreachable(node: u64) -> Status {
    let message = format!(
        "node {node}, which must answer this request, is unreachable: see `switchboard cluster \
         status`"
    );
    status(Code::Unavailable, reasons::NODE_UNREACHABLE, message, Some(RETRY_AFTER))
}

/// The key in the metadata of `ErrorInfo` that marks [`unknown_peer_call`].
const UNKNOWN_CALL_KEY: &str = "unknown_call";

pub(crate) fn unknown_peer_call() -> Status {
    let metadata = HashMap::from([(UNKNOWN_CALL_KEY.to_owned(), "true".to_owned())]);
    let mut details = ErrorDetails::with_error_info(reasons::NODE_UNREACHABLE, DOMAIN, metadata);
    details.set_retry_info(Some(RETRY_AFTER));
    let message = "the node that must answer does not know this request: upgrade it";
    Status::with_error_details(Code::Unavailable, message, details)
}

pub fn is_unknown_peer_call(status: &Status) -> bool {
    let info = status.get_details_error_info();
    info.is_some_and(|info| info.metadata.contains_key(UNKNOWN_CALL_KEY))
}

/// A request was forwarded, but no answer arrived. There is no retry info, because the request may
/// have been carried out.
pub(crate) fn peer_lost(node: u64) -> Status {
    let message = format!("node {node} did not answer a forwarded request");
    status(Code::Unavailable, reasons::OUTCOME_UNKNOWN, message, None)
}

/// Converts the error that another node returned for a forwarded request.
pub(crate) fn from_forwarded_error(error: ForwardedError) -> Status {
    Status::with_details(Code::from_i32(error.code), error.message, error.details)
}

/// The handshake between two nodes failed. `reason` comes from `HandshakeError::reason`.
pub fn from_handshake_error(reason: &str, error: &dyn std::error::Error) -> Status {
    status(Code::FailedPrecondition, reason, error.to_string(), None)
}

/// A message from another node cannot be used.
pub fn invalid_peer_message(error: &dyn std::error::Error) -> Status {
    status(Code::InvalidArgument, reasons::INVALID, error.to_string(), None)
}

/// The sender recognizes this refusal by its code.
pub(crate) fn no_room_for_snapshot(error: &dyn std::error::Error) -> Status {
    status(Code::ResourceExhausted, reasons::OVERLOADED, error.to_string(), None)
}

// Placement

/// A change of placement is not possible. The message says why and what to do.
pub fn placement_refused(reason: &str, message: String) -> Status {
    status(Code::FailedPrecondition, reason, message, None)
}

/// The request must wait for the end of a split.
pub fn split_under_way() -> Status {
    let message = "shards are being split: try again when `switchboard shard split` has ended";
    placement_refused(reasons::SPLIT_UNDER_WAY, message.to_owned())
}

/// The shard was split or moved during the request, which had no effect.
pub(crate) fn shard_was_split() -> Status {
    not_yet("the shard has just been split or moved")
}

/// The cluster has no shard with this number.
pub fn unknown_shard(shard: u32) -> Status {
    status(Code::NotFound, reasons::UNKNOWN_SHARD, format!("there is no shard {shard}"), None)
}

// Cells

/// A request cannot be forwarded. It had no effect.
pub(crate) fn cell_unreachable(name: &str) -> Status {
    let message = format!(
        "cell {name}, which must answer this request, is unreachable: see `switchboard cell list`"
    );
    status(Code::Unavailable, reasons::CELL_UNREACHABLE, message, Some(RETRY_AFTER))
}

/// A request was forwarded to another cell, but no answer arrived. It may have been carried out.
pub(crate) fn cell_lost() -> Status {
    let message = "another cell did not answer a forwarded request".to_owned();
    status(Code::Unavailable, reasons::OUTCOME_UNKNOWN, message, None)
}

pub(crate) fn shard_of_other_cell(shard: u32) -> Status {
    placement_refused(
        reasons::OTHER_CELL,
        format!("this cell does not serve shard {shard}: see `switchboard cell list`"),
    )
}

/// The request must wait until a shard has moved between cells.
pub fn cell_busy() -> Status {
    let message = "a shard is moving between cells: see `switchboard cell list`";
    placement_refused(reasons::CELL_BUSY, message.to_owned())
}

// Replicas

pub(crate) fn no_replica(node: u64, group: u32) -> Status {
    let message = format!("node {node} has no replica of group {group}: ask a node that has one");
    status(Code::FailedPrecondition, reasons::NO_REPLICA, message, None)
}
