//! Finds, reads and proposes to the replicas on this node.

pub(crate) mod activity;
pub(crate) mod proposals;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use switchboard_api::v1::ClusterSummary;
use switchboard_engine::{
    Clock, CommandStatus, GroupId,
    internal::{
        CellId, CellPhase, Command, FormatFeature, KeyRouting, MetaState, Reply, Shard, ShardRange,
        ShardSplit, ValueKey, log::SpaceLevel,
    },
};
use switchboard_raft::{Consistency, Group, Node, NodeId, Transport as _, shard_of};
use tonic::Status;

use self::activity::ActivityHistory;
use super::{
    memory_allowance::MemoryAllowance,
    memory_shares::MemoryShares,
    peers::{PeerNodes, claims::OwnCluster},
};
use crate::{errors, limits};

/// A group may be without a leader for at least this many election timeouts.
const LEADERLESS_ELECTION_TIMEOUTS: u32 = 4;

/// The replicas on this node: of the meta group, and of some or all shards.
pub struct Replicas {
    peers: Arc<PeerNodes>,
    raft: Node,
    activity: Arc<ActivityHistory>,
    pub(super) memory: MemoryAllowance,
    /// Held while notices are measured and marked, so that no older measurement is marked last.
    pub(super) notice_marking: parking_lot::Mutex<()>,
    scan_threads: Arc<tokio::sync::Semaphore>,
    /// When a client has last presented an unknown API key. The lock is held for one access.
    pub(crate) unknown_key_at: parking_lot::Mutex<Option<Instant>>,
}

impl Replicas {
    pub(crate) fn new(peers: &Arc<PeerNodes>, raft: Node) -> Arc<Self> {
        let replicas = Arc::new(Self {
            peers: peers.clone(),
            scan_threads: Arc::new(tokio::sync::Semaphore::new(limits::SCAN_THREADS_MAX)),
            unknown_key_at: parking_lot::Mutex::default(),
            raft,
            memory: MemoryAllowance::default(),
            notice_marking: parking_lot::Mutex::default(),
            activity: Arc::new(ActivityHistory::new(Instant::now())),
        });
        // The replicas hold the peers, so a strong reference would keep both alive.
        let weak = Arc::downgrade(&replicas);
        peers.own_cluster.set(Box::new(move || weak.upgrade()?.describe_own_cluster()));
        replicas
    }

    /// Whether the cluster began with a backup or an embedded store.
    pub fn is_restored(&self) -> bool {
        self.meta().shard().last_position().generation() > 0
    }

    /// `None` until this node belongs to a cluster.
    pub fn cluster_id(&self) -> Option<[u8; 16]> {
        match self.peers.membership() {
            Some(membership) => Some(membership.cluster_id),
            None => Some(self.read_meta(MetaState::cluster)?.cluster_id),
        }
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.peers.is_removed()
    }

    fn describe_own_cluster(&self) -> Option<OwnCluster> {
        let id = self.cluster_id()?;
        let membership = self.peers.membership();
        let member = membership.as_ref().and_then(|membership| membership.member(self.node_id()));
        let last_write_ms =
            |group: &Arc<Group>| group.shard().calendar().to_unix_ms(group.shard().log_time_ms());
        let summary = ClusterSummary {
            address: member.map(|member| member.address.clone()).unwrap_or_default(),
            has_majority: self.reaches_meta_majority(),
            last_write_ms: self.shard_replicas().iter().map(last_write_ms).max().unwrap_or(0),
            is_restored: self.is_restored(),
        };
        Some(OwnCluster { id, summary })
    }

    /// Counts links and does not ask for a leader, so that an election changes nothing.
    pub fn reaches_meta_majority(&self) -> bool {
        let voters = self.meta().status().voters;
        let is_reached = |node: &&NodeId| **node == self.node_id() || self.peers.can_reach(**node);
        2 * voters.iter().filter(is_reached).count() > voters.len()
    }

    /// True if neither a majority nor a leader of its shards has accepted this node. After a restart,
    /// an open link proves nothing: the former leader's address may belong to another cluster.
    pub(crate) fn is_isolated(&self) -> bool {
        let is_led = |group: &Arc<Group>| match group.leader() {
            Some(leader) if leader == self.node_id() => !self.has_lost_majority(group),
            Some(leader) => self.peers.can_reach(leader),
            None => false,
        };
        !self.reaches_meta_majority() && !self.shard_replicas().iter().any(is_led)
    }

