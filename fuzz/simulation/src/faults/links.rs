//! Faults of the network.

use std::time::Duration;

use tokio::time::sleep;

use super::target::{FaultTarget, choose, list_clients};
use crate::host::Host;
use crate::kernel::{Link, with_kernel};

/// Lasts twice as long as other faults, so that a client also tries to connect again meanwhile.
pub(super) async fn cut_client_from_node(target: FaultTarget) {
    cut(&list_links(target.node, &[target.client]), 2 * target.duration).await;
}

pub(super) async fn cut_all_clients_from_node(target: FaultTarget) {
    cut(&list_links(target.node, &list_clients()), target.duration).await;
}

pub(super) async fn cut_gateway_from_chat(target: FaultTarget) {
    cut(&list_links(target.gateway, &[target.chat]), target.duration).await;
}

pub(super) async fn cut_two_nodes_apart(target: FaultTarget) {
    cut(&list_links(target.node, &[target.other_node]), target.duration).await;
}

/// Either the requests or the answers of a client or a node still arrive.
pub(super) async fn cut_one_direction(target: FaultTarget) {
    let peer = choose(&[target.client, target.other_node]);
    let link = choose(&list_links(target.node, &[peer]));
    tracing::info!("the packets from {} to {} are lost", link.from, link.to);
    cut(&[link], target.duration).await;
}

/// The clients still reach the node.
pub(super) async fn cut_node_from_nodes(target: FaultTarget) {
    cut(&list_links(target.node, &target.world.cluster.nodes()), target.duration).await;
}

pub(super) async fn cut_node_from_all(target: FaultTarget) {
    cut(&list_all_links(target, target.node), target.duration).await;
}

pub(super) async fn cut_client_from_all_nodes(target: FaultTarget) {
    cut(&list_links(target.client, &target.world.cluster.nodes()), target.duration).await;
}

/// As when a firewall or a proxy restarts.
pub(super) async fn reset_connections(target: FaultTarget) {
    let host = choose(&[target.node, target.client]);
    tracing::info!("the connections of {host} are reset");
    with_kernel(|kernel| kernel.reset_connections(host));
}

pub(super) async fn cut(links: &[Link], duration: Duration) {
    with_kernel(|kernel| kernel.cut_links(links));
    sleep(duration).await;
    with_kernel(|kernel| kernel.mend_links(links));
}

pub(super) fn list_all_links(target: FaultTarget, host: Host) -> Vec<Link> {
    list_links(host, &[target.world.cluster.nodes(), list_clients(), vec![Host::Outside]].concat())
}

/// Both directions between `host` and each of the others.
fn list_links(host: Host, others: &[Host]) -> Vec<Link> {
    let mut links = Vec::new();
    for &other in others.iter().filter(|other| **other != host) {
        links.push(Link { from: host, to: other });
        links.push(Link { from: other, to: host });
    }
    links
}
