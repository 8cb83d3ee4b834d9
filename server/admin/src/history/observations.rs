//! The events that a node finds by comparing its state with the one that it has seen last.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use switchboard_api::alarm;
use switchboard_controller::list_ids;
use switchboard_engine::{
    GroupId,
    internal::{META_GROUP, MetaState},
};
use switchboard_node::{ClusterHistory, EventKind, NewEvent, Replicas};
use switchboard_raft::{NodeId, Sickness};
use tokio::time::{sleep, timeout};

use crate::{inspection::status::NodeStatuses, limits::HISTORY_INTERVAL};

/// How often a node looks for wrong replicas. The rebuild of a small one takes less than a second.
const REBUILD_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The elections within this time are one event.
const ELECTIONS_MERGE_TIME: Duration = Duration::from_millis(100);

/// Does not return.
pub(super) async fn record(
    history: Arc<ClusterHistory>,
    replicas: Arc<Replicas>,
    statuses: Arc<NodeStatuses>,
) {
    tokio::join!(
        record_elections(&history, &replicas),
        record_alarms(&history, &replicas, &statuses),
        record_rebuilds(&history, &replicas),
        record_placement(&history, &replicas),
    );
}

async fn record_elections(history: &ClusterHistory, replicas: &Replicas) {
    let mut roles = replicas.raft().watch_roles();
    let mut led = BTreeSet::<GroupId>::new();
    let node = replicas.node_id();
    loop {
        let shards = replicas.local_shards();
        let groups = shards.iter().map(|(_, group)| group).chain([replicas.meta()]);
        let now_led = BTreeSet::from_iter(groups.filter(|it| it.is_leader()).map(|it| it.id()));
        let is_won = |group: GroupId| now_led.contains(&group) && !led.contains(&group);
        if is_won(META_GROUP) {
            history.record(EventKind::Election.event(format!("node {node} leads the meta group")));
        }
        let shards = shards.into_iter().filter(|(_, group)| is_won(group.id()));
        let shards = Vec::from_iter(shards.map(|(shard, _)| shard));
        if !shards.is_empty() {
            let shards = list_ids("shard", shards.into_iter());
            history.record(EventKind::Election.event(format!("node {node} leads {shards}")));
        }
        led = now_led;
        // A group may get its leader before this node knows its shard.
        if let Ok(Err(_)) = timeout(HISTORY_INTERVAL, roles.changed()).await {
            return;
        }
        sleep(ELECTIONS_MERGE_TIME).await;
    }
}

async fn record_alarms(history: &ClusterHistory, replicas: &Replicas, statuses: &NodeStatuses) {
    let mut raised = BTreeMap::new();
    loop {
        sleep(HISTORY_INTERVAL).await;
        let mut alarms = BTreeMap::from_iter(statuses.alarms());
        // `record_rebuilds` has these, for each shard.
        alarms.retain(|name, _| ![alarm::DAMAGED, alarm::DIVERGED].contains(name));
        if replicas.is_disk_almost_full() {
            alarms.insert("disk_full", "the disk is almost full".to_owned());
        }
        for event in compare_alarms(replicas.node_id(), &raised, &alarms) {
            history.record(event);
        }
        raised = alarms;
    }
}

fn compare_alarms(
    node: NodeId,
    before: &BTreeMap<&str, String>,
    after: &BTreeMap<&str, String>,
) -> Vec<NewEvent> {
    let raised = after.iter().filter(|(name, _)| !before.contains_key(*name));
    let raised =
        raised.map(|(_, text)| EventKind::Alarm.event(format!("node {node}: {text}")).warning());
    let ended = before.keys().filter(|name| !after.contains_key(*name));
    let ended = ended
        .map(|name| EventKind::Alarm.event(format!("node {node}: the alarm `{name}` has ended")));
    raised.chain(ended).collect()
}

async fn record_rebuilds(history: &ClusterHistory, replicas: &Replicas) {
    let node = replicas.node_id();
    let mut known = BTreeSet::new();
    loop {
        sleep(REBUILD_CHECK_INTERVAL).await;
        let findings = replicas.raft().health();
        let wrong = BTreeSet::from_iter(findings.iter().filter_map(|it| match it.sickness {
            Sickness::Damaged { group, .. } => Some((group, alarm::DAMAGED)),
            Sickness::Diverged { group } => Some((Some(group), alarm::DIVERGED)),
            _ => None,
        }));
        for (group, state) in wrong.difference(&known) {
            let text = format!("{} of node {node} is {state}", name_replica(replicas, *group));
            history.record(EventKind::Rebuild.event(text).warning());
        }
        for (group, state) in known.difference(&wrong) {
            let text =
                format!("{} of node {node} is no longer {state}", name_replica(replicas, *group));
            history.record(EventKind::Rebuild.event(text));
        }
        known = wrong;
    }
}

