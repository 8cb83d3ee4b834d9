//! Faults of processes, disks and clocks.

use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::sleep;

use super::links::{cut, list_all_links};
use super::target::{FaultTarget, choose};
use crate::host::Host;
use crate::kernel::with_kernel;

/// From a second to more than any message lives.
const CLOCK_STEP_SECONDS: [i64; 5] = [1, 30, 3_600, 86_400, 400 * 86_400];

pub(super) async fn freeze_node(target: FaultTarget) {
    freeze(target.node, target.duration).await;
}

pub(super) async fn freeze_two_nodes(target: FaultTarget) {
    tokio::join!(freeze(target.node, target.duration), freeze(target.other_node, target.duration));
}

pub(super) async fn freeze_client(target: FaultTarget) {
    freeze(target.client, target.duration).await;
}

async fn freeze(host: Host, duration: Duration) {
    with_kernel(|kernel| kernel.set_frozen(host, true));
    sleep(duration).await;
    with_kernel(|kernel| kernel.set_frozen(host, false));
}

pub(super) async fn kill_node(target: FaultTarget) {
    kill(target, target.node).await;
}

pub(super) async fn kill_gateway(target: FaultTarget) {
    kill(target, target.gateway).await;
}

pub(super) async fn kill_chat(target: FaultTarget) {
    kill(target, target.chat).await;
}

async fn kill(target: FaultTarget, host: Host) {
    if target.world.cluster.take_process(host).is_some() {
        start_again_later(target, host).await;
    }
}

/// The server shuts down in good order, as in a rolling upgrade.
pub(super) async fn restart_server(target: FaultTarget) {
    let host = choose(&[target.node, target.node, target.gateway, target.chat]);
    if let Some(process) = target.world.cluster.take_process(host) {
        tracing::info!("{host} shuts down");
        process.shut_down().await;
        start_again_later(FaultTarget { duration: target.duration / 4, ..target }, host).await;
    }
}

/// Ends all threads of the host, and starts its server after the target's duration.
async fn start_again_later(target: FaultTarget, host: Host) {
    let cluster = &target.world.cluster;
    with_kernel(|kernel| kernel.kill(host));
    if let Host::Node(_) = host {
        cluster.disk(host).files.kill();
    }
    sleep(target.duration).await;
    cluster.start_server(host);
}

pub(super) async fn cut_power_of_node(target: FaultTarget) {
    cut_power(target, target.node).await;
}

pub(super) async fn cut_power_of_all_nodes(target: FaultTarget) {
    let nodes = target.world.cluster.nodes();
    join_all(nodes.into_iter().map(|node| cut_power(target, node))).await;
}

async fn cut_power(target: FaultTarget, node: Host) {
    let cluster = &target.world.cluster;
    if cluster.take_process(node).is_some() {
        with_kernel(|kernel| kernel.cut_power(node));
        cluster.disk(node).files.power_cut();
        cut(&list_all_links(target, node), target.duration).await;
        cluster.start_server(node);
    }
}

pub(super) async fn hang_disk(target: FaultTarget) {
    let disk = target.world.cluster.disk(target.node);
    disk.set_hanging(true);
    sleep(target.duration).await;
    disk.set_hanging(false);
}

/// Only the wall clock is wrong. The guarantees need monotonic clocks that are right.
pub(super) async fn set_clock_wrong(target: FaultTarget) {
    let host = choose(&[target.node, target.node, target.node, target.gateway, target.chat]);
    let seconds = choose(&CLOCK_STEP_SECONDS) * choose(&[1, -1]);
    tracing::info!("the clock of {host} steps by {seconds:+} s");
    *target.world.last_clock_step.lock() = Some(Instant::now());
    with_kernel(|kernel| kernel.step_clock(host, seconds));
    sleep(target.duration).await;
    with_kernel(|kernel| kernel.step_clock(host, -seconds));
}
