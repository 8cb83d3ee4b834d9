//! Splits shards while they serve: a *predecessor* hands half of its users over to a *successor*.
//!
//! ```text
//!  predecessor's log   … ─ Begin ─ a ─ b ─ c ─ Seal ─ d ─────── Trim …      lower half
//!                            snapshot ▼    ▼    ▼
//!  successor's log                    b ─ c ─ Seal ─ election ─ Trim …      upper half
//! ```
//! Each node copies its own replica, so no data crosses the network. The successor's log has the
//! predecessor's entries with their ids. So it is an ordinary Raft log, and positions keep rising.
//!
//! | module | task |
//! |---|---|
//! | `successor` | every node builds its replica of the successor |
//! | `steps` | leaders propose the next step |
//! | `departure`, `arrival` | the two ends of a copy between cells, where the successor gets all users |
//! | `copy` | what both kinds of copy share |
//!
//! Both tasks derive their work from replicated state and the log, and so continue after any crash.

use futures::future::join_all;
use switchboard_engine::{GroupId, HandOverPhase, META_GROUP, ShardRange, log::SpaceLevel};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::limits::{
    HAND_OVER_ANSWER_WAIT_MAX, HAND_OVER_IDLE_PAUSE, HAND_OVER_RETRY_PAUSE,
    HAND_OVER_STALENESS_MS_MAX, HAND_OVER_STEP_PAUSE,
};
use crate::node::{Node, WeakNode};
use crate::openraft::transport::HandOverProgress;
use crate::{NodeId, shared_watch};

pub(crate) mod arrival;
mod copy;
mod departure;
mod steps;
mod successor;

pub(crate) use steps::{are_copies_ready, has_working_majority};

pub(crate) async fn copy_shards(weak: WeakNode, stop: CancellationToken) {
    let mut copy = None;
    while let Some(node) = weak.upgrade().filter(|_| !stop.is_cancelled()) {
        if successor::advance(&node, &mut copy).await.is_ok() {
            stop.run_until_cancelled(pause(node, copy.is_some())).await;
        } else {
            stop.run_until_cancelled(sleep(HAND_OVER_RETRY_PAUSE)).await;
            *node.copy_progress().lock() = Default::default();
        }
    }
}

pub(crate) async fn lead_steps(weak: WeakNode, stop: CancellationToken) {
    let lead = async {
        while let Some(node) = weak.upgrade() {
            steps::propose_next(&node).await;
            node.drop_unused_export();
            pause(node, false).await;
        }
    };
    stop.run_until_cancelled(lead).await;
}

async fn pause(node: Node, is_busy: bool) {
    let mut meta_entries = node.meta().watch_applied();
    let is_busy = is_busy || node.meta().shard().meta(|meta| meta.has_hand_over());
    drop(node);
    let pause = if is_busy { HAND_OVER_STEP_PAUSE } else { HAND_OVER_IDLE_PAUSE };
    let _ = timeout(pause, shared_watch::changed(&mut meta_entries)).await;
}

impl Group {
    fn is_current(&self) -> bool {
        let is_recent = self.staleness().ms.is_some_and(|ms| ms <= HAND_OVER_STALENESS_MS_MAX);
        self.shard().is_initialized() && (is_recent || self.status().voters == [self.node_id()])
    }
}

impl Node {
    /// How far this node has come in the split or move that creates the group `id`.
    ///
    /// A range would not identify the hand-over: a node that lags behind may know an earlier one of it.
    #[must_use]
    pub fn hand_over_progress(&self, id: GroupId) -> HandOverProgress {
        match ShardRange::of_successor(id).filter(|range| range.successor_group() == id) {
            Some(range) => self.split_progress(range),
            None => arrival::progress(self, id).unwrap_or_else(|| HandOverProgress {
                failure: self.find_obstacle(META_GROUP).unwrap_or_default().to_owned(),
                ..Default::default()
            }),
        }
    }

    fn split_progress(&self, range: ShardRange) -> HandOverProgress {
        // `Some` after the seal, with the phase until the end.
        let phase_after_seal = |id| {
            let group = self.group(id).filter(|it| !it.shard().range().covers(range))?;
            Some(group.shard().hand_over().filter(|it| it.range == range).map(|it| it.phase))
        };
        let from = self.meta().shard().meta(|meta| meta.group_of(range));
        let (predecessor, successor) =
            (phase_after_seal(from), phase_after_seal(range.successor_group()));
        let mut progress = match &*self.copy_progress().lock() {
            (group, copy) if *group == range.successor_group() => copy.clone(),
            _ => HandOverProgress::default(),
        };
        if progress == HandOverProgress::default() {
            progress.failure = self.find_obstacle(from).unwrap_or_default().to_owned();
        }
        progress.has_taken_over =
            successor.is_some_and(|phase| phase != Some(HandOverPhase::Sealed));
        progress.is_done = predecessor == Some(None) && successor == Some(None);
        progress
    }

    /// Why this node may never get to its copy. The others must not wait for it, because their logs grow.
    fn find_obstacle(&self, needed: GroupId) -> Option<&'static str> {
        if self.log().space().level != SpaceLevel::Ample {
            return Some("its disk is almost full");
        }
        let is_current = |id| self.group(id).is_some_and(|it| it.is_leader() || it.is_current());
        (!is_current(needed) || !is_current(META_GROUP)).then_some("its replica is behind")
    }

    /// Asks each node that gets a replica of `successor`. A node that does not answer has a `failure`.
    pub async fn poll_hand_over(&self, successor: GroupId) -> Vec<(NodeId, HandOverProgress)> {
        let Some(range) = ShardRange::of_successor(successor) else { return Vec::new() };
        let nodes = self.meta().shard().meta(|meta| meta.replicas_of(range).to_vec());
        join_all(nodes.into_iter().map(|id| async move {
            let progress = self.ask_for_progress(id, successor).await;
            let failure = "it does not answer".to_owned();
            (id, progress.unwrap_or(HandOverProgress { failure, ..Default::default() }))
        }))
        .await
    }

    async fn ask_for_progress(&self, id: NodeId, successor: GroupId) -> Option<HandOverProgress> {
        if self.meta().shard().meta(|meta| meta.placement().is_returning(id)) {
            return None;
        }
        if id == self.node_id() {
            return Some(self.hand_over_progress(successor));
        }
        let asked = self.options().transport.hand_over_progress(id, successor);
        timeout(HAND_OVER_ANSWER_WAIT_MAX, asked).await.ok()?.ok()
    }
}
