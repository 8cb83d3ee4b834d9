//! The loop at the leader of the meta group, and the requests that change what it aims for.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::{join, join_all};
use parking_lot::Mutex;
use switchboard_engine::internal::{
    ActiveMove, BeginMoves, Command, MetaState, MoveStep, NodeState, PlacementIntent, ReplicaMove,
    SetNodeState, SetPlacement,
};
use switchboard_raft::{Consistency, Node, NodeId};
use switchboard_tasks::BackgroundTasks;
use tokio::time::{Instant, sleep};

use crate::{
    checks,
    decision::decide,
    error::PlacementError,
    forecast::forecast_replacements,
    host::ControllerHost,
    limits::{BRIEF_FAULT_MAX, MOVE_CHECK_INTERVAL, NODE_POLL_PAUSE},
    list_ids, meta_voters,
    move_steps::MoveStepReport,
    mover::{Mover, commit},
    observer::NodeObserver,
    view::PlacementView,
};

/// Held while a cluster is bootstrapped, and while its members, its placement or the intent are changed.
pub type PlacementLock = Arc<tokio::sync::Mutex<()>>;

/// Every node has one. It acts while the node leads the meta group.
pub struct Controller {
    node: Node,
    host: Arc<dyn ControllerHost>,
    mover: Arc<Mover>,
    replace_after: Duration,
    lock: PlacementLock,
    /// Locked before the meta state is read.
    observer: Mutex<NodeObserver>,
}

impl Controller {
    /// The replicas of a node are replaced once it has been silent for `replace_after`, unless that is zero.
    pub fn new(
        node: Node,
        host: Arc<dyn ControllerHost>,
        replace_after: Duration,
        lock: PlacementLock,
    ) -> Arc<Self> {
        Arc::new(Self {
            mover: Arc::new(Mover::new(node.meta().clone(), host.clone())),
            node,
            host,
            replace_after,
            lock,
            observer: Mutex::default(),
        })
    }

    /// Does not return, and may be dropped at any moment.
    pub async fn run(self: Arc<Self>) {
        // The polls run beside the rounds, because a frozen node makes each of them take seconds.
        let poll_nodes = async {
            loop {
                sleep(NODE_POLL_PAUSE).await;
                if self.node.meta().is_leader() {
                    self.observe().await;
                }
            }
        };
        let take_rounds = async {
            let move_tasks = self.node.options().tasks.new_scope();
            let _stops_moves_on_drop = move_tasks.stop_token().drop_guard();
            let mut confirmed_at = Instant::now();
            loop {
                sleep(MOVE_CHECK_INTERVAL).await;
                if !self.confirm_leadership(&mut confirmed_at).await
                    || !self.read_meta(MetaState::has_served_format)
                {
                    continue;
                }
                if let Err(error) = self.take_round(&move_tasks).await {
                    tracing::debug!(%error, "round of the controller not finished");
                }
            }
        };
        join(poll_nodes, take_rounds).await;
    }

    /// A leader keeps what it has seen through a short loss of its majority. Otherwise a busy cluster would
    /// count a silence anew again and again.
    async fn confirm_leadership(&self, confirmed_at: &mut Instant) -> bool {
        let meta = self.node.meta();
        if meta.is_leader() && meta.barrier(Consistency::Lease).await.is_ok() {
            *confirmed_at = Instant::now();
            return true;
        }
        if !meta.is_leader() || confirmed_at.elapsed() > BRIEF_FAULT_MAX {
            *self.observer.lock() = NodeObserver::default();
            self.mover.progress.clear();
            self.host.report_obstacles(Vec::new());
            self.host.report_replacements(Vec::new());
        }
        false
    }

    async fn take_round(&self, move_tasks: &BackgroundTasks) -> Result<(), PlacementError> {
        let placement = self.lock.try_lock();
        let view = match self.latest_view() {
            Some(view) => view,
            None => self.observe().await,
        };
        let decision = decide(&view);
        self.host.report_obstacles(decision.obstacles);
        self.host.report_replacements(forecast_replacements(&view, self.replace_after));
        for (moving, action) in decision.actions {
            let shard = moving.replica.shard;
            let mover = self.mover.clone();
            if mover.progress.start_task(shard) {
                let mover =
                    std::mem::DropGuard::new(mover, move |mover| mover.progress.end_task(shard));
                move_tasks.start_once("move", async move { mover.act(moving, action).await });
            }
        }
        // While an operator's request holds the lock, only the recorded moves go on.
        let Ok(_placement) = placement else { return Ok(()) };
        self.record_unknown_placement().await?;
        self.change_intent(|intent| *intent = decision.intent).await?;
        self.begin_moves(&view, decision.new_moves).await?;
        meta_voters::update_members(&self.node, &view).await
    }

    async fn begin_moves(
        &self,
        view: &PlacementView,
        moves: Vec<ReplicaMove>,
    ) -> Result<(), PlacementError> {
        if moves.is_empty() {
            return Ok(());
        }
        let begin = BeginMoves { placement_version: view.version, moves: moves.clone() };
        commit(self.node.meta(), vec![Command::BeginMoves(begin)]).await?;
        for (id, node) in view.nodes.iter().filter(|(_, it)| it.is_lost || it.sheds_replica) {
            let mut replaced = moves.iter().filter(|moved| moved.from == *id).peekable();
            if replaced.peek().is_some() {
                let state = if node.is_lost { "lost" } else { "almost full" };
                let shards = list_ids("shard", replaced.map(|moved| moved.shard));
                self.host.record_event(format!("node {id} is {state}: other nodes take {shards}"));
            }
        }
        Ok(())
    }

