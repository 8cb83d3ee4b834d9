//! Several clusters as cells.

use std::{path::Path, sync::Arc};

use switchboard_api::{
    shard_of,
    v1::{
        self, ItemStatus, ValueRef, ValueWrite,
        cell_service_client::CellServiceClient,
        change_cells_request::{Add, Change, Move, Resume, Settings},
        register_request::Kind,
    },
};
use switchboard_store::StoreConfig;
use tonic::Code;
use tonic_types::StatusExt as _;

use crate::{
    backup::{back_up, restore_into},
    cluster::{TestStores, fetch_message_ids, send},
    disk_failures::GatedFiles,
    harness::{
        TestStore, address, config, device, member_config, message, single, start_configured,
        start_on,
    },
    retries::{is_temporary, retry_unavailable, wait_for, wait_until},
    values::{connect, write_at},
};

pub(crate) async fn start(dir: &Path, name: &str) -> TestStore {
    start_configured(StoreConfig { single: true, ..member_config(&dir.join(name), 1) })
        .await
        .unwrap()
}

pub(crate) fn user_in(shard: u32) -> String {
    (0..1_000).map(|n| format!("user-{n}")).find(|it| shard_of(it.as_bytes(), 4) == shard).unwrap()
}

fn settings(name: &str) -> Settings {
    Settings { name: name.into(), ..Default::default() }
}

pub(crate) fn add(name: &str, store: &TestStore) -> Change {
    Change::Add(Add {
        settings: Some(settings(name)),
        address: address(&store.server, "store-grpc").to_string(),
    })
}

pub(crate) fn begin_move(shard: u32, to: &str) -> Change {
    Change::BeginMove(Move { shard, to: to.into(), refuse_split: false })
}

pub(crate) fn resume(name: &str, force: bool) -> Change {
    Change::Resume(Resume { name: name.into(), force, ..Default::default() })
}

pub(crate) async fn change(store: &TestStore, change: Change) -> Result<(), String> {
    change_with_losses(store, change).await.map(drop)
}

/// Repeats the request until it is carried out or refused for good. Returns the shards that start empty.
pub(crate) async fn change_with_losses(
    store: &TestStore,
    change: Change,
) -> Result<Vec<u32>, String> {
    let mut cells = CellServiceClient::new(store.operator_channel.clone());
    wait_for("an answer", async || {
        let request = v1::ChangeCellsRequest { change: Some(change.clone()), ..Default::default() };
        let status = match cells.change(request).await {
            Ok(response) => return Some(Ok(response.into_inner().lost_shards)),
            Err(status) => status,
        };
        let is_busy = status.get_details_error_info().is_some_and(|it| it.reason == "CELL_BUSY");
        (status.code() != Code::Unavailable && !is_busy).then(|| Err(status.message().to_owned()))
    })
    .await
}

pub(crate) async fn assert_refused(store: &TestStore, request: Change, words: &str) {
    let message = change(store, request).await.unwrap_err();
    assert!(message.contains(words), "{message}");
}

pub(crate) async fn list(store: &TestStore) -> v1::ListCellsResponse {
    let mut cells = CellServiceClient::new(store.operator_channel.clone());
    retry_unavailable(async || cells.list(v1::ListCellsRequest {}).await).await.into_inner()
}

pub(crate) async fn join(a: &TestStore, b: &TestStore) {
    change(a, Change::Init(settings("a"))).await.unwrap();
    change(a, add("b", b)).await.unwrap();
}

pub(crate) async fn wait_for_owner(store: &TestStore, shard: u32, cell: &str) {
    wait_until("the move has ended", async || {
        let list = list(store).await;
        list.moves.is_empty()
            && list.cells.iter().all(|it| {
                it.state() == v1::cell_status::State::Serving
                    && it.shards.contains(&shard) == (it.name == cell)
            })
    })
    .await;
}

pub(crate) async fn move_shard(store: &TestStore, shard: u32, to: &str) {
    change(store, begin_move(shard, to)).await.unwrap();
    wait_for_owner(store, shard, to).await;
}

async fn count_sessions(store: &TestStore, user: &str) -> Option<usize> {
    let request = v1::LocateRequest {
        users: vec![user.to_owned().into()],
        read: v1::Read::Lease.into(),
        packed: false,
    };
    let result = single(store.sessions.clone().locate(request).await.ok()?.into_inner().results);
    (result.status() == ItemStatus::Ok).then_some(result.sessions.len())
}

