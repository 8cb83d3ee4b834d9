//! Gets the plan of a rebalance, also from a cluster with nodes of two releases.

use switchboard_api::v1::{
    PlanRebalanceRequest, PlanRebalanceResponse, cluster_service_client::ClusterServiceClient,
    list_nodes_response::Node,
};
use switchboard_sdk::{Client, Error};
use switchboard_store::summary::is_of_old_release;
use tokio::time::timeout;

use crate::command::store_client::{CALL_TIMEOUT, channel};

/// A node of release 0.7.0 counts replicas, even if the leader will weigh them. Its plan has no remarks.
/// A newer node knows the rules of both releases, so its plan is preferred.
pub(in crate::command) async fn fetch_plan(
    client: &Client,
    force: bool,
) -> Result<PlanRebalanceResponse, Error> {
    let request = PlanRebalanceRequest { force };
    let plan = client.plan_rebalance_with(request).await?;
    if !plan.remarks.is_empty() {
        return Ok(plan);
    }
    Ok(ask_newer_node(client, request).await.unwrap_or(plan))
}

/// Returns `None` unless nodes of both releases answer.
async fn ask_newer_node(
    client: &Client,
    request: PlanRebalanceRequest,
) -> Option<PlanRebalanceResponse> {
    let nodes = client.list_nodes().await.ok()?;
    let is_old = |node: &Node| node.status.as_ref().map(is_of_old_release);
    if !nodes.iter().any(|node| is_old(node) == Some(true)) {
        return None;
    }
    let newer = nodes.into_iter().find(|node| is_old(node) == Some(false))?.node?;
    let channel = channel(&newer.address, client.credentials()).await.ok()?;
    let mut cluster = ClusterServiceClient::new(channel);
    let response = timeout(CALL_TIMEOUT, cluster.plan_rebalance(request)).await.ok()?.ok()?;
    Some(response.into_inner())
}
