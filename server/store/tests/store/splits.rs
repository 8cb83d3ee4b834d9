//! Splits of running clusters.

use std::sync::Arc;

use switchboard_api::v1::{
    self, ItemStatus, ValueRef, ValueWrite, register_request::Kind,
    value_service_client::ValueServiceClient, watch_values_response::Change,
};
use switchboard_sdk::Client;
use tonic::Code;

use crate::{
    cluster::{TestStores, fetch_message_ids, send},
    disk_failures::GatedFiles,
    harness::{assert_error, config, device, message, single, start, start_configured, start_on},
    retries::{retry_unavailable, wait_for, wait_until},
    values::{connect, write_at},
};

const USERS: u64 = 32;
/// Large enough to lie in a file.
const LARGE: [u8; 5_000] = [7; 5_000];

fn users() -> impl Iterator<Item = String> {
    (0..USERS).map(|n| format!("user-{n:02}"))
}

async fn begin_split(client: &Client, to: u32) {
    client.begin_split(v1::BeginSplitRequest { to, ..Default::default() }).await.unwrap();
}

async fn has_ended(client: &Client) -> bool {
    client.split_progress().await.is_ok_and(|it| it.hand_overs_left == 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn users_keep_their_messages_values_blocks_and_ids_through_a_split() {
    let mut nodes = TestStores::start().await;
    let client = connect(&nodes.stores[0]);
    let value_of = |user: &String| ValueRef { user: user.clone().into(), ..ValueRef::new("k") };
    for user in users() {
        write_at(&nodes.stores[0], ValueWrite::put(value_of(&user), &LARGE[..])).await;
        let entry =
            v1::AccessEntry { user: "eve".into(), blocked: Some(true), ..Default::default() };
        let block = v1::change_access_request::Item {
            user: user.clone().into(),
            entries: vec![entry],
            ..Default::default()
        };
        wait_until("a block", async || {
            let request =
                v1::ChangeAccessRequest { items: vec![block.clone()], ..Default::default() };
            client
                .change_access(request)
                .await
                .is_ok_and(|it| single(it).status() == ItemStatus::Ok)
        })
        .await;
        send(&mut nodes.stores[0], &user, 0).await;
    }

    begin_split(&client, 8).await;
    let mut rounds = 1;
    wait_until("the split has ended", async || {
        for (n, user) in users().enumerate() {
            send(&mut nodes.stores[n % 3], &user, rounds).await;
        }
        rounds += 1;
        has_ended(&client).await
    })
    .await;

    for (n, user) in users().enumerate() {
        let store = &mut nodes.stores[n % 3];
        send(store, &user, 0).await;
        assert_eq!(fetch_message_ids(store, &user).await, Vec::from_iter(0..rounds), "{user}");
        let value =
            wait_for("a value", async || client.get_value(value_of(&user)).await.ok()).await;
        assert_eq!(value.unwrap().data, LARGE[..]);
        let request = v1::GetAccessRequest { user: user.into(), ..Default::default() };
        let access =
            wait_for("a list", async || client.get_access(request.clone()).await.ok()).await;
        assert_eq!(single(access.entries).user, "eve");
    }
    wait_until("each message is counted once", async || {
        let shards = client.list_shards().await.unwrap_or_default();
        shards.len() == 8 && shards.iter().map(|it| it.messages).sum::<u64>() == USERS * rounds
    })
    .await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_and_batches_meet_each_key_once_while_a_split_outlasts_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    begin_split(&connect(&store), 16).await;
    store.server.shutdown().await;
    store = start(dir.path()).await;
    let client = connect(&store);
    let mut values = ValueServiceClient::new(store.channel.clone());
    let mut round = 0;
    wait_until("the split has ended", async || {
        round += 1;
        let is_last = has_ended(&client).await;
        let writes = users().map(|key| ValueWrite::increment(ValueRef::new(key), 1)).collect();
        values.write(v1::WriteValuesRequest { writes }).await.unwrap();
        let page =
            retry_unavailable(async || values.scan(v1::ScanValuesRequest::default()).await).await;
        let found: Vec<_> =
            page.into_inner().values.into_iter().map(|it| (it.key, it.data)).collect();
        assert_eq!(
            found,
            Vec::from_iter(users().map(|key| (key.into(), round.to_string().into())))
        );
        is_last
    })
    .await;
    assert_eq!(client.list_shards().await.unwrap().len(), 16);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_never_repeats_stores_each_message_once_during_a_split() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let client = connect(&store);
    begin_split(&client, 8).await;
    let mut sent = Vec::new();
    // Fewer than a mailbox holds.
    for id in 1..=1_000 {
        let items = users().map(|user| message("alice", &user, id, b"hello")).collect();
        let response = store.mailboxes.enqueue(v1::EnqueueRequest { items }).await.unwrap();
        for result in response.into_inner().results {
            assert!(
                matches!(result.status(), ItemStatus::Ok | ItemStatus::Duplicate),
                "{result:?}"
            );
        }
        sent.push(id);
        if has_ended(&client).await {
            break;
        }
    }
    wait_until("the split has ended", async || has_ended(&client).await).await;
    for user in users() {
        assert_eq!(fetch_message_ids(&mut store, &user).await, sent);
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_look_up_waits_while_its_user_is_handed_over() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let client = connect(&store);
    begin_split(&client, 8).await;
    let users = users().map(Into::into).collect();
    let request = v1::LocateRequest { users, read: v1::Read::Local.into(), packed: false };
    while !has_ended(&client).await {
        let results = store.sessions.locate(request.clone()).await.unwrap().into_inner().results;
        assert!(results.iter().all(|it| it.status() == ItemStatus::Ok), "{results:?}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_ends_a_watch_without_false_deletions_and_epochs_keep_rising() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let client = connect(&store);
    let mut epochs = Vec::new();
    for user in users() {
        write_at(&store, ValueWrite::put(ValueRef::new(user.clone()), "v")).await;
        let gateway = store.register("gateway", Kind::Gateway).await;
        epochs.push(store.claim(gateway, device(&user, 1), 1).await.epoch);
    }
    let mut values = ValueServiceClient::new(store.channel.clone());
    let mut watch = values.watch(v1::WatchValuesRequest::default()).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().change(), Change::Started);

    begin_split(&client, 8).await;
    wait_until("the split has ended", async || has_ended(&client).await).await;
    watch.message().await.unwrap_err();
    for (user, before) in users().zip(epochs) {
        let gateway = store.register("gateway", Kind::Gateway).await;
        assert!(store.claim(gateway, device(&user, 1), 2).await.epoch > before, "{user}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_names_a_full_disk_and_can_be_aborted_or_wait_for_room() {
    let dir = tempfile::tempdir().unwrap();
    let files = GatedFiles::default();
    let mut store = start_on(Arc::new(files.clone()), config(dir.path())).await.unwrap();
    let client = connect(&store);
    files.set_free_bytes(Some(switchboard_engine::internal::log::limits::RESERVE_BYTES - 1));
    wait_until("the disk is almost full", async || {
        store.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner().disk_almost_full
    })
    .await;
    begin_split(&client, 8).await;
    let failures = client.split_progress().await.unwrap().failures;
    assert_eq!(failures, ["node 1 makes no copy: its disk is almost full"]);
    let refusal = store.cluster.backup(v1::BackupRequest::default()).await.unwrap_err();
    assert_error(&refusal, Code::FailedPrecondition, "SPLIT_UNDER_WAY", false);
    let aborted = client.abort_split().await.unwrap();
    assert_eq!((aborted.shards, aborted.hand_overs_left), (4, 0));

    begin_split(&client, 8).await;
    files.set_free_bytes(None);
    wait_until("the split has ended", async || has_ended(&client).await).await;
    assert_eq!(client.list_shards().await.unwrap().len(), 8);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_with_a_default_number_of_shards_the_containing_one_answers_for_one_of_16() {
    for (shards, named, is_answered) in [(0, 15, true), (0, 16, false), (4, 15, false)] {
        let dir = tempfile::tempdir().unwrap();
        let config = switchboard_store::StoreConfig { shards, ..config(dir.path()) };
        let store = start_configured(config.clone()).await.unwrap();
        let before = connect(&store).list_shards().await.unwrap().len();
        store.server.shutdown().await;

        let store = start_configured(config).await.unwrap();
        let client = connect(&store);
        let compared = wait_for("an answer", async || {
            Some(client.compare_replicas(vec![named]).await).filter(|it| match it {
                Ok(_) => true,
                Err(error) => error.is_rejected(),
            })
        })
        .await;
        assert_eq!(compared.ok().map(|results| results[0].shard), is_answered.then_some(named));
        let apply = async |from_node_id, to_node_id| {
            let moves = vec![v1::ReplicaMove { shard: named, from_node_id, to_node_id }];
            client.apply_plan(v1::ApplyPlanRequest { moves, ..Default::default() }).await
        };
        assert_eq!(apply(2, 1).await.is_ok(), is_answered, "an earlier move has had this effect");
        assert!(apply(1, 4).await.is_err() && apply(1, 0).await.is_err());
        assert_eq!(client.list_shards().await.unwrap().len(), before);
        assert!(has_ended(&client).await, "no split has begun");
        store.server.shutdown().await;
    }
}
