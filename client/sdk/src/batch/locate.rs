//! Locates users at one node, and asks other replicas if this node does not answer.

use bytes::Bytes;
use switchboard_api::v1::{
    ItemStatus, LocateResponse, Read, locate_response::Result as LocateResult,
};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{
    BatchResponse, NodeBatch,
    split::{replace_results, unavailable_positions},
};
use crate::{
    core::ClientCore,
    gateway_names::GatewayNames,
    nodes::{NodeClient, ShardRoutes},
    pipeline::{BatchResults, LocateCall, PipelinedCall as _},
};

/// The result for one user, with the names of the answer that it came in.
pub(crate) struct LocatedUser {
    pub(crate) result: LocateResult,
    pub(crate) gateways: GatewayNames,
}

impl BatchResponse for LocateResponse {
    type ItemResult = LocatedUser;

    fn into_results(self) -> Vec<LocatedUser> {
        let gateways = GatewayNames::from(self.gateways);
        let with_names = |result| LocatedUser { result, gateways: gateways.clone() };
        self.results.into_iter().map(with_names).collect()
    }

    fn unavailable_result() -> LocatedUser {
        let result = LocateCall::failed_item(ItemStatus::Unavailable);
        LocatedUser { result, gateways: GatewayNames::default() }
    }
}

/// Locates the users of a batch, and returns `batch.positions` with the results. A LOCAL read may
/// be answered by any replica, so users that come back UNAVAILABLE are retried on each other node
/// in turn.
pub(crate) async fn locate_at_node(
    core: &ClientCore,
    routes: &ShardRoutes,
    batch: NodeBatch<Bytes>,
    read: Read,
) -> (Vec<usize>, BatchResults<LocateResult>) {
    let NodeBatch { node, items: users, positions } = batch;
    if read != Read::Local || routes.is_single() {
        return (positions, locate(&node, read, users).await);
    }
    let deadline = Instant::now() + core.options.deadline;
    let mut located = locate_local(core, &node, &users, deadline).await;
    for node in routes.others(&node) {
        let unanswered = unavailable_positions(located.results.iter().map(LocateResult::status));
        if unanswered.is_empty() || Instant::now() >= deadline {
            break;
        }
        let repeated: Vec<_> = unanswered.iter().filter_map(|at| users.get(*at).cloned()).collect();
        let more = locate_local(core, node, &repeated, deadline).await;
        located.staleness_ms = located.staleness_ms.max(more.staleness_ms);
        replace_results(&mut located.results, unanswered, more.results);
    }
    (positions, located)
}

/// Locates users at one node with a LOCAL read. If the node is slow to answer, all users get the
/// status UNAVAILABLE.
async fn locate_local(
    core: &ClientCore,
    node: &NodeClient,
    users: &[Bytes],
    deadline: Instant,
) -> BatchResults<LocateResult> {
    let until = deadline.min(Instant::now() + core.attempt_timeout());
    match timeout_at(until, locate(node, Read::Local, users.to_vec())).await {
        Ok(located) => located,
        Err(_) => {
            node.health.avoid_and_refresh_shard_map();
            BatchResults::failed::<LocateCall>(users.len(), ItemStatus::Unavailable)
        }
    }
}

async fn locate(node: &NodeClient, read: Read, users: Vec<Bytes>) -> BatchResults<LocateResult> {
    let count = users.len();
    let (sender, receiver) = oneshot::channel();
    let on_results = move |results| {
        // The receiver was dropped if the caller has already asked another node.
        let _ = sender.send(results);
    };
    node.locate.submit(read, users, Box::new(on_results));
    let failed = |_| BatchResults::failed::<LocateCall>(count, ItemStatus::Unavailable);
    receiver.await.unwrap_or_else(failed)
}
