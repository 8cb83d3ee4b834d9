//! Cells that are removed, lost, restored, or come back.

use switchboard_api::v1::{
    self,
    cell_status::State,
    change_cells_request::{Change, Remove, Resume},
};
use switchboard_engine::{FORMAT_CELLS, Formats};
use switchboard_store::StoreConfig;

use crate::{
    backup::{back_up, restore_into},
    cells::{
        add, assert_refused, begin_move, change, change_with_losses, is_unavailable, join, list,
        move_shard, resume, start, user_in, wait_for_owner,
    },
    cluster::{TestStores, fetch_message_ids, send},
    harness::{TestStore, address, config, device, single, start_configured},
    retries::wait_until,
};

fn remove(names: &[&str], force: bool) -> Change {
    Change::Remove(Remove { names: names.iter().map(|it| (*it).to_owned()).collect(), force })
}

fn resume_with(name: &str, addresses: &[String]) -> Change {
    Change::Resume(Resume { name: name.into(), address: addresses.join(","), force: false })
}

fn address_of(store: &TestStore) -> String {
    address(&store.server, "store-grpc").to_string()
}

async fn list_names(store: &TestStore) -> Vec<String> {
    list(store).await.cells.into_iter().map(|it| it.name).collect()
}

async fn own_state(store: &TestStore) -> State {
    let list = list(store).await;
    list.cells.iter().find(|it| it.name == list.own_name).unwrap().state()
}

/// The refusal has these words, and advises no step that can give a shard two owners.
async fn assert_safe_refusal(store: &TestStore, request: Change, words: &str) {
    let message = change(store, request).await.unwrap_err();
    assert!(message.contains(words) && !message.contains("force"), "{message}");
}

