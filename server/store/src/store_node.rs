//! The state that all services of one store node share.

pub(crate) mod activity_history;
pub(crate) mod audit_trail;
pub(crate) mod change_journal;
pub(crate) mod event_log;
pub(crate) mod leader_table;
pub(crate) mod lease_table;
pub(crate) mod move_progress;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_api::v1::{self, DeviceRef, forwarded_answer::Answer, forwarded_call::Call};
use switchboard_engine::{
    AccessPolicy, Clock, Command, MetaState, Reply, Shard, ShardRange, ShardSplit,
};
use switchboard_process::Shutdown;
use switchboard_raft::{Consistency, Group, Node, shard_of};
use switchboard_transport::RequestIdPool;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tonic::Status;

use self::{
    activity_history::ActivityHistory, audit_trail::AuditTrail, event_log::SessionEventLog,
    leader_table::LeaderTable, lease_table::LeaseTable, move_progress::MoveProgressTable,
};
use crate::{errors, peers::PeerNodes};

/// Answers the forwarded requests of operators.
pub(crate) type AdminHandler =
    Box<dyn Fn(Call) -> BoxFuture<'static, Result<Answer, Status>> + Send + Sync>;

/// One node of the store. Its methods are defined in the modules of this crate, by subject.
pub(crate) struct StoreNode {
    /// The replicas on this node.
    pub(crate) raft_node: Node,
    pub(crate) peers: Arc<PeerNodes>,
    pub(crate) admin_handler: OnceLock<AdminHandler>,
    /// Held while a cluster is bootstrapped, and while its members or its placement are changed.
    pub(crate) placement_lock: tokio::sync::Mutex<()>,
    /// The number of shards of a new cluster, unless the request specifies it.
    pub(crate) shards_default: u32,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) leaders: LeaderTable,
    /// Logins per second that all gateways together may accept. The budget shrinks as proposals
    /// queue up.
    pub(crate) logins_per_s: u32,
    /// Whether the budget also follows the delay of commits. One that the operator has set does not.
    pub(crate) is_login_budget_adaptive: bool,
    /// Who may write to users who have no policy of their own.
    pub(crate) default_policy: AccessPolicy,
    /// For all shards together.
    pub(crate) value_memory_bytes_max: u64,
    pub(crate) request_ids: RequestIdPool,
    /// Shards that have long had no leader. Requests for their values fail at once.
    pub(crate) lost_shards: Mutex<BTreeSet<u32>>,
    /// The latest shard map, for clients that watch it.
    pub(crate) shard_map: watch::Sender<v1::ShardMapResponse>,
    pub(crate) move_progress: MoveProgressTable,
    pub(crate) leases: LeaseTable,
    pub(crate) events: SessionEventLog,
    pub(crate) change_journals: change_journal::ChangeJournals,
    /// Notified after a revocation, so that its sessions end at once.
    pub(crate) revocation_applied: Notify,
    pub(crate) watch_permits: Arc<Semaphore>,
    /// Limits the number of concurrent backups and verifications.
    pub(crate) backup_permits: Arc<Semaphore>,
    pub(crate) probe_permits: Semaphore,
    /// Limits the number of concurrent searches for the deepest mailboxes.
    pub(crate) search_permits: Arc<Semaphore>,
    pub(crate) activity: Arc<ActivityHistory>,
    pub(crate) audit: AuditTrail,
    pub(crate) http_address: SocketAddr,
    pub(crate) data_dir: PathBuf,
    pub(crate) shutdown: Shutdown,
    pub(crate) started_at: tokio::time::Instant,
}

impl StoreNode {
    /// The replica of the user's shard on this node.
    pub(crate) fn replica_for_user(&self, user: &[u8]) -> Result<Arc<Group>, Status> {
        self.raft_node.shard_for(user).ok_or_else(|| match self.raft_node.shard_count() {
            Some(count) => errors::no_leader(shard_of(user, count)),
            None => errors::not_initialized(),
        })
    }

    /// Reads the user's shard once this node is sure that it leads it.
    pub(crate) async fn read_on_leader<T>(
        &self,
        user: &[u8],
        read: impl FnOnce(&Shard) -> T,
    ) -> Result<T, Status> {
        let group = self.replica_for_user(user)?;
        group.barrier(Consistency::Lease).await.map_err(|it| errors::from_barrier_error(&it))?;
        let found = read(group.shard());
        check_owner(&group, user).map(|()| found)
    }