    /// The replication layer.
    pub fn raft(&self) -> &Node {
        &self.raft
    }

    /// The id of this node.
    pub fn node_id(&self) -> NodeId {
        self.raft.node_id()
    }

    /// The clock for log times and leases.
    pub fn clock(&self) -> &dyn Clock {
        &*self.raft.options().clock
    }

    /// What this node has committed in the last seconds.
    pub fn activity(&self) -> &ActivityHistory {
        &self.activity
    }

    /// This node's replica of the meta group.
    pub fn meta(&self) -> &Arc<Group> {
        self.raft.meta()
    }

    /// Reads the state of the meta group, as far as this node has applied it.
    pub fn read_meta<T>(&self, read: impl FnOnce(&MetaState) -> T) -> T {
        self.meta().shard().meta(read)
    }

    /// The number of shards; `None` until this node belongs to a cluster.
    pub fn shard_count(&self) -> Option<u32> {
        self.raft.shard_count()
    }

    /// Fails until this node belongs to a cluster. A member that has lost its disk still gets the
    /// calls of the cluster's clients, and must not answer them from its empty state.
    pub fn check_initialized(&self) -> Result<(), Status> {
        self.shard_count().map(drop).ok_or_else(errors::not_initialized)
    }

    /// Like [`Self::check_initialized`], but also fails while the cluster [rises](Self::is_rising).
    pub fn check_serving(&self) -> Result<(), Status> {
        if self.read_meta(MetaState::has_served_format) {
            return Ok(());
        }
        self.check_initialized()?;
        Err(errors::format_not_raised())
    }

    /// True while the cluster is being founded, or has a format that is no longer served.
    pub fn is_rising(&self) -> bool {
        !self.read_meta(MetaState::has_served_format) && self.shard_count().is_some()
    }

    /// For each shard, its replica on this node.
    pub fn shard_table(&self) -> Arc<[Option<Arc<Group>>]> {
        self.raft.shard_table()
    }

