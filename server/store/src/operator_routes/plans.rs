//! What an action of an operator would do. Making a plan changes nothing.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU64,
};

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};
use serde_json::json;
use switchboard_admin::{
    Admin, errors, replica_move,
    view::{ClusterView, ShardView},
};
use switchboard_api::reasons;
use switchboard_api::v1::{
    self, ApplyPlanRequest, BeginSplitRequest, change_placement_request::Change,
};
use switchboard_engine::internal::ReplicaMove;
use switchboard_node::hex;
use switchboard_raft::NodeId;
use tonic::Status;

use crate::limits;

/// What an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum OperatorAction {
    /// Has braces, because serde refuses unknown fields only in variants with braces.
    Rebalance {},
    /// Doubles the shards.
    Split {},
    AbortSplit {},
    Drain {
        node: NodeId,
    },
    StopDrain {
        node: NodeId,
    },
    /// Without `from`, the shard gets an additional replica.
    Move {
        shard: u32,
        from: Option<NonZeroU64>,
        to: NonZeroU64,
    },
    AbortMove {
        shard: u32,
    },
    /// Transfers the leadership of one shard, or of all shards that the node leads.
    StepDown {
        node: NodeId,
        shard: Option<u32>,
    },
}

/// A replica or a leadership that goes from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct PlannedChange {
    pub(super) shard: u32,
    pub(super) from: Option<NodeId>,
    pub(super) to: NodeId,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct ActionPlan {
    pub(super) summary: String,
    pub(super) moves: Vec<PlannedChange>,
    pub(super) transfers: Vec<PlannedChange>,
    /// What the operator should know before agreeing.
    notes: Vec<String>,
    /// The moves that begin at once.
    #[serde(skip)]
    pub(super) first_round: ApplyPlanRequest,
    /// The number of shards after a split.
    #[serde(skip)]
    pub(super) shards: u32,
}

impl ActionPlan {
    /// Plans an action, or says why it is not possible.
    pub(super) async fn make(admin: &Admin, action: OperatorAction) -> Result<Self, Status> {
        // Leadership can be transferred without the meta group.
        if !matches!(action, OperatorAction::StepDown { .. }) {
            let caught_up = admin.read_points.catch_up_with_leader(admin.replicas.meta());
            let caught_up = tokio::time::timeout(limits::STATUS_TIMEOUT, caught_up).await;
            caught_up.map_err(|_| errors::not_yet("the meta group has no leader"))??;
        }
        let view = admin.collect_view().await;
        match action {
            OperatorAction::Rebalance {} => {
                plan_rebalance(admin.placement.plan_rebalance(false).await?)
            }
            OperatorAction::Drain { node } => {
                admin.placement.check_member(node)?;
                let moves = admin.placement.plan_drain(node).await?;
                let mut plan = Self::of_moves(format!("Drain node {node}"), &moves);
                plan.notes.push(format!(
                    "The node gets no new replicas. When it is empty, `switchboard node remove \
                     {node}` removes it. A restart needs no drain."
                ));
                Ok(plan)
            }
            OperatorAction::Move { shard, from, to } => {
                let moving = ReplicaMove { shard, from: from.map_or(0, u64::from), to: to.get() };
                admin.placement.check_moves(&[moving], false).await?;
                plan_move(&view, moving)
            }
            OperatorAction::Split {} => plan_split(admin, &view).await,
            OperatorAction::AbortSplit {} => plan_abort_split(&view),
            OperatorAction::StopDrain { node } => plan_stop_drain(&view, node),
            OperatorAction::AbortMove { shard } => plan_abort(&view, shard),
            OperatorAction::StepDown { node, shard } => plan_step_down(&view, node, shard),
        }
    }

    /// A hash of the effects of the plan.
    ///
    /// The controller chooses the shards of a rebalance or a drain by their sizes, which change with
    /// each write. So the hash covers only the nodes that give and take replicas. The summary of a single
    /// move names its shard.
    pub(super) fn id(&self) -> String {
        let sources = BTreeSet::from_iter(self.moves.iter().map(|moved| moved.from));
        let targets = BTreeSet::from_iter(self.moves.iter().map(|moved| moved.to));
        let effects = json!([self.summary, sources, targets, self.transfers]).to_string();
        hex(&digest::digest(&digest::SHA256, effects.as_bytes()).as_ref()[..8])
    }

