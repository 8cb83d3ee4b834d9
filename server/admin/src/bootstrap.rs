//! `cluster init` creates a cluster from nodes that do not belong to a cluster yet.
//!
//! ```text
//!  identify every node ─▶ save the membership ─▶ bootstrap the meta group with this node only
//!       ─▶ invite the other nodes, which save the membership ─▶ add them to every group
//!       ─▶ raise the format to the newest that every node reads
//! ```
//! Each step can be repeated, so after a crash the same command on the same node finishes the work.
//!
//! A higher format ends the way back to an older release. So only an unfinished founding raises it, and
//! only from the oldest format.

use std::{io, sync::Arc, time::Duration};

use switchboard_api::v1;
use switchboard_engine::internal::{FORMAT_OLDEST, NodeInfo};
use switchboard_node::{
    Membership, PeerNodes, Replicas, check_formats, hex, reported_formats, set_rules,
};
use switchboard_raft::NodeId;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::{
    MarkerFile,
    cluster::{
        members::{Members, change_addresses, has_new_addresses, identified_member},
        upgrade::Upgrades,
    },
    errors, limits,
    placement::{Placement, PlacementLock, splits::note_default_shards},
};

/// How long `cluster init` retries raising the format while a leader or a node is unavailable.
const NEW_CLUSTER_UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);

/// This node has begun to create a cluster. The format alone does not show that: a cluster of the
/// first release is complete in the oldest format.
pub(crate) const UNFINISHED_INIT_FILE: MarkerFile = MarkerFile("init-unfinished");

/// Who asks for the creation of a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InitCaller {
    /// May repeat the command at any time.
    Operator,
    /// This node, which has found out by itself that it must begin or finish the founding.
    FoundingNode,
}

/// Creates a cluster.
pub(crate) struct Bootstrap {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    members: Arc<Members>,
    upgrades: Arc<Upgrades>,
    lock: PlacementLock,
    /// The number of shards of a new cluster, unless the request specifies it. May be 0.
    shards_default: u32,
}

