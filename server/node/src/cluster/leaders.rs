//! Which node leads each shard.
//!
//! A replica learns its leader from Raft. While a replica is being added or removed, its group may
//! not know the leader. This node finds the leaders of such shards, and of shards without a local
//! replica, by polling other nodes. Each of them reports the shards that it leads. Between two
//! polls the result may be outdated. A request sent to the wrong node then fails with UNAVAILABLE,
//! which triggers the next poll at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use switchboard_api::v1::{self, leads_response::Shard as LedShard};
use switchboard_raft::{Group, NodeId, shard_of};
use tokio::sync::Notify;
use tonic::Status;

use super::{
    peers::{PeerNodes, cells::node_of_cell},
    replicas::Replicas,
};
use crate::{errors, limits};

/// Finds the node that leads each shard.
pub struct Leaders {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    table: LeaderTable,
}

impl Leaders {
    pub(crate) fn new(replicas: &Arc<Replicas>, peers: &Arc<PeerNodes>) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            table: LeaderTable::default(),
        })
    }

    /// Requests an early poll, because a node has refused a request for a shard.
    pub fn invalidate(&self) {
        self.table.invalidate();
    }

    /// Resolves once a poll has found a change. Only one task may wait.
    pub async fn changed(&self) {
        self.table.changed().await;
    }

    /// The node that answers requests for a user: the leader of the user's shard, or this node if
    /// it has a replica and knows no leader.
    pub fn node_for_user(&self, user: &[u8]) -> Result<NodeId, Status> {
        let table = self.replicas.shard_table();
        let count = u32::try_from(table.len()).unwrap_or(0);
        if count == 0 {
            return Err(errors::not_initialized());
        }
        let shard = shard_of(user, count);
        let group = table.get(shard as usize).cloned().flatten();
        let here = group.is_some().then_some(self.replicas.node_id());
        let leader = self.remote_shard_leader(shard, group.as_deref());
        leader.or(here).ok_or_else(|| errors::no_leader(shard))
    }

    /// The leader of a group, as this node's replica knows it. `None` if this node leads or the
    /// leader is unknown.
    pub fn remote_leader(&self, group: &Group) -> Option<NodeId> {
        if self.peers.is_alone() {
            return None;
        }
        group.leader().filter(|leader| *leader != self.replicas.node_id())
    }

    /// The leader of each shard, `None` where this node leads or no leader is known.
    pub fn remote_leaders(&self) -> Vec<Option<NodeId>> {
        let table = self.replicas.shard_table();
        let shards = table.iter().zip(0..);
        shards.map(|(group, shard)| self.remote_shard_leader(shard, group.as_deref())).collect()
    }

    /// Like [`Self::remote_leaders`], for a request that must not leave this cell.
    pub fn remote_leaders_in_cell(&self) -> Vec<Option<NodeId>> {
        self.remote_leaders().into_iter().map(|leader| self.within_cell(leader)).collect()
    }

    /// Like [`Self::remote_leaders`], but `None` for each shard that this node can read. A learner
    /// cannot, because it does not have every user of its shard yet.
    pub(crate) fn remote_leaders_of_absent_shards(
        &self,
        crosses_cells: bool,
    ) -> Vec<Option<NodeId>> {
        let table = self.replicas.shard_table();
        let find_leader = |(group, shard): (&Option<Arc<Group>>, u32)| {
            if group.as_ref().is_some_and(|group| !group.is_learner()) {
                return None;
            }
            let leader = self.remote_shard_leader(shard, group.as_deref());
            if crosses_cells { leader } else { self.within_cell(leader) }
        };
        table.iter().zip(0..).map(find_leader).collect()
    }

    /// The leader of a shard, if that is another node. `group` is the replica on this node, if
    /// there is one. If this node has no replica and the leader is unknown, returns any node with a
    /// replica.
    pub fn remote_shard_leader(&self, shard: u32, group: Option<&Group>) -> Option<NodeId> {
        match group {
            Some(group) if self.peers.is_alone() || !self.is_in_transition(group) => {
                self.remote_leader(group)
            }
            Some(group) => self.latest_leader(shard, group),
            None => self
                .replicas
                .other_cell_of(shard)
                .map(node_of_cell)
                .or_else(|| self.table.get(shard))
                .or_else(|| self.any_replica(shard)),
        }
        .filter(|leader| *leader != self.replicas.node_id())
    }

    /// True if this node leads the shard or is connected to its leader. The connection is checked
    /// because a follower without a majority keeps naming a leader that is gone.
    pub fn serves_shard(&self, shard: u32) -> bool {
        let is_reached = |node| node == self.replicas.node_id() || self.peers.is_connected(node);
        self.replicas
            .other_cell_of(shard)
            .map(node_of_cell)
            .or_else(|| self.leader_of(shard))
            .is_some_and(is_reached)
            && !self
                .replicas
                .shard_replica(shard)
                .is_some_and(|group| self.replicas.has_lost_majority(&group))
    }

    /// The leader of a shard, which may be this node.
    pub fn leader_of(&self, shard: u32) -> Option<NodeId> {
        match self.replicas.shard_replica(shard) {
            Some(group) if self.is_in_transition(&group) => self.latest_leader(shard, &group),
            Some(group) => group.leader(),
            None => {
                let reported = self.table.get(shard)?;
                self.replicas.other_cell_of(shard).is_none().then_some(reported)
            }
        }
    }

    /// The voters of a shard according to this node's replica. Without a replica, or while it is
    /// being added or removed, returns the recorded placement.
    pub fn replicas_of(&self, shard: u32) -> Vec<NodeId> {
        let group =
            self.replicas.shard_replica(shard).filter(|group| !self.is_in_transition(group));
        let voters = group.map(|group| group.status().voters).unwrap_or_default();
        if !voters.is_empty() {
            return voters;
        }
        self.replicas.read_meta(|meta| {
            meta.placement().replicas(shard).map(<[_]>::to_vec).unwrap_or_default()
        })
    }

    /// The shards that this node leads.
    pub(crate) fn led_shards(&self) -> v1::LeadsResponse {
        let table = self.replicas.shard_table();
        let led = (0..).zip(table.iter()).filter_map(|(shard, group)| {
            Some(LedShard {
                shard,
                term: group.as_ref().filter(|it| it.is_leader())?.status().term,
            })
        });
        v1::LeadsResponse { shards: led.collect(), shard_count: table.len() as u32 }
    }

    /// Keeps the reported leaders up to date.
    pub(crate) async fn poll_leaders(self: Arc<Self>) {
        let mut numbered_for = 0;
        loop {
            let count = self.replicas.shard_table().len() as u32;
            if std::mem::replace(&mut numbered_for, count) != count {
                self.table.clear();
            }
            self.table.set_in_transition(self.groups_in_transition());
            let polls = self.nodes_to_poll().into_iter().map(|node| self.poll_led_shards(node));
            for (node, led) in futures::future::join_all(polls).await {
                if [0, count].contains(&led.shard_count) {
                    self.table.update(node, &led.shards);
                }
            }
            self.table.wait_for_refresh(self.leader_poll_interval()).await;
        }
    }

    /// Returns the interval between leader polls. It is shorter while a shard moves, because the
    /// shard's leader may change. Until this node knows the new leader, it forwards every request
    /// for the shard to the wrong node.
    fn leader_poll_interval(&self) -> Duration {
        let is_moving = self.replicas.read_meta(|meta| meta.placement().moves().next().is_some());
        if is_moving || self.replicas.check_no_hand_over().is_err() {
            limits::LEADER_POLL_INTERVAL_MOVING
        } else {
            limits::LEADER_POLL_INTERVAL
        }
    }

    /// Asks `node` which shards it leads. The list is empty if the node does not respond in time.
    async fn poll_led_shards(&self, node: NodeId) -> (NodeId, v1::LeadsResponse) {
        let response = self.peers.forward(node, v1::LeadsRequest {});
        let response = tokio::time::timeout(limits::LEADER_POLL_TIMEOUT, response).await;
        (node, response.ok().and_then(Result::ok).unwrap_or_default())
    }

    /// Whether this node's replica is being added, removed or rebuilt. Such a replica may not know
    /// its leader. A new replica counts even before this node has applied the meta group's record of
    /// the move.
    fn is_in_transition(&self, group: &Group) -> bool {
        group.is_new() || group.is_withdrawn() || self.table.is_in_transition(group.id())
    }

    fn latest_leader(&self, shard: u32, group: &Group) -> Option<NodeId> {
        let known_here = group.leader().map(|leader| (group.status().term, leader));
        self.table.latest(shard, known_here)
    }

    /// A node with a replica of a shard, preferably one that is connected.
    fn any_replica(&self, shard: u32) -> Option<NodeId> {
        let replicas = self.replicas_of(shard);
        let connected = replicas.iter().find(|node| self.peers.is_connected(**node));
        connected.or(replicas.first()).copied()
    }

    /// Returns the groups whose local replica is being added or removed, or is not listed in the
    /// placement.
    fn groups_in_transition(&self) -> BTreeSet<u32> {
        let node = self.replicas.node_id();
        let here = self.replicas.local_shards().into_iter();
        self.replicas.read_meta(|meta| {
            let placement = meta.placement();
            let is_in_transition = |shard: &u32| {
                let moving = placement.move_of(*shard).map(|moving| moving.replica);
                let is_moving =
                    moving.is_some_and(|replica| replica.from == node || replica.to == node);
                is_moving || !placement.may_have_replica(*shard, node)
            };
            here.filter(|(shard, _)| is_in_transition(shard)).map(|(_, group)| group.id()).collect()
        })
    }

    /// Returns the nodes to poll for the leaders that no local replica can tell. These are the
    /// current and future hosts of the shards concerned.
    fn nodes_to_poll(&self) -> BTreeSet<NodeId> {
        let table = self.replicas.shard_table();
        let knows_leader =
            |group: &Option<Arc<Group>>| group.as_ref().is_some_and(|g| !self.is_in_transition(g));
        let polled = table.iter().zip(0_u32..).filter(|(group, _)| !knows_leader(group));
        let mut nodes: BTreeSet<NodeId> = self.replicas.read_meta(|meta| {
            let placement = meta.placement();
            let replicas = |shard: u32| {
                let to = placement.move_of(shard).map(|moving| moving.replica.to);
                placement.replicas(shard).unwrap_or_default().iter().copied().chain(to)
            };
            polled.flat_map(|(_, shard)| replicas(shard)).collect()
        });
        nodes.remove(&self.replicas.node_id());
        // A move that only removes a replica has node 0 as its destination.
        nodes.remove(&0);
        nodes
    }

    /// Returns `node`, unless that id stands for another cell.
    pub fn within_cell(&self, node: Option<NodeId>) -> Option<NodeId> {
        node.filter(|node| !self.peers.is_other_cell(*node))
    }
}

