//! The rpcs of operators: nodes, placement, cells, backups and API keys. [`rpc_table`] explains the
//! fields of a row.

use std::sync::Arc;

use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_node::{
    Destination::MetaLeader, EventKind, ResponseStream, fit_nodes, name_caller, record_call,
    rpc_table,
};
use switchboard_service::grpc::{Caller, Rpc};
use tokio::sync::mpsc;
use tonic::Status;

use crate::{admin::Admin, bootstrap::InitCaller, history::requests, placement::Placement};

rpc_table! {
    |admin: Admin, caller, request, waited|

    // Nodes and shards.
    ClusterService::Status for [Operator] {
        forward: Status,
        answer: Ok(admin.statuses.status()),
    }
    ClusterService::InitCluster for [Operator] {
        serve: {
            let event = requests::init_cluster(&request);
            let call = admin.bootstrap.init_cluster(request, &admin.placement, InitCaller::Operator);
            record_call(&admin.history, &caller, event, call).await
        },
    }
    ClusterService::ListNodes for [Operator] {
        serve: {
            let mut list = admin.statuses.list_nodes().await;
            fit_nodes(&mut list);
            Ok(list)
        },
    }
    ClusterService::ListShards for [Operator] {
        serve: Ok(admin.statuses.list_shards().await),
    }
    ClusterService::TransferLeader for [Operator] {
        serve: {
            let shard = admin.placement.containing_shard(request.shard);
            let request = v1::TransferLeaderRequest { shard, ..request };
            admin.replicas.check_own_shard(request.shard)?;
            let leader = admin.leaders.leader_of(request.shard).unwrap_or(admin.replicas.node_id());
            let event = requests::transfer_leader(&request);
            let call = admin.forwarder.ask_node(leader, request, |it| admin.answer_here(it));
            record_call(&admin.history, &caller, event, call).await
        },
        forward: TransferLeader,
        answer: admin.move_steps.transfer_leader(request).await,
    }
    ClusterService::Upgrade for [Operator] {
        serve: {
            let event = requests::upgrade(&request);
            let call = admin.upgrades.upgrade(request);
            record_call(&admin.history, &caller, event, call).await
        },
    }
    ClusterService::CompareReplicas for [Operator] {
        serve: compare_replicas(&admin, request.shards).await,
    }
    ClusterService::Backup for [Node, Operator] {
        serve: admin.backups.backup(request.groups),
    }
    ClusterService::Verify for [Operator] {
        serve: admin.backups.verify(request.groups),
    }
    ClusterService::Probe for [Operator] {
        serve: admin.probes.probe(request).await,
    }
    PeerService::Identify for [Node] {
        serve: admin.members.answer_identify(),
    }
    PeerService::Join for [Node] {
        serve: admin.members.join_cluster(request).await.map(|()| v1::JoinResponse {}),
    }

    // Placement. The leader of the meta group makes each change.
    ClusterService::AddNode for [Operator] {
        serve: {
            let event = requests::add_node(&request);
            let call = admin.placement.request_change(Change::AddNode(request));
            let placement_version = record_call(&admin.history, &caller, event, call).await?;
            Ok(v1::AddNodeResponse { placement_version })
        },
    }
    ClusterService::RemoveNode for [Operator] {
        serve: {
            let event = requests::remove_node(&request);
            let call = admin.placement.request_change(Change::RemoveNode(request));
            let placement_version = record_call(&admin.history, &caller, event, call).await?;
            Ok(v1::RemoveNodeResponse { placement_version })
        },
    }
    ClusterService::DrainNode for [Operator] {
        serve: {
            let event = requests::drain_nodes(&[request.node_id], request.undo);
            let call = admin.placement.request_change(Change::DrainNode(request));
            let placement_version = record_call(&admin.history, &caller, event, call).await?;
            Ok(v1::DrainNodeResponse { placement_version })
        },
    }
    NodeSetService::Drain for [Operator] {
        serve: {
            let event = requests::drain_nodes(&request.node_ids, request.undo);
            let call = admin.placement.request_change(Change::DrainNodes(request));
            let placement_version = record_call(&admin.history, &caller, event, call).await?;
            Ok(v1::DrainNodeResponse { placement_version })
        },
    }
    ClusterService::PlanRebalance for [Operator] {
        serve: admin.placement.plan_rebalance(request.force).await,
    }
    ClusterService::ApplyPlan for [Operator] {
        serve: apply_plan(&admin, &caller, request).await,
    }
    ClusterService::MoveShard for [Operator] {
        serve: {
            let moves = request.replica.into_iter().collect();
            let request_id = request.request_id;
            let plan = v1::ApplyPlanRequest { moves, request_id, ..Default::default() };
            apply_plan(&admin, &caller, plan).await
        },
    }
    ClusterService::AbortMove for [Operator] {
        serve: {
            let event = requests::abort_move(&request);
            let call = admin.placement.request_change(Change::AbortMove(request));
            record_call(&admin.history, &caller, event, call).await.map(|_| v1::AbortMoveResponse {})
        },
    }
    ClusterService::ListMoves for [Operator] {
        serve: {
            let v1::MovesResponse { moves, is_rebalancing, obstacles } =
                admin.placement.ask_for_moves().await?;
            Ok(v1::ListMovesResponse { moves, is_rebalancing, obstacles })
        },
    }

    // More shards for a running cluster.
    SplitService::Begin for [Operator] {
        serve: {
            let event = requests::begin_split(&request);
            let call = change_split(&admin.placement, Change::BeginSplit(request));
            record_call(&admin.history, &caller, event, call).await
        },
    }
    SplitService::Abort for [Operator] {
        serve: {
            let event = EventKind::Split.event("abort the split");
            let call = change_split(&admin.placement, Change::AbortSplit(request));
            record_call(&admin.history, &caller, event, call).await
        },
    }
    SplitService::Progress for [Operator] {
        serve: admin.placement.read_split_progress().await,
    }

    // Cells.
    CellService::Change for [Operator] {
        serve: {
            if let Some(v1::change_cells_request::Change::BeginMove(it)) = &request.change {
                admin.placement.split_for_cell_move(it).await?;
            }
            let event = requests::change_cells(&request);
            let call = admin.cells.change_cells(request);
            record_call(&admin.history, &caller, event, call).await
        },
        forward: ChangeCells,
        answer: admin.cells.change_cells_once(request).await,
    }
    CellService::List for [Operator] {
        serve: admin.cells.list_cells().await,
    }

    // The keys of back ends.
    ApiKeyService::Create for [Operator] {
        serve: {
            let event = EventKind::ApiKey.event(format!("create the API key {}", request.name));
            let call = admin.api_keys.create_api_key(request);
            record_call(&admin.history, &caller, event, call).await
        },
        forward: CreateApiKey,
        answer: admin.api_keys.store_api_key_hash(request).await,
    }
    ApiKeyService::List for [Operator] {
        check: admin.replicas.check_initialized(),
        forward: ListApiKeys,
        to: MetaLeader,
        answer: Ok(admin.api_keys.list_api_keys()),
    }
    ApiKeyService::Revoke for [Operator] {
        serve: {
            let keys = admin.api_keys.list_api_keys().keys;
            let key = keys.iter().find(|key| key.id == request.id);
            let name = key.map_or("that this node does not know", |key| &key.name);
            let event = EventKind::ApiKey.event(format!("revoke the API key {name}"));
            let call = admin.forwarder.ask_meta_leader(request, |it| admin.answer_here(it));
            // A failure is no event: its text has the id, which may be a secret pasted by mistake.
            let revoked = call.await?;
            admin.history.record(event.by(name_caller(&caller)));
            Ok(revoked)
        },
        forward: RevokeApiKey,
        to: MetaLeader,
        answer: admin.api_keys.revoke_api_key(request).await,
    }

    // Events.
    HistoryService::ListEvents for [Operator] {
        serve: {
            admin.history_keeper.refresh().await;
            Ok(admin.history.list(0))
        },
        forward: Events,
        answer: Ok(admin.history.list(request.after_revision)),
    }
    HistoryService::RecordBackup for [Operator] {
        serve: {
            admin.record_backup(name_caller(&caller), request.is_scheduled);
            Ok(v1::RecordBackupResponse {})
        },
    }

    // What is busy.
    LoadService::Get for [Operator] {
        serve: Ok(admin.load.collect().await),
        forward: Load,
        answer: Ok(admin.load.report()),
    }

    [between nodes] {
        // The leader of the meta group answers.
        ChangePlacement => admin.placement.change_placement(request).await,
        Moves => admin.placement.list_confirmed_moves().await,
        RaiseFormat => admin.upgrades.raise_format(request).await,
        // The leader of a shard answers.
        AdvanceMove => admin.move_steps.advance_move(request).await,
        ReadPoint => admin.read_points.query_applied_index(request).await,
        // Any node answers about itself.
        Activity => Ok(admin.statuses.recent_activity()),
        Clock => Ok(v1::ClockResponse { unix_ms: admin.replicas.clock().unix_ms() }),
        DeepestMailboxes => admin.mailbox_search.find_deepest_mailboxes(request).await,
        HandOver => Ok(admin.placement.describe_hand_over(request)),
        StateHash => admin.comparison.compute_state_hash(request).await,
    }
}