    /// Early releases did not record the placement of the shards that they created.
    async fn record_unknown_placement(&self) -> Result<(), PlacementError> {
        let groups = self.node.shard_table();
        for (shard, group) in (0..).zip(groups.iter()) {
            let is_unknown = self.read_meta(|meta| meta.placement().replicas(shard).is_none());
            if !is_unknown {
                continue;
            }
            let Some(group) = group else { continue };
            let replicas = group.status().voters;
            if !replicas.is_empty() {
                let command = Command::SetPlacement(SetPlacement { shard, replicas });
                commit(self.node.meta(), vec![command]).await?;
            }
        }
        Ok(())
    }

    fn read_meta<T>(&self, read: impl FnOnce(&MetaState) -> T) -> T {
        self.node.meta().shard().meta(read)
    }

    /// Polls all nodes. Works on any node.
    pub async fn observe(&self) -> PlacementView {
        let members = self.node.known_nodes();
        let reports = join_all(members.iter().map(|it| self.host.poll_node(it.node_id))).await;
        let intent = self.intent();
        let mut observer = self.observer.lock();
        self.read_meta(|meta| {
            for (member, report) in members.iter().zip(reports) {
                observer.record(meta, member, report, self.node.agreed_outage(member.node_id));
            }
            observer.build_view(meta, intent, self.replace_after)
        })
    }

    /// The view by the last poll. `None` if that has missed a member.
    fn latest_view(&self) -> Option<PlacementView> {
        let intent = self.intent();
        let observer = self.observer.lock();
        self.read_meta(|meta| {
            let is_complete = observer.has_polled_all(meta);
            is_complete.then(|| observer.build_view(meta, intent, self.replace_after))
        })
    }

    #[must_use]
    pub fn intent(&self) -> PlacementIntent {
        self.read_meta(|meta| meta.placement().intent().clone())
    }

    async fn change_intent(
        &self,
        change: impl FnOnce(&mut PlacementIntent),
    ) -> Result<(), PlacementError> {
        let mut intent = self.intent();
        change(&mut intent);
        if intent != self.intent() {
            commit(self.node.meta(), vec![Command::SetIntent(intent)]).await?;
        }
        Ok(())
    }

    /// What the shard's leader has last said of a move.
    #[must_use]
    pub fn progress_of(&self, moving: &ActiveMove) -> Option<MoveStepReport> {
        self.mover.progress.get(moving)
    }

    /// What only an operator can resolve, one sentence each.
    #[must_use]
    pub fn list_obstacles(&self) -> Vec<String> {
        self.latest_view().map(|view| decide(&view).obstacles).unwrap_or_default()
    }
}

/// The requests of operators. The caller leads the meta group, and holds the [`PlacementLock`].
impl Controller {
    pub async fn begin_rebalance(&self, is_forced: bool) -> Result<(), PlacementError> {
        self.change_intent(|intent| {
            intent.is_rebalancing = true;
            intent.is_rebalance_forced = is_forced;
        })
        .await?;
        // The caller finds the first moves recorded, as after any other plan.
        let view = self.observe().await;
        self.begin_moves(&view, decide(&view).new_moves).await
    }

    /// The moves that have been recorded continue.
    pub async fn end_rebalance(&self) -> Result<(), PlacementError> {
        self.change_intent(|intent| intent.is_rebalancing = false).await
    }

    /// Marks all nodes in one entry, so that none of them gets a replica of another.
    pub async fn begin_drain(
        &self,
        nodes: &BTreeSet<NodeId>,
        is_forced: bool,
    ) -> Result<(), PlacementError> {
        checks::plan_drain(self.observe().await, nodes, is_forced)?;
        if is_forced {
            self.change_intent(|intent| intent.forced_drains.extend(nodes)).await?;
        }
        self.set_node_states(nodes, NodeState::Draining).await
    }

    pub async fn end_drain(&self, nodes: &BTreeSet<NodeId>) -> Result<(), PlacementError> {
        self.set_node_states(nodes, NodeState::Active).await
    }

    /// The node must have no replicas.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), PlacementError> {
        meta_voters::remove_voter(&self.node, node).await?;
        self.set_node_states(&[node].into(), NodeState::Removed).await
    }

    async fn set_node_states(
        &self,
        nodes: &BTreeSet<NodeId>,
        state: NodeState,
    ) -> Result<(), PlacementError> {
        let mut commands = Vec::new();
        for &node_id in nodes {
            let zone = self.read_meta(|meta| meta.placement().role(node_id).zone);
            commands.push(Command::SetNodeState(SetNodeState { node_id, state, zone }));
        }
        commit(self.node.meta(), commands).await
    }

    /// Also ends a rebalance, and the spreading of the shard over zones. Both would begin the move again.
    pub async fn abort_move(&self, shard: u32) -> Result<(), PlacementError> {
        let moving = self.mover.find_move(shard).ok_or(PlacementError::NoMove { shard })?;
        let to = moving.replica.to;
        if moving.step >= MoveStep::Changing && (to == 0 || self.observe().await.is_sound(to)) {
            return Err(PlacementError::TooLate { shard });
        }
        self.change_intent(|intent| {
            intent.is_rebalancing = false;
            intent.shards_to_spread.remove(&shard);
        })
        .await?;
        self.mover.undo(&moving).await
    }
}
