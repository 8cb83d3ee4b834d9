//! Messages for a connection that has read its whole mailbox. A cluster pushes the small ones.

use std::time::{Duration, SystemTime};

use futures::future::{join_all, try_join_all};
use switchboard_api::v1::{DeviceRef, ack_request};
use switchboard_replicated::{
    Directory,
    directory::{Connection, Gateway, Message},
};

use super::{Setup, assert_nothing_waits, connect, open_tab, receive, receive_text};
use crate::copies::{Copies, close_all, start_all, wait_until};

/// The largest body that is pushed.
const PUSHED_BYTES_MAX: usize = 4_096;

async fn connect_and_read_all(directory: &Directory, gateway: &Gateway, user: &str) -> Connection {
    let connection = connect(gateway, user).await;
    assert_nothing_waits(directory, &connection).await;
    connection
}

fn describe(message: &Message) -> impl PartialEq + std::fmt::Debug + use<> {
    let times = (message.sent_at(), message.expires_at());
    (message.id(), message.seq(), message.sender().clone(), message.body().clone(), times)
}

pub(super) async fn check_pushed_messages_equal_fetched_ones(setup: &Setup) {
    let bob = connect_and_read_all(setup.back_end(), &setup.west, "push-bob").await;
    let sizes = [0, PUSHED_BYTES_MAX, PUSHED_BYTES_MAX + 1, 1, 2, PUSHED_BYTES_MAX + 1];
    let send = |(id, size): (u128, usize)| {
        setup.back_end().send(("push-alice", 3), id, "push-bob", vec![id as u8; size])
    };
    try_join_all((0..).zip(sizes).map(send)).await.unwrap();
    let mut pushed = Vec::new();
    for (id, size) in (0..).zip(sizes) {
        let message = receive(&bob).await;
        assert_eq!((message.id(), message.body().len()), (id, size));
        pushed.push(message);
    }
    assert_nothing_waits(setup.back_end(), &bob).await;

    let bob = connect(&setup.east, "push-bob").await;
    for message in &pushed {
        assert_eq!(describe(&receive(&bob).await), describe(message));
    }
}

/// A connection keeps fewer pushed messages than these.
pub(super) async fn check_burst_for_a_slow_reader(setup: &Setup) {
    const COUNT: u128 = 600;
    let bob = connect_and_read_all(setup.back_end(), &setup.west, "burst-bob").await;
    let send = |id| setup.back_end().send(("burst-alice", 1), id, "burst-bob", "");
    try_join_all((0..COUNT).map(send)).await.unwrap();
    for id in 0..COUNT {
        assert_eq!(receive(&bob).await.id(), id);
    }
    assert_nothing_waits(setup.back_end(), &bob).await;
}

/// Each mailbox has another message before the one that is sent to all.
pub(super) async fn check_each_device_follows_its_own_mailbox(setup: &Setup) {
    let tab = open_tab(&setup.west, "own-bob").await;
    let laptop = setup.west.connect(("own-bob", 2), SystemTime::now()).await.unwrap();
    let alice = connect(&setup.east, "own-alice").await;
    alice.send(1, "own-bob", "first").await.unwrap();
    assert_eq!([receive_text(&tab).await, receive_text(&laptop).await], ["first"; 2]);

    let large = "x".repeat(PUSHED_BYTES_MAX + 1);
    alice.send(2, ("own-bob", 2), &large).await.unwrap();
    alice.send(3, "own-bob", "last").await.unwrap();
    assert_eq!(receive_text(&tab).await, "last");
    assert_eq!([receive_text(&laptop).await, receive_text(&laptop).await], [&large, "last"]);
}

pub(super) async fn check_expiry_of_a_pushed_message(setup: &Setup) {
    let bob = connect_and_read_all(setup.back_end(), &setup.west, "brief-bob").await;
    let alice = connect(&setup.west, "brief-alice").await;
    let ttl = Duration::from_millis(100);
    alice.send_with_ttl(0, "brief-bob", "brief", ttl).await.unwrap();
    let expired_at = SystemTime::now() + ttl;

    // The store's clock may be a little behind, so a later message shows when it has passed that time.
    let mut ids = 1..;
    wait_until("the message has expired", async || {
        alice.send(ids.next().unwrap(), "brief-bob", "later").await.unwrap();
        alice.send(ids.next().unwrap(), "brief-alice", "").await.unwrap();
        receive(&alice).await.sent_at() > expired_at + 5 * ttl
    })
    .await;
    assert_eq!(receive_text(&bob).await, "later");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_message_arrives_without_a_fetch() {
    let copies = Copies::new(1);
    let [store] = start_all([copies.options(1).shards(1)]).await;
    let operator = copies.operator(1);
    for directory in [store.directory(), operator.directory()] {
        let gateway = directory.gateway("edge").await.unwrap();
        let bob = connect_and_read_all(&directory, &gateway, "bob").await;
        let carol = connect(&gateway, "carol").await;
        let send = async |to: &str, text: &str| {
            let id = uuid::Uuid::new_v4().as_u128();
            directory.send(("alice", 1), id, to, text).await.unwrap();
        };
        // A gateway also fetches once its stream of events has opened.
        wait_until("a message arrives that no fetch can find", async || {
            send("bob", "pushed").await;
            assert_nothing_waits(&directory, &carol).await;
            let device = Some(DeviceRef { user: "bob".into(), device: 1 });
            let all = ack_request::Item { device, up_to_seq: u64::MAX, ..Default::default() };
            operator.ack(vec![all]).await.unwrap();
            send("bob", "last").await;
            let first = receive(&bob).await;
            let is_pushed = first.body() == "pushed";
            let last = if is_pushed { receive(&bob).await } else { first };
            bob.ack(&last).await.unwrap();
            is_pushed
        })
        .await;
        gateway.close().await.unwrap();
    }
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_arrive_once_and_in_order_while_the_streams_follow_the_leaders() {
    const PER_LEADER: u128 = 20;
    let copies = Copies::new(3);
    let stores = copies.start([1, 2, 3]).await;
    let operator = copies.operator(1);
    let directory = operator.directory();
    let gateway = directory.gateway("edge").await.unwrap();
    // These users are in different shards.
    let receivers = join_all(["alice", "a"].map(|user| connect(&gateway, user))).await;
    for (round, node) in (0..).zip([2, 3, 1]) {
        let move_leaders = async {
            for shard in [0, 1] {
                let transfer = async || operator.transfer_leader(shard, node).await.is_ok();
                wait_until("the leader has changed", transfer).await;
            }
        };
        let talks = receivers.iter().map(async |receiver| {
            for id in round * PER_LEADER..(round + 1) * PER_LEADER {
                directory.send(("bob", 1), id, receiver.device().clone(), "").await.unwrap();
                assert_eq!(receive(receiver).await.id(), id);
            }
        });
        tokio::join!(move_leaders, join_all(talks));
    }
    for receiver in &receivers {
        assert_nothing_waits(&directory, receiver).await;
    }
    gateway.close().await.unwrap();
    close_all(stores).await;
}