fn name_replica(replicas: &Replicas, group: Option<GroupId>) -> String {
    let Some(group) = group else { return "the log".to_owned() };
    let shard = replicas.read_meta(|meta| meta.shard_groups().find(|(_, id)| *id == group));
    match shard {
        Some((shard, _)) => format!("shard {shard}"),
        None if group == META_GROUP => "the meta group".to_owned(),
        None => format!("group {group}"),
    }
}

/// The part of the meta group's state whose changes are events.
#[derive(Clone, Debug, Default)]
struct KnownPlacement {
    /// The nodes of each shard that is not moving.
    replicas: Vec<Option<Vec<NodeId>>>,
    returning: BTreeSet<NodeId>,
}

impl KnownPlacement {
    fn read(meta: &MetaState) -> Self {
        let placement = meta.placement();
        let mut replicas = Vec::new();
        for shard in 0..meta.shards() {
            let is_moving = placement.move_of(shard).is_some();
            let nodes = if is_moving { None } else { placement.replicas(shard) };
            replicas.push(nodes.map(<[_]>::to_vec));
        }
        Self { replicas, returning: placement.returning().map(|(node, _)| node).collect() }
    }

    fn list_changes(&self, after: &Self) -> Vec<NewEvent> {
        let readmitted = self.returning.difference(&after.returning);
        let readmitted =
            readmitted.map(|node| format!("node {node} is readmitted with its new disk"));
        let mut events = Vec::from_iter(readmitted.map(|text| EventKind::Rebuild.event(text)));
        let shards = after.replicas.len();
        if self.replicas.len() != shards {
            events.push(EventKind::Split.event(format!("the cluster has {shards} shards")));
            return events;
        }
        for (shard, (before, after)) in self.replicas.iter().zip(&after.replicas).enumerate() {
            if let Some(nodes) = after.as_ref().filter(|nodes| before.as_ref() != Some(nodes)) {
                let nodes = list_ids("node", nodes.iter());
                events.push(EventKind::Move.event(format!("shard {shard} is now on {nodes}")));
            }
        }
        events
    }
}

/// Every node follows the placement, so that a new leader of the meta group misses nothing.
async fn record_placement(history: &ClusterHistory, replicas: &Replicas) {
    let mut known = KnownPlacement::default();
    loop {
        sleep(HISTORY_INTERVAL).await;
        let current = replicas.read_meta(KnownPlacement::read);
        if !known.replicas.is_empty() && replicas.meta().is_leader() {
            for event in known.list_changes(&current) {
                history.record(event);
            }
        }
        known = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(events: Vec<NewEvent>) -> Vec<String> {
        events.into_iter().map(|it| format!("{}: {}", it.kind.name(), it.text)).collect()
    }

    #[test]
    fn an_alarm_is_an_event_when_it_begins_and_when_it_ends() {
        let before = [("memory", "90 MiB".to_owned()), ("clock", "ahead".to_owned())].into();
        let after = [("memory", "91 MiB".to_owned()), ("cut_off", "alone".to_owned())].into();
        let expected = ["alarm: node 2: alone", "alarm: node 2: the alarm `clock` has ended"];
        assert_eq!(texts(compare_alarms(2, &before, &after)), expected);
    }

    #[test]
    fn the_ends_of_moves_splits_and_readmissions_are_events() {
        let place = |replicas: &[Option<&[NodeId]>]| KnownPlacement {
            replicas: replicas.iter().map(|it| it.map(<[_]>::to_vec)).collect(),
            returning: BTreeSet::new(),
        };
        let mut before = place(&[Some(&[1, 2]), None, Some(&[1])]);
        before.returning.insert(2);
        let after = place(&[None, Some(&[2, 4]), Some(&[1])]);
        let expected = [
            "rebuild: node 2 is readmitted with its new disk",
            "move: shard 1 is now on nodes 2 and 4",
        ];
        assert_eq!(texts(before.list_changes(&after)), expected);
        assert_eq!(texts(place(&[None]).list_changes(&after)), ["split: the cluster has 3 shards"]);
    }
}
