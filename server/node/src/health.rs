//! What follows for clients and operators from the [health](switchboard_raft::Node::health) of this
//! node, and from the leaders that it reaches.
//!
//! | the node | if | and then |
//! |---|---|---|
//! | is *out of service* | other nodes can answer what it cannot | it lets go of its clients on every port, and fails `PING` |
//! | is *ready* | it is in service, and a full replica | `/readyz` and gRPC health succeed |
//!
//! A node judges only itself. If it also waited for the other nodes, one node that is down would
//! take all of them out of a load balancer.

use std::{sync::Arc, time::Duration};

use switchboard_api::alarm;
use switchboard_engine::internal::{CellPhase, META_GROUP, NodeState};
use switchboard_raft::{Group, HealthFinding, Sickness};
use switchboard_service::{Readiness, connections::ServerPorts};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::Status;

use crate::{
    cluster::{
        holding::CallHolder,
        leaders::Leaders,
        peers::{PeerNodes, claims::AddressClaim},
        replicas::Replicas,
    },
    errors, limits,
};

/// How often a node that was ready checks whether every shard still has a leader.
const READINESS_INTERVAL: Duration = Duration::from_millis(250);
/// How long a starting node that serves half of the shards waits for the others, before it is
/// ready.
const ALL_SHARDS_WAIT_MAX: Duration = Duration::from_secs(10);

const TOO_FEW_LEADERS: &str = "it reaches the leaders of fewer than half of the shards";
pub(crate) const REMOVED: &str = "it was removed from its cluster";

pub struct NodeHealth {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    holder: Arc<CallHolder>,
    service: watch::Sender<ServiceState>,
    pub ports: ServerPorts,
}

/// Whether clients should use this node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ServiceState {
    /// It has not served yet. Requests wait for leaders.
    Starting,
    Serving,
    /// With the reason.
    Out(String),
}