    /// The bytes whose hash selects the shard of a value.
    pub fn route_value<'a>(&self, key: &'a ValueKey) -> &'a [u8] {
        KeyRouting::of_value_lazily(key, || self.read_meta(MetaState::key_routing))
    }

    /// Like [`Command::routing_key`], but knows hash tags.
    pub(crate) fn route_command<'a>(&self, command: &'a Command) -> Option<&'a [u8]> {
        match command.value_writes() {
            [] => command.routing_key(),
            [first, ..] => Some(self.route_value(&first.key)),
        }
    }

    /// Counts a commit that a [`BatchProposal`](proposals::BatchProposal) has not made.
    pub(crate) fn record_commit(&self, time: Duration) {
        metrics::histogram!("switchboard_store_commit_seconds").record(time);
        let now = Instant::now();
        self.activity.record([Reply::Done(CommandStatus::Ok)].iter(), now.checked_sub(time), now);
    }

    /// The replica of the user's shard, if this node has one.
    pub fn shard_for(&self, user: &[u8]) -> Option<Arc<Group>> {
        self.raft.shard_for(user)
    }

    /// The replica of the user's shard on this node.
    pub fn replica_for_user(&self, user: &[u8]) -> Result<Arc<Group>, Status> {
        self.shard_for(user).ok_or_else(|| match self.shard_count() {
            Some(count) => errors::no_leader(shard_of(user, count)),
            None => errors::not_initialized(),
        })
    }

    /// Reads the user's shard once this node is sure that it leads it.
    pub async fn read_on_leader<T>(
        &self,
        user: &[u8],
        read: impl FnOnce(&Shard) -> T,
    ) -> Result<T, Status> {
        let group = self.replica_for_user(user)?;
        group.barrier(Consistency::Lease).await.map_err(|it| errors::from_barrier_error(&it))?;
        let found = read(group.shard());
        check_owner(&group, user).map(|()| found)
    }

    /// Reads a whole shard once this node is sure that it leads the shard. `read` runs on a thread
    /// that may block. It must stay within its range, because a replica has further data during a
    /// split.
    pub async fn read_shard_on_leader<T: Send + 'static>(
        &self,
        shard: u32,
        read: impl FnOnce(&Group, ShardRange) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let table = self.shard_table();
        let found = table
            .get(shard as usize)
            .cloned()
            .flatten()
            .zip(ShardRange::new(shard, table.len() as u32));
        let (group, range) = found.ok_or_else(|| errors::no_leader(shard))?;
        group.barrier(Consistency::Lease).await.map_err(|it| errors::from_barrier_error(&it))?;
        let permit = self.scan_threads.clone().acquire_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let found = read(&group, range);
            drop(permit);
            group.shard().range().covers(range).then_some(found)
        });
        task.await
            .map_err(|error| errors::internal(error.to_string()))?
            .ok_or_else(errors::shard_was_split)
    }

    /// Runs a read of several shards, and repeats it if a split has renumbered them meanwhile.
    pub async fn read_shards<F: Future>(&self, read: impl Fn() -> F) -> F::Output {
        loop {
            let count = self.shard_count();
            let found = read().await;
            if self.shard_count() == count {
                return found;
            }
        }
    }

    /// The split that is running, if any.
    pub fn active_split(&self) -> Option<ShardSplit> {
        self.read_meta(MetaState::split)
    }

    /// Fails while shards are being split or are moving between cells.
    pub fn check_no_hand_over(&self) -> Result<(), Status> {
        self.read_meta(|meta| match meta.split() {
            Some(_) => Err(errors::split_under_way()),
            None if meta.has_hand_over() => Err(errors::cell_busy()),
            None => Ok(()),
        })
    }

    /// The replica of a shard on this node.
    pub fn shard_replica(&self, shard: u32) -> Option<Arc<Group>> {
        self.shard_table().get(shard as usize).cloned().flatten()
    }

    /// The replicas of all shards on this node.
    pub fn shard_replicas(&self) -> Vec<Arc<Group>> {
        let mut replicas: Vec<_> = self.shard_table().iter().flatten().cloned().collect();
        replicas.dedup_by_key(|group| group.id());
        replicas
    }

    /// The shards with a replica on this node. During a split, two may have the same one.
    pub fn local_shards(&self) -> Vec<(u32, Arc<Group>)> {
        let table = self.shard_table();
        (0..).zip(table.iter()).filter_map(|(shard, group)| Some((shard, group.clone()?))).collect()
    }

    /// True if `replica` also serves the previous shard, as it does during a split. Totals count
    /// such a replica only for the previous shard.
    pub fn shares_replica(&self, shard: u32, replica: &Group) -> bool {
        shard
            .checked_sub(1)
            .and_then(|before| self.shard_replica(before))
            .is_some_and(|it| it.id() == replica.id())
    }

    /// How long a group may be without a leader before that is more than an election.
    pub(crate) fn leaderless_max(&self) -> Duration {
        let elections = self.raft.options().election_timeout * LEADERLESS_ELECTION_TIMEOUTS;
        limits::LEADERLESS_MAX.max(elections)
    }

    /// Whether this replica believes that it leads, but has had no contact with a majority lately.
    pub fn has_lost_majority(&self, group: &Group) -> bool {
        let is_stale = |ms: u64| u128::from(ms) > self.leaderless_max().as_millis();
        !self.peers.is_alone() && group.is_leader() && group.staleness().ms.is_none_or(is_stale)
    }

    /// Fails unless this node leads the meta group. Waits until the entries of earlier leaders are applied.
    pub async fn confirm_meta_leadership(&self) -> Result<(), Status> {
        let confirmed = self.meta().barrier(Consistency::Lease).await;
        confirmed.map(drop).map_err(|error| errors::from_barrier_error(&error))
    }

    /// Proposes a command to the meta group and returns its reply.
    pub async fn propose_meta(&self, command: Command) -> Result<Reply, Status> {
        propose(self.meta(), command).await
    }

    /// Proposes a command to the meta group. The command must be one that replies with
    /// `Reply::Done`.
    pub async fn change_meta(&self, command: Command) -> Result<(), Status> {
        match self.propose_meta(command).await?.for_caller() {
            Reply::Done(status) => errors::check_applied(status),
            other => Err(errors::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Whether an incarnation has ended, so that its sessions are hidden.
    pub fn has_ended(&self, gateway_id: u32, incarnation: u64) -> bool {
        self.read_meta(|meta| meta.has_ended(gateway_id, incarnation))
    }

    /// The address of a gateway; `None` if this node knows no live incarnation with this number.
    pub fn gateway_address(&self, gateway_id: u32, incarnation: u64) -> Option<String> {
        self.read_meta(|meta| meta.gateway_address(gateway_id, incarnation).map(str::to_owned))
    }

    /// The format in which the cluster writes, as far as this node knows.
    pub fn active_format(&self) -> u32 {
        self.read_meta(MetaState::format)
    }

    pub fn supports(&self, feature: FormatFeature) -> bool {
        feature.is_in(self.active_format())
    }

    /// Refuses `call` until the active format has the feature.
    pub fn require(&self, feature: FormatFeature, call: &str) -> Result<(), Status> {
        if self.supports(feature) {
            return Ok(());
        }
        self.check_serving()?;
        Err(errors::format_too_old(call, feature))
    }

    /// True if this cluster is one of several cells.
    pub fn is_cell(&self) -> bool {
        self.cell_phase().is_some()
    }

    /// True if this is the only node of the only cell, so that no request is forwarded.
    pub fn is_whole_store(&self) -> bool {
        self.peers.is_alone() && !self.is_cell()
    }

    /// The owner of a shard, if that is another cell.
    pub fn other_cell_of(&self, shard: u32) -> Option<CellId> {
        let owner = self.read_meta(|meta| {
            let map = meta.cells().filter(|map| map.is_active())?;
            let owner = map.shards.get(shard as usize)?.cell;
            (owner != map.own && !map.cell(owner).is_removed).then_some(owner)
        })?;
        if self.raft.is_waiting_for_cells() { None } else { Some(owner) }
    }

    /// The phase of this cell; `None` if the cluster is not a cell.
    pub fn cell_phase(&self) -> Option<CellPhase> {
        self.read_meta(|meta| meta.cells().map(|map| map.phase))
    }

    /// Why this cell serves no requests, if it is restored, replaced or removed.
    pub fn explain_inactive_cell(&self) -> Option<&'static str> {
        match self.cell_phase()? {
            CellPhase::Restored => Some(
                "this cell is a restored copy, and serves nobody: see `switchboard cell resume --help`",
            ),
            CellPhase::Replaced => {
                Some("a restored cluster has replaced this cell: stop its nodes")
            }
            CellPhase::Removed => Some("this cell was removed: stop its nodes"),
            _ => None,
        }
    }

    /// Why this cell serves no requests, or none for some shards that no other cell serves either.
    pub fn explain_idle_cell(&self) -> Option<String> {
        if let Some(reason) = self.explain_inactive_cell() {
            return Some(reason.to_owned());
        }
        if self.raft.is_waiting_for_cells() {
            let reason = "this cell has been down, and serves nobody until every other cell has \
                          answered: see `switchboard cell list`";
            return Some(reason.to_owned());
        }
        let map = self.raft.cell_map().ok()?;
        (0..).zip(&map.shards).find_map(|(shard, owner): (u32, _)| {
            let cell = map.cell(owner.cell);
            let is_own = owner.cell == map.own;
            let command = if cell.is_removed {
                "remove"
            } else if is_own && owner.group.is_none() {
                "resume"
            } else {
                return None;
            };
            Some(format!(
                "no cell has shard {shard}: when all cells answer, repeat `switchboard cell \
                 {command} --name {}`",
                cell.name
            ))
        })
    }

    /// The shards that this cluster serves.
    pub fn own_shards(&self) -> Vec<u32> {
        let count = self.shard_table().len() as u32;
        self.read_meta(|meta| (0..count).filter(|it| meta.serves(*it)).collect())
    }

    /// Fails if the shard does not exist or belongs to another cell.
    pub fn check_own_shard(&self, shard: u32) -> Result<(), Status> {
        self.check_initialized()?;
        self.read_meta(|meta| {
            if shard >= meta.shards() {
                Err(errors::unknown_shard(shard))
            } else if meta.serves(shard) {
                Ok(())
            } else {
                Err(errors::shard_of_other_cell(shard))
            }
        })
    }

    /// True if the replica has heard from its leader recently. A replica that is cut off applies no
    /// entries, so its watchers would miss events.
    pub fn is_up_to_date(&self, replica: &Group) -> bool {
        let is_recent = |ms: u64| u128::from(ms) <= self.leaderless_max().as_millis();
        self.peers.is_alone()
            || (!replica.is_withdrawn() && replica.staleness().ms.is_some_and(is_recent))
    }

    /// Resolves once a replica is not [up to date](Self::is_up_to_date).
    pub async fn wait_until_behind(&self, replica: &Group) {
        loop {
            tokio::time::sleep(limits::WATCH_CHECK_INTERVAL).await;
            if !self.is_up_to_date(replica) {
                return;
            }
        }
    }

    /// Whether the disk has only its reserve left, or less.
    pub fn is_disk_almost_full(&self) -> bool {
        self.raft.log().space().level != SpaceLevel::Ample
    }

    /// The memory that the values of a group may take.
    pub fn value_bytes_max(&self, group: GroupId) -> u64 {
        self.memory_shares().value_bytes_max(group)
    }

    /// How far each shard may grow in memory.
    pub(crate) fn memory_shares(&self) -> Arc<MemoryShares> {
        self.memory.shares(&self.raft)
    }

    /// Fails if the memory of the nodes is too full for a command that no batch admits.
    pub fn check_memory(&self, group: &Group, command: &Command) -> Result<(), Status> {
        if group.shard().admits(command, self.memory_shares().levels(group.id())) {
            return Ok(());
        }
        proposals::count_memory_refusal();
        Err(errors::memory_full())
    }

    /// False if the shard of a command is known to refuse it for lack of disk space.
    pub(crate) fn has_room_for(&self, command: &Command) -> bool {
        let replica = self.route_command(command).and_then(|key| self.shard_for(key));
        replica.is_none_or(|replica| replica.has_room_for(command))
    }

    /// This node's replica of a group.
    pub fn local_group(&self, id: GroupId) -> Result<Arc<Group>, Status> {
        self.placed_group(id).ok_or_else(|| errors::no_replica(self.node_id(), id))
    }

    /// This node's replica of a group, unless it has moved away. Such a replica gets no entries, and stays
    /// on the disk for as long as another voter is down.
    pub fn placed_group(&self, id: GroupId) -> Option<Arc<Group>> {
        let replica = self.raft.group(id)?;
        let has_moved_away = self.read_meta(|meta| {
            let shard = meta.shard_groups().find(|(_, group)| *group == id);
            shard
                .is_some_and(|(shard, _)| !meta.placement().may_have_replica(shard, self.node_id()))
        });
        (!has_moved_away).then_some(replica)
    }
}

/// Fails if the replica does not serve the user. Call it after a read, because a split may hand the
/// user over at any moment.
pub fn check_owner(group: &Group, user: &[u8]) -> Result<(), Status> {
    if group.owns(user) { Ok(()) } else { Err(errors::shard_was_split()) }
}

/// Proposes a command to a group and returns its reply.
pub async fn propose(group: &Group, command: Command) -> Result<Reply, Status> {
    propose_for_first_reply(group, vec![command]).await
}

pub(crate) async fn propose_for_first_reply(
    group: &Group,
    commands: Vec<Command>,
) -> Result<Reply, Status> {
    let proposed = group.propose(commands).map_err(errors::overloaded)?;
    let replies = proposed.await.map_err(|error| errors::from_propose_error(&error))?;
    replies.into_iter().next().ok_or_else(|| errors::internal("no reply".to_owned()))
}

/// Proposes ticks until the log has reached `time_ms`. Pending steps can hold it back for a moment.
pub(crate) async fn pass_time(group: &Group, time_ms: u64) -> Result<(), Status> {
    while group.shard().log_time_ms() < time_ms && time_ms <= group.log_time_now_ms() {
        propose(group, Command::Tick).await?;
    }
    Ok(())
}