pub(crate) async fn is_unavailable(store: &mut TestStore, user: &str) -> bool {
    let request = v1::EnqueueRequest { items: vec![message("alice", user, 99, b"")] };
    match store.mailboxes.enqueue(request).await {
        Ok(it) => single(it.into_inner().results).status() == ItemStatus::Unavailable,
        Err(status) => is_temporary(&status),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_takes_messages_ids_values_and_sessions_to_another_cell_and_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = start(dir.path(), "a").await;
    let mut b = TestStores::start().await;
    let user = user_in(1);
    let gateway = a.register("gateway", Kind::Gateway).await;
    a.claim(gateway, device(&user, 1), 1).await;
    // The snapshot has several chunks.
    let large = vec![7; 500_000];
    let key = |n| ValueRef { user: user.clone().into(), ..ValueRef::new(format!("{n}")) };
    for n in 0..10 {
        write_at(&a, ValueWrite::put(key(n), large.clone())).await;
    }
    join(&a, &b.stores[1]).await;
    let mut sent = 0;
    for to in ["b", "a", "b"] {
        change(&b.stores[2], begin_move(1, to)).await.unwrap();
        wait_until("the move has ended", async || {
            send(&mut a, &user, sent).await;
            send(&mut b.stores[sent as usize % 3], &user, sent + 1).await;
            sent += 2;
            list(&a).await.moves.is_empty()
        })
        .await;
        wait_for_owner(&a, 1, to).await;
    }
    for store in [&mut a, &mut b.stores[0]] {
        send(store, &user, 0).await;
        assert_eq!(fetch_message_ids(store, &user).await, Vec::from_iter(0..sent));
        assert_eq!(wait_for("a session", async || count_sessions(store, &user).await).await, 1);
        let client = connect(store);
        assert_eq!(
            wait_for("a value", async || client.get_value(key(9)).await.ok()).await.unwrap().data,
            large
        );
    }
    a.register("gateway", Kind::Gateway).await;
    wait_until("the session is hidden", async || {
        count_sessions(&b.stores[0], &user).await == Some(0)
    })
    .await;

    b.shutdown().await;
    assert!(is_unavailable(&mut a, &user).await);
    send(&mut a, &user_in(0), 0).await;
    let request = v1::ChangeCellsRequest { change: Some(begin_move(1, "a")), ..Default::default() };
    let refusal =
        CellServiceClient::new(a.operator_channel.clone()).change(request).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable, "only the owner gives a shard away");
    a.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cell_serves_only_what_it_owns_today() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = start(dir.path(), "a").await;
    let mut lost = start(dir.path(), "lost").await;
    let [stays, leaves, arrives] = [1, 2, 3].map(user_in);
    join(&a, &lost).await;
    for user in [&stays, &leaves, &arrives] {
        send(&mut a, user, 0).await;
    }
    move_shard(&a, 1, "b").await;
    move_shard(&a, 2, "b").await;
    let backup = back_up(&mut lost).await;
    move_shard(&a, 2, "a").await;
    move_shard(&a, 3, "b").await;
    send(&mut a, &leaves, 1).await;
    let client = connect(&a);
    client.begin_split(v1::BeginSplitRequest { to: 8, ..Default::default() }).await.unwrap();
    wait_until("the split has spread", async || list(&lost).await.cells[1].shards == [2, 3, 6, 7])
        .await;

    let generation = restore_into(&backup, &dir.path().join("b")).unwrap().generation;
    let mut b = start(dir.path(), "b").await;
    assert!(is_unavailable(&mut b, &leaves).await);
    assert_refused(&b, resume("b", false), "still running").await;
    lost.server.shutdown().await;
    wait_until("the cell is resumed", async || change(&b, resume("b", false)).await.is_ok()).await;
    for (user, expected) in [(&stays, &[0, 2][..]), (&leaves, &[0, 1, 2]), (&arrives, &[2])] {
        send(&mut b, user, 2).await;
        assert_eq!(fetch_message_ids(&mut a, user).await, expected, "{user}");
    }
    let seq = single(b.fetch(device(&arrives, 1)).await.messages).seq;
    assert_eq!(switchboard_engine::internal::Position::clamped(seq).generation(), generation);

    let mut lost = start(dir.path(), "lost").await;
    wait_until("the old cluster knows", async || {
        assert!(is_unavailable(&mut lost, &stays).await);
        list(&lost).await.cells[1].state() == v1::cell_status::State::Replaced
    })
    .await;
    for store in [a, b, lost] {
        store.server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_names_a_full_disk_and_allows_backups_and_an_abort() {
    let dir = tempfile::tempdir().unwrap();
    let files = GatedFiles::default();
    let mut a = start(dir.path(), "a").await;
    let mut b = start_on(Arc::new(files.clone()), config(&dir.path().join("b"))).await.unwrap();
    join(&a, &b).await;
    files.set_free_bytes(Some(switchboard_engine::internal::log::limits::RESERVE_BYTES - 1));
    wait_until("the disk is almost full", async || {
        b.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner().disk_almost_full
    })
    .await;
    change(&a, begin_move(0, "b")).await.unwrap();
    wait_until("the reason is shown", async || {
        single(list(&a).await.moves).failures.concat().contains("no room")
    })
    .await;
    send(&mut b, &user_in(0), 0).await;
    for (store, groups) in [(&mut a, 5), (&mut b, 1)] {
        let backup = back_up(store).await;
        let contents = switchboard_store::BackupContents::read(&mut &backup[..], drop).unwrap();
        assert_eq!(contents.groups.len(), groups);
    }
    change(&b, Change::AbortMove(0)).await.unwrap();
    wait_for_owner(&b, 0, "a").await;
    assert_eq!(fetch_message_ids(&mut b, &user_in(0)).await, [0]);
    a.server.shutdown().await;
    b.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_of_operators_are_named_and_lose_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let a = start(dir.path(), "a").await;
    let used = start(dir.path(), "used").await;
    let entries =
        vec![v1::AccessEntry { user: "eve".into(), blocked: Some(true), ..Default::default() }];
    let block =
        v1::change_access_request::Item { user: "bob".into(), entries, ..Default::default() };
    let client = connect(&used);
    wait_until("a block", async || {
        let request = v1::ChangeAccessRequest { items: vec![block.clone()], ..Default::default() };
        client.change_access(request).await.is_ok_and(|it| single(it).status() == ItemStatus::Ok)
    })
    .await;
    assert_refused(&a, add("b", &used), "not a cell").await;
    assert_refused(&a, Change::Init(settings("a\u{1b}[2J")), "invalid name `a\\u{1b}").await;
    for _ in 0..2 {
        change(&a, Change::Init(settings("a"))).await.unwrap();
    }
    let wrong_url = Settings { device_urls: vec!["https://example.com".into()], ..settings("a") };
    for (request, words) in [
        (Change::Init(settings("other")), "already cell a"),
        (add("b", &used), "only an empty one"),
        (add("b", &a), "already cell a"),
        (add("a", &used), "is taken"),
        (begin_move(4, "a"), "no shard 4"),
        (begin_move(0, "b"), "no cell b"),
        (Change::Set(wrong_url), "invalid device URL"),
        (resume("b", true), "this cluster is cell a"),
    ] {
        assert_refused(&a, request, words).await;
    }
    assert_eq!(single(list(&a).await.cells).shards, [0, 1, 2, 3]);
    assert_eq!(list(&used).await.cells, []);
    a.server.shutdown().await;
    used.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_before_the_second_cell_needs_its_address_and_never_repeats_a_generation() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = start(dir.path(), "a").await;
    let b = start(dir.path(), "b").await;
    change(&a, Change::Init(settings("a"))).await.unwrap();
    let backup = back_up(&mut a).await;
    join(&a, &b).await;
    move_shard(&a, 1, "b").await;
    let mut generation = 0;
    for name in ["a-1", "a-2"] {
        a.server.shutdown().await;
        let restored = restore_into(&backup, &dir.path().join(name)).unwrap();
        generation = u32::from(restored.generation).max(generation + 1);
        a = start(dir.path(), name).await;
        assert_refused(&a, resume("a", false), "--cell-store").await;
        let address = address(&b.server, "store-grpc").to_string();
        let request = Change::Resume(Resume { name: "a".into(), address, force: false });
        wait_until("the cell is resumed", async || change(&a, request.clone()).await.is_ok()).await;
        wait_until("the other cell knows", async || {
            list(&b).await.cells[0].generation == generation
        })
        .await;
        wait_for_owner(&a, 1, "b").await;
        send(&mut a, &user_in(0), 0).await;
        let seq = single(a.fetch(device(&user_in(0), 1)).await.messages).seq;
        assert_eq!(
            u32::from(switchboard_engine::internal::Position::clamped(seq).generation()),
            generation
        );
    }
    a.server.shutdown().await;
    b.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_goes_on_when_the_old_owner_returns_at_another_address() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = start(dir.path(), "a").await;
    let mut b = start(dir.path(), "b").await;
    send(&mut a, &user_in(2), 0).await;
    join(&a, &b).await;
    change(&a, begin_move(2, "b")).await.unwrap();
    a.server.shutdown().await;
    a = start(dir.path(), "a").await;
    wait_for_owner(&b, 2, "b").await;
    assert_eq!(fetch_message_ids(&mut b, &user_in(2)).await, [0]);
    a.server.shutdown().await;
    b.server.shutdown().await;
}
