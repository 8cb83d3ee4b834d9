//! A read point is the last index that a group's leader has applied. A replica that has reached it
//! contains every write that was acknowledged before.

use std::sync::Arc;

use switchboard_api::v1;
use switchboard_node::{Forwarder, Leaders, Replicas};
use switchboard_raft::{Consistency, Group};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{errors, limits};

/// Brings a replica on this node up to date with its leader before an operator reads it.
pub struct ReadPoints {
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    forwarder: Arc<Forwarder>,
}

impl ReadPoints {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        leaders: &Arc<Leaders>,
        forwarder: &Arc<Forwarder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            leaders: leaders.clone(),
            forwarder: forwarder.clone(),
        })
    }

    /// Waits until this node's replica has applied everything that was acknowledged before this
    /// call.
    pub async fn catch_up_with_leader(&self, group: &Group) -> Result<(), Status> {
        let deadline = Instant::now() + limits::READ_POINT_TIMEOUT;
        let request = v1::ReadPointRequest { group: group.id() };
        let read_point = loop {
            let leader = self.leaders.remote_leader(group).unwrap_or(self.replicas.node_id());
            match self.forwarder.ask_node(leader, request, |it| self.query_applied_index(it)).await
            {
                Ok(read_point) => break read_point,
                Err(status) if status.code() != Code::Unavailable => return Err(status),
                Err(status) if Instant::now() >= deadline => return Err(status),
                Err(_) => tokio::time::sleep(limits::READ_POINT_PAUSE).await,
            }
        };
        let waited = group.wait_applied(read_point.index, deadline).await;
        waited.map_err(|error| errors::replica_behind(group.id(), &error))
    }

    /// Returns the last index that a group has applied. This node must lead the group.
    pub(crate) async fn query_applied_index(
        &self,
        request: v1::ReadPointRequest,
    ) -> Result<v1::ReadPointResponse, Status> {
        let group = self.replicas.local_group(request.group)?;
        let fresh =
            group.barrier(Consistency::Lease).await.map_err(|e| errors::from_barrier_error(&e))?;
        Ok(v1::ReadPointResponse { index: fresh.applied.map_or(0, |log_id| log_id.index) })
    }
}