    fn of_moves(summary: String, moves: &[ReplicaMove]) -> Self {
        let change = |moving: &ReplicaMove| PlannedChange {
            shard: moving.shard,
            from: Some(moving.from).filter(|node| *node != 0),
            to: moving.to,
        };
        let note =
            "Shards serve requests while they move, and never have fewer copies than before.";
        let notes = moves.first().map(|_| note.to_owned()).into_iter().collect();
        Self { summary, moves: moves.iter().map(change).collect(), notes, ..Self::default() }
    }
}

fn nothing_to_do(reason: String) -> Status {
    errors::placement_refused(reasons::NOTHING_TO_DO, reason)
}

fn plan_rebalance(planned: v1::PlanRebalanceResponse) -> Result<ActionPlan, Status> {
    let v1::PlanRebalanceResponse {
        placement_version,
        moves,
        later_moves,
        obstacles,
        split_advice,
        mut remarks,
        ..
    } = planned;
    remarks.extend(obstacles);
    remarks.extend(Some(split_advice).filter(|advice| !advice.is_empty()));
    let all = Vec::from_iter(moves.iter().chain(&later_moves).copied().map(replica_move));
    if all.is_empty() {
        remarks.insert(0, "no move would improve the balance".to_owned());
        return Err(nothing_to_do(remarks.join("; ")));
    }
    let mut plan = ActionPlan::of_moves("Rebalance the cluster".to_owned(), &all);
    plan.first_round = ApplyPlanRequest {
        placement_version,
        moves,
        refuse_split: true,
        rebalance: true,
        force: false,
        ..Default::default()
    };
    plan.notes.extend(remarks);
    Ok(plan)
}

fn plan_move(view: &ClusterView, moving: ReplicaMove) -> Result<ActionPlan, Status> {
    let ReplicaMove { shard, from, to } = moving;
    if view.move_of(shard).is_some() {
        let message = format!("shard {shard} is already moving: wait, or abort that move");
        return Err(errors::placement_refused(reasons::MOVE_UNDER_WAY, message));
    }
    let summary = match from {
        0 => format!("Add a replica of shard {shard} on node {to}"),
        _ => format!("Move shard {shard} from node {from} to node {to}"),
    };
    let mut plan = ActionPlan::of_moves(summary, &[moving]);
    plan.first_round.moves.push(v1::ReplicaMove { shard, from_node_id: from, to_node_id: to });
    let target = view.node(to).ok_or_else(|| errors::unknown_node(to))?;
    let replicas =
        view.shards.iter().filter(|it| it.shard == shard).flat_map(|shard| &shard.replicas);
    let mut staying = replicas.filter(|r| r.node != from).filter_map(|r| view.node(r.node));
    let shares_zone = !target.zone.is_empty() && staying.any(|node| node.zone == target.zone);
    let risks = [
        (!target.reachable, "does not answer, so the move will stall"),
        (target.disk_almost_full, "has an almost full disk, so the move will stall"),
        (target.draining, "is being drained, so the replica will move away again"),
        (shares_zone, "is in the same zone as another replica, so both may fail together"),
    ];
    let risks = risks.into_iter().filter(|(applies, _)| *applies);
    plan.notes.extend(risks.map(|(_, risk)| format!("Node {to} {risk}.")));
    Ok(plan)
}

async fn plan_split(admin: &Admin, view: &ClusterView) -> Result<ActionPlan, Status> {
    if view.split.hand_overs_left > 0 {
        return Err(errors::split_under_way());
    }
    let to = 2 * view.split.shards;
    admin
        .placement
        .request_split_change(Change::BeginSplit(BeginSplitRequest {
            to,
            dry_run: true,
            force: false,
            ..Default::default()
        }))
        .await?;
    let notes = [
        "One shard after the other is copied on its nodes, which need memory and disk space for \
         that copy. Half of its users then pause for a moment.",
        "Shards cannot be merged again. Until the end, there are no moves and no backups.",
    ];
    let mut notes = Vec::from(notes.map(str::to_owned));
    notes.extend(admin.placement.explain_split_loss().await);
    let summary = format!("Double the shards to {to}");
    Ok(ActionPlan { summary, notes, shards: to, ..ActionPlan::default() })
}

