//! An attempt that arrives after its call was answered has no effect. These tests send the same request
//! again, as a stalled connection would. The simulation of the whole system has the stalled links.

use switchboard_api::v1::{
    self, ItemStatus, access_service_client::AccessServiceClient,
    api_key_service_client::ApiKeyServiceClient, cell_service_client::CellServiceClient,
    claim_service_client::ClaimServiceClient, register_request::Kind,
    user_service_client::UserServiceClient,
};
use switchboard_raft::{CellChange, CellError};
use tonic::{Code, Request, Status};

use crate::{
    cells,
    cluster::{TestStores, fetch_message_ids, send},
    harness::{TestStore, assert_error, device, id, message, single, start},
    repeated_calls::{claim_of_bob, made_long_ago},
    retries::{expect_refusal, retry_unavailable, wait_for, wait_until},
    values::connect,
};

async fn erase(store: &TestStore, user: &str) -> v1::erase_response::Result {
    let request = v1::EraseRequest { users: vec![user.to_owned().into()], request_id: id(1) };
    let mut users = UserServiceClient::new(store.channel.clone());
    wait_for("an erasure", async || {
        let response = retry_unavailable(async || users.erase(request.clone()).await).await;
        Some(single(response.into_inner().results)).filter(|it| it.status() == ItemStatus::Ok)
    })
    .await
}

async fn claim(
    store: &TestStore,
    request: impl Fn() -> Request<v1::ClaimRequest>,
) -> v1::claim_response::Result {
    wait_for("an answer to the claim", async || {
        let response = retry_unavailable(async || store.sessions.clone().claim(request()).await);
        let result = single(response.await.into_inner().results);
        (result.status() != ItemStatus::Unavailable || result.is_overtaken).then_some(result)
    })
    .await
}

async fn cancel(
    store: &TestStore,
    (gateway_id, incarnation): (u32, u64),
    connection_id: u64,
) -> Result<ItemStatus, Status> {
    let item = v1::cancel_claim_request::Item { device: Some(device("bob", 1)), connection_id };
    let request = v1::CancelClaimRequest { items: vec![item], gateway_id, incarnation };
    let response = ClaimServiceClient::new(store.channel.clone()).cancel(request).await?;
    Ok(single(response.into_inner().results).status())
}

async fn is_eve_blocked(store: &TestStore) -> bool {
    let request = v1::GetAccessRequest { user: "bob".into(), ..Default::default() };
    let list = connect(store).get_access(request).await.unwrap();
    list.entries.iter().any(|entry| entry.blocked())
}

