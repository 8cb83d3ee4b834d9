//! Calls that were held or repeated take effect once and undo no later one. Presence becomes true again.

use std::{sync::Arc, time::Duration};

use switchboard_api::{
    rpc::WAITED_MS_HEADER,
    v1::{
        self, ItemStatus, gateway_event, gateway_event_service_client::GatewayEventServiceClient,
        register_request::Kind,
    },
};
use switchboard_sdk::{Client, ClientOptions, internal::SessionCalls};
use switchboard_store::StoreConfig;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request};

use crate::{
    disk_failures::GatedFiles,
    harness::{
        TestStore, assert_error, config, device, message, single, start, start_configured, start_on,
    },
    retries::{DEADLINE, wait_for, wait_until},
};

/// A request whose first attempt was made before the test began.
pub(crate) fn made_long_ago<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(WAITED_MS_HEADER, 3_600_000.into());
    request
}

pub(crate) fn claim_of_bob(
    (gateway_id, incarnation): (u32, u64),
    connection_id: u64,
) -> v1::ClaimRequest {
    let device = Some(device("bob", 1));
    let item = v1::claim_request::Item { device, connection_id, ..Default::default() };
    v1::ClaimRequest { items: vec![item], gateway_id, incarnation }
}

async fn claim(
    store: &TestStore,
    request: Request<v1::ClaimRequest>,
) -> v1::claim_response::Result {
    single(store.sessions.clone().claim(request).await.unwrap().into_inner().results)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_claim_does_not_replace_its_own_connection() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    let (gateway_id, incarnation) = gateway;
    let request = v1::WatchGatewayEventsRequest { gateway_id, incarnation, ..Default::default() };
    let events = GatewayEventServiceClient::new(store.channel.clone()).watch(request).await;
    let mut events = events.unwrap().into_inner();

    let attempts = (0..20).map(|_| claim(&store, Request::new(claim_of_bob(gateway, 7))));
    let results = futures::future::join_all(attempts).await;
    let epoch = store.claim(gateway, device("bob", 1), 7).await.epoch;
    for result in results.iter().filter(|result| result.status() != ItemStatus::Unavailable) {
        assert_eq!(
            (result.status(), result.epoch, &result.replaced),
            (ItemStatus::Ok, epoch, &None)
        );
    }
    store.enqueue(message("alice", "bob", 1, b"hello")).await;
    for kind in [gateway_event::Kind::Started, gateway_event::Kind::Message] {
        assert_eq!(events.message().await.unwrap().unwrap().kind(), kind);
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_claim_release_or_removal_ends_no_later_session() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    let first = claim(&store, made_long_ago(claim_of_bob(gateway, 1))).await;
    assert_eq!(first.status(), ItemStatus::Ok);
    let later = store.claim(gateway, device("bob", 1), 2).await;

    for connection_id in [1, 3] {
        let old = claim(&store, made_long_ago(claim_of_bob(gateway, connection_id))).await;
        assert_eq!((old.status(), old.is_overtaken), (ItemStatus::Unavailable, true));
    }
    let bob = Some(device("bob", 1));
    let items = vec![v1::release_request::Item { device: bob.clone(), epoch: 0 }];
    let released = store
        .sessions
        .release(made_long_ago(v1::ReleaseRequest { items, ..Default::default() }))
        .await;
    assert_eq!(single(released.unwrap().into_inner().results).status(), ItemStatus::Fenced);
    let items = vec![v1::unregister_request::Item { device: bob }];
    let removed = store
        .sessions
        .unregister(made_long_ago(v1::UnregisterRequest { items, ..Default::default() }))
        .await;
    assert_eq!(single(removed.unwrap().into_inner().results).status(), ItemStatus::Fenced);
    assert_eq!(single(store.locate(b"bob").await.sessions).epoch, later.epoch);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_removal_spares_a_device_that_has_logged_in_and_out_since() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    store.enqueue(message("alice", "bob", 1, b"hello")).await;
    let epoch = store.claim(gateway, device("bob", 1), 1).await.epoch;
    let bob = Some(device("bob", 1));
    let items = vec![v1::release_request::Item { device: bob.clone(), epoch }];
    store.sessions.release(v1::ReleaseRequest { items, ..Default::default() }).await.unwrap();

    let items = vec![v1::unregister_request::Item { device: bob }];
    let removed = store
        .sessions
        .unregister(made_long_ago(v1::UnregisterRequest { items, ..Default::default() }))
        .await;
    assert_eq!(single(removed.unwrap().into_inner().results).status(), ItemStatus::Fenced);
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_purge_removes_no_later_message() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let purge = v1::PurgeRequest {
        device: Some(device("bob", 1)),
        reason: "a test".to_owned(),
        ..Default::default()
    };
    store.mailboxes.purge(made_long_ago(purge.clone())).await.unwrap();
    store.enqueue(message("alice", "bob", 1, b"later")).await;

    let refusal = store.mailboxes.purge(made_long_ago(purge)).await.unwrap_err();
    assert_error(&refusal, Code::FailedPrecondition, "OVERTAKEN", false);
    let bob = Some(device("bob", 1));
    let all =
        v1::ack_request::Item { device: bob, epoch: 0, up_to_seq: u64::MAX, seqs: Vec::new() };
    let ack = v1::AckRequest { items: vec![all], ..Default::default() };
    let acked = store.mailboxes.ack(made_long_ago(ack)).await.unwrap().into_inner();
    assert_eq!(single(acked.results).status(), ItemStatus::Unavailable);
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_outlasts_an_outage_of_many_deadlines() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { lease_ms: 3_600_000, ..config(dir.path()) };
    let mut store = start_configured(config.clone()).await.unwrap();
    let gateway = store.register("one", Kind::Gateway).await;
    let epoch = store.claim(gateway, device("bob", 1), 1).await.epoch;
    store.server.shutdown().await;

    let options = ClientOptions::default().with_deadline(Duration::from_millis(300));
    let client = Client::connect(&[config.listen.to_string()], options).unwrap();
    let calls = SessionCalls::start(&client, Duration::ZERO, &CancellationToken::new());
    let session = v1::release_request::Item { device: Some(device("bob", 1)), epoch };
    let restart = async {
        for _ in 0..10 {
            let failed = single(client.release(vec![session.clone()]).await.unwrap());
            assert_eq!(failed.status(), ItemStatus::Unavailable);
        }
        start_configured(config).await.unwrap()
    };
    let released = tokio::time::timeout(DEADLINE, calls.release(session.clone()));
    let (released, mut store) = tokio::join!(released, restart);
    released.unwrap().unwrap();
    assert_eq!(store.locate(b"bob").await.sessions, []);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gateways_that_have_ended_without_sessions_cause_no_entries() {
    const GATEWAYS: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: 1, lease_ms: 3_600_000, ..config(dir.path()) };
    let mut store = start_configured(config).await.unwrap();
    let today = store.register("today", Kind::Gateway).await;
    store.claim(today, device("bob", 1), 1).await;
    let shard = store.server.node().replicas.shard_replica(0).unwrap().shard().clone();
    let index_before = shard.applied().unwrap().index;

    for number in 0..=GATEWAYS {
        let gateway = store.register(&format!("pod-{number}"), Kind::Gateway).await;
        if number == GATEWAYS {
            store.claim(gateway, device("carol", 1), 1).await;
        }
        let (gateway_id, incarnation) = gateway;
        store.gateways.deregister(v1::DeregisterRequest { gateway_id, incarnation }).await.unwrap();
    }
    wait_until("the last gateway's session is gone", async || shard.stats().sessions == 1).await;
    assert!(shard.applied().unwrap().index - index_before < GATEWAYS / 2);
    drop(shard);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recipient_empties_a_full_disk_with_receipts_for_senders_that_are_away() {
    let dir = tempfile::tempdir().unwrap();
    let disk = GatedFiles::default();
    let config = StoreConfig { shards: 1, lease_ms: 3_600_000, ..config(dir.path()) };
    let mut store = start_on(Arc::new(disk.clone()), config).await.unwrap();
    let gateway = store.register("one", Kind::Gateway).await;
    store.enqueue(message("alice", "bob", 0, b"hello")).await;
    disk.set_free_bytes(Some(160 << 20));
    let mut numbers = 1..;
    wait_for("a refusal", async || {
        let items = vec![message("alice", "bob", numbers.next()?, b"more")];
        store.mailboxes.enqueue(v1::EnqueueRequest { items }).await.err()
    })
    .await;

    let carol = v1::claim_request::Item { device: Some(device("carol", 1)), ..Default::default() };
    let without_messages = v1::ClaimRequest { items: vec![carol], ..claim_of_bob(gateway, 1) };
    let refusal = store.sessions.claim(without_messages).await.unwrap_err();
    assert_error(&refusal, Code::ResourceExhausted, "OVERLOADED", true);
    let bob = store.claim(gateway, device("bob", 1), 1).await;
    assert_eq!(bob.status(), ItemStatus::Ok);
    let tail = store.fetch(device("bob", 1)).await.tail;
    let kind = v1::message::Kind::Receipt.into();
    let receipt = v1::enqueue_request::Item { kind, ..message("bob", "alice", 1, b"delivered") };
    let items = vec![message("bob", "alice", 2, b"an answer"), receipt];
    let results = store.mailboxes.enqueue(v1::EnqueueRequest { items }).await.unwrap().into_inner();
    let statuses = Vec::from_iter(results.results.iter().map(|result| result.status()));
    assert_eq!(statuses, [ItemStatus::Overloaded, ItemStatus::Ok]);
    assert_eq!(store.ack(device("bob", 1), bob.epoch, tail).await.status(), ItemStatus::Ok);
    assert_eq!(store.fetch(device("bob", 1)).await.messages, []);
    store.server.shutdown().await;
}