impl Bootstrap {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        members: &Arc<Members>,
        upgrades: &Arc<Upgrades>,
        lock: &PlacementLock,
        shards_default: u32,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            members: members.clone(),
            upgrades: upgrades.clone(),
            lock: lock.clone(),
            shards_default,
        })
    }

    /// Creates a cluster, or gives the nodes of this node's cluster new addresses.
    pub(crate) async fn init_cluster(
        &self,
        request: v1::InitClusterRequest,
        placement: &Placement,
        caller: InitCaller,
    ) -> Result<v1::InitClusterResponse, Status> {
        match self.peers.membership().filter(|it| has_new_addresses(it, &request.peers)) {
            Some(membership) => {
                let record = |change| placement.request_change(change);
                change_addresses(&self.members, &membership, &request.peers, record).await
            }
            None => self.bootstrap_cluster(request, caller).await,
        }
    }

    /// Creates a cluster from this node and the other nodes in the request.
    async fn bootstrap_cluster(
        &self,
        request: v1::InitClusterRequest,
        caller: InitCaller,
    ) -> Result<v1::InitClusterResponse, Status> {
        let _placement = self.lock.lock().await;
        let named = [request.shards, self.shards_default].into_iter().find(|it| *it != 0);
        let has_import = self.replicas.raft().import_id().is_some();

        let shards = named.or(self.replicas.shard_count()).unwrap_or(1);
        if has_import && shards != 1 {
            return Err(errors::import_has_one_shard(shards));
        }
        let (members, invited) = self.identify_members(&request.peers).await?;
        let membership = self.begin_or_resume(members, invited)?;
        let saved = self.peers.set_membership(membership.clone(), self.replicas.raft()).await;
        saved.map_err(|error| errors::from_membership_file_error(&error))?;
        let bootstrapped = self.replicas.raft().bootstrap_cluster(
            membership.cluster_id,
            shards,
            &membership.members,
        );
        bootstrapped.await.map_err(|error| errors::from_bootstrap_error(&error))?;
        for member in membership.members.iter().filter(|m| m.node_id != self.replicas.node_id()) {
            self.members.invite_node(member, &membership).await?;
        }
        self.replicas
            .raft()
            .add_cluster_members()
            .await
            .map_err(|error| errors::from_bootstrap_error(&error))?;
        let node = self.replicas.raft();
        let is_unfinished =
            UNFINISHED_INIT_FILE.exists(node).map_err(|it| from_marker_error(&it))?;
        if is_unfinished || caller == InitCaller::FoundingNode {
            self.finish_founding(named.is_none() && shards == 1).await?;
            tracing::info!(shards, members = membership.members.len(), "cluster created");
        }
        if is_unfinished {
            UNFINISHED_INIT_FILE.remove(node).map_err(|error| from_marker_error(&error))?;
        }
        let cluster_id = hex(&membership.cluster_id);
        Ok(v1::InitClusterResponse { cluster_id, shards, ..Default::default() })
    }

    /// Returns the membership of this node's cluster, or that of a new one. `invited` is another node
    /// that has joined the cluster already.
    fn begin_or_resume(
        &self,
        members: Vec<NodeInfo>,
        invited: Option<NodeId>,
    ) -> Result<Membership, Status> {
        match self.peers.membership() {
            Some(membership) if membership.members == members => {
                // Another node had begun to create this cluster and invited this node. If this node
                // continued, it would bootstrap a second meta group.
                let voters = self.replicas.meta().status().voters;
                if let Some(other) = invited
                    && voters.is_empty()
                {
                    return Err(errors::bootstrapped_elsewhere(other));
                }
                Ok(Membership::clone(&membership))
            }
            Some(_) => Err(errors::already_in_cluster(self.replicas.node_id())),
            None if !self.members.identity().cluster_id.is_empty() => {
                Err(errors::already_in_cluster(self.replicas.node_id()))
            }
            None => {
                let random = self.replicas.raft().random_bytes();
                let cluster_id = random.map_err(|error| errors::internal(error.to_string()))?;
                let marked = UNFINISHED_INIT_FILE.create(self.replicas.raft());
                marked.map_err(|error| from_marker_error(&error))?;
                Ok(Membership { cluster_id, as_of: 0, members })
            }
        }
    }

    /// A new cluster never has to roll back to an older release, so it starts with the newest format
    /// that all its nodes read.
    async fn finish_founding(&self, has_default_shards: bool) -> Result<(), Status> {
        let upgrade = || self.upgrades.leave_oldest_format();
        upgrade_new_cluster(upgrade, Instant::now() + NEW_CLUSTER_UPGRADE_TIMEOUT).await?;
        if has_default_shards && self.replicas.meta().is_leader() {
            note_default_shards(self.replicas.raft()).await;
        }
        // The first message must already meet the rules of this format. This node still leads the
        // shards. After a failure, their leaders raise the format at their next check.
        for group in self.replicas.shard_replicas().iter().filter(|group| group.is_leader()) {
            if let Err(error) = set_rules(self.replicas.raft(), group).await {
                tracing::debug!(group = group.id(), %error, "format of a shard not raised");
            }
        }
        self.upgrades.wait_for_format(self.replicas.active_format()).await;
        Ok(())
    }

    /// Only the founder may have imported an embedded store, and `other` must be able to read it.
    fn check_other_node(&self, other: &v1::IdentifyResponse) -> Result<(), Status> {
        if !other.import_id.is_empty() {
            return Err(errors::has_import(other.node_id));
        }
        let node = self.replicas.raft();
        let needed = if node.import_id().is_some() { node.formats().newest } else { FORMAT_OLDEST };
        let formats = reported_formats(other.format_oldest, other.format_newest);
        let checked = check_formats(other.node_id, formats, needed);
        checked.map_err(|error| errors::from_handshake_error(error.reason(), &error))
    }

    /// Asks each node of a new cluster for its identity. Fails if one belongs to another cluster.
    /// Returns the members. If another node has already joined this cluster, also returns its id.
    async fn identify_members(
        &self,
        nodes: &[v1::NodeInfo],
    ) -> Result<(Vec<NodeInfo>, Option<NodeId>), Status> {
        let own_id = self.replicas.node_id();
        let own_cluster = self.peers.membership().map(|membership| membership.cluster_id.to_vec());
        let mut members = Vec::new();
        let mut invited = None;
        for v1::NodeInfo { node_id, address } in nodes {
            let is_own = *node_id == own_id;
            let response = if is_own {
                self.members.identity()
            } else {
                self.members.identify_node(*node_id, address).await?
            };
            let member = identified_member(*node_id, address, &response)?;
            if response.is_claimed {
                let claim = if is_own { self.peers.address_claim() } else { None };
                return Err(errors::address_claimed(*node_id, claim.map(|it| it.explain(own_id))));
            }
            if !is_own {
                self.check_other_node(&response)?;
            }
            let is_free = response.cluster_id.is_empty();
            if !is_free && own_cluster.as_ref().is_none_or(|id| *id != response.cluster_id) {
                return Err(errors::already_in_cluster(*node_id));
            }
            if !is_own && !is_free {
                invited = Some(*node_id);
            }
            members.push(member);
        }
        members.sort_by_key(|member| member.node_id);
        members.dedup_by_key(|member| member.node_id);
        let has_own = members.iter().any(|member| member.node_id == own_id);
        if members.len() != nodes.len() || !has_own {
            return Err(errors::invalid_members(own_id));
        }
        Ok((members, invited))
    }
}

fn from_marker_error(error: &io::Error) -> Status {
    errors::internal(UNFINISHED_INIT_FILE.explain_error(error))
}

/// Raises the format of a new cluster, which serves no client until then. Retries while a leader or a
/// node is unavailable.
async fn upgrade_new_cluster<F: Future<Output = Result<(), Status>>>(
    mut upgrade: impl FnMut() -> F,
    deadline: Instant,
) -> Result<(), Status> {
    while let Err(status) = upgrade().await {
        if Instant::now() >= deadline {
            return Err(errors::new_cluster_not_upgraded(&status));
        }
        sleep(limits::READ_POINT_PAUSE).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{future::ready, time::Duration};

    use super::*;

    #[tokio::test]
    async fn an_election_does_not_leave_a_new_cluster_in_the_oldest_format() {
        let no_leader = || Err(Status::unavailable("no leader"));
        let mut answers = [no_leader(), no_leader(), Ok(())].into_iter();
        let deadline = Instant::now() + Duration::from_secs(3_600);
        upgrade_new_cluster(|| ready(answers.next().unwrap()), deadline).await.unwrap();
        assert!(answers.next().is_none());

        let error = upgrade_new_cluster(|| ready(no_leader()), Instant::now()).await.unwrap_err();
        assert!(error.message().contains("repeat the command"), "{error}");
    }
}
