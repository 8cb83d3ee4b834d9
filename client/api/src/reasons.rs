//! The values of `reason` in the errors of the gRPC and HTTP APIs. A released reason keeps its name.
//!
//! `just reference` writes the comments below into `docs/reference/errors.md`.

/// The text for people that goes with [`MEMORY_FULL`] outside of values.
pub const MEMORY_FULL_MESSAGE: &str =
    "the store's memory is full: try again when data has been read, deleted or has expired";

/// The text for people that goes with [`FORMAT_TOO_OLD`] for a message with a deadline.
pub const DEADLINE_FORMAT_MESSAGE: &str = "a deadline needs storage format 11: run `switchboard \
     cluster upgrade` once every node has this release";

/// The reasons of one kind of call.
#[derive(Debug)]
pub struct ReasonTopic {
    /// The heading in the manual.
    pub title: &'static str,
    /// Each name with its meaning.
    pub reasons: &'static [(&'static str, &'static str)],
}

macro_rules! reasons {
    ($($title:literal { $($(#[doc = $meaning:literal])+ $name:ident,)+ })+) => {
        $($(
            $(#[doc = $meaning])+
            pub const $name: &str = stringify!($name);
        )+)+

        /// All reasons.
        pub const TOPICS: &[ReasonTopic] = &[$(
            ReasonTopic { title: $title, reasons: &[$(($name, concat!($($meaning),+))),+] }
        ),+];
    };
}

reasons! {
    "Try again" {
        /// The shard has no leader, or the node does not lead it. Nothing happened.
        NOT_LEADER,
        /// The leader cannot confirm that a majority follows it. Nothing happened.
        NO_QUORUM,
        /// A short change must end first, such as a move. Nothing happened.
        NOT_YET,
        /// The node is shutting down. Nothing happened. Ask another node.
        STOPPING,
        /// The request cannot be carried out now. By gRPC, nothing happened. By HTTP, a write may
        /// have taken effect.
        UNAVAILABLE,
        /// Too many requests wait, or the disks are full. Nothing happened.
        OVERLOADED,
        /// The store has reached its memory limit, or the values have reached theirs. Try again when
        /// messages have been read, or data has been deleted.
        MEMORY_FULL,
        /// No room is left for a message's deadline, so the message is not stored. Take and
        /// acknowledge the notices of missed deadlines.
        TOO_MANY_DEADLINES,
        /// The port is full. Nothing happened. Use an open connection, or another node.
        TOO_MANY_CONNECTIONS,
        /// The node or the connection has reached its limit of watches. Close some, or ask another
        /// node.
        TOO_MANY_WATCHES,
        /// The node is sick, so ask another one. Without `RetryInfo`, the call may have taken effect.
        OUT_OF_SERVICE,
        /// The call may have taken effect. Repeat it with the same ids.
        OUTCOME_UNKNOWN,
        /// The watch or its replica has fallen behind, so events are missing. Watch again.
        WATCH_INTERRUPTED,
        /// This node's replica has not caught up with its leader. Ask another node.
        BEHIND,
        /// Another node must take part in the call, and does not answer.
        NODE_UNREACHABLE,
        /// The cell of the user or shard does not answer. Nothing happened.
        CELL_UNREACHABLE,
    }
    "Invalid requests" {
        /// The request is malformed, or is not possible in the current state.
        INVALID,
        /// A field that names a device is not set.
        DEVICE_MISSING,
        /// A user id is empty or too long.
        USER_LENGTH,
        /// The user id is that of the back end.
        RESERVED_USER,
        /// A user names themselves in an access list or a report.
        SAME_USER,
        /// A device number is out of range.
        DEVICE_RANGE,
        /// A claim with a `tab_number` also names a device, or the number is out of range.
        INVALID_TAB,
        /// `ack_within_ms` is 0 or above 30 days, or a `note` comes without it.
        INVALID_DEADLINE,
        /// The namespace holds the deadlines of messages. Only its notices can be taken and
        /// acknowledged.
        RESERVED_NAMESPACE,
        /// A message id does not have 16 bytes.
        MESSAGE_ID_LENGTH,
        /// A message with `to_own_devices` needs a UUID of version 7 as its id.
        NO_COPY_ID,
        /// The message id is a UUID of version 15, which is reserved for copies.
        COPY_ID,
        /// The removal of a device lacks the new device list.
        DEVICE_LIST_MISSING,
        /// A list needs at least one entry.
        EMPTY_LIST,
        /// A key, a name or another text is too short or too long.
        TEXT_LENGTH,
        /// A text has a control character.
        CONTROL_CHARACTER,
        /// A field has a value that its enum lacks.
        UNKNOWN_VALUE,
        /// A device has set a field that only the back end may set.
        BACK_END_ONLY,
        /// A budget factor is out of range.
        BUDGET_FACTOR,
        /// The fields of a write do not fit together.
        INVALID_WRITE,
        /// A list has too many entries. Send several requests.
        TOO_MANY_ITEMS,
        /// The whole request is too large. Send several requests.
        REQUEST_TOO_LARGE,
        /// A message or a signal is too large.
        BODY_TOO_LARGE,
        /// The public keys of a device are too large.
        KEYS_TOO_LARGE,
        /// A value is too large.
        VALUE_TOO_LARGE,
        /// The request exceeds one of the cluster's limits.
        TOO_LARGE,
    }
    "Rights" {
        /// The call needs a certificate with the role `operator`.
        OPERATORS_ONLY,
        /// The caller's certificate has none of the roles that may make this call.
        ROLE_NOT_PERMITTED,
        /// The API key is missing, unknown or revoked.
        UNAUTHENTICATED,
        /// The API key lacks the scope of the route.
        MISSING_SCOPE,
        /// Too many requests with wrong API keys have arrived in the last second.
        TOO_MANY_WRONG_KEYS,
    }
    "Sessions and mailboxes" {
        /// A newer session or device list has replaced the one that the request names.
        FENCED,
        /// The gateway's incarnation has ended. Register again.
        UNKNOWN_GATEWAY,
        /// The mailbox, or the sender's share of it, is full.
        MAILBOX_FULL,
        /// The recipient does not accept messages from this sender.
        NOT_ALLOWED,
        /// Nothing was purged, because a message arrived while the call waited for a leader.
        OVERTAKEN,
        /// `min_position` is higher than every position of the shard.
        POSITION_UNKNOWN,
        /// A message or a value cannot be read from the disk.
        UNREADABLE,
        /// A reported message is not the one that was sent.
        WRONG_PROOF,
        /// The new signed list of devices may not replace the stored one.
        LIST_REFUSED,
        /// A device was not revoked, because a limit of revocations is reached. Ask the operator to
        /// revoke it.
        TOO_MANY_REVOCATIONS,
    }
    "Kept expiries" {
        /// The namespace does not keep its expired values, or a shard lacks the rule. Run
        /// `switchboard value keep-expired`.
        NO_EXPIRY_RULE,
        /// Too many namespaces keep their expired values. Remove a rule first.
        TOO_MANY_EXPIRY_RULES,
        /// The namespace takes no new values until a worker has acknowledged some of its notices.
        TOO_MANY_EXPIRED,
    }
    "Writes of values by HTTP" {
        /// The key has no value, or the value has expired.
        NOT_FOUND,
        /// The value does not have the expected version or expiry.
        CONDITION_FAILED,
        /// The value to increment is not a decimal number.
        NOT_AN_INTEGER,
        /// The sum does not fit a signed number of 64 bits.
        INTEGER_OVERFLOW,
        /// The write is for another kind of value.
        WRONG_KIND,
        /// The user has too many values in this namespace.
        USER_FULL,
    }
    "Other calls by HTTP" {
        /// There is no such route.
        UNKNOWN_ROUTE,
        /// The route has no such method.
        METHOD_NOT_ALLOWED,
        /// The body has paused for too long.
        SLOW_BODY,
        /// The connection ended before the body did.
        INCOMPLETE_BODY,
        /// The body is not JSON, or a field is unknown, missing or of the wrong type.
        INVALID_JSON,
        /// A field is not valid base64.
        INVALID_BASE64,
        /// The query or the body has a parameter that the route does not take there.
        UNKNOWN_PARAMETER,
        /// The request has two fields of which only one is allowed.
        AMBIGUOUS_FIELDS,
        /// The request has neither of two fields, and needs one.
        MISSING_FIELD,
        /// `cursor` is not the `next_cursor` of a page.
        INVALID_CURSOR,
        /// `if_version` is not the version of a value.
        INVALID_VERSION,
        /// `pairs` has too many items.
        TOO_MANY_PAIRS,
        /// The user's access list is full.
        ACCESS_LIST_FULL,
        /// The tokens are revoked, but a gateway has not closed all connections yet. The store goes
        /// on closing them.
        STILL_CONNECTED,
        /// The cluster has changed since the action was planned. Make a new plan.
        PLAN_OUTDATED,
        /// The action would change nothing.
        NOTHING_TO_DO,
        /// No other replica can take over as leader.
        NO_SUCCESSOR,
    }
    "The cluster" {
        /// The node does not belong to a cluster yet.
        NOT_INITIALIZED,
        /// The call needs a newer storage format. Run `switchboard cluster upgrade`.
        FORMAT_TOO_OLD,
        /// A node runs a release that cannot read the storage format.
        FORMAT_NOT_READ,
        /// The storage format cannot be lowered.
        FORMAT_DOWN,
        /// An earlier attempt with this `request_id` was refused. Use a new id to see why.
        REFUSED_BEFORE,
        /// A fault of the node. See its log.
        INTERNAL,
    }
    "Members" {
        /// The cluster has no node with this id.
        UNKNOWN_NODE,
        /// The list of peers names a node twice, or lacks the node that was called.
        PEERS,
        /// The creation of the cluster was begun at another node. Repeat the call there.
        BEGUN_ELSEWHERE,
        /// The creation of the cluster has not been completed. The message says how to go on.
        NOT_FOUNDED,
        /// The node or its address already belongs to a cluster.
        ALREADY_IN_CLUSTER,
        /// The node that was called by another one does not belong to a cluster.
        NO_CLUSTER,
        /// The node belongs to another cluster.
        OTHER_CLUSTER,
        /// The addresses of a starting client belong to several clusters, and none of these has most.
        SEVERAL_CLUSTERS,
        /// The node at the address has another id.
        OTHER_NODE,
        /// The node is not a member of the cluster, or not a voter of the shard.
        NOT_MEMBER,
        /// The releases of two nodes cannot share a cluster.
        PROTOCOL_VERSION,
        /// The node does not have the disk with which it joined.
        OTHER_DISK,
        /// The disk that was declared lost is in use by a running node.
        NOT_LOST,
        /// The id is that of a removed node, and cannot be used again.
        NODE_REMOVED,
        /// The node to remove still has replicas. Drain it first.
        HAS_REPLICAS,
        /// The node to remove is the last one.
        LAST_NODE,
        /// The change needs a majority of the nodes, and too few answer.
        VOTES,
    }
    "Moves and splits" {
        /// The cluster has no shard with this number.
        UNKNOWN_SHARD,
        /// The node has no replica of the shard.
        NO_REPLICA,
        /// The target already has a replica of the shard.
        HAS_REPLICA,
        /// The replica to remove is the shard's last one.
        LAST_REPLICA,
        /// No sound node can take the replica. Add or mend a node.
        NOWHERE_TO_GO,
        /// A node lacks the memory or the disk space for the change.
        NO_ROOM,
        /// One zone would have most replicas of a shard.
        ZONE_MAJORITY,
        /// No majority of a shard's replicas answers, or none would answer after the move.
        NO_MAJORITY,
        /// The placement has changed since the plan was made. Make a new plan.
        PLACEMENT_MOVED_ON,
        /// A replica is moving. Wait, or abort that move.
        MOVE_UNDER_WAY,
        /// The move to abort does not exist.
        NO_MOVE,
        /// The move cannot be aborted any more. Move the replica back afterwards.
        TOO_LATE,
        /// The chosen replica cannot take over as leader now.
        TRANSFER_REFUSED,
        /// The move would first split the cluster, and the request forbids that.
        NEEDS_SPLIT,
        /// The cluster is being split for this call. Repeat the call until the split has ended.
        SPLITTING_FIRST,
        /// Shards are being split. Try again afterwards.
        SPLIT_UNDER_WAY,
        /// The new number of shards is not a power of two, or is out of range.
        SHARD_COUNT,
        /// Recent scripts or transactions of Redis clients would be refused after the split.
        STEPS_NEED_ONE_SHARD,
    }
    "Cells" {
        /// Another cell serves the shard.
        OTHER_CELL,
        /// A shard is moving between cells. Try again afterwards.
        CELL_BUSY,
        /// The change is not possible with these cells. The message says why.
        CELL_REFUSED,
    }
    "API keys, backups and probes" {
        /// There is no such scope.
        UNKNOWN_SCOPE,
        /// `sha256` does not have 32 bytes.
        KEY_HASH_LENGTH,
        /// There is no API key with this id.
        UNKNOWN_API_KEY,
        /// The cluster has too many API keys. Revoke some first.
        TOO_MANY_API_KEYS,
        /// An earlier attempt has created the key, and its secret cannot be shown again.
        CREATED_BEFORE,
        /// The node is already running a backup or a verification.
        BACKUP_UNDER_WAY,
        /// The node could not read a shard for the backup.
        NOT_BACKED_UP,
        /// The node's disk is already being measured.
        PROBE_UNDER_WAY,
        /// The node could not measure its disk.
        NOT_PROBED,
    }
}
