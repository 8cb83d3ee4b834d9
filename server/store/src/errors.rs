//! The only place that maps errors to gRPC statuses and to the statuses of items.
//!
//! Every status carries a `google.rpc.ErrorInfo` (domain `switchboard`, reason in UPPER_SNAKE). It
//! carries a `google.rpc.RetryInfo` if the request had no effect and a retry may succeed. Items of
//! a batch have an [`ItemStatus`] instead.

use std::{collections::HashMap, time::Duration};

use switchboard_api::{
    v1::{ForwardedError, ItemStatus},
    validate::ValidationError,
};
use switchboard_engine::CommandStatus;
use switchboard_raft::{
    BarrierError, BootstrapError, ClusterBootstrapError, Overloaded, ProposeError, TransferError,
    WaitError,
};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::{format_choice::UpgradeError, limits::RETRY_AFTER};

const DOMAIN: &str = "switchboard";

fn status(code: Code, reason: &str, message: String, retry_after: Option<Duration>) -> Status {
    let mut details = ErrorDetails::with_error_info(reason, DOMAIN, HashMap::new());
    if retry_after.is_some() {
        details.set_retry_info(retry_after);
    }
    Status::with_error_details(code, message, details)
}

// Requests

/// The request as a whole violates an API limit.
pub(crate) fn invalid_request(fault: &ValidationError) -> Status {
    status(Code::InvalidArgument, fault.reason(), fault.to_string(), None)
}

/// Replaces tonic's error for a request that is too large by the error that the API promises.
pub(crate) fn unreadable_request(error: Status) -> Status {
    // tonic's decoder refuses messages above its size limit with this code. No handler uses it.
    if error.code() == Code::OutOfRange { request_too_large() } else { error }
}

pub(crate) fn request_too_large() -> Status {
    let message = format!(
        "the request is too large: the limit is {} bytes",
        switchboard_api::limits::REQUEST_BYTES_MAX
    );
    status(Code::InvalidArgument, "REQUEST_TOO_LARGE", message, None)
}

/// Another cell has forwarded a request that is not about a user or a shard.
pub(crate) fn stays_in_cell() -> Status {
    Status::unimplemented("this request does not cross cells")
}

pub(crate) fn too_many_watches(max: usize) -> Status {
    let message =
        format!("this node already has {max} open watches: close some or ask another node");
    status(Code::ResourceExhausted, "TOO_MANY_WATCHES", message, Some(RETRY_AFTER))
}

/// `min_position` is higher than any position that the shard has assigned.
pub(crate) fn unknown_position(position: u64) -> Status {
    let message = format!("min_position {position} is higher than every position in this shard");
    status(Code::InvalidArgument, "POSITION_UNKNOWN", message, None)
}

// The state of this node

pub(crate) fn shutting_down() -> Status {
    let message = "the store is shutting down: try again".to_owned();
    status(Code::Unavailable, "STOPPING", message, Some(RETRY_AFTER))
}

pub(crate) fn not_initialized() -> Status {
    let message = "this node does not belong to a cluster yet: create one with `switchboard \
                   cluster init`, or start the node with --single";
    status(Code::Unavailable, "NOT_INITIALIZED", message.to_owned(), Some(RETRY_AFTER))
}

/// A precondition of the request is not met yet, but soon will be.
pub(crate) fn not_yet(condition: &str) -> Status {
    status(Code::Unavailable, "NOT_YET", format!("{condition}: try again"), Some(RETRY_AFTER))
}

/// A message cannot be read from the disk.
pub(crate) fn unreadable_message(error: &dyn std::error::Error) -> Status {
    tracing::error!(%error, "cannot read a message from the disk");
    status(Code::DataLoss, "UNREADABLE", format!("cannot read a message: {error}"), None)
}

/// A bug, such as a task that panicked.
pub(crate) fn internal(message: String) -> Status {
    tracing::error!(%message, "internal error");
    status(Code::Internal, "INTERNAL", message, None)
}

// Proposals and reads