async fn stop(stores: impl IntoIterator<Item = TestStore>) {
    for store in stores {
        store.server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_cell_leaves_and_frees_its_name_also_if_it_is_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut b) = (start(dir.path(), "a").await, start(dir.path(), "b").await);
    send(&mut a, &user_in(1), 0).await;
    join(&a, &b).await;
    for force in [false, true] {
        assert_safe_refusal(&b, remove(&["a"], force), "has the shards [0, 1, 2, 3]").await;
    }
    assert_refused(&a, remove(&["a", "b"], true), "no cell would be left").await;
    assert_refused(&a, remove(&["c"], true), "no cell c").await;
    assert_refused(&a, remove(&[], true), "invalid number of names").await;
    for shard in 0..4 {
        move_shard(&a, shard, "b").await;
    }
    for store in [&a, &a, &b] {
        assert_eq!(change_with_losses(store, remove(&["a"], false)).await, Ok(vec![]));
    }
    assert_eq!(own_state(&a).await, State::Removed);
    assert!(is_unavailable(&mut a, &user_in(1)).await);
    assert_eq!(list_names(&b).await, ["b"]);
    assert_refused(&b, begin_move(1, "a"), "no cell a").await;
    assert_refused(&b, add("c", &a), "was removed").await;
    assert_eq!(fetch_message_ids(&mut b, &user_in(1)).await, [0]);

    let mut new = start(dir.path(), "new").await;
    change(&b, add("a", &new)).await.unwrap();
    move_shard(&b, 1, "a").await;
    assert_eq!(fetch_message_ids(&mut new, &user_in(1)).await, [0]);
    stop([a, b, new]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shards_of_a_cell_that_is_lost_without_a_backup_start_empty_on_three_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut lost) = (TestStores::start().await, start(dir.path(), "lost").await);
    let (early_backup, user) = (back_up(&mut lost).await, user_in(3));
    join(&a.stores[0], &lost).await;
    move_shard(&a.stores[0], 3, "b").await;
    send(&mut lost, &user, 0).await;
    send(&mut lost, &user_in(0), 0).await;
    let old_seq = single(lost.fetch(device(&user, 1)).await.messages).seq;
    lost.server.shutdown().await;

    restore_into(&early_backup, &dir.path().join("early")).unwrap();
    let early = start(dir.path(), "early").await;
    assert_safe_refusal(&early, resume("b", false), "from after cell b had joined").await;
    let side = format!("the cluster at {} answers: this cluster is not", address_of(&early));
    assert_safe_refusal(&a.stores[0], add("b", &early), &side).await;
    assert_safe_refusal(&a.stores[1], remove(&["b"], false), "only data of the shards [3]").await;

    assert_eq!(change_with_losses(&a.stores[2], remove(&["b"], true)).await, Ok(vec![3]));
    send(&mut a.stores[1], &user, 1).await;
    assert!(single(a.stores[0].fetch(device(&user, 1)).await.messages).seq > old_seq);
    assert_eq!(change_with_losses(&a.stores[0], remove(&["b"], true)).await, Ok(vec![]));
    assert_eq!(fetch_message_ids(&mut a.stores[0], &user).await, [1]);
    assert_eq!(fetch_message_ids(&mut a.stores[0], &user_in(0)).await, [0]);
    a.assert_equal_replicas().await;

    let mut lost = start(dir.path(), "lost").await;
    wait_until("the lost cell knows", async || {
        assert!(is_unavailable(&mut lost, &user).await);
        own_state(&lost).await == State::Removed
    })
    .await;
    assert_refused(&lost, resume("b", true), "was removed").await;
    a.shutdown().await;
    stop([early, lost]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_cell_removes_two_lost_ones_together_also_after_its_own_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (start(dir.path(), "a").await, start(dir.path(), "b").await);
    let c = start(dir.path(), "c").await;
    join(&a, &b).await;
    change(&b, add("c", &c)).await.unwrap();
    move_shard(&a, 1, "b").await;
    move_shard(&a, 2, "c").await;
    stop([a, b, c]).await;
    let mut c = start(dir.path(), "c").await;
    assert_eq!(change_with_losses(&c, remove(&["a", "b"], true)).await, Ok(vec![0, 1, 3]));
    for shard in 0..4 {
        send(&mut c, &user_in(shard), 0).await;
    }
    c.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_cells_are_restored_at_new_addresses_and_an_old_one_that_returns_serves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut b) = (start(dir.path(), "a").await, start(dir.path(), "b").await);
    join(&a, &b).await;
    for shard in 0..4 {
        send(&mut a, &user_in(shard), 0).await;
    }
    move_shard(&a, 1, "b").await;
    restore_into(&back_up(&mut b).await, &dir.path().join("new-b")).unwrap();
    move_shard(&a, 2, "b").await;
    restore_into(&back_up(&mut a).await, &dir.path().join("new-a")).unwrap();
    let (mut new_a, mut new_b) =
        (start(dir.path(), "new-a").await, start(dir.path(), "new-b").await);
    let dead = address_of(&b);
    stop([a, b]).await;

    assert_safe_refusal(&new_a, resume("a", false), "--cell-store").await;
    let request = resume_with("a", &[dead, address_of(&new_b)]);
    assert_eq!(change_with_losses(&new_a, request).await, Ok(vec![]));
    assert_eq!(fetch_message_ids(&mut new_a, &user_in(0)).await, [0]);
    assert_eq!(change_with_losses(&new_b, resume("b", false)).await, Ok(vec![2]));
    for (shard, expected) in [(0, &[0, 1][..]), (1, &[0, 1]), (2, &[1]), (3, &[0, 1])] {
        send(&mut new_a, &user_in(shard), 1).await;
        assert_eq!(fetch_message_ids(&mut new_b, &user_in(shard)).await, expected);
    }

    let mut a = start(dir.path(), "a").await;
    assert_eq!(own_state(&a).await, State::Waiting);
    assert!(is_unavailable(&mut a, &user_in(0)).await);
    assert_refused(&a, resume_with("a", &[address_of(&new_b)]), "has replaced this one").await;
    assert!(is_unavailable(&mut a, &user_in(0)).await);
    stop([a, new_a, new_b]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_that_starts_while_another_is_down_serves_when_the_operator_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (start(dir.path(), "a").await, start(dir.path(), "b").await);
    join(&a, &b).await;
    stop([a, b]).await;
    let mut a = start(dir.path(), "a").await;
    assert_safe_refusal(&a, resume("a", false), "cell b").await;
    assert!(is_unavailable(&mut a, &user_in(0)).await);
    let status = a.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
    assert!(format!("{status:?}").contains("until every other cell has answered"), "{status:?}");
    change(&a, resume("a", true)).await.unwrap();
    send(&mut a, &user_in(0), 0).await;
    a.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_resume_overrules_no_decision_that_a_silent_cell_knows() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut b) = (start(dir.path(), "a").await, start(dir.path(), "b").await);
    let c = start(dir.path(), "c").await;
    join(&a, &b).await;
    change(&a, add("c", &c)).await.unwrap();
    move_shard(&a, 1, "b").await;
    restore_into(&back_up(&mut b).await, &dir.path().join("new-b")).unwrap();
    move_shard(&a, 2, "b").await;
    stop([b, c]).await;

    let mut b = start(dir.path(), "new-b").await;
    assert_eq!(change_with_losses(&b, resume("b", true)).await, Ok(vec![]));
    send(&mut a, &user_in(1), 0).await;
    assert!(is_unavailable(&mut b, &user_in(2)).await, "cell c may have this shard");
    let request = v1::ChangeCellsRequest { change: Some(begin_move(1, "a")) };
    let mut cells = v1::cell_service_client::CellServiceClient::new(b.channel.clone());
    let refusal = cells.change(request).await.unwrap_err();
    assert!(refusal.message().contains("has not heard from cell c"), "{refusal}");

    let c = start(dir.path(), "c").await;
    wait_for_owner(&b, 2, "b").await;
    assert_eq!(change_with_losses(&b, resume("b", false)).await, Ok(vec![2]));
    send(&mut a, &user_in(2), 0).await;
    move_shard(&a, 1, "c").await;
    stop([a, b, c]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cell_is_removed_while_another_has_the_format_of_the_last_release() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (start(dir.path(), "a").await, start(dir.path(), "b").await);
    let formats = Formats { newest: FORMAT_CELLS, ..Formats::OF_THIS_BUILD };
    let old = StoreConfig { formats, ..config(&dir.path().join("old")) };
    let old = start_configured(old).await.unwrap();
    join(&a, &b).await;
    change(&a, add("old", &old)).await.unwrap();
    wait_for_owner(&a, 0, "a").await;
    for store in [&a, &old] {
        assert_refused(store, remove(&["b"], false), "cell old needs format 6").await;
    }
    assert_eq!(own_state(&b).await, State::Serving);
    stop([a, b, old]).await;
}