/// The leaders of shards as other nodes last reported them. They are used when no local replica
/// knows the leader of a shard.
#[derive(Default)]
pub(crate) struct LeaderTable {
    /// Term and leader by shard. The lock is held for one look-up or one report.
    reported: RwLock<BTreeMap<u32, (u64, NodeId)>>,
    /// Groups whose replica on this node is being added or removed. Locked for one access.
    in_transition: RwLock<BTreeSet<u32>>,
    /// Whether `in_transition` has entries. Usually it has none, and readers do not take its lock.
    is_any_in_transition: AtomicBool,
    invalidated: Notify,
    changed: Notify,
}

impl LeaderTable {
    /// The leader of a shard as reported.
    pub(crate) fn get(&self, shard: u32) -> Option<NodeId> {
        self.reported.read().get(&shard).map(|(_, node)| *node)
    }

    /// Compares the reported leader with `known_here`, and returns the one with the later term.
    /// `known_here` is the leader according to this node's replica.
    pub(crate) fn latest(&self, shard: u32, known_here: Option<(u64, NodeId)>) -> Option<NodeId> {
        let reported = self.reported.read().get(&shard).copied();
        // If the terms are equal, the report wins, because it comes from the leader itself.
        let is_later = |here: &(u64, NodeId)| reported.is_none_or(|reported| here.0 > reported.0);
        known_here.filter(is_later).or(reported).map(|(_, node)| node)
    }

