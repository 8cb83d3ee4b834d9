//! The gRPC statuses of operators' calls.

use switchboard_api::reasons;
use switchboard_controller::PlacementError;
pub use switchboard_node::errors::{
    cell_busy, check_applied, from_barrier_error, from_handshake_error, internal,
    invalid_peer_message, invalid_request, no_leader, not_initialized, not_yet, placement_refused,
    shutting_down, split_under_way, status, unknown_shard,
};
use switchboard_raft::{BootstrapError, ClusterBootstrapError, TransferError, WaitError};
use switchboard_service::port_probe::PortMismatch;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::limits::RETRY_AFTER;

pub(crate) fn no_change() -> Status {
    placement_refused(reasons::INVALID, "the request has no change".to_owned())
}

pub(crate) fn refused_before() -> Status {
    let message = "an earlier attempt of this call was refused, and its answer was lost: repeat the \
                   command to see why. By gRPC, use a new `request_id`";
    placement_refused(reasons::REFUSED_BEFORE, message.to_owned())
}

pub(crate) fn outcome_not_recorded() -> Status {
    let message =
        "the leader has changed before the outcome of the call was recorded: repeat the call";
    status(Code::Unavailable, reasons::OUTCOME_UNKNOWN, message.to_owned(), None)
}

pub(crate) fn api_key_created_before() -> Status {
    let message = "an earlier attempt of this call has created a key, which cannot be shown again: \
                   see `switchboard key list`";
    placement_refused(reasons::CREATED_BEFORE, message.to_owned())
}

pub(crate) fn splitting_first() -> Status {
    let message = "this command needs 16 shards, so the cluster is being split first".to_owned();
    status(Code::Unavailable, reasons::SPLITTING_FIRST, message, Some(RETRY_AFTER))
}

pub(crate) fn needs_split() -> Status {
    let message = "this move first splits the cluster into 16 shards, which cannot be merged again. \
                   Redis transactions on keys without a common {tag} will then run in parts, so they \
                   will not be atomic, and scripts on such keys will be refused";
    placement_refused(reasons::NEEDS_SPLIT, message.to_owned())
}

// Cluster membership

pub(crate) fn from_membership_file_error(error: &dyn std::error::Error) -> Status {
    tracing::error!(%error, "cannot save the members of the cluster");
    status(Code::Internal, reasons::INTERNAL, error.to_string(), None)
}

pub(crate) fn member_unreachable(node: u64, address: &str) -> Status {
    let message = format!("node {node} does not answer at {address}");
    status(Code::Unavailable, reasons::NODE_UNREACHABLE, message, None)
}

/// True if a node has refused a call with a reason. Any other failure may come from a wrong port.
pub(crate) fn is_answer_of_node(failure: &Status) -> bool {
    failure.get_details_error_info().is_some_and(|info| info.reason != reasons::NODE_UNREACHABLE)
}

pub(crate) fn wrong_port(node: u64, address: &str, mismatch: PortMismatch) -> Status {
    let message = format!("cannot reach node {node}: {}", mismatch.explain_for_server(address));
    match mismatch {
        PortMismatch::Protocol(_) => {
            status(Code::FailedPrecondition, reasons::OTHER_NODE, message, None)
        }
        // A node loads a renewed certificate while it runs.
        _ => status(Code::Unavailable, reasons::NODE_UNREACHABLE, message, None),
    }
}

pub(crate) fn unexpected_node(node: u64, address: &str, found: u64) -> Status {
    let message = format!(
        "expected node {node} at {address}, found node {found}: correct the id or the address. A \
         new node takes its id from --node-id, and has the id 1 without it"
    );
    status(Code::FailedPrecondition, reasons::OTHER_NODE, message, None)
}

pub(crate) fn incompatible_node(node: u64, address: &str) -> Status {
    let message = format!("node {node} at {address} runs an incompatible release");
    status(Code::FailedPrecondition, reasons::OTHER_NODE, message, None)
}