fn block_eve(changes: &[bool], number: u64) -> v1::ChangeAccessRequest {
    let item = |is_blocked: &bool| {
        let blocked = Some(*is_blocked);
        let entries = vec![v1::AccessEntry { user: "eve".into(), blocked, ..Default::default() }];
        v1::change_access_request::Item { user: "bob".into(), entries, ..Default::default() }
    };
    v1::ChangeAccessRequest { items: changes.iter().map(item).collect(), request_id: id(number) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_erasure_spares_later_messages_through_any_node_and_after_a_split() {
    let mut nodes = TestStores::start().await;
    let users = Vec::from_iter((0..8).map(|number| format!("user-{number}")));
    for user in &users {
        send(&mut nodes.stores[0], user, 1).await;
        assert_eq!(erase(&nodes.stores[0], user).await.messages, 1);
        send(&mut nodes.stores[0], user, 2).await;
    }
    let client = connect(&nodes.stores[0]);
    client.begin_split(v1::BeginSplitRequest { to: 8, ..Default::default() }).await.unwrap();
    wait_until("the split has ended", async || {
        client.split_progress().await.is_ok_and(|it| it.hand_overs_left == 0)
    })
    .await;

    for (number, user) in users.iter().enumerate() {
        assert_eq!(erase(&nodes.stores[number % 3], user).await.messages, 1, "the first answer");
        assert_eq!(fetch_message_ids(&mut nodes.stores[0], user).await, [2]);
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_calls_have_no_effect_after_a_move_to_another_cell() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = cells::start(dir.path(), "a").await;
    let b = cells::start(dir.path(), "b").await;
    let user = cells::user_in(2);
    cells::join(&a, &b).await;
    erase(&a, &user).await;
    send(&mut a, &user, 1).await;
    let change = Some(cells::begin_move(2, "b"));
    let mut move_to_b = v1::ChangeCellsRequest { change, request_id: 0 };
    let mut operator = CellServiceClient::new(a.operator_channel.clone());
    wait_until("the new cell has joined, and the move has begun", async || {
        move_to_b.request_id += 1;
        operator.change(move_to_b.clone()).await.is_ok()
    })
    .await;
    cells::wait_for_owner(&a, 2, "b").await;

    for cell in [&a, &b] {
        erase(cell, &user).await;
    }
    assert_eq!(fetch_message_ids(&mut a, &user).await, [1]);

    cells::move_shard(&a, 2, "a").await;
    retry_unavailable(async || operator.change(move_to_b.clone()).await).await;
    assert_eq!(cells::list(&a).await.moves, []);
    cells::wait_for_owner(&a, 2, "a").await;
    a.server.shutdown().await;
    b.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_change_has_no_effect_at_the_cell_that_decides_it() {
    let dir = tempfile::tempdir().unwrap();
    let a = cells::start(dir.path(), "a").await;
    let b = cells::start(dir.path(), "b").await;
    cells::join(&a, &b).await;
    cells::wait_for_owner(&a, 0, "a").await;
    let node = a.server.node().replicas.raft().clone();
    for (request_id, url) in [(1, "tls://old"), (2, "tls://new"), (1, "tls://old")] {
        let set = CellChange::Set { name: "b".to_owned(), device_urls: vec![url.to_owned()] };
        let answer = wait_for("an answer of cell b", async || {
            let answer = node.change_cells(set.clone(), request_id).await;
            (!matches!(answer, Err(CellError::Unavailable(_)))).then_some(answer)
        });
        answer.await.unwrap();
    }
    let listed = cells::list(&b).await.cells;
    assert_eq!(listed[1].device_urls, ["tls://new"]);
    drop(node);
    a.server.shutdown().await;
    b.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_ack_of_an_operator_spares_later_messages() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let bob = Some(device("bob", 1));
    let item = v1::ack_request::Item { device: bob, up_to_seq: 1 << 62, ..Default::default() };
    let ack = v1::AckRequest { items: vec![item], request_id: id(1), ..Default::default() };
    for number in 1..=2 {
        store.enqueue(message("alice", "bob", number, b"hello")).await;
        store.mailboxes.ack(ack.clone()).await.unwrap();
    }
    assert_eq!(fetch_message_ids(&mut store, "bob").await, [2]);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_claim_and_a_late_transfer_have_no_effect_at_a_new_leader() {
    let mut nodes = TestStores::start_with_steady_leaders().await;
    let client = connect(&nodes.stores[0]);
    let shard = switchboard_api::shard_of(b"bob", 4);
    let gateway = nodes.stores[0].register("one", Kind::Gateway).await;
    let transfer = v1::TransferLeaderRequest { shard, to_node_id: 1, request_id: 1 };
    let mut operator = nodes.stores[1].cluster.clone();
    retry_unavailable(async || operator.transfer_leader(transfer).await).await;
    let epoch = claim(&nodes.stores[0], || made_long_ago(claim_of_bob(gateway, 1))).await.epoch;
    let session = v1::release_request::Item { device: Some(device("bob", 1)), epoch };
    client.release(vec![session]).await.unwrap();

    client.transfer_leader(shard, 2).await.unwrap();
    let late = claim(&nodes.stores[0], || Request::new(claim_of_bob(gateway, 1))).await;
    assert!(late.is_overtaken);
    let replica = nodes.stores[1].server.node().replicas.shard_replica(shard).unwrap();
    assert_eq!(replica.shard().session(b"bob", 1), None);

    let term = replica.status().term;
    retry_unavailable(async || operator.transfer_leader(transfer).await).await;
    assert_eq!(replica.status().term, term);
    drop(replica);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_orders_delayed_claims_by_their_calls_and_not_by_their_commits() {
    let mut nodes = TestStores::start_with_steady_leaders().await;
    let client = connect(&nodes.stores[0]);
    let shard = switchboard_api::shard_of(b"bob", 4);
    let gateway = nodes.stores[0].register("one", Kind::Gateway).await;
    let claim_made_hours_ago = async |connection_id: u64, hours: u32| {
        let mut request = claim_of_bob(gateway, connection_id);
        request.items[0].waited_ms = hours * 3_600_000;
        claim(&nodes.stores[0], || Request::new(request.clone())).await
    };
    client.transfer_leader(shard, 1).await.unwrap();
    assert_eq!(claim_made_hours_ago(1, 3).await.status(), ItemStatus::Ok);

    client.transfer_leader(shard, 2).await.unwrap();
    assert!(claim_made_hours_ago(2, 4).await.is_overtaken);
    let newer = claim_made_hours_ago(3, 2).await;
    assert_eq!(newer.replaced.map(|session| session.connection_id), Some(1));

    client.transfer_leader(shard, 3).await.unwrap();
    let item = v1::release_request::Item { device: Some(device("bob", 1)), epoch: 0 };
    let release = v1::ReleaseRequest { items: vec![item], request_id: id(1) };
    let status = wait_for("an answer to the release", async || {
        let mut sessions = nodes.stores[0].sessions.clone();
        let response = sessions.release(made_long_ago(release.clone())).await.ok()?;
        let status = single(response.into_inner().results).status();
        (status != ItemStatus::Unavailable).then_some(status)
    });
    assert_eq!(status.await, ItemStatus::Ok, "the release was made an hour after the claim");
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_was_cancelled_or_overtaken_replaces_no_newer_connection() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    store.claim(gateway, device("bob", 1), 1).await;
    assert_eq!(cancel(&store, gateway, 1).await.unwrap(), ItemStatus::Ok);
    assert_eq!(store.locate(b"bob").await.sessions, []);

    assert_eq!(cancel(&store, gateway, 2).await.unwrap(), ItemStatus::Ok);
    let newest = store.claim(gateway, device("bob", 1), 4).await;
    assert!(claim(&store, || made_long_ago(claim_of_bob(gateway, 3))).await.is_overtaken);
    for connection_id in 1..=3 {
        let late = claim(&store, || Request::new(claim_of_bob(gateway, connection_id))).await;
        assert!(late.is_overtaken, "connection {connection_id}");
    }
    assert_eq!(single(store.locate(b"bob").await.sessions).epoch, newest.epoch);
    assert_eq!(cancel(&store, gateway, 0).await.unwrap(), ItemStatus::Invalid);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_was_refused_at_its_repeat_does_not_run_later() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    store.claim(gateway, device("bob", 1), 1).await;
    store.enqueue(message("alice", "bob", 1, b"hello")).await;
    let bob = Some(device("bob", 1));
    let items = vec![v1::unregister_request::Item { device: bob.clone() }];
    let unregister = v1::UnregisterRequest { items, request_id: id(1) };
    let items = vec![v1::release_request::Item { device: bob.clone(), epoch: 0 }];
    let release = v1::ReleaseRequest { items, request_id: id(2) };
    let purge = v1::PurgeRequest { device: bob, reason: "a test".to_owned(), request_id: id(3) };

    for request in [made_long_ago(unregister.clone()), Request::new(unregister)] {
        let results = store.sessions.unregister(request).await.unwrap().into_inner().results;
        assert_eq!(single(results).status(), ItemStatus::Fenced);
    }
    for request in [made_long_ago(release.clone()), Request::new(release)] {
        let results = store.sessions.release(request).await.unwrap().into_inner().results;
        assert_eq!(single(results).status(), ItemStatus::Fenced);
    }
    for request in [made_long_ago(purge.clone()), Request::new(purge)] {
        let refusal = store.mailboxes.purge(request).await.unwrap_err();
        assert_error(&refusal, Code::FailedPrecondition, "OVERTAKEN", false);
    }
    assert_eq!(store.locate(b"bob").await.sessions.len(), 1);
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_sender_rule_undoes_no_later_one_and_equal_items_of_one_call_all_count() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut access = AccessServiceClient::new(store.channel.clone());
    access.change(block_eve(&[true, false, true], 1)).await.unwrap();
    assert!(is_eve_blocked(&store).await);
    access.change(block_eve(&[false], 2)).await.unwrap();
    access.change(block_eve(&[true, false, true], 1)).await.unwrap();
    assert!(!is_eve_blocked(&store).await);

    let without_id = v1::ChangeAccessRequest { request_id: "".into(), ..block_eve(&[true], 1) };
    access.change(without_id.clone()).await.unwrap();
    assert!(is_eve_blocked(&store).await);
    let malformed = v1::ChangeAccessRequest { request_id: "short".into(), ..without_id };
    let refusal = access.change(malformed).await.unwrap_err();
    assert_eq!(refusal.code(), Code::InvalidArgument);
    assert!(refusal.message().contains("`request_id` has 5 bytes"), "{refusal}");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_registration_ends_no_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let request = v1::RegisterRequest {
        name: "one".to_owned(),
        address: "none".to_owned(),
        request_id: id(1),
        ..Default::default()
    };
    let first = store.gateways.register(request.clone()).await.unwrap().into_inner();
    assert_eq!(store.gateways.register(request.clone()).await.unwrap().into_inner(), first);
    let next = store.register("one", Kind::Gateway).await;
    store.gateways.register(request).await.unwrap();
    assert_eq!(store.claim(next, device("bob", 1), 1).await.status(), ItemStatus::Ok);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_call_of_an_operator_has_no_effect_also_if_its_repeat_was_refused() {
    let nodes = TestStores::start().await;
    let client = connect(&nodes.stores[0]);
    let mut operator = nodes.stores[1].cluster.clone();
    let address = crate::harness::address(&nodes.stores[2].server, "store-grpc").to_string();
    let node = v1::NodeInfo { node_id: 3, address };
    let to_zone_a = v1::AddNodeRequest {
        node: Some(node.clone()),
        zone: "a".to_owned(),
        request_id: 1,
        ..Default::default()
    };
    retry_unavailable(async || operator.add_node(to_zone_a.clone()).await).await;
    client.add_node(node, "b", false).await.unwrap();
    retry_unavailable(async || operator.add_node(to_zone_a.clone()).await).await;
    let meta_leader = wait_for("a leader", async || {
        nodes.stores.iter().find(|it| it.server.node().replicas.meta().is_leader())
    })
    .await;
    let replicas = &meta_leader.server.node().replicas;
    assert_eq!(replicas.read_meta(|meta| meta.placement().role(3).zone), "b");

    let removal = v1::RemoveNodeRequest { node_id: 3, request_id: 2 };
    for reason in ["HAS_REPLICAS", "REFUSED_BEFORE"] {
        let refusal = expect_refusal(async || operator.remove_node(removal).await).await;
        assert_error(&refusal, Code::FailedPrecondition, reason, false);
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_attempt_creates_no_second_api_key() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut keys = ApiKeyServiceClient::new(store.operator_channel.clone());
    let name = "shop".to_owned();
    let request = v1::CreateApiKeyRequest { name, request_id: 1, ..Default::default() };
    keys.create(request.clone()).await.unwrap();
    let refusal = keys.create(request).await.unwrap_err();
    assert_error(&refusal, Code::FailedPrecondition, "CREATED_BEFORE", false);
    assert_eq!(connect(&store).list_api_keys().await.unwrap().len(), 1);
    store.server.shutdown().await;
}
