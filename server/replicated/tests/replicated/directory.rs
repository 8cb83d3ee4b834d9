//! One suite for the calls of `Directory`, on an embedded, a replicated and a remote store, and
//! through the pipe.

mod acks_up_to;
mod deadlines;
mod devices;
mod faults;
mod mailboxes;
mod messages;
mod pipe;
mod pushes;
mod refusals;
mod resumed_tabs;
mod sessions;
mod tabs;
mod watches;

use std::time::{Duration, SystemTime};

use futures::FutureExt as _;
use switchboard_api::v1::ItemStatus;
use switchboard_engine::{Durability, Options, Store, internal::limits::REVOCATIONS_MAX};
use switchboard_harness::TIMEOUT;
use switchboard_replicated::{
    Directory, ReplicatedStore,
    directory::{Connection, Gateway, Message, PresenceWatch},
};

use crate::copies::{Copies, close_all, start_all, wait_until};

/// Three ways into the same store, with a gateway on each of the first two.
struct Setup {
    directories: [Directory; 3],
    east: Gateway,
    west: Gateway,
}

impl Setup {
    async fn new(directories: [Directory; 3]) -> Self {
        let east = directories[0].gateway("east").await.unwrap();
        let west = directories[1].gateway("west").await.unwrap();
        Self { directories, east, west }
    }

    fn back_end(&self) -> &Directory {
        &self.directories[2]
    }
}

async fn connect(gateway: &Gateway, user: &str) -> Connection {
    gateway.connect((user, 1), SystemTime::now()).await.unwrap()
}

async fn open_tab(gateway: &Gateway, user: &str) -> Connection {
    gateway.connect_shared(user, SystemTime::now()).await.unwrap()
}

async fn in_time<T>(call: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, call).await.expect("no result in time")
}

async fn receive(connection: &Connection) -> Message {
    in_time(connection.next()).await.unwrap().expect("the connection is open")
}

async fn receive_text(connection: &Connection) -> String {
    String::from_utf8(receive(connection).await.body().to_vec()).unwrap()
}

/// Shows that nothing else waits, by a message that has to be the next one.
async fn assert_nothing_waits(directory: &Directory, connection: &Connection) {
    let id = uuid::Uuid::new_v4().as_u128();
    let from = (switchboard_replicated::directory::SYSTEM_USER, 1);
    directory.send(from, id, connection.device().clone(), "last").await.unwrap();
    let last = receive(connection).await;
    assert_eq!(last.id(), id, "{:?}", last.body());
    connection.ack(&last).await.unwrap();
}

/// The user of the next report, and the gateways of the user's devices.
async fn next_presence(watch: &mut PresenceWatch) -> (String, Vec<String>) {
    let presence = in_time(watch.next()).await.unwrap();
    assert_eq!(presence.is_online(), !presence.sessions.is_empty());
    let gateways = presence.sessions.iter().map(|session| session.gateway.to_string()).collect();
    (String::from_utf8(presence.user.to_vec()).unwrap(), gateways)
}

async fn run_suite(directories: [Directory; 3]) -> Setup {
    let setup = Setup::new(directories).await;
    let checks = [
        messages::check_backlog_of_several_pages(&setup).boxed_local(),
        messages::check_new_messages_follow_the_backlog(&setup).boxed_local(),
        messages::check_only_acknowledged_messages_go(&setup).boxed_local(),
        messages::check_repeats(&setup).boxed_local(),
        messages::check_dropped_reads(&setup).boxed_local(),
        messages::check_dropped_sends(&setup).boxed_local(),
        messages::check_largest_bodies(&setup).boxed_local(),
        messages::check_several_devices(&setup).boxed_local(),
        messages::check_expiry_in_a_fetched_page(&setup).boxed_local(),
        messages::check_sends_beside_reconnects(&setup).boxed_local(),
        pushes::check_pushed_messages_equal_fetched_ones(&setup).boxed_local(),
        pushes::check_each_device_follows_its_own_mailbox(&setup).boxed_local(),
        pushes::check_expiry_of_a_pushed_message(&setup).boxed_local(),
        deadlines::check_only_unacknowledged_messages_give_notices(&setup).boxed_local(),
        deadlines::check_notices_come_until_they_are_acknowledged(&setup).boxed_local(),
        deadlines::check_blocked_send_looks_the_same(&setup).boxed_local(),
        deadlines::check_real_expiry(&setup).boxed_local(),
        deadlines::check_bad_input(&setup).boxed_local(),
        devices::check_message_for_one_device(&setup).boxed_local(),
        devices::check_user_who_has_only_the_app(&setup).boxed_local(),
        devices::check_list(&setup).boxed_local(),
        devices::check_removal(&setup).boxed_local(),
        sessions::check_newest_connection_wins(&setup).boxed_local(),
        sessions::check_presence(&setup).boxed_local(),
        sessions::check_dropped_connect(&setup).boxed_local(),
        sessions::check_revocation(&setup).boxed_local(),
        sessions::check_erasure(&setup).boxed_local(),
        sessions::check_end_of_gateway(&setup).boxed_local(),
        tabs::check_each_tab_gets_every_message(&setup).boxed_local(),
        tabs::check_tab_beside_an_exclusive_connection(&setup).boxed_local(),
        tabs::check_tab_sends_as_device_1(&setup).boxed_local(),
        tabs::check_tabs_are_revoked_together(&setup).boxed_local(),
        tabs::check_oldest_tab_makes_room(&setup).boxed_local(),
        tabs::check_ended_tabs_are_not_listed(&setup).boxed_local(),
        tabs::check_stalled_tab_ends(&setup).boxed_local(),
        resumed_tabs::check_slow_browser_misses_nothing_beside_a_fast_one(&setup).boxed_local(),
        resumed_tabs::check_resuming_replaces_an_open_connection(&setup).boxed_local(),
        resumed_tabs::check_tab_outlives_its_gateway(&setup).boxed_local(),
        resumed_tabs::check_unknown_tab_gives_a_new_one(&setup).boxed_local(),
        resumed_tabs::check_revoked_tab_is_not_resumed(&setup).boxed_local(),
        acks_up_to::check_only_own_seqs_remove_messages(&setup).boxed_local(),
        acks_up_to::check_acks_that_are_owed_from_before_a_reconnect(&setup).boxed_local(),
        watches::check_empty_watch(&setup).boxed_local(),
        watches::check_changed_users(&setup).boxed_local(),
        watches::check_more_watches_than_a_connection_has_streams(&setup).boxed_local(),
        watches::check_look_up_beside_an_abandoned_report(&setup).boxed_local(),
        refusals::check_bad_input(&setup).boxed_local(),
        refusals::check_foreign_acknowledgement(&setup).boxed_local(),
        refusals::check_policies(&setup).boxed_local(),
        refusals::check_device_limit(&setup).boxed_local(),
        refusals::check_full_mailbox(&setup).boxed_local(),
    ];
    for check in checks {
        check.await;
    }
    setup
}