fn plan_abort_split(view: &ClusterView) -> Result<ActionPlan, Status> {
    let shards = view.split.shards;
    if view.split.to == shards {
        return Err(nothing_to_do(format!("no split goes beyond the current {shards} shards")));
    }
    let notes = vec!["A doubling that has already handed users over is completed.".to_owned()];
    Ok(ActionPlan {
        summary: format!("End the split at {shards} shards"),
        notes,
        ..ActionPlan::default()
    })
}

fn plan_stop_drain(view: &ClusterView, node: NodeId) -> Result<ActionPlan, Status> {
    if !view.node(node).ok_or_else(|| errors::unknown_node(node))?.draining {
        return Err(nothing_to_do(format!("node {node} is not being drained")));
    }
    let note = "Moves that are already listed continue. Replicas that have moved do not return.";
    let summary = format!("Stop draining node {node}");
    Ok(ActionPlan { summary, notes: vec![note.to_owned()], ..ActionPlan::default() })
}

fn plan_abort(view: &ClusterView, shard: u32) -> Result<ActionPlan, Status> {
    let moving = view.move_of(shard).ok_or_else(|| errors::no_move(shard))?;
    if moving.aborting {
        return Err(nothing_to_do(format!("the move of shard {shard} is already being undone")));
    }
    if !moving.abortable {
        return Err(errors::too_late_to_abort(shard));
    }
    let mut notes = vec!["The new replica is deleted. The others stay as they are.".to_owned()];
    if let Some(source) = moving.from.and_then(|node| view.node(node)).filter(|n| n.draining) {
        notes.push(format!("Node {} is being drained, so the move will begin again.", source.node));
    }
    let summary = format!("Abort the move of shard {shard}");
    Ok(ActionPlan { summary, notes, ..ActionPlan::default() })
}

/// Gives each shard to the eligible replica whose node leads the fewest shards.
fn plan_step_down(
    view: &ClusterView,
    node: NodeId,
    only: Option<u32>,
) -> Result<ActionPlan, Status> {
    view.node(node).ok_or_else(|| errors::unknown_node(node))?;
    if let Some(unknown) = only.filter(|shard| view.shards.iter().all(|it| it.shard != *shard)) {
        return Err(errors::unknown_shard(unknown));
    }
    let mut leaderships = BTreeMap::<NodeId, usize>::new();
    for leader in view.shards.iter().filter_map(|shard| shard.leader) {
        *leaderships.entry(leader).or_default() += 1;
    }
    let is_selected = |s: &&ShardView| s.leader == Some(node) && only.is_none_or(|o| o == s.shard);
    let mut transfers = Vec::new();
    for ShardView { shard, replicas, .. } in view.shards.iter().filter(is_selected) {
        let has_room = |id| view.node(id).is_some_and(|node| !node.disk_almost_full);
        let is_current = |lag: u64| lag < limits::LAG_ATTENTION_ENTRIES;
        let eligible = replicas.iter().filter(|replica| {
            replica.node != node && replica.lag.is_some_and(is_current) && has_room(replica.node)
        });
        let to = eligible.map(|r| r.node).min_by_key(|id| (leaderships.get(id).copied(), *id));
        let to = to.ok_or_else(|| {
            let message = format!(
                "no other replica of shard {shard} can lead it: one must answer, have caught up \
                 and have free disk space"
            );
            errors::placement_refused(reasons::NO_SUCCESSOR, message)
        })?;
        *leaderships.entry(to).or_default() += 1;
        transfers.push(PlannedChange { shard: *shard, from: Some(node), to });
    }
    let shards = only.map_or_else(|| "any shard".to_owned(), |shard| format!("shard {shard}"));
    if transfers.is_empty() {
        return Err(nothing_to_do(format!("node {node} does not lead {shards}")));
    }
    let summary = match only {
        Some(_) => format!("Step node {node} down as leader of {shards}"),
        None => format!("Step node {node} down as leader of its shards"),
    };
    let note = "No data moves, and each shard pauses for a moment. The cluster spreads its leaders \
                evenly, so a node that keeps up gets them back within about ten seconds.";
    Ok(ActionPlan { summary, transfers, notes: vec![note.to_owned()], ..ActionPlan::default() })
}