    /// Records that `node` leads the shards in `led`, replacing its previous report. A deposed
    /// leader may not know yet that it was deposed, so the later term wins.
    pub(crate) fn update(&self, node: NodeId, led: &[LedShard]) {
        let mut reported = self.reported.write();
        let before = reported.clone();
        reported.retain(|shard, (_, leader)| {
            *leader != node || led.iter().any(|led| led.shard == *shard)
        });
        for LedShard { shard, term } in led {
            let entry = reported.entry(*shard).or_insert((*term, node));
            if *term >= entry.0 {
                *entry = (*term, node);
            }
        }
        if *reported != before {
            self.changed.notify_one();
        }
    }

    /// Forgets all reports, because a split has renumbered the shards.
    pub(crate) fn clear(&self) {
        self.reported.write().clear();
    }

    /// Resolves once the table has changed. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Requests an early refresh. Called when a node has refused a request because it does not lead
    /// the shard.
    pub(crate) fn invalidate(&self) {
        self.invalidated.notify_one();
    }

    /// Waits until the next refresh is due. Returns whether [`Self::invalidate`] made it due early.
    pub(crate) async fn wait_for_refresh(&self, interval: Duration) -> bool {
        let invalidated = async {
            // Refused requests are soon sent again. Without this pause, a shard that has no leader
            // would cause refreshes all the time.
            tokio::time::sleep(limits::LEADER_POLL_PAUSE).await;
            self.invalidated.notified().await;
        };
        tokio::time::timeout(interval, invalidated).await.is_ok()
    }

