//! Tells how far this node and its peers have come in a hand-over.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_engine::{
    GroupId,
    internal::{HandOverPhase, META_GROUP, ShardRange, log::SpaceLevel},
};
use tokio::time::timeout;

use crate::NodeId;
use crate::local_node::{GroupTable, LocalNode};
use crate::openraft::transport::HandOverProgress;
use crate::tasks::join_all;

/// A hand-over goes on without a node that does not tell its progress within this time.
const HAND_OVER_ANSWER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Collects the progress of hand-overs. It changes no group.
pub(crate) struct HandOverMonitor {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    /// The last report of the task that copies shards, with the successor that it is about.
    copy: Mutex<(GroupId, HandOverProgress)>,
}

impl HandOverMonitor {
    pub(crate) fn new(local: Arc<LocalNode>, groups: Arc<GroupTable>) -> Self {
        Self { local, groups, copy: Mutex::default() }
    }

    pub(super) fn report_copy(&self, successor: GroupId, progress: HandOverProgress) {
        *self.copy.lock() = (successor, progress);
    }

    pub(super) fn forget_copy(&self) {
        *self.copy.lock() = Default::default();
    }

    /// The last report about the copy for `successor`, or the default if there is none.
    pub(super) fn copy_progress(&self, successor: GroupId) -> HandOverProgress {
        match &*self.copy.lock() {
            (group, progress) if *group == successor => progress.clone(),
            _ => HandOverProgress::default(),
        }
    }

    /// How far this node has come in the split or move that creates the group `id`.
    pub(crate) fn own_progress(&self, id: GroupId) -> HandOverProgress {
        match ShardRange::of_successor(id).filter(|range| range.successor_group() == id) {
            Some(range) => self.split_progress(range),
            None => self.arrival_progress(id).unwrap_or_else(|| HandOverProgress {
                failure: self.find_obstacle(META_GROUP).unwrap_or_default().to_owned(),
                ..Default::default()
            }),
        }
    }

    fn split_progress(&self, range: ShardRange) -> HandOverProgress {
        // `None` before the seal, and `Some(None)` once the hand-over has ended.
        let phase_after_seal = |id| {
            let group = self.groups.get(id).filter(|it| it.shard().has_handed_over(range))?;
            Some(group.shard().hand_over().filter(|it| it.range == range).map(|it| it.phase))
        };
        let from = self.groups.read_meta(|meta| meta.group_of(range));
        let predecessor = phase_after_seal(from);
        let successor = phase_after_seal(range.successor_group());
        let mut progress = self.copy_progress(range.successor_group());
        if progress == HandOverProgress::default() {
            progress.failure = self.find_obstacle(from).unwrap_or_default().to_owned();
        }
        progress.has_taken_over =
            successor.is_some_and(|phase| phase != Some(HandOverPhase::Sealed));
        progress.is_done = predecessor == Some(None) && successor == Some(None);
        progress
    }

    /// Returns `None` unless the group is arriving from another cell. Once the move is decided,
    /// `copied_for` names the group even if this node has no copy.
    fn arrival_progress(&self, id: GroupId) -> Option<HandOverProgress> {
        let arrival = self.groups.read_meta(|meta| meta.cells()?.arrival.clone());
        arrival.filter(|it| it.successor == id)?;
        let Some(group) = self.groups.get(id) else {
            let mut progress = self.copy_progress(id);
            if self.groups.read_meta(|meta| meta.cells().is_some_and(|map| map.is_decided(id))) {
                progress.copied_for = id.into();
            }
            return Some(progress);
        };
        let has_taken_over = group.shard().is_initialized() && group.shard().hand_over().is_none();
        Some(HandOverProgress {
            copied_for: id.into(),
            has_taken_over,
            is_done: true,
            failure: String::new(),
        })
    }

    /// Why this node may never complete its copy. The other nodes must not wait for it, because
    /// their logs grow meanwhile.
    fn find_obstacle(&self, needed: GroupId) -> Option<&'static str> {
        if self.local.log().space().level != SpaceLevel::Ample {
            return Some("its disk is almost full");
        }
        let is_current =
            |id| self.groups.get(id).is_some_and(|it| it.is_leader() || it.is_current());
        (!is_current(needed) || !is_current(META_GROUP)).then_some("its replica is behind")
    }

    /// Asks each node that gets a replica of `successor`. A node that does not answer has a
    /// `failure`.
    pub(crate) fn poll_nodes(
        &self,
        successor: GroupId,
    ) -> BoxFuture<'_, Vec<(NodeId, HandOverProgress)>> {
        Box::pin(async move {
            let Some(range) = ShardRange::of_successor(successor) else { return Vec::new() };
            let nodes = self.groups.read_meta(|meta| meta.replicas_of(range).to_vec());
            join_all(nodes.into_iter().map(|id| async move {
                let progress = self.ask_for_progress(id, successor).await;
                let failure = "it does not answer".to_owned();
                (id, progress.unwrap_or(HandOverProgress { failure, ..Default::default() }))
            }))
            .await
        })
    }

    async fn ask_for_progress(&self, id: NodeId, successor: GroupId) -> Option<HandOverProgress> {
        if self.groups.read_meta(|meta| meta.placement().is_returning(id)) {
            return None;
        }
        if id == self.local.id() {
            return Some(self.own_progress(successor));
        }
        let asked = self.local.transport().hand_over_progress(id, successor);
        timeout(HAND_OVER_ANSWER_WAIT_MAX, asked).await.ok()?.ok()
    }
}

pub(crate) fn has_working_majority(replicas: &[(NodeId, HandOverProgress)]) -> bool {
    2 * replicas.iter().filter(|(_, it)| it.failure.is_empty()).count() > replicas.len()
}

/// Whether every working node has the wanted copy. A node without a copy would need a snapshot
/// later.
pub(crate) fn are_copies_ready(
    replicas: &[(NodeId, HandOverProgress)],
    is_wanted: impl Fn(u64) -> bool,
) -> bool {
    has_working_majority(replicas)
        && replicas.iter().all(|(_, it)| is_wanted(it.copied_for) || !it.failure.is_empty())
}
