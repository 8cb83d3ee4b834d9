//! The gRPC interface of a node.
//!
//! ```text
//!  rpcs.rs         the rpcs that values pass through, and those between nodes, one row each
//!  table.rs        what a row says, and what is derived from it
//!  checks.rs       checks of requests that several rows share
//!  values.rs       turns requests for values into typed calls, and their results back
//!  peer_calls.rs   the streams that other nodes open
//! ```
//! `switchboard-messaging` and `switchboard-admin` have further tables.

pub(crate) mod checks;
pub(crate) mod peer_calls;
pub(crate) mod rpcs;
mod table;
pub(crate) mod values;

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use switchboard_api::{
    limits::GRPC_MESSAGE_BYTES_MAX,
    rpc::{Method as _, split_path},
    v1::methods::{
        AccessService, CellPeerService, ClaimService, ClusterService, ExpiryService,
        GatewayEventService, GatewayService, KeyService, MailboxService, PeerService,
        PresenceService, ReportService, SessionService, UserService, ValueCollectionService,
        ValueService,
    },
};
use switchboard_service::{
    CertificateRole, Readiness, Shutdown,
    grpc::{
        AcceptedCallers, BudgetRule, GrpcOptions, GrpcServer, Interceptor, Permission, Rpc,
        out_of_service,
    },
};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::{Code, Status};

use crate::{cluster::peers::PeerNodes, errors, health::REMOVED, limits, store_node::StoreNode};

/// The services whose requests may have [`GRPC_MESSAGE_BYTES_MAX`] bytes.
const LARGE_REQUEST_SERVICES: [&str; 3] =
    [SessionService::NAME, MailboxService::NAME, PeerService::NAME];

/// The services that only nodes call. They have no metrics and no name in health checks, and a
/// shutdown does not wait for their calls.
const INTERNAL_SERVICES: [&str; 2] = [PeerService::NAME, CellPeerService::NAME];

/// The services of clients, which a node that is out of service lets go.
const CLIENT_SERVICES: [&str; 13] = [
    ExpiryService::NAME,
    ValueService::NAME,
    ValueCollectionService::NAME,
    SessionService::NAME,
    ClaimService::NAME,
    PresenceService::NAME,
    MailboxService::NAME,
    GatewayService::NAME,
    GatewayEventService::NAME,
    UserService::NAME,
    KeyService::NAME,
    AccessService::NAME,
    ReportService::NAME,
];

/// The rpcs of these services that such a node still takes. Reads may be stale. A renewal ends its
/// stream by itself if it fails, and otherwise keeps devices connected.
const SERVED_DURING_OUTAGES: [&str; 5] = [
    SessionService::Locate::PATH,
    SessionService::LocateStream::PATH,
    MailboxService::Stat::PATH,
    GatewayService::List::PATH,
    GatewayService::KeepAlive::PATH,
];

/// The rpcs by which a removed node says that it was removed.
const SERVED_AFTER_REMOVAL: [&str; 3] = [
    ClusterService::Status::PATH,
    ClusterService::ShardMap::PATH,
    ClusterService::WatchShardMap::PATH,
];

/// The services that are charged to the budget of all clients. The others serve nodes, leases and
/// operators.
const BUDGETED_SERVICES: [&str; 10] = [
    ExpiryService::NAME,
    ValueService::NAME,
    ValueCollectionService::NAME,
    SessionService::NAME,
    ClaimService::NAME,
    PresenceService::NAME,
    MailboxService::NAME,
    KeyService::NAME,
    AccessService::NAME,
    ReportService::NAME,
];

/// The rpcs of these services that have no effect, and whose replies can be large.
const LARGE_READS: [&str; 8] = [
    ValueService::Get::PATH,
    ValueService::Scan::PATH,
    ValueCollectionService::ListNamespaces::PATH,
    SessionService::Locate::PATH,
    MailboxService::Fetch::PATH,
    MailboxService::Stat::PATH,
    KeyService::Devices::PATH,
    AccessService::Get::PATH,
];

fn choose_budget_rule(permission: Permission) -> BudgetRule {
    let (service, _) = split_path(permission.path);
    let is_for_operators = permission.roles == [CertificateRole::Operator];
    if is_for_operators || !BUDGETED_SERVICES.contains(&service) {
        BudgetRule::Exempt
    } else if LARGE_READS.contains(&permission.path) {
        BudgetRule::Read
    } else {
        BudgetRule::Write
    }
}

