//! A client cannot reach the leader of half the shards, while another node would forward for it.

use std::time::Duration;

use futures::future::join_all;
use switchboard_api::{
    shard_of,
    v1::{DeviceRef, FetchRequest, ItemStatus, Read, claim_request, enqueue_request::Item},
};
use switchboard_sdk::{Client, ClientOptions, Error};
use tokio::time::{sleep, timeout};

use crate::fake_store::{FakeStore, proxy::SilencingProxy};

/// More than the retry budget has tokens.
const CALLS: usize = 300;
const DEADLINE: Duration = Duration::from_secs(60);

/// The users of a shard that the store's second node leads.
fn far_users() -> impl Iterator<Item = String> {
    (0..).map(|n| format!("user-{n}")).filter(|user| shard_of(user.as_bytes(), 4) == 1)
}

fn far_user() -> String {
    far_users().next().unwrap()
}

fn far_device() -> Option<DeviceRef> {
    Some(DeviceRef { user: far_user().into(), device: 1 })
}

fn message(number: usize) -> Item {
    let message_id = (number as u128).to_be_bytes().to_vec().into();
    Item { to: far_device(), from: far_device(), message_id, ..Item::default() }
}

async fn connect(store: &FakeStore, other_node: &str) -> Client {
    *store.shared.other.lock() = Some(other_node.to_owned());
    let options = ClientOptions::default().with_deadline(DEADLINE);
    let client = Client::connect(&store.addresses(), options).unwrap();
    client.ready(DEADLINE).await.unwrap();
    client
}

/// Makes unary calls, batches, calls on a stream and calls in a queue, all at once.
async fn make_every_kind_of_call(client: &Client, first_number: usize) {
    let directory = client.directory();
    let user = far_user();
    // This mailbox stays empty. Hundreds of full pages would keep the store's thread from its pings.
    let reader = DeviceRef { user: far_users().nth(1).unwrap().into(), device: 1 };
    let call = async |number: usize| {
        let fetch = FetchRequest { device: Some(reader.clone()), ..FetchRequest::default() };
        let claim = claim_request::Item { device: far_device(), ..Default::default() };
        let (fetched, claimed, enqueued, sent) = tokio::join!(
            client.fetch(fetch),
            client.claim(3, 1, vec![claim]),
            client.enqueue(vec![message(number)]),
            directory.send((format!("sender-{number}"), 1), 1, user.as_str(), "hello"),
        );
        fetched.unwrap();
        assert_eq!(claimed.unwrap()[0].status(), ItemStatus::Ok);
        let status = enqueued.unwrap()[0].status();
        assert!(matches!(status, ItemStatus::Ok | ItemStatus::Duplicate), "{status:?}");
        sent.unwrap();
    };
    join_all((first_number..first_number + CALLS).map(call)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_calls_move_on_from_a_node_that_refuses_connections() {
    let store = FakeStore::start().await;
    let closed = switchboard_harness::free_address().to_string();
    make_every_kind_of_call(&connect(&store, &closed).await, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_calls_move_on_from_a_node_that_ignores_connects() {
    let store = FakeStore::start().await;
    let mut link = SilencingProxy::to(&store).await;
    link.drop_packets().await;
    make_every_kind_of_call(&connect(&store, &link.address).await, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_calls_move_on_from_a_node_whose_open_connections_lose_their_packets() {
    let store = FakeStore::start().await;
    let mut link = SilencingProxy::to(&store).await;
    let client = connect(&store, &link.address).await;
    make_every_kind_of_call(&client, 0).await;
    link.drop_packets().await;
    make_every_kind_of_call(&client, CALLS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_must_not_run_twice_move_on_because_they_were_not_sent() {
    let store = FakeStore::start().await;
    let mut link = SilencingProxy::to(&store).await;
    link.drop_packets().await;
    let client = connect(&store, &link.address).await;
    let purge = |_| client.purge(far_device().unwrap(), "test");
    for result in join_all((0..CALLS).map(purge)).await {
        // Only the store that was reached can answer this.
        assert!(
            matches!(&result, Err(Error::Rejected { reason, .. }) if reason == "UNIMPLEMENTED")
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_started_late_is_not_avoided_once_it_has_sent_the_shard_map() {
    let mut store = FakeStore::start().await;
    let other = FakeStore::start().await;
    *store.shared.other.lock() = other.addresses().pop();
    store.kill();
    let client = Client::connect(&store.addresses(), ClientOptions::default()).unwrap();
    let located = client.locate(vec!["bob".into()], Read::Lease).await.unwrap();
    assert_eq!(located.results[0].status(), ItemStatus::Unavailable);

    store.restart();
    client.ready(DEADLINE).await.unwrap();
    let users = Vec::from_iter((0..16).map(|n| format!("user-{n}")));
    assert_eq!(client.by_node(users, |user| user.as_bytes()).len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_its_calls_back_once_a_probe_has_reached_it() {
    let store = FakeStore::start().await;
    let mut leader = FakeStore::start().await;
    leader.kill();
    let client = connect(&store, &leader.addresses()[0]).await;
    client.enqueue(vec![message(0)]).await.unwrap();
    assert_eq!(store.bodies(&far_user()).len(), 1);

    leader.restart();
    let sending = async {
        while leader.bodies(&far_user()).is_empty() {
            client.enqueue(vec![message(0)]).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, sending).await.expect("the leader gets a message");
}
