//! One node of the store, as a library: everything that a value passes through.
//!
//! ```text
//!  grpc/           checks a request of a client or of another node, and passes it on
//!    ▼
//!  store_node.rs   holds the parts below, and starts their tasks
//!    ▼
//!  health.rs       whether the node is ready, or out of service
//!    ▼
//!  history.rs      the last events of the cluster
//!  load/           the busiest keys, users and clients, and the slowest calls
//!  expiries/       the rules and notices of kept expiries
//!  values/         the key-value store, in the types of the engine
//!    ▼
//!  cluster/        the replicas here, the other nodes, and which of them answers
//! ```
//! Each part owns its fields and holds only the parts that it calls. Only the replicas have durable
//! state.
//!
//! Other crates add the Redis protocol, HTTP, the messenger's services and what operators do. Rust
//! compiles an `async` function again in each crate that awaits it, so large calls return boxes.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod api_keys;
mod cluster;
pub mod errors;
mod expiries;
mod grpc;
mod health;
mod history;
mod latencies;
pub mod limits;
mod load;
mod responses;
mod store_node;
mod values;

pub use self::{
    api_keys::{
        Scope, ValidApiKey, api_key_name, check_api_key, has_api_key, has_refused_api_key,
        hash_key, may_lack_api_key, note_refused_api_key,
    },
    cluster::{
        client_news::{
            ChannelPrefixes, ClientNews, PendingReceivers, RedisPort, SubscriptionCounts,
        },
        forwarding::{Forwarder, HoldRule, PendingAnswer, RpcTable},
        holding::{AttemptVerdict, CallHolder, Destination, LeaderCall, PendingOutcomes, Reach},
        leaders::Leaders,
        peers::{
            PeerNodes,
            claims::AddressClaim,
            handshake::{HandshakeError, PROTOCOL, check_formats, reported_formats},
            membership::{Membership, MembershipFileError},
        },
        replicas::{
            Replicas,
            activity::ActivityHistory,
            check_owner,
            proposals::{BatchProposal, BatchReplies, ProposalFailure},
            propose,
        },
        rules::{SetRulesError, set_rules},
        shard_map::{list_shards_of, node_infos},
        watch_limits::{StreamPermit, WatchLimits},
        watches::{ShardWatch, Watches},
    },
    expiries::{NodeExpiries, backlog::NoticeBacklog},
    grpc::{
        build_grpc_server,
        checks::{check_batch, check_operator_if, valid},
        measure_call,
        peer_calls::check_peer,
        rpcs::{FORWARDED_COUNT, PERMISSIONS},
        values::serve_writes,
    },
    health::{NodeHealth, describe_alarm},
    history::{ClusterHistory, EventKind, HistoryFileError, NewEvent, name_caller, record_call},
    load::{
        CallTimer, LoadMonitor, SampledItems,
        request::{RequestSource, RequestTarget},
    },
    responses::{
        ResponseStream, StreamSender, end_with_error, end_with_shutdown_error, fit_nodes,
        fit_processes, spawn_stream,
    },
    store_node::StoreNode,
    values::{
        NodeValues,
        error::{ValueCallError, ValueResult},
        local_reader::LocalReader,
        steps::{
            ClientSteps, KeyPlacement, PendingSteps, StepCounts, StepDecoder, TicketBook,
            TicketRange,
        },
        traffic::TrafficHistory,
        view::{
            ChangedValue, DataSelection, ListedValue, NamespaceTotals, ShardPage, ShardScan,
            ValueListing, ValueView, WatchFilter, key_in_scope,
        },
        watch::ValueChanges,
        write::data_len,
    },
};

/// Bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
