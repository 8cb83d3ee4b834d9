//! An operator's commands. The cluster may refuse one, because another fault is active. What a command
//! has begun goes on into the next episodes.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use switchboard_api::v1::{
    ApplyPlanRequest, BeginSplitRequest, DrainNodeRequest, DrainNodesRequest, NodeInfo, ReplicaMove,
};
use tokio::time::sleep;

use super::links::cut_all_clients_from_node;
use super::target::{FaultTarget, choose};
use crate::host::{Host, Port};
use crate::world::World;

/// The node that joins when a replica first has to move.
const SPARE_NODE_ID: u8 = 4;
const NODE_START_TIME: Duration = Duration::from_millis(500);
/// A small shard changes hands within this time.
const HAND_OVER_TIME: Duration = Duration::from_secs(1);
/// Each further shard costs the simulation its heartbeats.
const SHARDS_MAX: u32 = 4;

/// Late attempts arrive when their shard has another leader, other replicas, or has been split.
pub(super) async fn hand_over_behind_cut_links(target: FaultTarget) {
    let hand_over = async {
        sleep(target.duration.saturating_sub(HAND_OVER_TIME)).await;
        target.world.timeline.note_change();
        match rand::random_range(0..4) {
            0 => split_shards(target).await,
            1 => move_replica(target).await,
            _ => transfer_leader(target).await,
        }
    };
    tokio::join!(cut_all_clients_from_node(target), hand_over);
}

pub(super) async fn transfer_leader(target: FaultTarget) {
    run_command("transfer", async {
        let successor = choose(&list_replicas(target).await?);
        Ok(target.world.operator.transfer_leader(target.shard, successor).await?)
    })
    .await;
}

pub(super) async fn move_replica(target: FaultTarget) {
    run_command("move", async {
        let operator = &target.world.operator;
        add_spare_node(target.world).await?;
        let replicas = list_replicas(target).await?;
        let free = (1..=SPARE_NODE_ID.into()).find(|node_id| !replicas.contains(node_id));
        let replica = ReplicaMove {
            shard: target.shard,
            from_node_id: choose(&replicas),
            to_node_id: free.context("the shard is moving already")?,
        };
        let placement_version = operator.shard_map().await?.placement_version;
        let plan =
            ApplyPlanRequest { placement_version, moves: vec![replica], ..Default::default() };
        Ok(operator.apply_plan(plan).await?)
    })
    .await;
}

/// The drain is taken back after the target's duration, so that later moves have a target.
pub(super) async fn drain_node(target: FaultTarget) {
    let Host::Node(node_id) = target.node else { unreachable!("the target is a node") };
    let operator = &target.world.operator;
    run_command("drain", async {
        add_spare_node(target.world).await?;
        let node_ids = vec![node_id.into()];
        operator.drain_nodes(DrainNodesRequest { node_ids, ..Default::default() }).await?;
        Ok(())
    })
    .await;
    sleep(target.duration / 2).await;
    run_command("end of a drain", async {
        let undo = DrainNodeRequest { node_id: node_id.into(), undo: true, ..Default::default() };
        operator.drain_node(undo).await?;
        Ok(())
    })
    .await;
}

pub(super) async fn split_shards(target: FaultTarget) {
    run_command("split", async {
        let operator = &target.world.operator;
        let to = 2 * operator.shard_map().await?.shards;
        ensure!(to <= SHARDS_MAX, "the cluster has enough shards");
        operator.begin_split(BeginSplitRequest { to, force: true, ..Default::default() }).await?;
        Ok(())
    })
    .await;
}

async fn run_command(name: &str, command: impl Future<Output = Result<()>>) {
    match command.await {
        Ok(()) => tracing::info!("the {name} is accepted"),
        Err(error) => tracing::info!("the {name} fails: {error:#}"),
    }
}

/// Returns at least one node id.
async fn list_replicas(target: FaultTarget) -> Result<Vec<u64>> {
    let placement = target.world.operator.shard_map().await?.placement;
    let shard = placement.into_iter().find(|shard| shard.shard == target.shard);
    let replicas = shard.unwrap_or_default().replica_node_ids;
    ensure!(!replicas.is_empty(), "the answering node knows no replicas");
    Ok(replicas)
}

async fn add_spare_node(world: &World) -> Result<()> {
    let host = Host::Node(SPARE_NODE_ID);
    if !world.cluster.nodes().contains(&host) {
        world.cluster.start_server(host);
        sleep(NODE_START_TIME).await;
    }
    let node =
        NodeInfo { node_id: SPARE_NODE_ID.into(), address: host.address(Port::Grpc).to_string() };
    if !world.operator.shard_map().await?.nodes.contains(&node) {
        world.operator.add_node(node, "", false).await?;
    }
    Ok(())
}
