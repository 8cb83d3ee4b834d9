//! The directory while nodes, runtimes and programs end, while shards split and while a store grows.

use std::{cell::Cell, sync::Arc, time::SystemTime};

use futures::future::{join_all, try_join_all};
use switchboard_api::v1::{
    BeginSplitRequest, DeviceRef, Read, WatchGatewaysRequest, claim_request,
    gateway_service_client::GatewayServiceClient,
};
use switchboard_engine::{AsyncStore, Options, Store};
use switchboard_replicated::{DirectoryError, ReplicatedStore, directory::ConnectionEnd};
use tokio::runtime::Runtime;

use super::{
    assert_nothing_waits, connect, in_time, next_presence, open_tab, receive, receive_text,
};
use crate::copies::{Copies, close_all, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_conversation_keeps_its_order_and_its_connections_while_each_node_restarts() {
    const PER_ROUND: u128 = 300;
    let copies = Copies::new(3);
    let mut stores = copies.start([1, 2, 3]).await.map(Some);
    let directory = copies.operator(1).directory();
    let gateway = directory.gateway("edge").await.unwrap();
    let alice = connect(&gateway, "alice").await;
    let bob = connect(&gateway, "bob").await;
    let mut watch = directory.watch(["carol"]).await.unwrap();
    assert!(next_presence(&mut watch).await.1.is_empty());

    for (round, store) in (0..).zip(&mut stores) {
        let ids = round * PER_ROUND..(round + 1) * PER_ROUND;
        let send = async {
            for part in Vec::from_iter(ids.clone()).chunks(10) {
                try_join_all(part.iter().map(|id| alice.send(*id, "bob", ""))).await.unwrap();
            }
        };
        let read = async {
            let mut messages = Vec::new();
            for id in ids.clone() {
                messages.push(receive(&bob).await);
                assert_eq!(messages.last().unwrap().id(), id);
            }
            try_join_all(messages.iter().map(|message| bob.ack(message))).await.unwrap();
        };
        let (closed, (), ()) = tokio::join!(store.take().unwrap().close(), send, read);
        closed.unwrap();
        let carol = connect(&gateway, "carol").await;
        assert_eq!(next_presence(&mut watch).await.1, ["edge"]);
        drop(carol);
        assert!(next_presence(&mut watch).await.1.is_empty());
        *store = Some(ReplicatedStore::start(copies.options(round as u64 + 1)).await.unwrap());
    }
    assert_nothing_waits(&directory, &connect(&gateway, "bob").await).await;
    gateway.close().await.unwrap();
    close_all(stores.into_iter().flatten()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_conversations_tabs_and_watches_go_on_through_a_split() {
    let copies = Copies::new(3);
    let stores = copies.start([1, 2, 3]).await;
    let operator = copies.operator(3);
    let east = stores[0].directory().gateway("east").await.unwrap();
    let west = operator.directory().gateway("west").await.unwrap();
    let users = Vec::from_iter((0..8).map(|number| format!("user-{number}")));
    let receivers = join_all(users.iter().map(|user| connect(&west, user))).await;
    let alice = connect(&east, "alice").await;
    let mut watch = stores[1].directory().watch(users.clone()).await.unwrap();
    for _ in &users {
        assert_eq!(next_presence(&mut watch).await.1, ["west"]);
    }

    let mut ended_tabs = Vec::new();
    for number in 0..8 {
        let tab = open_tab(&west, &format!("reader-{number}")).await;
        ended_tabs.push(tab.device().clone());
        tab.close().await.unwrap();
        alice.send(0, format!("reader-{number}").as_str(), "while away").await.unwrap();
    }

    let is_split = Cell::new(false);
    let split = async {
        operator.begin_split(BeginSplitRequest { to: 4, ..Default::default() }).await.unwrap();
        let has_ended =
            async || operator.split_progress().await.is_ok_and(|it| it.hand_overs_left == 0);
        wait_until("the split has ended", has_ended).await;
        is_split.set(true);
    };
    let talks = receivers.iter().map(async |receiver| {
        for id in 0.. {
            let is_last = is_split.get();
            alice.send(id, receiver.device().clone(), "").await.unwrap();
            let message = receive(receiver).await;
            assert_eq!(message.id(), id);
            receiver.ack(&message).await.unwrap();
            if is_last {
                break;
            }
        }
    });
    tokio::join!(split, join_all(talks));

    for tab in ended_tabs {
        let resumed = east.resume_shared(tab.user, tab.device, SystemTime::now()).await.unwrap();
        assert!(resumed.is_resumed());
        assert_eq!(receive_text(&resumed).await, "while away");
    }
    for (user, old) in users.iter().zip(&receivers) {
        let new = connect(&east, user).await;
        assert_eq!(in_time(old.ended()).await, ConnectionEnd::Replaced);
        while next_presence(&mut watch).await != (user.clone(), vec!["east".to_owned()]) {}
        assert_nothing_waits(&operator.directory(), &new).await;
    }
    west.close().await.unwrap();
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_has_lost_its_lease_ends_its_connections_and_serves_again() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    let directory = copies.operator(1).directory();
    let gateway = directory.gateway("edge").await.unwrap();
    let old = connect(&gateway, "bob").await;
    directory.send(("alice", 1), 1, "bob", "waited").await.unwrap();

    store.close().await.unwrap();
    assert_eq!(in_time(old.ended()).await, ConnectionEnd::LeaseLost);
    assert!(old.next().await.unwrap().is_none());
    assert!(!gateway.has_lease());

    let [store] = copies.start([1]).await;
    wait_until("the gateway has registered again", async || gateway.has_lease()).await;
    let new = connect(&gateway, "bob").await;
    assert!(new.incarnation() > old.incarnation());
    assert_eq!(receive_text(&new).await, "waited");
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_arrives_late_leaves_no_device_online() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    let operator = copies.operator(1);
    let directory = store.directory();
    let gateway = directory.gateway("edge").await.unwrap();
    let bob = connect(&gateway, "bob").await;
    let mut located = operator.locate(vec!["bob".into()], Read::Lease).await.unwrap();
    let session = located.results.remove(0).sessions.remove(0);
    let repeat_claim = async || {
        let device = Some(DeviceRef { user: "bob".into(), device: 1 });
        let item = claim_request::Item {
            device,
            connection_id: session.connection_id,
            ..Default::default()
        };
        let claimed = operator.claim(session.gateway_id, session.incarnation, vec![item]).await;
        claimed.unwrap()[0].epoch
    };
    let is_offline = async || directory.locate("bob").await.unwrap().is_empty();

    assert_eq!(repeat_claim().await, session.epoch);
    directory.send(("alice", 1), 0, "bob", "").await.unwrap();
    assert_eq!(receive(&bob).await.id(), 0);

    drop(bob);
    wait_until("the connection's own session is released", is_offline).await;
    assert!(repeat_claim().await > session.epoch);
    directory.send(("alice", 1), 1, "bob", "").await.unwrap();
    wait_until("the session of the dropped connection is released", is_offline).await;
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_delivers_while_other_processes_take_all_streams_of_its_node() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    let directory = store.directory();
    directory.locate("bob").await.unwrap();
    let address = format!("http://{}", store.address());
    let mut processes = GatewayServiceClient::connect(address).await.unwrap();
    let mut watches = Vec::new();
    let refusal = loop {
        match processes.watch(WatchGatewaysRequest::default()).await {
            Ok(watch) => watches.push(watch),
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.message().contains("streams of processes"), "{refusal}");
    let gateway = directory.gateway("edge").await.unwrap();
    let bob = connect(&gateway, "bob").await;
    for id in 0..2 {
        directory.send(("alice", 1), id, "bob", "").await.unwrap();
        assert_eq!(receive(&bob).await.id(), id);
    }
    let _newer = connect(&gateway, "bob").await;
    assert_eq!(in_time(bob.ended()).await, ConnectionEnd::Replaced);
    drop(watches);
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_copy_takes_its_devices_offline_and_fails_its_calls() {
    let copies = Copies::new(3);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    let directory = one.directory();
    let bob = connect(&directory.gateway("edge").await.unwrap(), "bob").await;
    let mut own_watch = directory.watch(["ann"]).await.unwrap();
    next_presence(&mut own_watch).await;
    let mut watch = two.directory().watch(["bob"]).await.unwrap();
    assert_eq!(next_presence(&mut watch).await.1, ["edge"]);

    one.close().await.unwrap();
    assert_eq!(bob.end_reason(), Some(ConnectionEnd::Closed));
    assert!(next_presence(&mut watch).await.1.is_empty());
    assert!(matches!(in_time(own_watch.next()).await, Err(DirectoryError::Closed)));
    assert!(matches!(directory.send(("ann", 1), 1, "bob", "").await, Err(DirectoryError::Closed)));
    assert!(matches!(directory.gateway("late").await, Err(DirectoryError::Closed)));
    let [one] = copies.start([1]).await;
    close_all([one, two, three]).await;
}

#[test]
fn the_end_of_a_clients_runtime_ends_its_connections_and_fails_its_calls() {
    let lasting = Runtime::new().unwrap();
    let brief = Runtime::new().unwrap();
    let copies = Copies::new(1);
    let [store] = lasting.block_on(copies.start([1]));
    let client = brief.block_on(async { copies.operator(1) });
    let directory = client.directory();
    let bob =
        lasting.block_on(async { connect(&directory.gateway("edge").await.unwrap(), "bob").await });
    drop(brief);
    lasting.block_on(async {
        assert!(in_time(bob.next()).await.unwrap().is_none());
        // The second message must not wait behind the first one.
        for id in [1, 2] {
            let sent = in_time(directory.send(("ann", 1), id, "bob", "")).await;
            assert!(matches!(sent, Err(DirectoryError::Closed)), "{sent:?}");
        }
        store.close().await.unwrap();
    });
    drop(bob);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grown_store_keeps_messages_and_revocations_and_shows_no_old_session() {
    let copies = Copies::new(1);
    let source = copies.root.path().join("store");
    let store = Store::open(&source, Options::default()).unwrap();
    let directory = store.directory();
    let bob = directory.gateway("edge").unwrap().connect(("bob", 1), SystemTime::now()).unwrap();
    directory.send(("alice", 1), 1, "bob", "waited").unwrap();
    let revoked_at = directory.revoke("thief").unwrap();
    store.close().unwrap();
    drop(bob);

    let options = copies.options(1).shards(1).grow_from(&source);
    let store = ReplicatedStore::start(options).await.unwrap();
    let directory = store.directory();
    assert_eq!(directory.locate("bob").await.unwrap(), []);
    assert!(directory.send(("alice", 1), 1, "bob", "waited").await.unwrap().is_repeat);
    let gateway = directory.gateway("edge").await.unwrap();
    let bob = connect(&gateway, "bob").await;
    assert_eq!(receive_text(&bob).await, "waited");
    assert_nothing_waits(&directory, &bob).await;
    let refused = gateway.connect(("thief", 1), revoked_at).await;
    assert!(matches!(refused, Err(DirectoryError::LoginRevoked { .. })));
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_share_a_connection() {
    let dir = tempfile::tempdir().unwrap();
    let directory = AsyncStore::from(Store::open(&dir, Options::default()).unwrap()).directory();
    let bob = Arc::new(connect(&directory.gateway("edge").await.unwrap(), "bob").await);
    let readers = [bob.clone(), bob.clone()].map(|bob| {
        tokio::spawn(async move {
            let message = bob.next().await.unwrap().unwrap();
            bob.ack(&message).await.unwrap();
            message.id()
        })
    });
    tokio::spawn(async move { try_join_all([1, 2].map(|id| bob.send(id, "bob", ""))).await });
    let mut ids = in_time(try_join_all(readers)).await.unwrap();
    ids.sort_unstable();
    assert_eq!(ids, [1, 2]);
}