pub(crate) fn already_in_cluster(node: u64) -> Status {
    let message = format!(
        "node {node} already belongs to a cluster, and clusters cannot be merged. To grow its \
         cluster, start a new node without `single`, and run `switchboard node add`"
    );
    status(Code::FailedPrecondition, reasons::ALREADY_IN_CLUSTER, message, None)
}

pub(crate) fn has_import(node: u64) -> Status {
    let message = format!(
        "node {node} has the data of an embedded store, so it cannot join another node: run \
         `switchboard cluster init` with its address as --store, and with empty other nodes"
    );
    status(Code::FailedPrecondition, reasons::NOT_FOUNDED, message, None)
}

pub(crate) fn import_has_one_shard(shards: u32) -> Status {
    let message = format!(
        "invalid shard count {shards}: the data of an embedded store begins as one shard. Run \
         `switchboard shard split` afterwards"
    );
    status(Code::FailedPrecondition, reasons::NOT_FOUNDED, message, None)
}

/// Only the claimed node knows who calls it, and so has an `explanation`.
pub(crate) fn address_claimed(node: u64, explanation: Option<String>) -> Status {
    let message = explanation.unwrap_or_else(|| {
        format!(
            "a running cluster knows the address of node {node}, so no new one may begin there: \
             the log of node {node} says what to do"
        )
    });
    status(Code::FailedPrecondition, reasons::ALREADY_IN_CLUSTER, message, None)
}

pub(crate) fn not_the_member(node: u64, address: &str) -> Status {
    let message = format!(
        "the node at {address} does not have the disk with which node {node} joined this cluster: \
         leave it out of --peers, and add it afterwards with `switchboard node add`"
    );
    status(Code::FailedPrecondition, reasons::OTHER_DISK, message, None)
}

pub(crate) fn addresses_not_recorded(cause: &Status, unreachable: &[u64]) -> Status {
    let message = format!(
        "the new addresses are not recorded: {}. This needs a majority of the nodes; no answer \
         came from nodes {unreachable:?}. Start them and repeat the command",
        cause.message()
    );
    status(Code::FailedPrecondition, reasons::VOTES, message, None)
}

/// The member list for a new cluster has a duplicate or does not include this node.
pub(crate) fn invalid_members(node: u64) -> Status {
    let message = format!(
        "the members must include node {node}, which has got this call, and name each node once: \
         correct --peers or --store"
    );
    status(Code::InvalidArgument, reasons::PEERS, message, None)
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
    status(Code::FailedPrecondition, reasons::NOT_FOUNDED, message, None)
}

pub(crate) fn new_cluster_not_upgraded(cause: &Status) -> Status {
    let message = format!(
        "the new cluster still has the oldest storage format ({}): repeat the command, which \
         continues where it stopped",
        cause.message()
    );
    status(Code::FailedPrecondition, reasons::NOT_FOUNDED, message, None)
}

/// Another node has begun to bootstrap the cluster.
pub(crate) fn bootstrapped_elsewhere(node_id: u64) -> Status {
    let message = format!(
        "another node has begun to create this cluster, which node {node_id} already joined: \
         repeat `switchboard cluster init` with --store set to the node to which it was first sent"
    );
    status(Code::FailedPrecondition, reasons::BEGUN_ELSEWHERE, message, None)
}

// Placement

pub(crate) fn outdated_plan(planned_for: u64) -> Status {
    let message = format!(
        "the plan is for placement version {planned_for}, which is outdated: make a new plan with \
         `switchboard shard plan`"
    );
    status(Code::FailedPrecondition, reasons::PLACEMENT_MOVED_ON, message, None)
}

pub(crate) fn from_placement_error(error: PlacementError) -> Status {
    match error {
        PlacementError::NotYet(condition) => not_yet(&condition),
        refusal => placement_refused(refusal.reason(), refusal.to_string()),
    }
}

pub fn no_move(shard: u32) -> Status {
    from_placement_error(PlacementError::NoMove { shard })
}