impl NodeHealth {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        holder: &Arc<CallHolder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            holder: holder.clone(),
            service: watch::Sender::new(ServiceState::Starting),
            ports: ServerPorts::default(),
        })
    }

    /// Whether this node has a restored backup, while a cluster with a majority calls it as a
    /// member. It would serve sessions that have ended there.
    pub fn is_restored_beside_cluster(&self) -> bool {
        self.peers.address_claim() == Some(AddressClaim::Member) && self.replicas.is_restored()
    }

    /// Whether this node has no cluster, while a running cluster calls it as a member. Clients that
    /// connect before the balancer removes this node would otherwise stay connected.
    fn has_lost_disk(&self) -> bool {
        self.peers.address_claim() == Some(AddressClaim::Member)
            && self.replicas.shard_count().is_none()
    }

    /// Why this node is out of service, if it is.
    pub fn explain_outage(&self) -> Option<String> {
        match &*self.service.borrow() {
            ServiceState::Out(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Like [`Self::explain_outage`], but also has a reason while the node starts.
    pub fn explain_failed_check(&self) -> Option<String> {
        let is_starting = *self.service.borrow() == ServiceState::Starting;
        match self.replicas.shard_count() {
            _ if self.peers.is_removed() => Some(REMOVED.to_owned()),
            None => Some("it belongs to no cluster yet".to_owned()),
            _ if is_starting && !self.serves_half_of_the_shards() => {
                Some(self.explain_unserved_shards().to_owned())
            }
            _ => self.explain_outage(),
        }
    }

    /// Resolves with the reason as soon as this node is out of service.
    pub async fn wait_for_outage(&self) -> String {
        let mut changes = self.service.subscribe();
        loop {
            if let Some(reason) = self.explain_outage() {
                return reason;
            }
            // This value has the sender, so the wait cannot fail.
            let _ = changes.changed().await;
        }
    }

    /// The gate of every port: holds a client's call while the cluster [rises](Replicas::is_rising), as
    /// during an election. A node that is out of service holds no call.
    pub async fn hold_during_rise(&self, hold_max: Duration) -> Result<(), Status> {
        if !self.replicas.is_rising() {
            return Ok(());
        }
        let risen = async {
            while self.replicas.is_rising() && self.explain_outage().is_none() {
                sleep(limits::READY_CHECK_INTERVAL).await;
            }
        };
        // The box keeps the timers out of the state of every call.
        let _ = Box::pin(timeout(hold_max.min(limits::HOLD_MAX), risen)).await;
        self.replicas.check_serving()
    }

    /// Waits until this node can answer requests for every shard. Stops waiting once it has served
    /// at least half of them for `ALL_SHARDS_WAIT_MAX`.
    pub async fn wait_until_ready(&self) {
        let mut below_half_at = Instant::now();
        while !(self.is_every_group_led() && is_full_replica(self, false)) {
            if !self.serves_half_of_the_shards() {
                below_half_at = Instant::now();
            } else if below_half_at.elapsed() >= ALL_SHARDS_WAIT_MAX && is_full_replica(self, true)
            {
                return;
            }
            sleep(limits::READY_CHECK_INTERVAL).await;
        }
    }

    /// Keeps `readiness` up to date. The node stays ready during an election,
    /// because requests wait for the new leader. It also stays ready while it serves half of the
    /// shards: otherwise one lost shard would take every node out of a load balancer.
    pub async fn keep_readiness_up_to_date(self: Arc<Self>, readiness: Readiness) {
        tokio::join!(self.report_outages(&readiness), self.report_readiness(&readiness));
    }

    async fn report_outages(&self, readiness: &Readiness) {
        let mut changes = self.service.subscribe();
        loop {
            let outage = self.explain_outage();
            // A balancer must not send the clients back that this node lets go.
            if outage.is_some() {
                readiness.set(false);
            }
            readiness.set_outage(outage);
            // This value has the sender, so the wait cannot fail.
            let _ = changes.changed().await;
        }
    }

    async fn report_readiness(&self, readiness: &Readiness) {
        self.wait_until_ready().await;
        let mut led_at = Instant::now();
        loop {
            if self.serves_half_of_the_shards() && is_full_replica(self, true) {
                led_at = Instant::now();
            }
            self.holder.update_lost_shards();
            let is_led = led_at.elapsed() < self.replicas.leaderless_max();
            readiness.set(is_led && self.explain_outage().is_none());
            sleep(READINESS_INTERVAL).await;
        }
    }

    /// Takes the node out of service, and back. Does not return.
    ///
    /// It counts its own pauses, so a process that was suspended first gets time to find its leaders.
    pub(crate) async fn judge_service(self: Arc<Self>) {
        let mut unserved_for = Duration::ZERO;
        loop {
            let serves_half = self.serves_half_of_the_shards();
            if serves_half || self.replicas.shard_count().is_none() {
                unserved_for = Duration::ZERO;
            } else {
                unserved_for += self.choose_check_interval();
            }
            let next = match self.find_outage(unserved_for) {
                Some(reason) => Some(ServiceState::Out(reason)),
                None => serves_half.then_some(ServiceState::Serving),
            };
            if let Some(next) = next.filter(|next| *next != *self.service.borrow()) {
                if let ServiceState::Out(reason) = &next {
                    tracing::warn!(reason, "node is out of service");
                }
                self.service.send_replace(next);
            }
            sleep(self.choose_check_interval()).await;
        }
    }

    /// A node that is out of service checks more often, so that it accepts clients again sooner.
    fn choose_check_interval(&self) -> Duration {
        match *self.service.borrow() {
            ServiceState::Out(_) => limits::READY_CHECK_INTERVAL,
            ServiceState::Starting | ServiceState::Serving => READINESS_INTERVAL,
        }
    }

    /// `unserved_for` is the time since the node has last served half of the shards.
    fn find_outage(&self, unserved_for: Duration) -> Option<String> {
        if self.peers.is_removed() {
            return Some(REMOVED.to_owned());
        }
        if matches!(self.replicas.cell_phase(), Some(CellPhase::Replaced | CellPhase::Removed)) {
            return self.replicas.explain_inactive_cell().map(str::to_owned);
        }
        if self.replicas.raft().has_old_disk() {
            return Some("it runs on an older copy of its disk".to_owned());
        }
        if self.has_lost_disk() {
            return Some("its disk is empty, but a running cluster knows its address".to_owned());
        }
        if self.is_restored_beside_cluster() {
            return Some(
                "it has a restored backup, but a running cluster knows its address".to_owned(),
            );
        }
        let findings = self.replicas.raft().health();
        let grace = self.replicas.leaderless_max();
        let is_link =
            |it: &HealthFinding| matches!(it.sickness, Sickness::LinkCut { .. } | Sickness::CutOff);
        let ends_service = |finding: &&HealthFinding| match finding.sickness {
            Sickness::Diverged { group } => group == META_GROUP,
            // The peers have been silent for longer than an election takes.
            Sickness::CutOff => finding.duration >= grace / 3 && !unserved_for.is_zero(),
            _ if finding.duration < grace => false,
            // An event loop that hangs in a sync takes its links and its clients with it.
            Sickness::DiskStalled { is_alone } => is_alone || findings.iter().any(is_link),
            Sickness::LinkCut { .. } => self.count_unserved_shards() > 0,
            _ => false,
        };
        if let Some(finding) = findings.iter().find(ends_service) {
            return Some(finding.sickness.to_string());
        }
        let is_overdue = unserved_for >= limits::HOLD_MAX.max(2 * grace);
        let reason = self.explain_unserved_shards();
        is_overdue.then(|| self.replicas.explain_idle_cell().unwrap_or(reason.to_owned()))
    }

    fn explain_unserved_shards(&self) -> &'static str {
        if self.replicas.is_rising() { errors::FORMAT_NOT_RAISED } else { TOO_FEW_LEADERS }
    }

    fn is_every_group_led(&self) -> bool {
        let is_led = |shard| self.leaders.leader_of(shard).is_some();
        let groups = self.replicas.raft().groups();
        self.has_shards()
            && self.replicas.own_shards().into_iter().all(is_led)
            && groups.iter().all(|group| !self.replicas.has_lost_majority(group))
    }

    fn serves_half_of_the_shards(&self) -> bool {
        self.has_shards() && 2 * self.count_unserved_shards() <= self.replicas.own_shards().len()
    }

    fn count_unserved_shards(&self) -> usize {
        let shards = self.replicas.own_shards().into_iter();
        shards.filter(|shard| !self.leaders.serves_shard(*shard)).count()
    }

    fn has_shards(&self) -> bool {
        !self.replicas.shard_table().is_empty()
            && !self.replicas.is_rising()
            && !self.replicas.raft().is_waiting_for_cells()
    }
}

/// The name and the text of the alarm for a finding. A full disk has a field of its own in the status.
pub fn describe_alarm(finding: &HealthFinding) -> Option<(&'static str, String)> {
    let (name, advice) = match finding.sickness {
        Sickness::DiskStalled { .. } => {
            (alarm::DISK_STALLED, "check the disk, and stop no other node")
        }
        Sickness::Damaged { .. } => (
            alarm::DAMAGED,
            "it is rebuilt if other replicas are whole; otherwise write again or delete what cannot \
             be read. A restore would also undo every write since its backup",
        ),
        Sickness::Diverged { .. } => {
            (alarm::DIVERGED, "it is rebuilt as soon as the others can commit")
        }
        Sickness::ReplicasDiffer { .. } => {
            (alarm::REPLICAS_DIFFER, "start all replicas, and see `switchboard shard compare`")
        }
        _ if finding.duration < limits::LEADERLESS_MAX => return None,
        Sickness::LinkCut { .. } => (alarm::LINK_CUT, "check the network between the two"),
        Sickness::CutOff => (alarm::CUT_OFF, "start the other nodes, or check the network"),
        _ => return None,
    };
    Some((name, format!("{}: {advice}", finding.sickness)))
}

/// Whether this node has each replica that the cluster counts on, and follows its leader closely.
/// With `excuses_leaderless`, a replica may be stale if its group has no leader to follow.
fn is_full_replica(health: &NodeHealth, excuses_leaderless: bool) -> bool {
    let replicas = &health.replicas;
    if health.peers.is_alone() {
        return true;
    }
    let is_current = |group: &Group, has_leader: bool| {
        let is_recent = |ms| u128::from(ms) <= replicas.leaderless_max().as_millis();
        !group.is_new()
            && !group.is_withdrawn()
            && (group.staleness().ms.is_some_and(is_recent) || (excuses_leaderless && !has_leader))
    };
    let node = replicas.node_id();
    let meta = replicas.meta();
    let has_replica = |shard: u32| {
        let (is_placed, is_awaited) = replicas.read_meta(|meta| {
            let placement = meta.placement();
            let placed = placement.replicas(shard).unwrap_or_default();
            let is_added =
                |it: switchboard_engine::internal::ReplicaMove| it.from == 0 && it.to == node;
            let is_awaited = placed.len() < limits::REPLICAS_PER_SHARD
                && placement.move_of(shard).is_some_and(|it| is_added(it.replica));
            // A replica that moves away leaves its group before the placement says so.
            let is_leaving = placement.move_of(shard).is_some_and(|it| it.replica.from == node);
            (placed.contains(&node) && !is_leaving, is_awaited)
        });
        let has_leader = health.leaders.serves_shard(shard);
        let replica = replicas.shard_replica(shard);
        !is_awaited && (!is_placed || replica.is_some_and(|it| is_current(&it, has_leader)))
    };
    let (is_active, active_nodes) = replicas.read_meta(|meta| {
        let is_active = |id| meta.placement().role(id).state == NodeState::Active;
        (is_active(node), meta.nodes().filter(|it| is_active(it.node_id)).count())
    });
    let voters = meta.status().voters;
    let lacks_vote = is_active
        && !voters.contains(&node)
        && voters.len() < active_nodes.min(limits::REPLICAS_PER_SHARD);
    let has_meta_leader =
        meta.leader().is_some_and(|it| it != node && health.peers.is_connected(it));
    !lacks_vote
        && !replicas.read_meta(|meta| meta.placement().is_returning(node))
        && is_current(meta, has_meta_leader)
        && replicas.own_shards().into_iter().all(has_replica)
}