    pub(crate) fn set_in_transition(&self, groups: BTreeSet<u32>) {
        self.is_any_in_transition.store(!groups.is_empty(), Ordering::Release);
        let mut in_transition = self.in_transition.write();
        if *in_transition != groups {
            *in_transition = groups;
            self.changed.notify_one();
        }
    }

    pub(crate) fn is_in_transition(&self, group: u32) -> bool {
        self.is_any_in_transition.load(Ordering::Acquire)
            && self.in_transition.read().contains(&group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invalidating_twice_brings_one_refresh_forward() {
        let table = LeaderTable::default();
        assert!(!table.wait_for_refresh(limits::LEADER_POLL_INTERVAL).await);
        table.invalidate();
        table.invalidate();
        assert!(table.wait_for_refresh(limits::LEADER_POLL_INTERVAL).await);
        assert!(!table.wait_for_refresh(limits::LEADER_POLL_INTERVAL).await);
    }

    #[test]
    fn the_latest_term_wins_and_a_deposed_leader_is_removed() {
        let table = LeaderTable::default();
        let led = |shard, term| LedShard { shard, term };
        table.update(1, &[led(0, 3), led(1, 1)]);
        table.update(2, &[led(0, 2)]);
        assert_eq!((table.get(0), table.get(1)), (Some(1), Some(1)));
        // A replica in transition may know an older or a newer leader.
        assert_eq!(table.latest(0, Some((2, 9))), Some(1));
        assert_eq!(table.latest(0, Some((4, 9))), Some(9));
        assert_eq!((table.latest(7, Some((1, 9))), table.latest(7, None)), (Some(9), None));
        table.update(2, &[led(0, 4)]);
        table.update(1, &[led(0, 3)]);
        assert_eq!((table.get(0), table.get(1)), (Some(2), None));
    }
}