/// Builds the server for the rpcs of a node and `further_rpcs`.
pub fn build_grpc_server(
    store: &Arc<StoreNode>,
    further_rpcs: Vec<Rpc>,

    readiness: &Readiness,
    accepted: AcceptedCallers,
) -> GrpcServer {
    let mut rpcs = rpcs::rpcs(store);
    rpcs.extend(further_rpcs);
    let interceptor = measure_calls(store.shutdown.clone());
    let member_interceptor = refuse_after_removal(store.peers.clone(), interceptor.clone());
    let client_interceptor = hold_during_rise(store, interceptor.clone());
    let mut health_names = BTreeSet::new();
    for rpc in &mut rpcs {
        let (service, _) = split_path(rpc.permission.path);
        if LARGE_REQUEST_SERVICES.contains(&service) {
            rpc.request_bytes_max = GRPC_MESSAGE_BYTES_MAX;
        }
        rpc.budget_rule = choose_budget_rule(rpc.permission);
        rpc.needs_service = CLIENT_SERVICES.contains(&service)
            && !SERVED_DURING_OUTAGES.contains(&rpc.permission.path);
        if !INTERNAL_SERVICES.contains(&service) {
            let chosen = if CLIENT_SERVICES.contains(&service) {
                &client_interceptor
            } else if SERVED_AFTER_REMOVAL.contains(&rpc.permission.path) {
                &interceptor
            } else {
                &member_interceptor
            };
            rpc.interceptor = Some(chosen.clone());
            health_names.insert(service);
        }
    }
    let options = GrpcOptions {
        health_names: &Vec::from_iter(health_names),
        ping_interval: limits::HTTP2_PING_INTERVAL,
        window_bytes: Some(limits::HTTP2_WINDOW_BYTES),
        streams_max: Some(limits::HTTP2_STREAMS_MAX),
    };
    GrpcServer::new(rpcs, options, readiness, accepted).with_budget(&store.budget)
}

/// Puts the calls of clients behind [the gate](crate::NodeHealth::hold_during_rise).
fn hold_during_rise(store: &StoreNode, next: Interceptor) -> Interceptor {
    let replicas = store.replicas.clone();
    let health = store.health.clone();
    Arc::new(move |rpc, patience, call| {
        if !replicas.is_rising() {
            return next(rpc, patience, call);
        }
        let health = health.clone();
        let held = async move {
            health.hold_during_rise(patience.hold_max.unwrap_or(limits::HOLD_MAX)).await?;
            call.await
        };
        next(rpc, patience, Box::pin(held))
    })
}

/// Sends operators on to a member, because a removed node would answer from its outdated state.
fn refuse_after_removal(peers: Arc<PeerNodes>, next: Interceptor) -> Interceptor {
    Arc::new(move |rpc, patience, call| {
        if peers.is_removed() {
            let refusal = out_of_service(REMOVED, Some(limits::RETRY_AFTER));
            return next(rpc, patience, Box::pin(async { Err(refusal) }));
        }
        next(rpc, patience, call)
    })
}

/// Counts and times calls, and makes a shutdown wait for them. A call counts until its response
/// begins. A streaming response runs in a separate task, and the shutdown waits for that task too.
fn measure_calls(shutdown: Shutdown) -> Interceptor {
    Arc::new(move |rpc, _, call| {
        let call = measure_call(rpc, shutdown.hold(), call);
        Box::pin(async move { call.await.map_err(errors::unreadable_request) })
    })
}

/// Counts and times one call. A shutdown waits until `hold` is dropped.
pub async fn measure_call<T>(
    rpc: &'static str,
    hold: TaskTrackerToken,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let started = Instant::now();
    let response = call.await;
    drop(hold);
    if let Err(status) = &response {
        count_error(rpc, status.code());
    }
    metrics::histogram!("switchboard_store_rpc_seconds", "rpc" => rpc).record(started.elapsed());
    response
}

fn count_error(rpc: &'static str, code: Code) {
    let code = format!("{code:?}");
    metrics::counter!("switchboard_store_rpc_errors_total", "rpc" => rpc, "code" => code)
        .increment(1);
}