    /// Reads a whole shard once this node is sure that it leads it. During a split, the replica also has
    /// data outside of the range that `read` gets. `read` runs on a thread that may block.
    pub(crate) async fn read_shard_on_leader<T: Send + 'static>(
        &self,
        shard: u32,
        read: impl FnOnce(&Group, ShardRange) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let table = self.raft_node.shard_table();
        let found = table
            .get(shard as usize)
            .cloned()
            .flatten()
            .zip(ShardRange::new(shard, table.len() as u32));
        let (group, range) = found.ok_or_else(|| errors::no_leader(shard))?;
        group.barrier(Consistency::Lease).await.map_err(|it| errors::from_barrier_error(&it))?;
        let task = tokio::task::spawn_blocking(move || {
            let found = read(&group, range);
            group.shard().range().covers(range).then_some(found)
        });
        task.await
            .map_err(|error| errors::internal(error.to_string()))?
            .ok_or_else(errors::shard_was_split)
    }

    /// Starts a read of several shards again if a split has renumbered them meanwhile.
    pub(crate) async fn read_shards<F: Future>(&self, read: impl Fn() -> F) -> F::Output {
        loop {
            let count = self.raft_node.shard_count();
            let found = read().await;
            if self.raft_node.shard_count() == count {
                return found;
            }
        }
    }

    pub(crate) fn active_split(&self) -> Option<ShardSplit> {
        self.raft_node.meta().shard().meta(MetaState::split)
    }

    /// For what must wait while shards are split, or move between cells.
    pub(crate) fn check_no_hand_over(&self) -> Result<(), Status> {
        self.raft_node.meta().shard().meta(|meta| match meta.split() {
            Some(_) => Err(errors::split_under_way()),
            None if meta.has_hand_over() => Err(errors::cell_busy()),
            None => Ok(()),
        })
    }

    /// The replica of a shard on this node.
    pub(crate) fn shard_replica(&self, shard: u32) -> Option<Arc<Group>> {
        self.raft_node.shard_table().get(shard as usize).cloned().flatten()
    }

    /// The replicas of all shards on this node.
    pub(crate) fn shard_replicas(&self) -> Vec<Arc<Group>> {
        let mut replicas: Vec<_> = self.raft_node.shard_table().iter().flatten().cloned().collect();
        replicas.dedup_by_key(|group| group.id());
        replicas
    }

    /// The shards with a replica on this node. During a split, two may have the same one.
    pub(crate) fn local_shards(&self) -> Vec<(u32, Arc<Group>)> {
        let table = self.raft_node.shard_table();
        (0..).zip(table.iter()).filter_map(|(shard, group)| Some((shard, group.clone()?))).collect()
    }

    /// Whether the replica of the shard before `shard` still serves both. Totals count it only there.
    pub(crate) fn shares_replica(&self, shard: u32, replica: &Group) -> bool {
        shard
            .checked_sub(1)
            .and_then(|before| self.shard_replica(before))
            .is_some_and(|it| it.id() == replica.id())
    }

    /// Whether this replica believes that it leads, but has had no contact with a majority lately.
    pub(crate) fn has_lost_majority(&self, group: &Group) -> bool {
        let is_stale = |ms: u64| u128::from(ms) > crate::limits::LEADERLESS_MAX.as_millis();
        !self.peers.is_alone() && group.is_leader() && group.staleness().ms.is_none_or(is_stale)
    }

    /// Proposes a command to the meta group and returns its reply.
    pub(crate) async fn propose_meta(&self, command: Command) -> Result<Reply, Status> {
        propose(self.raft_node.meta(), command).await
    }

    /// Proposes a command to the meta group. The command must be one that replies with
    /// `Reply::Done`.
    pub(crate) async fn change_meta(&self, command: Command) -> Result<(), Status> {
        match self.propose_meta(command).await? {
            Reply::Done(status) => errors::check_applied(status),
            other => Err(errors::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Whether an incarnation has ended, so that its sessions are hidden.
    pub(crate) fn has_ended(&self, gateway_id: u32, incarnation: u64) -> bool {
        self.raft_node.meta().shard().meta(|meta| meta.has_ended(gateway_id, incarnation))
    }

    /// The address of a gateway; `None` if this node knows no live incarnation with this number.
    pub(crate) fn gateway_address(&self, gateway_id: u32, incarnation: u64) -> Option<String> {
        self.raft_node
            .meta()
            .shard()
            .meta(|meta| meta.gateway_address(gateway_id, incarnation).map(str::to_owned))
    }

    /// The format in which the cluster writes, as far as this node knows.
    pub(crate) fn active_format(&self) -> u32 {
        self.raft_node.meta().shard().meta(MetaState::format)
    }

    /// Reserves one of the `WATCHES_MAX` watch slots until the permit is dropped.
    pub(crate) fn acquire_watch_permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let permit = Arc::clone(&self.watch_permits).try_acquire_owned();
        permit.map_err(|_| errors::too_many_watches(crate::limits::WATCHES_MAX))
    }
}

/// Call this after a read, because a split may hand the user over at any moment.
pub(crate) fn check_owner(group: &Group, user: &[u8]) -> Result<(), Status> {
    if group.owns(user) { Ok(()) } else { Err(errors::shard_was_split()) }
}

/// Proposes a command to a group and returns its reply.
pub(crate) async fn propose(group: &Group, command: Command) -> Result<Reply, Status> {
    let proposed = group.propose(vec![command]).map_err(errors::overloaded)?;
    let replies = proposed.await.map_err(|error| errors::from_propose_error(&error))?;
    replies.into_iter().next().ok_or_else(|| errors::internal("no reply".to_owned()))
}

/// The user of a device; empty for a missing device, which validation refuses.
pub(crate) fn user_of(device: &Option<DeviceRef>) -> &[u8] {
    device.as_ref().map_or(&[], |device| &device.user)
}
