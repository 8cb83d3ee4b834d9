//! Sending, waiting and acknowledging.

use std::time::{Duration, SystemTime};

use futures::{FutureExt as _, future::try_join_all};
use switchboard_replicated::{DeviceId, DirectoryError, MessageKind};

use super::{Setup, assert_nothing_waits, connect, in_time, receive, receive_text};
use crate::copies::wait_until;

pub(super) async fn check_backlog_of_several_pages(setup: &Setup) {
    const COUNT: u128 = 700;
    let alice = connect(&setup.east, "backlog-alice").await;
    let sends = (0..COUNT).map(|id| alice.send(id, "backlog-bob", format!("message {id}")));
    assert!(try_join_all(sends).await.unwrap().iter().all(|sent| !sent.is_repeat));

    let bob = connect(&setup.west, "backlog-bob").await;
    let mut messages = Vec::new();
    for id in 0..COUNT {
        let message = receive(&bob).await;
        assert_eq!((message.id(), message.kind()), (id, MessageKind::Content));
        assert_eq!(message.body(), &format!("message {id}"));
        messages.push(message);
    }
    let first = &messages[0];
    assert_eq!(first.sender(), &DeviceId::new("backlog-alice", 1));
    let lifetime = first.expires_at().duration_since(first.sent_at()).unwrap();
    assert_eq!(lifetime, Duration::from_secs(30 * 24 * 3600));
    assert!(!format!("{first:?}").contains("message 0"));
    try_join_all(messages.iter().map(|message| bob.ack(message))).await.unwrap();
    assert_nothing_waits(setup.back_end(), &connect(&setup.east, "backlog-bob").await).await;
}

pub(super) async fn check_new_messages_follow_the_backlog(setup: &Setup) {
    let send = |id| setup.back_end().send(("follow-alice", 1), id, "follow-bob", "");
    try_join_all((0..300).map(send)).await.unwrap();
    let bob = connect(&setup.west, "follow-bob").await;
    for id in 0..303 {
        assert_eq!(receive(&bob).await.id(), id);
        if id < 3 {
            send(300 + id).await.unwrap();
        }
    }
}

pub(super) async fn check_only_acknowledged_messages_go(setup: &Setup) {
    let bob = connect(&setup.west, "ack-bob").await;
    for (id, text) in (0..).zip(["first", "second", "third"]) {
        setup.back_end().send(("ack-alice", 1), id, "ack-bob", text).await.unwrap();
        let message = receive(&bob).await;
        if text == "second" {
            bob.ack(&message).await.unwrap();
            bob.ack(&message).await.unwrap();
        }
    }
    bob.close().await.unwrap();
    let bob = connect(&setup.east, "ack-bob").await;
    assert_eq!([receive_text(&bob).await, receive_text(&bob).await], ["first", "third"]);
    assert_nothing_waits(setup.back_end(), &bob).await;
}

pub(super) async fn check_repeats(setup: &Setup) {
    let alice = connect(&setup.east, "repeat-alice").await;
    alice.send(7, "repeat-bob", "once").await.unwrap();
    let alice = connect(&setup.west, "repeat-alice").await;
    assert!(alice.send(7, "repeat-bob", "once").await.unwrap().is_repeat);
    alice.send(7, "repeat-carol", "same id").await.unwrap();
    setup.back_end().send(("repeat-dave", 1), 7, "repeat-bob", "other sender").await.unwrap();

    let bob = connect(&setup.east, "repeat-bob").await;
    assert_eq!([receive_text(&bob).await, receive_text(&bob).await], ["once", "other sender"]);
    assert_nothing_waits(setup.back_end(), &bob).await;
    assert_eq!(receive_text(&connect(&setup.east, "repeat-carol").await).await, "same id");
}