/// Adds the checks that the test's pipes cannot pass on. `switchboard-pipe` has tests for their lines.
async fn run_whole_suite(directories: [Directory; 3]) {
    let setup = run_suite(directories).await;
    acks_up_to::check_ack_at_connecting(&setup).await;
    mailboxes::check_peek(&setup).await;
    mailboxes::check_purge(&setup).await;
    messages::check_stalled_readers_lose_only_their_pages(&setup).await;
    pushes::check_burst_for_a_slow_reader(&setup).await;
}

async fn run_embedded(durability: Durability) {
    let dir = tempfile::tempdir().unwrap();
    let directory =
        Directory::from(Store::open_with(&dir, Options::default(), durability).unwrap());
    run_whole_suite([directory.clone(), directory.clone(), directory]).await;
}

/// A change of leaders can lose an answer. The send is then repeated, and reported as a repeat.
async fn start_with_steady_leaders(copies: &Copies) -> [ReplicatedStore; 3] {
    let options = [1, 2, 3].map(|id| copies.options(id).election_timeout(Duration::from_secs(2)));
    let stores = start_all(options).await;
    let operator = copies.operator(1);
    // Node 1 leads both shards at first, and gives them away one after the other.
    wait_until("the leaders are balanced", async || {
        let Ok(map) = operator.shard_map().await else { return false };
        let leaders = Vec::from_iter(map.placement.iter().map(|shard| shard.leader_node_id));
        leaders == [2, 3]
    })
    .await;
    stores
}

#[tokio::test]
async fn embedded() {
    run_embedded(Durability::Synced).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_and_mapped() {
    run_embedded(Durability::Mapped).await;
}

#[tokio::test]
async fn replicated_on_one_node_and_one_thread() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    run_whole_suite([(); 3].map(|()| store.clone().into())).await;
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replicated_on_three_nodes() {
    let copies = Copies::new(3);
    let stores = start_with_steady_leaders(&copies).await;
    run_whole_suite(stores.clone().map(Directory::from)).await;
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_on_three_nodes() {
    let copies = Copies::new(3);
    let stores = start_with_steady_leaders(&copies).await;
    run_whole_suite([1, 2, 3].map(|id| copies.operator(id).into())).await;
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_with_100_000_erasures_still_revokes_and_erases() {
    let copies = Copies::new(1);
    let [store] = start_all([copies.options(1).shards(1)]).await;
    let remote = copies.operator(1);
    for first in (0..REVOCATIONS_MAX).step_by(1_000) {
        let guests = (first..first + 1_000).map(|number| format!("guest-{number}").into());
        let results = remote.erase(guests.collect()).await.unwrap();
        assert!(results.iter().all(|result| result.status() == ItemStatus::Ok));
    }
    let setup = Setup::new([store.clone().into(), remote.into(), store.clone().into()]).await;
    sessions::check_revocation(&setup).await;
    sessions::check_erasure(&setup).await;
    store.close().await.unwrap();
}

#[tokio::test]
async fn embedded_through_pipes() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::from(Store::open(&dir, Options::default()).unwrap());
    run_suite(pipe::wrap_in_pipes([(); 3].map(|()| directory.clone()))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_through_pipes() {
    let copies = Copies::new(3);
    let stores = start_with_steady_leaders(&copies).await;
    run_suite(pipe::wrap_in_pipes([1, 2, 3].map(|id| copies.operator(id).into()))).await;
    close_all(stores).await;
}
