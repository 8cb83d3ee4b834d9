//! Requests about the users of another cell. They cross between cells at most once, so maps that differ
//! cannot send them in a circle.

use std::sync::Arc;

use switchboard_api::v1::{self, forwarded_answer::Answer, forwarded_call::Call};
use switchboard_engine::{CellId, CellPhase};
use switchboard_raft::{NodeId, shard_of};
use tonic::Status;

use super::{batches::BatchRequest, requests::Destination};
use crate::{errors, limits, peers::handshake::PROTOCOL, store_node::StoreNode};

impl StoreNode {
    pub(crate) fn is_cell(&self) -> bool {
        self.cell_phase().is_some()
    }

    /// Whether no request is ever forwarded.
    pub(crate) fn is_whole_store(&self) -> bool {
        self.peers.is_alone() && !self.is_cell()
    }

    /// The owner of a shard, if that is another cell.
    pub(crate) fn other_cell_of(&self, shard: u32) -> Option<CellId> {
        self.raft_node.meta().shard().meta(|meta| {
            let map = meta.cells().filter(|map| map.is_active())?;
            Some(map.shards.get(shard as usize)?.cell).filter(|cell| *cell != map.own)
        })
    }

    pub(crate) fn cell_phase(&self) -> Option<CellPhase> {
        self.raft_node.meta().shard().meta(|meta| meta.cells().map(|map| map.phase))
    }

    pub(crate) fn explain_inactive_cell(&self) -> Option<&'static str> {
        match self.cell_phase()? {
            CellPhase::Restored => {
                Some("this restored cell serves nobody until `switchboard cell resume`")
            }
            CellPhase::Replaced => {
                Some("a restored cluster has replaced this cell: stop its nodes")
            }
            _ => None,
        }
    }

    /// The shards that this cluster serves.
    pub(crate) fn own_shards(&self) -> Vec<u32> {
        let count = self.raft_node.shard_table().len() as u32;
        self.raft_node
            .meta()
            .shard()
            .meta(|meta| (0..count).filter(|it| meta.serves(*it)).collect())
    }

    /// For commands about the replicas of a shard.
    pub(crate) fn check_own_shard(&self, shard: u32) -> Result<(), Status> {
        self.raft_node.meta().shard().meta(|meta| match shard < meta.shards() {
            true if meta.serves(shard) => Ok(()),
            true => Err(errors::shard_of_other_cell(shard)),
            false => Err(errors::unknown_shard(shard)),
        })
    }

    pub(crate) async fn keep_cells_connected(self: Arc<Self>) {
        let (token, mut entries) = (self.shutdown.token(), self.raft_node.meta().watch_applied());
        loop {
            let is_cell =
                self.raft_node.cell_map().map(|map| self.peers.connect_cells(&map)).is_ok();
            tokio::select! {
                () = token.cancelled() => return,
                Ok(()) = entries.changed() => {}
                () = tokio::time::sleep(limits::CELL_LINK_CHECK_INTERVAL), if is_cell => {}
            }
        }
    }

    /// A node that cannot reach its own leaders refuses, so that the caller uses another one.
    pub(crate) fn check_other_cell(&self, hello: &v1::PeerHello) -> Result<(), Status> {
        let is_meant = self.raft_node.meta().shard().meta(|meta| {
            meta.cells().is_some_and(|map| {
                map.is_active() && hello.cluster_id == map.cell(map.own).cluster_id[..]
            })
        });
        let can_serve =
            is_meant && hello.protocol == PROTOCOL && self.is_up_to_date(self.raft_node.meta());
        can_serve.then_some(()).ok_or_else(|| errors::not_yet("this node does not serve that cell"))
    }

    pub(crate) async fn answer_other_cell(&self, call: Call) -> Result<Answer, Status> {
        match call {
            Call::Locate(request) => {
                Ok(Answer::Locate(self.locate_users_within(request, true).await.into_response()))
            }
            call => self.answer_call_of_other_cell(call).await,
        }
    }

    /// Drops the id of a node if it stands for another cell.
    pub(crate) fn within_cell(&self, node: Option<NodeId>) -> Option<NodeId> {
        node.filter(|node| !self.peers.is_other_cell(*node))
    }

    pub(crate) async fn answer_batch_in_cell<R: BatchRequest>(
        &self,
        request: R,
    ) -> Result<R::Response, Status> {
        let leaders: Vec<_> =
            self.remote_leaders().into_iter().map(|it| self.within_cell(it)).collect();
        self.answer_divided(request, &leaders).await
    }

    /// The node of this cell that answers a request from another cell.
    pub(crate) fn find_node_in_cell(&self, destination: Destination<'_>) -> Result<NodeId, Status> {
        let shard = match destination {
            Destination::UserLeader(user) => {
                shard_of(user, self.raft_node.shard_count().unwrap_or(1))
            }
            Destination::ShardLeader(shard) => shard,
            Destination::MetaLeader => return Err(errors::stays_in_cell()),
        };
        let leader = self.remote_shard_leader(shard, self.shard_replica(shard).as_deref());
        Ok(self.within_cell(leader).unwrap_or(self.raft_node.node_id()))
    }
}
