//! One node of the store, as a library: everything that a value or a message passes through.
//!
//! ```text
//!  api/            gRPC, HTTP and the Redis protocol: check a request and pass it on
//!    ▼
//!  store_node.rs   holds the parts below, and starts their tasks
//!    ▼
//!  data/           values, mailboxes, sessions, keys, access lists, reports
//!    ▼
//!  cluster/        the replicas here, the other nodes, which of them answers; leases
//! ```
//! Each part owns its fields and holds only the parts that it calls. Only the replicas have durable
//! state. Leases and session events are in memory, so clients may have to retry after a restart.
//!
//! `switchboard-admin` adds what operators do, and `switchboard-store` makes a process of both. A
//! release build does not optimize those two, so this crate spawns or boxes its own hot futures.

#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only that port calls it"))]

mod api;
mod cluster;
pub mod convert;
mod data;
pub mod errors;
pub mod limits;
mod responses;
mod store_node;

#[cfg(feature = "redis")]
pub use self::api::resp::{
    RespListener,
    parser::{ParsedCommand, RespParser, RespSyntaxError},
};
pub use self::{
    api::{
        api_keys::{Scope, ValidApiKey, check_api_key, hash_key},
        grpc::{
            rpcs::{FORWARDED_COUNT, PERMISSIONS},
            serve_grpc,
        },
        http::{
            ApiResult, HttpApi, OPENAPI,
            caller::{ApiCaller, LocalAccess},
            http_router,
            problem::ProblemDetails,
            request::{ApiRequest, insert_user, with_whole_numbers},
            routes::{BACK_END_ROUTES, BoundRoute, Route},
        },
    },
    cluster::{
        forwarding::{Destination, Forwarder, PendingAnswer},
        leaders::Leaders,
        leases::{Leases, login_budget::LoginLimit},
        peers::{
            PeerNodes,
            handshake::{HandshakeError, PROTOCOL, reported_formats},
            identity::AddressClaim,
            membership::{Membership, MembershipFileError},
        },
        replicas::{Replicas, activity::ActivityHistory},
        rules::{SetRulesError, set_rules},
        shard_map::{list_shards_of, node_infos},
        watches::Watches,
    },
    data::values::Values,
    responses::{ResponseStream, StreamSender, end_with_shutdown_error, fit_nodes},
    store_node::{AdminHandler, StoreNode, StoreNodeOptions},
};
