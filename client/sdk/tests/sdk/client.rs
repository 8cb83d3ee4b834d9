//! Tests of the client with an in-memory store that can fail between storing and answering.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use switchboard_api::v1::{
    DeviceRef, FetchRequest, ItemStatus, Read, ack_request, claim_request, enqueue_request::Item,
    register_request::Kind, release_request,
};
use switchboard_sdk::{Client, ClientOptions, DirectoryError, Error, Load, Registration};

use crate::fake_store::{
    FakeStore,
    cells::{FAR_SHARD, HOME_SHARD, THIRD_SHARD, user_in},
    proxy::SilencingProxy,
    silent_node,
};

fn device(user: impl Into<Bytes>) -> Option<DeviceRef> {
    Some(DeviceRef { user: user.into(), device: 1 })
}

/// Message `n` from `from` to bob. The body contains `from` and `n`.
pub(crate) fn item(from: &str, n: usize) -> Item {
    let mut id = [0_u8; 16];
    id[..8].copy_from_slice(&(n as u64).to_be_bytes());
    Item {
        to: device("bob"),
        from: device(from.to_owned()),
        message_id: Bytes::copy_from_slice(&id),
        body: Bytes::from(format!("{from}:{n}")),
        ..Item::default()
    }
}

fn connect(store: &FakeStore) -> Client {
    Client::connect(&store.addresses(), ClientOptions::default()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_answers_item_by_item() {
    let store = FakeStore::start().await;
    let client = connect(&store);
    client.ready(Duration::from_secs(60)).await.unwrap();
    assert_eq!(client.shard_map().await.unwrap().shards, 4);
    let claim =
        claim_request::Item { device: device("bob"), connection_id: 9, ..Default::default() };
    let claimed = client.claim(3, 1, vec![claim]).await.unwrap();
    let epoch = claimed[0].epoch;
    let invalid = Item { to: None, ..item("alice", 0) };
    let results = client.enqueue(vec![item("alice", 1), invalid, item("alice", 1)]).await.unwrap();
    let statuses: Vec<_> = results.iter().map(|result| result.status()).collect();
    assert_eq!(statuses, [ItemStatus::Ok, ItemStatus::Invalid, ItemStatus::Duplicate]);
    assert_eq!(results[0].sessions[0].epoch, epoch);
    let located =
        client.locate(vec!["bob".into(), "eve".into()], Read::Linearizable).await.unwrap();
    assert_eq!(located.results[0].sessions[0].connection_id, 9);
    assert!(located.results[1].sessions.is_empty());
    assert_eq!(located.staleness_ms, Read::Linearizable as u64);
    let fetch = FetchRequest { device: device("bob"), ..FetchRequest::default() };
    let page = client.fetch(fetch.clone()).await.unwrap();
    assert_eq!(page.messages[0].body, "alice:1");
    let up_to_seq = page.tail;
    let ack = ack_request::Item { device: device("bob"), epoch, up_to_seq, seqs: Vec::new() };
    assert_eq!(client.ack(vec![ack]).await.unwrap()[0].ack_floor, up_to_seq);
    assert!(client.fetch(fetch).await.unwrap().messages.is_empty());
    let stale = release_request::Item { device: device("bob"), epoch: epoch - 1 };
    let released = client.release(vec![stale]).await.unwrap();
    assert_eq!(released[0].status(), ItemStatus::Fenced);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_are_typed() {
    let store = FakeStore::start().await;
    let client = connect(&store);
    let too_many = vec![item("alice", 1); 1_025];
    let Err(Error::Rejected { reason, .. }) = client.enqueue(too_many).await else {
        panic!("accepted");
    };
    assert_eq!(reason, "TOO_MANY_ITEMS");
    let no_user = client.fetch(FetchRequest::default()).await;
    assert!(matches!(no_user, Err(Error::Rejected { .. })));
    let purged = client.purge(device("bob").unwrap(), "test").await;
    assert!(matches!(purged, Err(Error::Rejected { reason, .. }) if reason == "UNIMPLEMENTED"));
    assert!(Client::connect(&["nowhere".into()], ClientOptions::default()).is_err());
    assert!(Client::connect(&[], ClientOptions::default()).is_err());
}

/// Sends `count` messages in order, in batches of one to three. Messages without an answer are sent
/// again.
async fn send_all(client: Client, from: String, count: usize) {
    let mut next = 0;
    while next < count {
        let batch: Vec<_> =
            (next..count.min(next + 1 + next % 3)).map(|n| item(&from, n)).collect();
        let size = batch.len();
        let results = client.enqueue(batch).await.unwrap();
        assert_eq!(results.len(), size);
        let stored = results
            .iter()
            .take_while(|r| matches!(r.status(), ItemStatus::Ok | ItemStatus::Duplicate))
            .count();
        for result in &results[stored..] {
            assert_eq!(result.status(), ItemStatus::Unavailable);
        }
        next += stored;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_dies_between_storing_and_answering_loses_and_reorders_nothing() {
    const SENDERS: usize = 8;
    const COUNT: usize = 300;
    let mut store = FakeStore::start().await;
    let client = connect(&store);
    let senders: Vec<_> = (0..SENDERS)
        .map(|n| tokio::spawn(send_all(client.clone(), format!("sender-{n}"), COUNT)))
        .collect();
    for _ in 0..6 {
        store.fall_silent_after(SENDERS * COUNT / 8);
        store.wait_until_silent().await;
        store.kill();
        store.restart();
    }
    for sender in senders {
        sender.await.unwrap();
    }
    let bodies = store.bodies("bob");
    for n in 0..SENDERS {
        let prefix = format!("sender-{n}:");
        let of_sender: Vec<_> =
            bodies.iter().filter(|body| body.starts_with(prefix.as_bytes())).collect();
        let expected: Vec<_> = (0..COUNT).map(|n| Bytes::from(format!("{prefix}{n}"))).collect();
        assert!(of_sender.into_iter().eq(expected.iter()));
    }
    assert!(store.shared.stored.lock().duplicates > 0, "no message was in flight at a kill");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_enqueued_without_waiting_are_stored_in_their_order() {
    let store = FakeStore::start().await;
    let client = connect(&store);
    client.ready(Duration::from_secs(60)).await.unwrap();
    let (done, answered) = std::sync::mpsc::channel();
    for n in 0..2_000 {
        let done = done.clone();
        let answer = move |results: Vec<switchboard_api::v1::enqueue_response::Result>| {
            done.send((n, results[0].status())).unwrap();
        };
        client.enqueue_then(vec![item("alice", n)], answer).unwrap();
    }
    drop(done);
    let answered = tokio::task::spawn_blocking(move || answered.into_iter().collect::<Vec<_>>());
    let expected: Vec<_> = (0..2_000).map(|n| (n, ItemStatus::Ok)).collect();
    assert_eq!(answered.await.unwrap(), expected);
    let bodies: Vec<_> = (0..2_000).map(|n| Bytes::from(format!("alice:{n}"))).collect();
    assert_eq!(store.bodies("bob"), bodies);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_started_before_its_store_finds_it() {
    let mut store = FakeStore::start().await;
    store.kill();
    let options = ClientOptions::default().with_deadline(Duration::ZERO);
    let hasty = Client::connect(&store.addresses(), options).unwrap();
    let results = hasty.enqueue(vec![item("alice", 1)]).await.unwrap();
    assert_eq!(results[0].status(), ItemStatus::Unavailable);

    let options = ClientOptions::default().with_deadline(Duration::from_secs(60));
    let patient = Client::connect(&store.addresses(), options).unwrap();
    let sending = tokio::spawn(async move { patient.enqueue(vec![item("alice", 1)]).await });
    store.restart();
    assert_eq!(sending.await.unwrap().unwrap()[0].status(), ItemStatus::Ok);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_leaves_enough_time_to_ask_another_node() {
    let store = FakeStore::start().await;
    let (_silent, address) = silent_node();
    let addresses = [vec![address], store.addresses()].concat();
    let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
    let claim = claim_request::Item { device: device("bob"), ..Default::default() };
    let claimed = client.claim(3, 1, vec![claim]).await.unwrap();
    assert_eq!(claimed[0].status(), ItemStatus::Ok);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_node_without_a_cluster_does_not_hide_the_shard_map_of_the_others() {
    let empty = FakeStore::start().await;
    let member = FakeStore::start().await;
    empty.shared.has_no_cluster.store(true, Ordering::Relaxed);
    // Both listen before the client under test starts, so it does ask the first one.
    connect(&empty).shard_map().await.unwrap();
    connect(&member).shard_map().await.unwrap();
    let addresses = [empty.addresses(), member.addresses()].concat();
    let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
    client.ready(Duration::from_secs(60)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_read_is_retried_at_a_node_that_answers() {
    let store = FakeStore::start().await;
    // This node leads the odd shards, but its port is closed.
    let (gone, address) = silent_node();
    drop(gone);
    *store.shared.other.lock() = Some(address);
    let users: Vec<Bytes> = (0..16).map(|n| Bytes::from(format!("user-{n}"))).collect();
    let statuses = async |read| {
        let client = connect(&store);
        client.ready(Duration::from_secs(60)).await.unwrap();
        let located = client.locate(users.clone(), read).await.unwrap();
        located.results.iter().map(|result| result.status()).collect::<Vec<_>>()
    };
    assert_eq!(statuses(Read::Local).await, [ItemStatus::Ok; 16]);
    assert!(statuses(Read::Lease).await.contains(&ItemStatus::Unavailable));
}

/// A node that loses its power does not close its connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_falls_silent_is_given_up_long_before_its_answers_are_overdue() {
    let store = FakeStore::start().await;
    let proxy = SilencingProxy::to(&store).await;
    *store.shared.other.lock() = Some(proxy.address.clone());
    let mut options = ClientOptions::default().with_deadline(Duration::from_secs(600));
    options.stall_timeout = Duration::from_secs(600);
    options.keep_alive = Duration::from_millis(50);
    // On a busy machine, a shorter timeout also closes healthy connections.
    options.keep_alive_timeout = Duration::from_secs(5);
    let client = Client::connect(&store.addresses(), options).unwrap();
    client.ready(Duration::from_secs(60)).await.unwrap();
    let to_each = |first: usize| -> Vec<Item> {
        let to = |user: usize| Item { to: device(user.to_string()), ..item("alice", first + user) };
        (0..16).map(to).collect()
    };
    for (first, is_silent) in [(0, false), (100, true)] {
        // The shard map still names the silent node as a leader.
        if is_silent {
            proxy.silence();
        }
        let sent = tokio::time::timeout(Duration::from_secs(60), client.enqueue(to_each(first)));
        let answers = sent.await.expect("the other node answers").unwrap();
        assert!(answers.iter().all(|answer| answer.status() == ItemStatus::Ok), "{answers:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_reached_no_node_was_not_executed() {
    let (gone, address) = silent_node();
    drop(gone);
    let options = ClientOptions::default().with_deadline(Duration::from_millis(200));
    let client = Client::connect(std::slice::from_ref(&address), options).unwrap();
    let purged = client.purge(device("bob").unwrap(), "test").await;
    let Err(Error::Retryable { reason, message, .. }) = purged else { panic!("{purged:?}") };
    assert_eq!(reason, "NO_CONNECTION");
    assert!(message.contains(&address), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_a_silent_node_received_may_have_been_executed() {
    let (_silent, first) = silent_node();
    let (_as_silent, second) = silent_node();
    let options = ClientOptions::default().with_deadline(Duration::from_millis(1_500));
    let client = Client::connect(&[first, second], options).unwrap();
    let purged = client.purge(device("bob").unwrap(), "test").await;
    assert!(matches!(purged, Err(Error::OutcomeUnknown { .. })));
    let fetched = client.fetch(FetchRequest::default()).await;
    assert!(matches!(fetched, Err(Error::Retryable { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_look_up_of_the_directory_ends_at_its_deadline_while_its_node_is_silent() {
    let (_silent, address) = silent_node();
    let mut options = ClientOptions::default().with_deadline(Duration::from_millis(200));
    options.stall_timeout = Duration::from_secs(600);
    options.keep_alive_timeout = options.stall_timeout;
    let directory = Client::connect(&[address], options).unwrap().directory();
    for _ in 0..2 {
        let located = tokio::time::timeout(Duration::from_secs(60), directory.locate("bob"));
        assert!(matches!(located.await.unwrap(), Err(DirectoryError::Unavailable { .. })));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_renewed_over_another_node_when_one_is_silent() {
    let store = FakeStore::with_lease(12_000).await;
    let (_silent, address) = silent_node();
    // The first process that registers has gateway id 1. It therefore starts its renewals at the
    // second node, which is silent.
    let addresses = [store.addresses(), vec![address]].concat();
    let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
    let registration =
        Registration::start(client, "g", "127.0.0.1:1", Kind::Gateway, Load::default).unwrap();
    let mut lease = registration.lease();
    let first = *lease.wait_for(switchboard_sdk::Lease::is_held).await.unwrap();
    let renewed_or_lost =
        |l: &switchboard_sdk::Lease| !l.is_held() || l.reconnect_budget_per_s == 77;
    let then = *lease.wait_for(renewed_or_lost).await.unwrap();
    assert!(then.is_held(), "fenced");
    assert_eq!(then.incarnation, first.incarnation);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registration_is_renewed_and_repeated_after_its_incarnation_ended() {
    let mut store = FakeStore::with_lease(3_000).await;
    let client = connect(&store);
    let mut gateways = client.watch_gateways(Kind::Gateway);
    let load = || Load { connections: 5, load: 0.5 };
    let registration =
        Registration::start(client.clone(), "g", "127.0.0.1:1", Kind::Gateway, load).unwrap();
    let mut lease = registration.lease();
    let renewed = |l: &switchboard_sdk::Lease| l.is_held() && l.reconnect_budget_per_s == 77;
    let first = *lease.wait_for(renewed).await.unwrap();
    gateways.wait_for(|live| live.iter().any(|g| g.name == "g")).await.unwrap();
    assert_eq!(client.list_gateways(Kind::Gateway, false).await.unwrap()[0].connections, 5);

    // Another process takes the name.
    store.shared.change_gateways(|stored| stored.gateways[0].live = false);
    let is_new =
        |lease: &switchboard_sdk::Lease| lease.is_held() && lease.incarnation > first.incarnation;
    let second = *lease.wait_for(is_new).await.unwrap();
    assert_eq!(second.gateway_id, first.gateway_id);

    // The store is gone for longer than the lease.
    store.kill();
    lease.wait_for(|lease| !lease.is_held()).await.unwrap();
    store.restart();
    let third = *lease.wait_for(switchboard_sdk::Lease::is_held).await.unwrap();
    assert!(third.incarnation > second.incarnation, "a fenced incarnation is not reused");

    registration.deregister().await;
    gateways.wait_for(|live| live.is_empty()).await.unwrap();
}

#[tokio::test]
async fn a_registration_that_panics_gives_up_its_lease_and_registers_again() {
    let store = FakeStore::with_lease(3_000).await;
    let client = connect(&store);
    let has_panicked = AtomicBool::new(false);
    let load = move || {
        assert!(has_panicked.swap(true, Ordering::Relaxed), "on purpose");
        Load::default()
    };
    let registration =
        Registration::start(client.clone(), "g", "127.0.0.1:1", Kind::Gateway, load).unwrap();
    let mut lease = registration.lease();
    let first = *lease.wait_for(|it| it.incarnation > 0 && !it.is_held()).await.unwrap();
    assert_eq!(client.alarms().names(), ["task_failed"]);
    let second = *lease.wait_for(|it| it.reconnect_budget_per_s == 77).await.unwrap();
    assert!(second.is_held() && second.incarnation > first.incarnation);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_processes_with_one_name_are_both_registered_and_raise_an_alarm() {
    register_one_name_twice(["127.0.0.1:0", "127.0.0.1:1"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_outlives_its_restart_leaves_the_name_to_the_new_one() {
    register_one_name_twice(["127.0.0.1:0"; 2]).await;
}

async fn register_one_name_twice(addresses: [&str; 2]) {
    let store = FakeStore::with_lease(1_000).await;
    let clients = [connect(&store), connect(&store)];
    let register = |n: usize| {
        let client = clients[n].clone();
        Registration::start(client, "g", addresses[n], Kind::Gateway, Load::default).unwrap()
    };
    let first = register(0);
    first.lease().wait_for(switchboard_sdk::Lease::is_held).await.unwrap();
    let second = register(1);
    let replacing = *second.lease().wait_for(switchboard_sdk::Lease::is_held).await.unwrap();

    let mut gateways = clients[1].watch_gateways(Kind::Gateway);
    let live = gateways.wait_for(|live| live.len() == 2).await.unwrap().clone();
    let names: Vec<_> = live.iter().map(|gateway| gateway.name.as_str()).collect();
    assert_eq!(names, ["g", "g@127.0.0.1:0"]);
    assert_eq!(second.lease().borrow().incarnation, replacing.incarnation, "it is not replaced");
    let alarms = clients[0].alarms().list();
    assert!(
        alarms.len() == 1 && alarms[0].contains("two processes have the name `g`"),
        "{alarms:?}"
    );
    assert!(clients[1].alarms().list().is_empty());
}

/// Waits until the list of alarms fulfils the condition.
pub(crate) async fn wait_for_alarms(client: &Client, condition: impl Fn(&[String]) -> bool) {
    let waiting = async {
        while !condition(&client.alarms().list()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let in_time = tokio::time::timeout(Duration::from_secs(60), waiting).await;
    assert!(in_time.is_ok(), "alarms: {:?}", client.alarms().list());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_with_a_wrong_clock_raises_an_alarm_until_the_clock_is_right() {
    let store = FakeStore::with_lease(1_000).await;
    let client = connect(&store);
    // The store's clock is one hour behind, so the clock of the process seems to be one hour ahead.
    store.set_clock_behind(Duration::from_secs(3_600));
    let registration =
        Registration::start(client.clone(), "g", "127.0.0.1:1", Kind::Gateway, Load::default);
    let _registration = registration.unwrap();
    let is_ahead = |alarm: &String| alarm.contains("ahead of the store's");
    wait_for_alarms(&client, |alarms| alarms.iter().any(is_ahead)).await;
    store.set_clock_behind(Duration::ZERO);
    wait_for_alarms(&client, <[String]>::is_empty).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn useless_store_addresses_raise_an_alarm() {
    let store = FakeStore::start().await;
    let removed = FakeStore::start().await;
    removed.shared.is_removed.store(true, Ordering::Relaxed);
    let (listener, silent) = silent_node();
    let addresses = [store.addresses(), removed.addresses(), vec![silent.clone()]].concat();
    let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
    let registration =
        Registration::start(client.clone(), "g", "127.0.0.1:1", Kind::Gateway, Load::default);
    let _registration = registration.unwrap();
    let does_not_answer = format!("{silent}, which does not answer");
    let names_both = |alarm: &String| {
        alarm.contains("a node that was removed from the cluster")
            && alarm.contains(&does_not_answer)
    };
    wait_for_alarms(&client, |alarms| alarms.iter().any(names_both)).await;
    drop(listener);
}

#[tokio::test]
async fn a_cell_that_hangs_fills_only_its_own_lane() {
    let store = FakeStore::start().await;
    store.shared.cells.add_with_far_hanging();
    let mut options = ClientOptions::default();
    options.stall_timeout = Duration::from_secs(600);
    options.keep_alive_timeout = options.stall_timeout;
    let client = Client::connect(&store.addresses(), options).unwrap();
    client.ready(Duration::from_secs(60)).await.unwrap();
    let [home, third, far] = [HOME_SHARD, THIRD_SHARD, FAR_SHARD].map(|shard| user_in(shard, 0));
    assert_eq!(client.other_cell_of(home.as_bytes()), None);
    assert_eq!(client.other_cell_of(far.as_bytes()).unwrap().name, "far");
    let to = |user: &String, n| Item { to: device(user.clone()), ..item("alice", n) };

    let (answered, mut statuses) = tokio::sync::mpsc::unbounded_channel();
    let mut sent = 0;
    while statuses.is_empty() {
        let items = (sent..sent + 1_024).map(|n| to(&far, n));
        let answered = answered.clone();
        client
            .enqueue_then(items.collect(), move |it| answered.send(it[0].status()).unwrap())
            .unwrap();
        sent += 1_024;
    }
    assert_eq!(statuses.recv().await, Some(ItemStatus::Overloaded));
    store.shared.cells.wait_for_hanging_requests(1).await;
    let mixed = vec![to(&third, sent), to(&far, sent + 1), to(&home, sent + 2)];
    let results = client.enqueue(mixed).await.unwrap();
    let results: Vec<_> = results.iter().map(|result| result.status()).collect();
    assert_eq!(results, [ItemStatus::Ok, ItemStatus::Overloaded, ItemStatus::Ok]);

    store.shared.cells.heal();
    drop(answered);
    while let Some(status) = statuses.recv().await {
        assert_eq!(status, ItemStatus::Ok);
    }
    assert!(store.bodies(&far).into_iter().eq((0..sent - 1_024).map(|n| item("alice", n).body)));
}

#[test]
fn calls_fail_once_the_runtime_of_their_client_has_ended() {
    let start_runtime = || tokio::runtime::Runtime::new().unwrap();
    let lasting = start_runtime();
    let store = lasting.block_on(FakeStore::start());
    let client = start_runtime().block_on(async {
        let client = connect(&store);
        client.enqueue(vec![item("alice", 1)]).await.unwrap();
        client
    });
    lasting.block_on(async {
        assert!(client.shard_map().await.unwrap_err().is_rejected());
        assert!(client.enqueue(vec![item("alice", 2)]).await.unwrap_err().is_rejected());
        let located = client.locate(vec!["bob".into()], Read::Lease).await.unwrap();
        assert_eq!(located.results[0].status(), ItemStatus::Unavailable);
        let error = client.values().put("k", "v", None).await.unwrap_err();
        assert!(!error.may_have_taken_effect(), "{error}");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_durations_overflow_no_clock() {
    let store = FakeStore::start().await;
    let mut options = ClientOptions::default().with_deadline(Duration::MAX);
    options.connect_timeout = Duration::MAX;
    options.stall_timeout = Duration::MAX;
    options.keep_alive = Duration::MAX;
    options.keep_alive_timeout = Duration::MAX;
    options.backoff_max = Duration::MAX;
    let client = Client::connect(&store.addresses(), options).unwrap();
    client.ready(Duration::MAX).await.unwrap();
    client.shard_map().await.unwrap();
    client.enqueue(vec![item("alice", 0)]).await.unwrap();
    client.directory().send(("alice", 1), 7, "bob", "hello").await.unwrap();
    assert!(client.alarms().list().is_empty());
}
