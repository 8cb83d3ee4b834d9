//! Cells that are removed, lost, restored, or come back.

use futures::FutureExt as _;
use switchboard_api::v1::{
    self,
    cell_status::State,
    change_cells_request::{Change, Remove, Resume},
};
use switchboard_engine::internal::Position;
use switchboard_store::StoreConfig;

use crate::{
    backup::{back_up, restore_into},
    cells::{
        add, assert_refused, begin_move, change, change_with_losses, is_unavailable, join, list,
        move_shard, resume, start, user_in, wait_for_owner,
    },
    cluster::{TestStores, fetch_message_ids, send},
    harness::{TestStore, address, config, device, member_config, single, start_configured},
    retries::{DEADLINE, wait_until},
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
    let mut a = start(dir.path(), "a").await;
    let mut b = start(dir.path(), "b").await;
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
    let mut a = TestStores::start().await;
    let mut lost = start(dir.path(), "lost").await;
    let early_backup = back_up(&mut lost).await;
    let user = user_in(3);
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
    let a = start(dir.path(), "a").await;
    let b = start(dir.path(), "b").await;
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
    let mut a = start(dir.path(), "a").await;
    let mut b = start(dir.path(), "b").await;
    join(&a, &b).await;
    for shard in 0..4 {
        send(&mut a, &user_in(shard), 0).await;
    }
    move_shard(&a, 1, "b").await;
    restore_into(&back_up(&mut b).await, &dir.path().join("new-b")).unwrap();
    move_shard(&a, 2, "b").await;
    restore_into(&back_up(&mut a).await, &dir.path().join("new-a")).unwrap();
    let mut new_a = start(dir.path(), "new-a").await;
    let mut new_b = start(dir.path(), "new-b").await;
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
async fn seqs_never_repeat_when_all_cells_are_restored_again_in_another_order() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = start(dir.path(), "a").await;
    let mut b = start(dir.path(), "b").await;
    join(&a, &b).await;
    move_shard(&a, 1, "b").await;
    let backup_of_b = back_up(&mut b).await;
    move_shard(&a, 2, "b").await;
    let backups = [("a", back_up(&mut a).await), ("b", backup_of_b)];
    stop([a, b]).await;

    let mut attempts = Vec::new();
    for (attempt, order) in [[0, 1], [1, 0], [0, 1]].into_iter().enumerate() {
        let mut cells = Vec::new();
        for (name, backup) in &backups {
            let name = format!("{name}-{attempt}");
            restore_into(backup, &dir.path().join(&name)).unwrap();
            cells.push(start(dir.path(), &name).await);
        }
        for at in order {
            let request = resume_with(backups[at].0, &[address_of(&cells[1 - at])]);
            change(&cells[at], request).await.unwrap();
        }
        let mut seqs = Vec::new();
        for user in [0, 1, 2].map(user_in) {
            send(&mut cells[0], &user, 0).await;
            seqs.push(single(cells[0].fetch(device(&user, 1)).await.messages).seq);
        }
        attempts.push(seqs);
        stop(cells).await;
    }
    for saved in [0, 1] {
        assert!(attempts.is_sorted_by(|a, b| a[saved] < b[saved]), "{attempts:?}");
    }
    // The empty shard has one generation in both attempts, and its indexes differ by the date.
    let [first, last] = [0, 2].map(|it| Position::clamped(attempts[it][2]));
    assert!(last.generation() > first.generation() || last.index() > first.index() + 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_cell_with_more_shards_than_one_step_takes_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let large = StoreConfig { shards: 32, ..config(&dir.path().join("a")) };
    let a = start_configured(large).await.unwrap();
    let mut b = start(dir.path(), "b").await;
    join(&a, &b).await;
    a.server.shutdown().await;
    assert_eq!(change_with_losses(&b, remove(&["a"], true)).await, Ok((0..32).collect()));
    send(&mut b, &user_in(3), 0).await;
    b.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cells_that_all_have_new_addresses_are_ready_after_one_is_told_where_the_other_is() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = TestStores::start().await;
    let b = start(dir.path(), "b").await;
    join(&a.stores[0], &b).await;
    move_shard(&b, 1, "b").await;
    send(&mut a.stores[0], &user_in(0), 0).await;
    let old: Vec<_> = a.stores.iter().chain([&b]).map(address_of).collect();
    stop(a.stores.drain(..).chain([b])).await;
    // The old ports stay taken, so the nodes get other ones.
    let _taken: Vec<_> = old.iter().map(std::net::TcpListener::bind).collect();

    let mut b = start(dir.path(), "b").await;
    let mut peers = Vec::new();
    for (node_id, dir) in (1..).zip(&a.dirs) {
        let store = start_configured(member_config(dir.path(), node_id)).await.unwrap();
        peers.push(v1::NodeInfo { node_id, address: address_of(&store) });
        a.stores.push(store);
    }
    a.stores[0].cluster.init_cluster(v1::InitClusterRequest { peers, shards: 0 }).await.unwrap();
    for store in a.stores.iter().chain([&b]) {
        assert!(store.server.ready().now_or_never().is_none(), "a waiting cell is not ready");
    }
    change(&a.stores[1], add("b", &b)).await.unwrap();
    for store in a.stores.iter().chain([&b]) {
        tokio::time::timeout(DEADLINE, store.server.ready()).await.expect("the node is ready");
    }
    send(&mut b, &user_in(0), 1).await;
    assert_eq!(fetch_message_ids(&mut b, &user_in(0)).await, [0, 1]);
    a.shutdown().await;
    b.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_before_a_removal_resumes_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = start(dir.path(), "a").await;
    let c = start(dir.path(), "c").await;
    let mut b = start(dir.path(), "b").await;
    join(&a, &b).await;
    change(&a, add("c", &c)).await.unwrap();
    move_shard(&a, 1, "b").await;
    send(&mut a, &user_in(1), 0).await;
    restore_into(&back_up(&mut b).await, &dir.path().join("new-b")).unwrap();
    b.server.shutdown().await;
    let b = start(dir.path(), "b").await;
    change(&b, add("a", &a)).await.unwrap();
    change(&a, remove(&["c"], false)).await.unwrap();
    stop([b, c]).await;

    let mut b = start(dir.path(), "new-b").await;
    change(&b, resume("b", false)).await.unwrap();
    assert_eq!(fetch_message_ids(&mut b, &user_in(1)).await, [0]);
    stop([a, b]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_that_starts_while_another_is_down_serves_when_the_operator_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let a = start(dir.path(), "a").await;
    let b = start(dir.path(), "b").await;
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
    let mut a = start(dir.path(), "a").await;
    let mut b = start(dir.path(), "b").await;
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
    let request = v1::ChangeCellsRequest { change: Some(begin_move(1, "a")), ..Default::default() };
    let mut cells = v1::cell_service_client::CellServiceClient::new(b.operator_channel.clone());
    let refusal = cells.change(request).await.unwrap_err();
    assert!(refusal.message().contains("has not heard from cell c"), "{refusal}");

    let c = start(dir.path(), "c").await;
    wait_for_owner(&b, 2, "b").await;
    assert_eq!(change_with_losses(&b, resume("b", false)).await, Ok(vec![2]));
    send(&mut a, &user_in(2), 0).await;
    move_shard(&a, 1, "c").await;
    stop([a, b, c]).await;
}