/// Returns the rpcs, for the gRPC server of the node.
pub(crate) fn admin_rpcs(admin: &Arc<Admin>) -> Vec<Rpc> {
    rpcs(admin)
}

/// Each result has the number under which its shard was named.
async fn compare_replicas(
    admin: &Admin,
    named: Vec<u32>,
) -> Result<v1::CompareReplicasResponse, Status> {
    let shards = named.iter().map(|shard| admin.placement.containing_shard(*shard)).collect();
    let mut compared =
        admin.comparison.compare_replicas(v1::CompareReplicasRequest { shards }).await?;
    for (result, shard) in compared.shards.iter_mut().zip(named) {
        result.shard = shard;
    }
    Ok(compared)
}

/// Begins moves and reports their progress until all have ended.
async fn apply_plan(
    admin: &Admin,
    caller: &Caller,
    mut request: v1::ApplyPlanRequest,
) -> Result<ResponseStream<v1::MoveProgress>, Status> {
    let permit = admin.watches.limits.admit_operator_stream()?;
    let is_done = admin.placement.remove_inherited_moves(&mut request.moves);
    admin.placement.split_for_moves(&request).await?;
    let shards = request.moves.iter().map(|replica_move| replica_move.shard).collect();
    if !is_done {
        let event = requests::begin_moves(&request);
        let call = admin.placement.request_change(Change::BeginMoves(request));
        record_call(&admin.history, caller, event, call).await?;
    }
    let (progress, receiver) = mpsc::channel(1);
    let placement = admin.placement.clone();
    let token = admin.shutdown.token();
    admin.shutdown.spawn(async move {
        placement.serve_move_progress(shards, progress, token).await;
        drop(permit);
    });
    Ok(ResponseStream::new(receiver))
}

async fn change_split(placement: &Placement, change: Change) -> Result<v1::SplitProgress, Status> {
    let loss = placement.find_split_loss().await;
    placement.request_split_change(change).await?;
    Ok(v1::SplitProgress { loss, ..placement.read_split_progress().await? })
}

const _: () = assert!(
    switchboard_node::FORWARDED_COUNT + switchboard_messaging::FORWARDED_COUNT + FORWARDED_COUNT
        == v1::methods::NODE_REQUEST_COUNT,
    "each field of ForwardedCall needs an answer in one of the tables of rpcs"
);
