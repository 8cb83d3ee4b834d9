//! Connects a controller to the simulated network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use switchboard_controller::{
    ControllerHost, MoveStepReport, MoveStepRequest, NodeFault, NodeReport, ReplacementForecast,
    ResourceBytes, take_move_step,
};
use switchboard_raft::{Node, NodeId, NodeMemoryLimit, Sickness};
use tokio::sync::oneshot;

use crate::sim::network::{NodeJob, SimMessage, SimNetwork};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The spare node that would be chosen first.
pub(super) const UNFIT_NODE: NodeId = 4;
const REPLICA_SIZE: ResourceBytes = ResourceBytes { values: 100, memory: 100, disk: 100 };

/// What [`UNFIT_NODE`] reports of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfitness {
    Small,
    Sick,
}

/// The nodes with a small disk. Each is almost full while it has more replicas than its number here.
pub(super) type SmallDisks = Arc<Mutex<BTreeMap<NodeId, usize>>>;

/// What the nodes report of their values. A node without a limit here tells none.
#[derive(Clone, Default)]
pub(super) struct ValueSizes {
    pub(super) limits: BTreeMap<NodeId, u64>,
    pub(super) shard_bytes: BTreeMap<u32, u64>,
}

pub(super) struct SimHost {
    pub(super) node: Node,
    pub(super) network: SimNetwork,
    pub(super) unfitness: Option<Unfitness>,
    pub(super) small_disks: SmallDisks,
    pub(super) value_sizes: Arc<Mutex<ValueSizes>>,
}

impl SimHost {
    async fn call<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        to: NodeId,
        answer: impl FnOnce(Node) -> F + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let job: NodeJob =
            Box::new(|node| Box::pin(async move { drop(sender.send(answer(node).await)) }));
        self.network.send(SimMessage::Job { from: self.node.node_id(), to, job });
        tokio::time::timeout(CALL_TIMEOUT, receiver).await.ok()?.ok()
    }
}

impl ControllerHost for SimHost {
    fn poll_node(&self, id: NodeId) -> BoxFuture<'_, Option<NodeReport>> {
        let unfitness = if id == UNFIT_NODE { self.unfitness } else { None };
        let replicas_max = self.small_disks.lock().get(&id).copied();
        let sizes = self.value_sizes.lock().clone();
        Box::pin(self.call(id, move |node| async move {
            let memory_limit = sizes.limits.get(&id).copied().map(NodeMemoryLimit::fixed);
            let mut report = NodeReport { memory_limit, ..NodeReport::default() };
            for (shard, replica) in (0..).zip(node.shard_table().iter()) {
                let values = sizes.shard_bytes.get(&shard).copied().unwrap_or(REPLICA_SIZE.values);
                let size = ResourceBytes { values, ..REPLICA_SIZE };
                report.replicas.extend(replica.as_ref().map(|_| (shard, size)));
            }
            if let Some(replicas_max) = replicas_max {
                report.limits.disk = 1 + replicas_max as u64 * REPLICA_SIZE.disk;
                report.fault =
                    (report.replicas.len() > replicas_max).then_some(NodeFault::DiskFull);
            }
            if node.health().iter().any(|it| matches!(it.sickness, Sickness::DiskStalled { .. })) {
                report.fault = Some(NodeFault::DiskStalled);
            }
            match unfitness {
                Some(Unfitness::Small) => report.limits.values = REPLICA_SIZE.values / 2,
                Some(Unfitness::Sick) => report.fault = Some(NodeFault::Sick("damaged data")),
                None => {}
            }
            report
        }))
    }

    /// Every node that believes that it leads gets the request.
    fn ask_shard_leader(
        &self,
        request: MoveStepRequest,
    ) -> BoxFuture<'_, Result<MoveStepReport, String>> {
        let take_step = move |node: Node| async move {
            let group = node.shard_table().get(request.replica.shard as usize)?.clone();
            let group = group.filter(|group| group.is_leader())?;
            Some(take_move_step(&group, node.node_id(), request).await)
        };
        Box::pin(async move {
            let members = self.node.known_nodes();
            let answers = join_all(members.iter().map(|it| self.call(it.node_id, take_step))).await;
            answers.into_iter().find_map(Option::flatten).ok_or_else(|| "no leader".to_owned())
        })
    }

    fn record_event(&self, _: String) {}

    fn report_obstacles(&self, _: Vec<String>) {}

    fn report_replacements(&self, _: Vec<ReplacementForecast>) {}
}
