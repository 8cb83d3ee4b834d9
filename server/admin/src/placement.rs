//! Which nodes have a replica of which shard, and how replicas move. The leader of the meta group
//! records the changes that operators request, one at a time.
//!
//! ```text
//!  an operator's change ─▶ Placement ─┬─ nodes.rs    nodes are added, drained, removed
//!                                     ├─ splits.rs   splits begin and are aborted
//!                                     └─ moves.rs    moves begin and are aborted
//!  rebalance.rs      plans all rounds of a rebalance
//!  progress.rs       lists the moves
//!  host.rs           serves `switchboard-controller`, which carries the changes out
//!  move_steps.rs     takes one step of a move, on the leader of the shard
//! ```

pub(crate) mod default_shards;
pub(crate) mod host;
pub(crate) mod move_steps;
pub(crate) mod moves;
mod nodes;
mod progress;
mod rebalance;
mod splits;

use std::sync::Arc;

use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_controller::Controller;
pub(crate) use switchboard_controller::PlacementLock;
use switchboard_node::{Forwarder, NodeValues, Replicas, StoreNode};
use tonic::Status;

use crate::{
    cluster::{members::Members, read_points::ReadPoints},
    errors,
    inspection::status::NodeStatuses,
};

/// Checks and records the changes of placement that operators request.
pub struct Placement {
    values: Arc<NodeValues>,
    replicas: Arc<Replicas>,
    forwarder: Arc<Forwarder>,
    read_points: Arc<ReadPoints>,
    members: Arc<Members>,
    statuses: Arc<NodeStatuses>,
    controller: Arc<Controller>,
    lock: PlacementLock,
}

impl Placement {
    pub(crate) fn new(
        node: &StoreNode,
        read_points: &Arc<ReadPoints>,
        members: &Arc<Members>,
        statuses: &Arc<NodeStatuses>,
        controller: &Arc<Controller>,
        lock: &PlacementLock,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: node.replicas.clone(),
            values: node.values.clone(),
            forwarder: node.forwarder.clone(),
            read_points: read_points.clone(),
            members: members.clone(),
            statuses: statuses.clone(),
            controller: controller.clone(),
            lock: lock.clone(),
        })
    }

    /// Asks the leader of the meta group to carry out a change. Returns the new placement version.
    pub async fn request_change(&self, change: Change) -> Result<u64, Status> {
        let request = v1::ChangePlacementRequest { change: Some(change) };
        let changed = self.forwarder.ask_meta_leader(request, |it| self.change_placement(it));
        Ok(changed.await?.placement_version)
    }

    /// Carries out a change. Called on the leader of the meta group.
    pub(crate) async fn change_placement(
        &self,
        request: v1::ChangePlacementRequest,
    ) -> Result<v1::ChangePlacementResponse, Status> {
        // A change is checked against the current placement. The lock prevents other changes until
        // this one is committed. The barrier makes sure that this node has applied every earlier
        // change.
        let _placement = self.lock.lock().await;
        let is_leader = self.replicas.confirm_meta_leadership().await;
        let why = "the meta group has no leader with a majority (see `switchboard cluster status`)";
        is_leader.map_err(|_| errors::not_yet(why))?;
        match request.change {
            Some(Change::AddNode(request)) => self.add_node(request).await?,
            Some(Change::RemoveNode(request)) => self.remove_node(request.node_id).await?,
            Some(Change::DrainNode(request)) => self.drain_node(request).await?,
            Some(Change::BeginMoves(request)) => self.begin_moves(request).await?,
            Some(Change::AbortMove(request)) => self.abort_move(request).await?,
            Some(Change::BeginSplit(request)) => self.begin_split(request).await?,
            Some(Change::AbortSplit(_)) => self.abort_split().await?,
            None => {
                return Err(errors::placement_refused(
                    "INVALID",
                    "the request has no change".to_owned(),
                ));
            }
        }
        let placement_version = self.replicas.read_meta(|meta| meta.placement().version());
        Ok(v1::ChangePlacementResponse { placement_version })
    }
}
