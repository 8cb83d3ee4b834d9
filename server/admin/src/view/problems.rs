//! What needs the attention of an operator, and what to do about it: a pure function of a
//! [`ClusterView`].

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use switchboard_api::{
    NO_ADDRESS, alarm,
    v1::{ReplacementStatus, SplitProgress},
};
use switchboard_controller::{find_majority_zone, list_ids};

use super::{
    alarms::AlarmView,
    cluster::{ClusterView, ShardView, is_majority},
    node::NodeView,
    problem_kinds::{self as kinds, Impact, ProblemKind, Severity},
};
use crate::{
    inspection::status::REMOVED_NODE_REMEDY,
    limits::{LAG_ATTENTION_ENTRIES, REPLICAS_PER_SHARD},
};

/// Field names are JSON keys.
#[derive(Debug, Serialize)]
pub struct ClusterProblem {
    pub severity: Severity,
    /// True if clients are refused, a node is lost, or a replica is wrong. Checks fail then.
    pub is_failure: bool,
    /// True if the cluster refuses clients. A critical alert fires if that lasts.
    pub refuses_clients: bool,
    pub problem: String,
    /// Commands are between backticks.
    pub remedy: String,
    /// The section of the manual that has the details.
    manual: String,
    /// The remedy as an action of the console, if there is one.
    action: Option<RemedyAction>,
    /// The problem and its remedy in one line.
    #[serde(skip)]
    pub line: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum RemedyAction {
    Rebalance,
    AbortSplit,
}

impl ClusterProblem {
    /// A problem of the addresses that a command was given. `alarm` contains its remedy.
    #[must_use]
    pub fn of_addresses(alarm: &str) -> Self {
        let problem = "`--store` has a wrong address".to_owned();
        let item = kinds::WRONG_ADDRESS.item(problem, alarm, "monitor.md#alarms");
        Self { line: format!("--store: {alarm}"), ..item }
    }

