//! Which subscribers lose their connections when publications may have been lost.

use std::time::Duration;

use switchboard_harness::RespClient;

use super::{SickCluster, links::NO_NODE, wait_until_closed};
use crate::{
    resp_publications::subscribe,
    retries::{retry_unavailable, wait_until},
};

/// Runs a script, and cuts its leader off. Returns a subscriber of another node after the election.
/// A test can repeat this, because a busy machine causes further elections.
async fn lose_leader_after(cluster: &SickCluster, script: &str, reply: &str) -> RespClient {
    for relay in &cluster.relays {
        relay.cut_from.send_replace(NO_NODE);
    }
    retry_unavailable(async || cluster.give_lead_to_first().await).await;
    cluster.expect_reply(1, &[b"EVAL", script.as_bytes(), b"1", b"key"], reply).await;
    let subscriber = subscribe(cluster.store(1)).await;
    cluster.isolate_first();
    cluster.expect_reply(1, &[b"SET", b"session", b"alice"], "OK").await;
    subscriber
}

async fn is_closed_within(subscriber: RespClient, time: Duration) -> bool {
    tokio::time::timeout(time, wait_until_closed(subscriber)).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_leader_closes_subscribers_although_its_first_publication_has_not_left() {
    let cluster = SickCluster::start().await;
    // The limit ends the step between its publication and its commit.
    let script = "redis.call('publish', 'news', 'x') return ('x'):rep(1e9)";
    wait_until("the subscriber is closed", async || {
        let subscriber = lose_leader_after(&cluster, script, "-ERR script exceeded").await;
        is_closed_within(subscriber, Duration::from_secs(5)).await
    })
    .await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_leader_closes_no_subscriber_if_no_step_publishes() {
    let cluster = SickCluster::start().await;
    cluster.expect_reply(0, &[b"PUBLISH", b"other", b"x"], "0").await;
    let script = "return redis.call('set', KEYS[1], 'x')";
    wait_until("the subscriber stays", async || {
        let subscriber = lose_leader_after(&cluster, script, "OK").await;
        !is_closed_within(subscriber, Duration::from_secs(2)).await
    })
    .await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_leader_closes_only_the_subscribers_of_the_channels_of_steps() {
    let cluster = SickCluster::start().await;
    let script = "return redis.call('publish', 'locks:1', 'x') * 0";
    wait_until("one subscriber is closed, and the other stays", async || {
        let mut waiter = RespClient::connect(cluster.store(1)).await;
        waiter.expect("PSUBSCRIBE lock* => [psubscribe lock* 1]").await;
        let other = lose_leader_after(&cluster, script, "0").await;
        is_closed_within(waiter, Duration::from_secs(5)).await
            && !is_closed_within(other, Duration::from_secs(1)).await
    })
    .await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_outcome_spares_the_subscribers_of_key_events_on_other_nodes() {
    let cluster = SickCluster::start().await;
    let mut listener = RespClient::connect(cluster.store(1)).await;
    listener.expect("PSUBSCRIBE __keyevent@* => [psubscribe __keyevent@* 1]").await;
    let subscriber = subscribe(cluster.store(1)).await;
    cluster.store(0).server.node().client_news.note_lost_publications();
    wait_until_closed(subscriber).await;
    listener.expect("PING => [pong ]").await;
    cluster.nodes.shutdown().await;
}