pub(crate) fn overloaded(error: Overloaded) -> Status {
    let retry_after = Some(error.retry_after);
    status(Code::ResourceExhausted, "OVERLOADED", error.to_string(), retry_after)
}

pub(crate) fn from_propose_error(error: &ProposeError) -> Status {
    let message = error.to_string();
    match error {
        ProposeError::NotLeader { .. } => {
            status(Code::Unavailable, "NOT_LEADER", message, Some(RETRY_AFTER))
        }
        // No retry info, because the command may still be applied.
        ProposeError::OutcomeUnknown => status(Code::Unavailable, "OUTCOME_UNKNOWN", message, None),
        ProposeError::Stopped => shutting_down(),
        ProposeError::Refused { status: CommandStatus::TooLarge, .. } => {
            status(Code::InvalidArgument, "TOO_LARGE", message, None)
        }
        ProposeError::Refused { .. } => status(Code::InvalidArgument, "INVALID", message, None),
    }
}

/// The read barrier failed, so the read cannot have the requested consistency.
pub(crate) fn from_barrier_error(error: &BarrierError) -> Status {
    let message = error.to_string();
    match error {
        BarrierError::NotLeader { .. } => {
            status(Code::Unavailable, "NOT_LEADER", message, Some(RETRY_AFTER))
        }
        BarrierError::NoQuorum => {
            status(Code::Unavailable, "NO_QUORUM", message, Some(RETRY_AFTER))
        }
        BarrierError::Stopped => shutting_down(),
    }
}

/// The cluster writes an old format, which lacks the commands that the call needs.
pub(crate) fn format_too_old(call: &str, needed: u32) -> Status {
    let message = format!(
        "{call} needs storage format {needed}: run `switchboard cluster upgrade` once every node has \
         this release"
    );
    status(Code::FailedPrecondition, "FORMAT_TOO_OLD", message, None)
}

/// Converts the engine's status for a single-command call into an error, if the command was
/// refused.
pub(crate) fn check_applied(applied: CommandStatus) -> Result<(), Status> {
    let (code, reason, message) = match applied {
        CommandStatus::Ok | CommandStatus::Duplicate => return Ok(()),
        CommandStatus::UnknownGateway => (
            Code::NotFound,
            "UNKNOWN_GATEWAY",
            "no live process has this id and incarnation: register again",
        ),
        CommandStatus::Fenced => (
            Code::FailedPrecondition,
            "FENCED",
            "a newer change has replaced the state that this request is for: look at the current \
             state first",
        ),
        CommandStatus::MailboxFull => {
            (Code::ResourceExhausted, "MAILBOX_FULL", "the mailbox is full")
        }
        CommandStatus::TooLarge => {
            (Code::InvalidArgument, "TOO_LARGE", "the request exceeds a limit")
        }
        CommandStatus::Invalid => {
            (Code::InvalidArgument, "INVALID", "the request is not possible in the current state")
        }
        CommandStatus::Overloaded => {
            (Code::ResourceExhausted, "OVERLOADED", "the store is overloaded: try again later")
        }
        CommandStatus::Unavailable => {
            let message = "the request cannot be carried out now: try again later";
            return Err(status(
                Code::Unavailable,
                "UNAVAILABLE",
                message.to_owned(),
                Some(RETRY_AFTER),
            ));
        }
    };
    Err(status(code, reason, message.to_owned(), None))
}

// Values and watches

pub(crate) fn value_limit(error: switchboard_engine::ValueLimitError) -> Status {
    status(Code::InvalidArgument, "TEXT_LENGTH", error.to_string(), None)
}

pub(crate) fn unreadable_value(error: &dyn std::error::Error) -> Status {
    tracing::error!(%error, "cannot read a value from the disk");
    status(Code::DataLoss, "UNREADABLE", format!("cannot read a value: {error}"), None)
}

pub(crate) fn no_leader_of_value() -> Status {
    let message = "no leader of the value's shard has answered: see `switchboard cluster status`";
    status(Code::Unavailable, "UNAVAILABLE", message.to_owned(), Some(RETRY_AFTER))
}