pub fn too_late_to_abort(shard: u32) -> Status {
    from_placement_error(PlacementError::TooLate { shard })
}

pub(crate) fn from_transfer_error(error: &TransferError) -> Status {
    let message = error.to_string();
    match error {
        TransferError::NotLeader { .. } => {
            status(Code::Unavailable, reasons::NOT_LEADER, message, Some(RETRY_AFTER))
        }
        TransferError::NotVoter { .. } => {
            status(Code::FailedPrecondition, reasons::NOT_MEMBER, message, None)
        }
        TransferError::Refused { .. } => {
            status(Code::Unavailable, reasons::TRANSFER_REFUSED, message, Some(RETRY_AFTER))
        }
        TransferError::Stopped => shutting_down(),
    }
}

pub(crate) fn too_sick_to_lead(node: u64) -> Status {
    let message = format!(
        "node {node} is sick and would hand the lead back: see `switchboard cluster status`"
    );
    status(Code::Unavailable, reasons::TRANSFER_REFUSED, message, Some(RETRY_AFTER))
}

pub fn unknown_node(node: u64) -> Status {
    status(
        Code::NotFound,
        reasons::UNKNOWN_NODE,
        format!("there is no node {node} in this cluster"),
        None,
    )
}

// Cells

pub(crate) fn from_cell_error(error: switchboard_raft::CellError) -> Status {
    match error {
        switchboard_raft::CellError::Unavailable(message) => {
            status(Code::Unavailable, reasons::NOT_YET, message, Some(RETRY_AFTER))
        }
        switchboard_raft::CellError::Busy(message) => {
            placement_refused(reasons::CELL_BUSY, message)
        }
        other => placement_refused(reasons::CELL_REFUSED, other.to_string()),
    }
}

// API keys

pub(crate) fn unknown_scope(scope: &str) -> Status {
    let message =
        format!("unknown scope `{}`: see `switchboard key create --help`", scope.escape_debug());
    status(Code::InvalidArgument, reasons::UNKNOWN_SCOPE, message, None)
}

pub(crate) fn invalid_key_hash_length(length: usize) -> Status {
    let message = format!("`sha256` has {length} bytes: must have 32, or none for a new key");
    status(Code::InvalidArgument, reasons::KEY_HASH_LENGTH, message, None)
}

pub(crate) fn unknown_api_key(id: &str) -> Status {
    let message =
        format!("there is no API key `{}`: see `switchboard key list`", id.escape_debug());
    status(Code::NotFound, reasons::UNKNOWN_API_KEY, message, None)
}

pub(crate) fn too_many_api_keys(max: usize) -> Status {
    let message = format!("the cluster already has {max} API keys: revoke some first");
    status(Code::FailedPrecondition, reasons::TOO_MANY_API_KEYS, message, None)
}

// Backups and probes

pub(crate) fn backup_in_progress() -> Status {
    let message = "this node is already running a backup or verification: wait or ask another node";
    status(Code::ResourceExhausted, reasons::BACKUP_UNDER_WAY, message.to_owned(), None)
}

pub(crate) fn backup_failed(group: u32, error: &std::io::Error) -> Status {
    let message = format!("group {group} was not backed up: {error}");
    status(Code::Aborted, reasons::NOT_BACKED_UP, message, None)
}

/// This node's replica has not caught up with the group's leader in time.
pub(crate) fn replica_behind(group: u32, error: &WaitError) -> Status {
    let message = format!("this replica of group {group} is behind: {error}; ask another node");
    status(Code::Unavailable, reasons::BEHIND, message, Some(RETRY_AFTER))
}

pub(crate) fn probe_in_progress(node: u64) -> Status {
    let message = format!("node {node} is already being probed: wait a few seconds");
    status(Code::ResourceExhausted, reasons::PROBE_UNDER_WAY, message, None)
}

pub(crate) fn probe_failed(node: u64, error: &std::io::Error) -> Status {
    let message = format!("cannot measure the disk of node {node}: {error}");
    status(Code::Internal, reasons::NOT_PROBED, message, None)
}