    /// `section` is a page in `docs/operations/`, with the anchor of a heading.
    fn new(impact: Impact, problem: String, remedy: String, section: &str) -> Self {
        Self {
            severity: impact.severity(),
            is_failure: impact.is_failure(),
            refuses_clients: impact == Impact::Refusal,
            line: format!("{problem}. {remedy}"),
            problem,
            remedy,
            manual: format!("docs/operations/{section}"),
            action: None,
        }
    }
}

impl ProblemKind {
    fn item(self, problem: String, remedy: impl Into<String>, section: &str) -> ClusterProblem {
        ClusterProblem::new(self.impact, problem, remedy.into(), section)
    }
}

/// Returns the most urgent first.
#[must_use]
pub fn find_problems(view: &ClusterView) -> Vec<ClusterProblem> {
    // To a removed node, all members seem to have failed.
    if view.nodes.iter().all(|node| node.report.is_removed || !node.reachable)
        && let Some(removed) = view.nodes.iter().find(|node| node.report.is_removed)
    {
        let problem = format!("Node {} was removed from its cluster", removed.node);
        let section = "resize.md#drain-and-remove-a-node";
        return vec![kinds::REMOVED_NODE.item(problem, REMOVED_NODE_REMEDY, section)];
    }
    if view.shards.is_empty() && view.split.shards == 0 {
        let problem = "This node does not belong to a cluster yet".to_owned();
        let remedy = "Create one with `switchboard cluster init`, or add this node to one with \
                      `switchboard node add`.";
        return vec![kinds::NO_CLUSTER.item(problem, remedy, "install.md#install-three-nodes")];
    }
    let mut items = Vec::new();
    check_shard_leaders(view, &mut items);
    check_meta_leader(view, &mut items);
    for node in view.nodes.iter().filter(|node| node.state != "removed") {
        check_node_faults(view, node, &mut items);
        check_node_alarms(view, node, &mut items);
        check_node_placement(view, node, &mut items);
    }
    check_moves(view, &mut items);
    check_zones(view, &mut items);
    check_split(view, &mut items);
    if view.store.has_messenger && view.are_processes_current {
        check_processes(view, &mut items);
    }
    if view.nodes.iter().all(NodeView::reads_newer_format) {
        let problem = "All nodes can read a newer storage format".to_owned();
        let remedy = "Once you need no way back, run `switchboard cluster upgrade`.";
        items.push(kinds::OLD_FORMAT.item(problem, remedy, "upgrade.md#upgrade-to-a-new-release"));
    }
    items.sort_by_key(|item| item.severity);
    items
}

fn check_shard_leaders(view: &ClusterView, items: &mut Vec<ClusterProblem>) {
    let leaderless = view.shards.iter().filter(|shard| shard.leader.is_none());
    let (electing, stopped): (Vec<&ShardView>, Vec<_>) = leaderless.partition(|s| s.has_majority());
    let list_shards = |shards: &[&ShardView]| list_ids("shard", shards.iter().map(|s| s.shard));
    if !stopped.is_empty() {
        let replicas = stopped.iter().flat_map(|shard| &shard.replicas);
        let down: BTreeSet<_> = replicas.filter(|r| r.lag.is_none()).map(|r| r.node).collect();
        let problem = format!("No majority for {}", list_shards(&stopped));
        let remedy = format!(
            "Their data can be neither read nor written. Start {}. If they are running, this node \
             is cut off: ask another one.",
            list_ids("node", down.into_iter())
        );
        items.push(kinds::SHARD_WITHOUT_MAJORITY.item(
            problem,
            remedy,
            "repair.md#two-of-three-nodes-are-down",
        ));
    }
    if !electing.is_empty() {
        let problem = format!("No leader for {}", list_shards(&electing));
        let remedy = "An election takes about a second. If this lasts, check the disks and the \
                      network with `switchboard cluster check perf`.";
        items.push(kinds::SHARD_WITHOUT_LEADER.item(problem, remedy, "repair.md#a-node-has-died"));
    }
}

fn check_meta_leader(view: &ClusterView, items: &mut Vec<ClusterProblem>) {
    if view.meta_leader.is_some() {
        return;
    }
    let voters = || view.nodes.iter().filter(|node| node.meta_voter);
    let problem = "The meta group has no leader".to_owned();
    items.push(if is_majority(voters().map(|voter| voter.reachable)) {
        let remedy = "An election takes about a second. Until then, moves wait.";
        kinds::META_WITHOUT_LEADER.item(problem, remedy, "repair.md#a-node-has-died")
    } else {
        let down = voters().filter(|voter| !voter.reachable).map(|voter| voter.node);
        let effect = if view.store.has_messenger {
            "Gateways cannot renew their leases and close their connections"
        } else {
            "Nodes, shards and API keys cannot be changed"
        };
        let remedy = format!("{effect}. Start {}.", list_ids("node", down));
        kinds::META_WITHOUT_MAJORITY.item(problem, remedy, "repair.md#two-of-three-nodes-are-down")
    });
}

fn check_node_faults(view: &ClusterView, node: &NodeView, items: &mut Vec<ClusterProblem>) {
    let id = node.node;
    if !node.reachable {
        let problem = format!("Node {id} does not answer");
        let (remedy, section) = advise_on_silent_node(view, node);
        items.push(kinds::SILENT_NODE.item(problem, remedy, section));
    }
    if node.disk_almost_full {
        let problem = format!("The disk of node {id} is almost full");
        let remedy = "A shard refuses new values and messages once most of its nodes are that \
                      full. Free space, enlarge the volume or move shards away. Never delete \
                      files in the data directory.";
        items.push(kinds::DISK_FULL.item(problem, remedy, "repair.md#the-disk-is-full"));
    }
    if node.returning {
        let problem = format!("Node {id} has lost its disk and is getting its replicas back");
        let remedy = "Keep all other nodes running until it has them.";
        items.push(kinds::RETURNING_NODE.item(
            problem,
            remedy,
            "repair.md#a-node-has-lost-its-disk",
        ));
    }
    let lag = view.replicas_on(id).filter_map(|replica| replica.lag).max().unwrap_or(0);
    if lag >= LAG_ATTENTION_ENTRIES {
        let problem = format!("Node {id} is up to {lag} entries behind");
        let remedy = "After a restart it catches up by itself. Otherwise check its disk and \
                      network with `switchboard cluster check perf`.";
        items.push(kinds::LAGGING_NODE.item(problem, remedy, "repair.md#a-disk-is-slow"));
    }
}

fn check_node_alarms(view: &ClusterView, node: &NodeView, items: &mut Vec<ClusterProblem>) {
    let id = node.node;
    for raised in &node.alarms {
        let mut item = alarm_item(&format!("Node {id}"), &format!("node {id}"), raised);
        if raised.name == alarm::COPIES {
            item.problem = "Copies are missing".to_owned();
            item.manual = "docs/operations/resize.md#rebalance".to_owned();
            item.action = view.moves.is_empty().then_some(RemedyAction::Rebalance);
        }
        if raised.name == alarm::MEMORY {
            item.manual = "docs/operations/monitor.md#the-memory-fills-up".to_owned();
        }
        items.push(item);
    }
}

/// Finds the next step for a node that was added or drained. A node for which no replica is left is
/// a spare, and needs no step.
fn check_node_placement(view: &ClusterView, node: &NodeView, items: &mut Vec<ClusterProblem>) {
    let id = node.node;
    if view.replicas_on(id).next().is_some() || !view.moves.is_empty() {
        return;
    }
    let can_spare_one = |other: &NodeView| view.replicas_on(other.node).nth(1).is_some();
    if node.draining {
        let problem = format!("Node {id} is drained");
        let remedy = format!("Remove it with `switchboard node remove {id}`.");
        items.push(kinds::DRAINED_NODE.item(problem, remedy, "resize.md#drain-and-remove-a-node"));
    } else if node.reachable && view.nodes.iter().any(can_spare_one) {
        let problem = format!("Node {id} has no replicas");
        let remedy = "A rebalance gives it its share, or says why it gets none.";
        let item = kinds::EMPTY_NODE.item(problem, remedy, "resize.md#add-nodes");
        items.push(ClusterProblem { action: Some(RemedyAction::Rebalance), ..item });
    }
}

/// Reports the stalled moves, once for each reason.
fn check_moves(view: &ClusterView, items: &mut Vec<ClusterProblem>) {
    let reasons: BTreeSet<_> = view.moves.iter().filter_map(|m| m.stalled.as_ref()).collect();
    for reason in reasons {
        let stalled = view.moves.iter().filter(|moving| moving.stalled.as_ref() == Some(reason));
        let shards = list_ids("shard", stalled.map(|moving| moving.shard));
        let problem = format!("Moving {shards} has stalled: {reason}");
        let remedy = "A move continues when the cause is gone. Until its voters change, you can \
                      abort it and choose another node.";
        items.push(kinds::STALLED_MOVE.item(problem, remedy, "resize.md#a-move-is-stalled"));
    }
}

/// With fewer than three zones, one of them always has a majority.
fn check_zones(view: &ClusterView, items: &mut Vec<ClusterProblem>) {
    let zones = BTreeSet::from_iter(view.nodes.iter().map(|node| node.zone.as_str()));
    if zones.len() < REPLICAS_PER_SHARD {
        return;
    }
    let mut shards_by_zone = BTreeMap::<&str, Vec<u32>>::new();
    for shard in view.shards.iter().filter(|shard| view.move_of(shard.shard).is_none()) {
        let nodes = shard.replicas.iter().filter_map(|replica| view.node(replica.node));
        if let Some(zone) = find_majority_zone(&Vec::from_iter(nodes.map(|it| it.zone.as_str()))) {
            shards_by_zone.entry(zone).or_default().push(shard.shard);
        }
    }
    for (zone, shards) in shards_by_zone {
        let shards = list_ids("shard", shards.iter());
        let problem = format!("The loss of zone {} would stop {shards}", zone.escape_debug());
        let remedy = "Once three zones have a sound node, `switchboard shard rebalance` spreads \
                      the replicas.";
        let item = kinds::ZONE_MAJORITY.item(problem, remedy, "resize.md#rebalance");
        items.push(ClusterProblem { action: Some(RemedyAction::Rebalance), ..item });
    }
}

fn check_split(view: &ClusterView, items: &mut Vec<ClusterProblem>) {
    let SplitProgress { shards, to, hand_overs_left: left @ 1.., failures, .. } = &view.split
    else {
        return;
    };
    let problem = format!("Shards are being split: {} of {to} are ready", to - left);
    let item = match failures.join("; ") {
        none if none.is_empty() => kinds::ACTIVE_SPLIT.item(
            problem,
            "Moves and backups have to wait for the end.",
            "resize.md#split-shards",
        ),
        failures => kinds::STALLED_SPLIT.item(problem, failures, "resize.md#a-split-is-stalled"),
    };
    items
        .push(ClusterProblem { action: (to > shards).then_some(RemedyAction::AbortSplit), ..item });
}

fn check_processes(view: &ClusterView, items: &mut Vec<ClusterProblem>) {
    // An application's own gateways send through the store, and need no chat process.
    let needs_chat = view.gateways.iter().any(|gateway| gateway.address != NO_ADDRESS);
    // The store cannot tell whether a messenger without any process is still in use.
    let is_stopped = view.gateways.is_empty() && view.chats.is_empty();
    let kind = if is_stopped { kinds::NO_MESSENGER } else { kinds::HALF_OF_MESSENGER };
    for (title, command, processes, is_needed) in [
        ("Gateway", "gateway", &view.gateways, true),
        ("Chat process", "chat", &view.chats, needs_chat),
    ] {
        if is_needed && processes.is_empty() {
            let problem = format!("No {} is registered", title.to_lowercase());
            let remedy = format!(
                "Devices cannot send messages. Start `switchboard {command}`, or read in its log \
                 why it cannot register."
            );
            items.push(kind.item(problem, remedy, "monitor.md#alarms"));
        }
        for process in processes {
            let source = format!("{title} {}", process.name);
            let label = format!("{command} `{}`", process.name);
            items.extend(process.alarms.iter().map(|alarm| alarm_item(&source, &label, alarm)));
        }
    }
}

/// The text of an alarm contains its remedy. `label` names the `source` in a line.
fn alarm_item(source: &str, label: &str, alarm: &AlarmView) -> ClusterProblem {
    let state = if alarm.refuses_clients { "refuses clients" } else { "has an alarm" };
    let problem = format!("{source} {state}");
    let impact = Impact::of_alarm(alarm);
    let item = ClusterProblem::new(impact, problem, alarm.text.clone(), "monitor.md#alarms");
    ClusterProblem { line: format!("{label}: {alarm}"), ..item }
}

/// The advice for a node that does not answer depends on what has become of its copies.
///
/// Returns the remedy, and the section of the manual that has the details.
fn advise_on_silent_node(view: &ClusterView, node: &NodeView) -> (String, &'static str) {
    let id = node.node;
    if lacks_majority(view, node) {
        let remedy = "Start it again. If too few nodes can return for a majority, stop the others, \
                      save their data with `switchboard backup create --from DIR FILE`, and restore \
                      that backup.";
        return (remedy.to_owned(), "repair.md#two-of-three-nodes-are-down");
    }
    if node.returning {
        let remedy = "Keep it running. It answers again once it is readmitted with its new disk.";
        return (remedy.to_owned(), "repair.md#a-node-has-lost-its-disk");
    }
    let remove = format!("`switchboard node remove {id}`");
    let drain = format!("drain this one, and run {remove}");
    let remedy = match find_replacement(view, node) {
        _ if view.replicas_on(id).next().is_none() => {
            format!("Any copies that it had have been replaced. Start it again, or run {remove}.")
        }
        Some(ReplacementStatus { obstacle, .. }) if !obstacle.is_empty() => format!(
            "Start it again. Its copies will not be replaced, because {obstacle}. If it cannot \
             return, add a node unless one is spare, {drain}."
        ),
        Some(ReplacementStatus { due_in_ms: 0, .. }) => {
            format!("Its copies are being replaced. Start it again, or run {remove} afterwards.")
        }
        Some(ReplacementStatus { due_in_ms, .. }) => format!(
            "Start it again. Otherwise its copies will be replaced in {}. If it cannot return, {drain}.",
            format_wait(*due_in_ms)
        ),
        // The meta group elects its leader.
        None => {
            format!("Start it again. If it cannot return, add a node unless one is spare, {drain}.")
        }
    };
    (remedy, "repair.md#a-node-has-died")
}

/// A drain needs a majority of the meta group, and of each shard on the node.
fn lacks_majority(view: &ClusterView, node: &NodeView) -> bool {
    let voters = view.nodes.iter().filter(|it| it.meta_voter);
    let mut stopped = view.shards.iter().filter(|shard| !shard.has_majority());
    !is_majority(voters.map(|voter| voter.reachable))
        || stopped.any(|shard| shard.replicas.iter().any(|replica| replica.node == node.node))
}

fn find_replacement<'a>(view: &'a ClusterView, node: &NodeView) -> Option<&'a ReplacementStatus> {
    let leader = view.node(view.meta_leader?)?;
    leader.report.replacements.iter().find(|replacement| replacement.node_id == node.node)
}

fn format_wait(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    }
}