pub(crate) fn watch_interrupted() -> Status {
    let message = "the watch or a replica has fallen behind, so events are missing: watch again";
    status(Code::Unavailable, "WATCH_INTERRUPTED", message.to_owned(), Some(RETRY_AFTER))
}

// Items of a batch

/// The status of an item whose command was applied.
pub(crate) fn item_status(applied: CommandStatus) -> ItemStatus {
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

/// Returns the status for item `index` of a failed proposal. If one item caused the failure, that
/// item gets the status of its error. All other items get `Unavailable`.
pub(crate) fn failed_item_status(error: &ProposeError, index: usize) -> ItemStatus {
    match error {
        ProposeError::Refused { index: refused, status } if *refused == index => {
            item_status(*status)
        }
        ProposeError::Refused { .. }
        | ProposeError::NotLeader { .. }
        | ProposeError::OutcomeUnknown
        | ProposeError::Stopped => ItemStatus::Unavailable,
    }
}

// Other nodes

/// The shard has no known leader, or this node got a request that only the leader can answer.
pub(crate) fn no_leader(shard: u32) -> Status {
    let message = format!("this node knows no leader of shard {shard}");
    status(Code::Unavailable, "NOT_LEADER", message, Some(RETRY_AFTER))
}

/// A request cannot be forwarded. It had no effect.
pub(crate) fn peer_unreachable(node: u64) -> Status {
    let message = format!(
        "node {node}, which must answer this request, is unreachable: see `switchboard cluster \
         status`"
    );
    status(Code::Unavailable, "NODE_UNREACHABLE", message, Some(RETRY_AFTER))
}

/// A request was forwarded, but no answer arrived. There is no retry info, because the request may
/// have been carried out.
pub(crate) fn peer_lost(node: u64) -> Status {
    let message = format!("node {node} did not answer a forwarded request");
    status(Code::Unavailable, "OUTCOME_UNKNOWN", message, None)
}

/// Converts the error that another node returned for a forwarded request.
pub(crate) fn from_forwarded_error(error: ForwardedError) -> Status {
    Status::with_details(Code::from_i32(error.code), error.message, error.details)
}

/// The handshake between two nodes failed. `reason` comes from `HandshakeError::reason`.
pub(crate) fn from_handshake_error(reason: &str, error: &dyn std::error::Error) -> Status {
    status(Code::FailedPrecondition, reason, error.to_string(), None)
}

/// A message from another node cannot be used.
pub(crate) fn invalid_peer_message(error: &dyn std::error::Error) -> Status {
    status(Code::InvalidArgument, "INVALID", error.to_string(), None)
}

// Cluster membership

pub(crate) fn from_membership_file_error(error: &dyn std::error::Error) -> Status {
    tracing::error!(%error, "cannot save the members of the cluster");
    status(Code::Internal, "INTERNAL", error.to_string(), None)
}

pub(crate) fn member_unreachable(node: u64, address: &str) -> Status {
    let message = format!("node {node} does not answer at {address}");
    status(Code::Unavailable, "NODE_UNREACHABLE", message, None)
}

/// The node at `address` has an unexpected id or a different protocol version.
pub(crate) fn unexpected_node(node: u64, address: &str, found: u64) -> Status {
    let message = format!(
        "expected node {node} at {address}, found node {found}, or a node of an incompatible \
         version"
    );
    status(Code::FailedPrecondition, "OTHER_NODE", message, None)
}

pub(crate) fn already_in_cluster(node: u64) -> Status {
    let message = format!("node {node} already belongs to a cluster");
    status(Code::FailedPrecondition, "ALREADY_IN_CLUSTER", message, None)
}

/// The member list for a new cluster has a duplicate or does not include this node.
pub(crate) fn invalid_members(node: u64) -> Status {
    let message = format!("the members must include this node, {node}, and name each node once");
    status(Code::InvalidArgument, "PEERS", message, None)
}

pub(crate) fn from_bootstrap_error(error: &ClusterBootstrapError) -> Status {
    let message = match error {
        // No retry is suggested for these errors, because it would fail the same way.
        ClusterBootstrapError::Node(
            BootstrapError::ShardCount { .. }
            | BootstrapError::OtherShardCount { .. }
            | BootstrapError::OtherVoters { .. },
        ) => error.to_string(),
        _ => format!("{error}: repeat the command, which continues where it stopped"),
    };
    status(Code::FailedPrecondition, "NOT_FOUNDED", message, None)
}

/// Another node has begun to bootstrap the cluster.
pub(crate) fn bootstrapped_elsewhere(node_id: u64) -> Status {
    let message = format!(
        "another node has begun to create this cluster, which node {node_id} already joined: \
         repeat `switchboard cluster init` with --store set to the node to which it was first sent"
    );
    status(Code::FailedPrecondition, "BEGUN_ELSEWHERE", message, None)
}

pub(crate) fn from_upgrade_error(error: &UpgradeError) -> Status {
    let (code, reason) = match error {
        UpgradeError::Unresponsive { .. } => (Code::Unavailable, "NODE_UNREACHABLE"),
        UpgradeError::Unreadable { .. } => (Code::FailedPrecondition, "FORMAT_NOT_READ"),
        UpgradeError::Lower { .. } => (Code::FailedPrecondition, "FORMAT_DOWN"),
    };
    status(code, reason, error.to_string(), None)
}

// Placement

/// A change of placement is not possible. The message says why and what to do.
pub(crate) fn placement_refused(reason: &str, message: String) -> Status {
    status(Code::FailedPrecondition, reason, message, None)
}

pub(crate) fn outdated_plan(planned_for: u64) -> Status {
    let message = format!(
        "the plan is for placement version {planned_for}, which is outdated: make a new plan with \
         `switchboard shard plan`"
    );
    status(Code::FailedPrecondition, "PLACEMENT_MOVED_ON", message, None)
}

pub(crate) fn split_under_way() -> Status {
    let message = "shards are being split: try again when `switchboard shard split` has ended";
    placement_refused("SPLIT_UNDER_WAY", message.to_owned())
}

/// The request had no effect.
pub(crate) fn shard_was_split() -> Status {
    not_yet("the shard has just been split or moved")
}

pub(crate) fn no_move(shard: u32) -> Status {
    placement_refused("NO_MOVE", format!("shard {shard} is not being moved"))
}

pub(crate) fn too_late_to_abort(shard: u32) -> Status {
    let message = format!(
        "the voters of shard {shard} are already changing, so the move cannot be aborted: move the \
         replica back when the move has ended"
    );
    placement_refused("TOO_LATE", message)
}

pub(crate) fn from_transfer_error(error: &TransferError) -> Status {
    let message = error.to_string();
    match error {
        TransferError::NotLeader { .. } => {
            status(Code::Unavailable, "NOT_LEADER", message, Some(RETRY_AFTER))
        }
        TransferError::NotVoter { .. } => {
            status(Code::FailedPrecondition, "NOT_MEMBER", message, None)
        }
        TransferError::Refused { .. } => {
            status(Code::Unavailable, "TRANSFER_REFUSED", message, Some(RETRY_AFTER))
        }
        TransferError::Stopped => shutting_down(),
    }
}

pub(crate) fn list_refused(error: &switchboard_api::signed_list::ListChangeError) -> Status {
    status(Code::InvalidArgument, "LIST_REFUSED", error.to_string(), None)
}

pub(crate) fn no_room_for_revocation() -> Status {
    let message = "the login of the device was not revoked, because its shard has too many \
                   revocations: ask the operator to revoke it. It gets no more encrypted messages";
    status(Code::FailedPrecondition, "TOO_MANY_REVOCATIONS", message.to_owned(), None)
}

pub(crate) fn forged_report(index: usize) -> Status {
    let message = format!("wrong proof for `messages[{index}]`: report it exactly as it arrived");
    status(Code::InvalidArgument, "WRONG_PROOF", message, None)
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

pub(crate) fn unknown_node(node: u64) -> Status {
    status(Code::NotFound, "UNKNOWN_NODE", format!("there is no node {node} in this cluster"), None)
}

pub(crate) fn unknown_shard(shard: u32) -> Status {
    status(Code::NotFound, "UNKNOWN_SHARD", format!("there is no shard {shard}"), None)
}

// Cells

/// A request cannot be forwarded. It had no effect.
pub(crate) fn cell_unreachable(name: &str) -> Status {
    let message = format!(
        "cell {name}, which must answer this request, is unreachable: see `switchboard cell list`"
    );
    status(Code::Unavailable, "CELL_UNREACHABLE", message, Some(RETRY_AFTER))
}

/// Like [`peer_lost`].
pub(crate) fn cell_lost() -> Status {
    let message = "another cell did not answer a forwarded request".to_owned();
    status(Code::Unavailable, "OUTCOME_UNKNOWN", message, None)
}

pub(crate) fn shard_of_other_cell(shard: u32) -> Status {
    placement_refused(
        "OTHER_CELL",
        format!("this cell does not serve shard {shard}: see `switchboard cell list`"),
    )
}

pub(crate) fn cell_busy() -> Status {
    let message = "a shard is moving between cells: see `switchboard cell list`";
    placement_refused("CELL_BUSY", message.to_owned())
}

pub(crate) fn from_cell_error(error: switchboard_raft::CellError) -> Status {
    match error {
        switchboard_raft::CellError::Unavailable(message) => {
            status(Code::Unavailable, "NOT_YET", message, Some(RETRY_AFTER))
        }
        switchboard_raft::CellError::Busy(message) => placement_refused("CELL_BUSY", message),
        other => placement_refused("CELL_REFUSED", other.to_string()),
    }
}

// API keys

pub(crate) fn unknown_scope(scope: &str) -> Status {
    let message =
        format!("unknown scope `{}`: see `switchboard key create --help`", scope.escape_debug());
    status(Code::InvalidArgument, "UNKNOWN_SCOPE", message, None)
}

pub(crate) fn invalid_key_hash_length(length: usize) -> Status {
    let message = format!("`sha256` has {length} bytes: must have 32, or none for a new key");
    status(Code::InvalidArgument, "KEY_HASH_LENGTH", message, None)
}

pub(crate) fn unknown_api_key(id: &str) -> Status {
    let message =
        format!("there is no API key `{}`: see `switchboard key list`", id.escape_debug());
    status(Code::NotFound, "UNKNOWN_API_KEY", message, None)
}

pub(crate) fn too_many_api_keys(max: usize) -> Status {
    let message = format!("the cluster already has {max} API keys: revoke some first");
    status(Code::FailedPrecondition, "TOO_MANY_API_KEYS", message, None)
}

// Backups and probes

pub(crate) fn no_replica(node: u64, group: u32) -> Status {
    let message = format!("node {node} has no replica of group {group}: ask a node that has one");
    status(Code::FailedPrecondition, "NO_REPLICA", message, None)
}

pub(crate) fn backup_in_progress() -> Status {
    let message = "this node is already running a backup or verification: wait or ask another node";
    status(Code::ResourceExhausted, "BACKUP_UNDER_WAY", message.to_owned(), None)
}

pub(crate) fn backup_failed(group: u32, error: &std::io::Error) -> Status {
    let message = format!("group {group} was not backed up: {error}");
    status(Code::Aborted, "NOT_BACKED_UP", message, None)
}

/// This node's replica has not caught up with the group's leader in time.
pub(crate) fn replica_behind(group: u32, error: &WaitError) -> Status {
    let message = format!("this replica of group {group} is behind: {error}; ask another node");
    status(Code::Unavailable, "BEHIND", message, Some(RETRY_AFTER))
}

pub(crate) fn probe_in_progress(node: u64) -> Status {
    let message = format!("node {node} is already being probed: wait a few seconds");
    status(Code::ResourceExhausted, "PROBE_UNDER_WAY", message, None)
}

pub(crate) fn probe_failed(node: u64, error: &std::io::Error) -> Status {
    let message = format!("cannot measure the disk of node {node}: {error}");
    status(Code::Internal, "NOT_PROBED", message, None)
}
