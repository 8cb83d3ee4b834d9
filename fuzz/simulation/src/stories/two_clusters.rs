//! Stories of a program whose addresses lead to two clusters.

use std::time::Duration;

use anyhow::Result;
use rand::seq::SliceRandom as _;
use switchboard_api::v1::register_request::Kind;
use switchboard_campaign::checks::Guarantee;
use switchboard_sdk::Client;
use tokio::time::sleep;

use super::scene::{Scene, up_to_ms};
use super::side_cluster::{SideCluster, connect_to};
use crate::host::Host;
use crate::timeline::PAUSE_MAX;

const FIRST: [Host; 3] = [Host::SideNode(1), Host::SideNode(2), Host::SideNode(3)];
const SECOND: [Host; 3] = [Host::SideNode(4), Host::SideNode(5), Host::SideNode(6)];
/// For how long a client keeps to a cluster that does not serve.
const OUTAGE_PATIENCE: Duration = Duration::from_secs(10);

/// All nodes fail, and one boots first, with `single` on an empty disk. Then the others return.
pub(super) async fn return_from_empty_cluster(scene: Scene) -> Result<()> {
    let mut real = SideCluster::found("real", &FIRST).await?;
    // With one address, the client knows the other two only from a shard map.
    let client = connect_to(&FIRST[..if rand::random() { 1 } else { 3 }]);
    expect_at(scene, &client, &real, PAUSE_MAX).await;
    real.kill(&FIRST);
    let mut empty = SideCluster::found("empty", &FIRST[..1]).await?;
    expect_at(scene, &client, &empty, PAUSE_MAX).await;
    sleep(up_to_ms(3_000)).await;
    real.start(&FIRST[1..]);
    empty.wait_for_exit(FIRST[0]).await?;
    real.wait_for_service().await?;
    expect_at(scene, &client, &real, PAUSE_MAX).await;
    Ok(())
}

/// One old node keeps running. The client moves with its gateway, and stays when the others return.
pub(super) async fn leave_after_outage(scene: Scene) -> Result<()> {
    let (mut own, other, client) = start_beside_majority(scene).await?;
    let _gateway = client.directory().gateway(scene.user).await?;
    own.kill(&FIRST[1..]);
    expect_not_at(scene, &client, &other, OUTAGE_PATIENCE).await;
    expect_at(scene, &client, &other, PAUSE_MAX).await;
    own.start(&FIRST[1..]);
    expect_not_at(scene, &client, &own, PAUSE_MAX).await;
    let gateways = connect_to(&SECOND).list_gateways(Kind::Gateway, false).await?;
    let has_moved = gateways.iter().any(|gateway| gateway.name == scene.user);
    scene.check(Guarantee::Recovery, has_moved, "the gateway has stayed in the old cluster");
    Ok(())
}

/// One address leads to a node without a majority, one to a cluster that serves, and one to nothing.
pub(super) async fn start_at_tie(scene: Scene) -> Result<()> {
    let mut old = SideCluster::found("old", &FIRST).await?;
    old.kill(&FIRST);
    let mut hosts = FIRST;
    hosts.shuffle(&mut rand::rng());
    old.start(&hosts[..1]);
    let new = SideCluster::found("new", &SECOND[..1]).await?;
    connect_to(&hosts[..1]).ready(PAUSE_MAX).await?;
    let mut addresses = [hosts[0], hosts[1], SECOND[0]];
    addresses.shuffle(&mut rand::rng());
    expect_at(scene, &connect_to(&addresses), &new, PAUSE_MAX).await;
    Ok(())
}

/// Each node fails in turn, and at last all do for a moment.
pub(super) async fn stay_during_elections(scene: Scene) -> Result<()> {
    let (mut own, other, client) = start_beside_majority(scene).await?;
    for hosts in FIRST.chunks(1).chain([&FIRST[..]]) {
        own.kill(hosts);
        expect_not_at(scene, &client, &other, up_to_ms(3_000)).await;
        own.start(hosts);
        expect_not_at(scene, &client, &other, Duration::from_secs(3)).await;
    }
    expect_at(scene, &client, &own, PAUSE_MAX).await;
    Ok(())
}

/// Returns the cluster of a client, a cluster that has two of its three addresses, and the client.
async fn start_beside_majority(scene: Scene) -> Result<(SideCluster, SideCluster, Client)> {
    let own = SideCluster::found("own", &FIRST).await?;
    let client = connect_to(&[FIRST[0], SECOND[0], SECOND[1]]);
    expect_at(scene, &client, &own, PAUSE_MAX).await;
    let other = SideCluster::found("other", &SECOND).await?;
    Ok((own, other, client))
}

async fn expect_at(scene: Scene, client: &Client, cluster: &SideCluster, time_max: Duration) {
    let is_reached = cluster.is_reached_within(time_max, client).await;
    let violation = format!("the client does not find the {} cluster", cluster.name);
    scene.check(Guarantee::Recovery, is_reached, violation);
}

async fn expect_not_at(scene: Scene, client: &Client, cluster: &SideCluster, time: Duration) {
    let is_reached = cluster.is_reached_within(time, client).await;
    let violation = format!("the client has changed to the {} cluster", cluster.name);
    scene.check(Guarantee::Values, !is_reached, violation);
}
