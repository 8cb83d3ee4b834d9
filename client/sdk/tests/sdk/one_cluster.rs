//! The addresses of a client lead to several clusters, and it keeps to one.

use std::{sync::atomic::Ordering, time::Duration};

use switchboard_api::{reasons, v1::register_request::Kind};
use switchboard_sdk::{
    Client, ClientOptions, Error, Lease, Load, Registration, internal::ClientInternals as _,
};
use tokio::time::{Instant, sleep};

use crate::{
    client::{item, wait_for_alarms},
    fake_store::{FakeStore, silent_node},
};

const DEADLINE: Duration = Duration::from_secs(60);

/// Returns when the node answers.
async fn start_node_of(cluster: &str) -> FakeStore {
    let node = FakeStore::start().await;
    *node.shared.cluster_id.lock() = cluster.to_owned();
    connect(&[&node]).ready(DEADLINE).await.unwrap();
    node
}

fn connect(nodes: &[&FakeStore]) -> Client {
    let addresses = Vec::from_iter(nodes.iter().flat_map(|node| node.addresses()));
    Client::connect(&addresses, ClientOptions::default().with_deadline(DEADLINE)).unwrap()
}

fn restart_as(node: &mut FakeStore, cluster: &str) {
    node.kill();
    *node.shared.cluster_id.lock() = cluster.to_owned();
    node.restart();
}

async fn send(client: &Client, number: usize) {
    client.directory().send(("alice", 1), number as u128 + 1, "bob", "hello").await.unwrap();
}

fn count_messages(node: &FakeStore) -> usize {
    node.bodies("bob").len()
}

async fn wait_for_both_names(client: &Client) {
    let names_both = |alarm: &String| alarm.contains("cluster aa") && alarm.contains("cluster bb");
    wait_for_alarms(client, |alarms| alarms.iter().any(names_both)).await;
    assert_eq!(client.alarms().names(), ["foreign_cluster"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_first_address_gets_no_call_even_before_the_first_shard_map() {
    let foreign = start_node_of("bb").await;
    let own = [start_node_of("aa").await, start_node_of("aa").await];
    let client = connect(&[&foreign, &own[0], &own[1]]);
    client.enqueue(vec![item("alice", 0)]).await.unwrap();
    wait_for_both_names(&client).await;
    assert_eq!(count_messages(&foreign), 0);
    assert_eq!(count_messages(&own[0]) + count_messages(&own[1]), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tie_is_refused_by_name() {
    let nodes = [start_node_of("aa").await, start_node_of("bb").await];
    let client = connect(&[&nodes[0], &nodes[1]]);
    for error in [client.ready(DEADLINE).await.unwrap_err(), client.status().await.unwrap_err()] {
        let Error::Rejected { reason, message } = error else { panic!("{error}") };
        assert_eq!(reason, reasons::SEVERAL_CLUSTERS);
        assert!(message.contains(&format!("cluster bb at {}", nodes[1].shared.address)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_that_never_answers_does_not_prevent_the_choice() {
    let (_listener, silent) = silent_node();
    let node = start_node_of("aa").await;
    let addresses = [vec![silent], node.addresses()].concat();
    let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
    client.ready(DEADLINE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_waits_for_its_cluster_instead_of_using_a_foreign_one() {
    let mut own = start_node_of("aa").await;
    let mut foreign = start_node_of("bb").await;
    foreign.kill();
    let client = connect(&[&own, &foreign]);
    send(&client, 0).await;
    foreign.restart();
    own.kill();
    // A second client of a gateway must not choose for itself.
    let sibling = client.connect_sibling().unwrap();
    let restart = async {
        wait_for_both_names(&client).await;
        own.restart();
    };
    tokio::join!(send(&client, 1), send(&sibling, 2), restart);
    assert_eq!((count_messages(&own), count_messages(&foreign)), (3, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_changes_to_a_restored_node_once_the_last_old_one_has_stopped() {
    let mut restored = start_node_of("aa").await;
    let mut old = start_node_of("aa").await;
    // The shard map lacks the second address, as it would lack a host name.
    let client = connect(&[&old, &restored]);
    client.ready(DEADLINE).await.unwrap();
    assert_eq!(client.check_addresses(DEADLINE).await.members.len(), 2);
    restart_as(&mut restored, "bb");
    while client.check_addresses(DEADLINE).await.foreign_alarm.is_none() {
        sleep(Duration::from_millis(20)).await;
    }
    send(&client, 0).await;
    assert_eq!((count_messages(&old), count_messages(&restored)), (1, 0));

    old.kill();
    send(&client, 1).await;
    assert_eq!(count_messages(&restored), 1);
    wait_for_alarms(&client, <[String]>::is_empty).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_one_address_follows_a_restore() {
    let mut node = start_node_of("aa").await;
    let client = connect(&[&node]);
    client.ready(DEADLINE).await.unwrap();
    restart_as(&mut node, "bb");
    let mut maps = client.watch_shard_map();
    maps.wait_for(|map| map.as_ref().is_some_and(|map| map.cluster_id == "bb")).await.unwrap();
    assert!(client.alarms().list().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_knows_only_a_removed_node_finds_the_members() {
    let removed = start_node_of("aa").await;
    let member = start_node_of("aa").await;
    *removed.shared.other.lock() = member.addresses().pop();
    removed.shared.is_removed.store(true, Ordering::Relaxed);
    let client = connect(&[&removed]);
    client.ready(DEADLINE).await.unwrap();
    send(&client, 0).await;
    assert_eq!((count_messages(&removed), count_messages(&member)), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrations_back_off_while_each_ends_at_once() {
    let store = FakeStore::with_lease(300).await;
    let mut options = ClientOptions::default();
    options.backoff_base = Duration::from_millis(200);
    let client = Client::connect(&store.addresses(), options).unwrap();
    let registration =
        Registration::start(client, "g", "127.0.0.1:1", Kind::Gateway, Load::default).unwrap();
    let mut lease = registration.lease();
    let mut ended = lease.wait_for(Lease::is_held).await.unwrap().incarnation;
    let started = Instant::now();
    for _ in 0..4 {
        store.shared.change_gateways(|stored| stored.gateways.clear());
        ended = lease.wait_for(|it| it.incarnation > ended).await.unwrap().incarnation;
    }
    // The jitter takes at most half of each pause.
    assert!(started.elapsed() >= Duration::from_millis(100 + 200 + 400 + 800));
}