pub(super) async fn check_dropped_reads(setup: &Setup) {
    let bob = connect(&setup.west, "reads-bob").await;
    let send_all = async {
        for id in 0..20 {
            setup.back_end().send(("reads-alice", 1), id, "reads-bob", "").await.unwrap();
        }
    };
    // Each read is polled once, and then dropped.
    let read_all = async {
        let mut ids = Vec::new();
        while ids.len() < 20 {
            match bob.next().now_or_never() {
                Some(message) => ids.push(message.unwrap().unwrap().id()),
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
        ids
    };
    let ((), ids) = tokio::join!(send_all, in_time(read_all));
    assert_eq!(ids, Vec::from_iter(0..20));
}

pub(super) async fn check_dropped_sends(setup: &Setup) {
    let alice = connect(&setup.east, "sends-alice").await;
    for id in 0..50 {
        let _ = alice.send(id, "sends-bob", "dropped").now_or_never();
    }
    alice.send(50, "sends-bob", "awaited").await.unwrap();
    let bob = connect(&setup.west, "sends-bob").await;
    let mut ids = Vec::new();
    while ids.last() != Some(&50) {
        ids.push(receive(&bob).await.id());
    }
    assert!(ids.is_sorted_by(|earlier, later| earlier < later), "{ids:?}");
    assert_nothing_waits(setup.back_end(), &bob).await;
}

/// Together they exceed a request and a page.
pub(super) async fn check_largest_bodies(setup: &Setup) {
    let body = |id: u128| vec![id as u8; 64 * 1024];
    let user = |id: u128| format!("large-{}", id % 5);
    let send = |id| setup.back_end().send(("large-alice", 1), id, user(id), body(id));
    try_join_all((0..100).map(send)).await.unwrap();
    let bob = connect(&setup.west, &user(0)).await;
    for id in (0..100).step_by(5) {
        assert!(receive(&bob).await.body() == &body(id), "message {id}");
    }
}

pub(super) async fn check_several_devices(setup: &Setup) {
    let phone = connect(&setup.east, "devices-bob").await;
    let laptop = setup.west.connect(("devices-bob", 2), SystemTime::now()).await.unwrap();
    let alice = connect(&setup.east, "devices-alice").await;
    alice.send(1, "devices-bob", "both").await.unwrap();
    alice.send(2, ("devices-bob", 2), "laptop").await.unwrap();
    phone.ack(&receive(&phone).await).await.unwrap();
    assert_nothing_waits(setup.back_end(), &phone).await;
    assert_eq!([receive_text(&laptop).await, receive_text(&laptop).await], ["both", "laptop"]);

    let same_id = alice.send(2, ("devices-bob", 1), "phone").await.unwrap();
    assert!(same_id.is_repeat, "an id counts for the user, not for one device");

    let error = alice.send(3, ("devices-bob", 3), "nobody").await.unwrap_err();
    assert!(matches!(error, DirectoryError::UnknownDevice { .. }), "{error}");
    assert!(error.to_string().contains("devices-bob/3"), "{error}");
}

pub(super) async fn check_expiry_in_a_fetched_page(setup: &Setup) {
    let ttl = Duration::from_secs(1);
    let alice = connect(&setup.east, "expiry-alice").await;
    alice.send(1, "expiry-bob", "first").await.unwrap();
    alice.send_with_ttl(2, "expiry-bob", "brief", ttl).await.unwrap();
    alice.send(3, "expiry-bob", "last").await.unwrap();
    let expired_at = SystemTime::now() + ttl;
    let bob = connect(&setup.west, "expiry-bob").await;
    assert_eq!(receive_text(&bob).await, "first");

    // The store's clock may be a little behind, so a later message shows when it has passed that time.
    let mut ids = 4..;
    wait_until("the message has expired", async || {
        alice.send(ids.next().unwrap(), "expiry-bob", "later").await.unwrap();
        alice.send(ids.next().unwrap(), "expiry-alice", "").await.unwrap();
        receive(&alice).await.sent_at() > expired_at + ttl
    })
    .await;
    assert_eq!(receive_text(&bob).await, "last");
}

/// A message is either announced to the new connection, or found by its first fetch.
pub(super) async fn check_sends_beside_reconnects(setup: &Setup) {
    let alice = connect(&setup.east, "race-alice").await;
    for id in 0..20 {
        let gateway = if id % 2 == 0 { &setup.east } else { &setup.west };
        let (sent, bob) =
            tokio::join!(alice.send(id, "race-bob", ""), connect(gateway, "race-bob"));
        sent.unwrap();
        let message = receive(&bob).await;
        assert_eq!(message.id(), id);
        bob.ack(&message).await.unwrap();
    }
}

/// The readers fetch twice as much as their gateway keeps for them.
pub(super) async fn check_stalled_readers_lose_only_their_pages(setup: &Setup) {
    const READERS: usize = 256;
    const MESSAGES: u128 = 4;
    let body = vec![b'x'; 65_536];
    let mut readers = Vec::new();
    for id in 0..MESSAGES {
        let users = (0..READERS / 8).map(|number| format!("pages-{number}"));
        let sends = users.map(|user| setup.back_end().send(("pages-ann", 1), id, user, &body));
        futures::future::try_join_all(sends).await.unwrap();
    }
    for number in 0..READERS {
        let reader = super::open_tab(&setup.east, &format!("pages-{}", number / 8)).await;
        assert_eq!(receive(&reader).await.id(), 0);
        readers.push(reader);
    }
    for id in 1..MESSAGES {
        for reader in &readers {
            assert_eq!(receive(reader).await.id(), id);
        }
    }
}
