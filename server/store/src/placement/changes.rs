//! Changes of placement that operators request. The leader of the meta group carries them out, one
//! at a time.

use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_raft::Consistency;
use tonic::Status;

use crate::{errors, store_node::StoreNode};

impl StoreNode {
    /// Asks the leader of the meta group to carry out a change. Returns the new placement version.
    pub(crate) async fn request_change(&self, change: Change) -> Result<u64, Status> {
        let request = v1::ChangePlacementRequest { change: Some(change) };
        Ok(self.ask_meta_leader(request).await?.placement_version)
    }

    /// Carries out a change. Called on the leader of the meta group.
    pub(crate) async fn change_placement(
        &self,
        request: v1::ChangePlacementRequest,
    ) -> Result<v1::ChangePlacementResponse, Status> {
        // A change is checked against the current placement. The lock prevents other changes until
        // this one is committed. The barrier makes sure that this node has applied every earlier
        // change.
        let _placement = self.placement_lock.lock().await;
        let is_leader = self.raft_node.meta().barrier(Consistency::Lease).await;
        is_leader.map_err(|_| errors::not_yet("the meta group has no leader with a majority"))?;
        match request.change {
            Some(Change::AddNode(request)) => self.add_node(request).await?,
            Some(Change::RemoveNode(request)) => self.remove_node(request.node_id).await?,
            Some(Change::DrainNode(request)) => self.drain_node(request).await?,
            Some(Change::BeginMoves(request)) => self.begin_moves(request).await?,
            Some(Change::AbortMove(request)) => self.abort_move(request.shard).await?,
            Some(Change::BeginSplit(request)) => self.begin_split(request).await?,
            Some(Change::AbortSplit(_)) => self.abort_split().await?,
            None => {
                return Err(errors::placement_refused(
                    "INVALID",
                    "the request has no change".to_owned(),
                ));
            }
        }
        let meta = self.raft_node.meta().shard();
        let placement_version = meta.meta(|meta| meta.placement().version());
        Ok(v1::ChangePlacementResponse { placement_version })
    }
}
