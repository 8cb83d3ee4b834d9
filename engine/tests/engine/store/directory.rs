//! What only the blocking directory of an embedded store has. The crate `switchboard-replicated` has the
//! suite for all stores.

use std::{
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use futures::executor::block_on;
use switchboard_engine::{
    Clock as _, DeviceId, Directory, DirectoryError, ManualClock, Store, SystemClock, TakeOptions,
    ValueError,
    directory::{
        ConnectionEnd, DEADLINE_NAMESPACE, Message, SYSTEM_USER, SendOptions, SenderRule,
        blocking::Connection,
    },
    internal::{StoreCommands as _, fs::sim::SimFiles},
};

use super::{START_MS, calls::open_mapped, message, open, options, wait_until};

fn start() -> (SimFiles, Arc<ManualClock>, Store) {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = open(&files, &clock);
    (files, clock, store)
}

pub(super) fn login_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(START_MS)
}

/// For a store with the system's clock.
pub(super) fn fresh_login_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(SystemClock::new().unix_ms())
}

fn connect(store: &Store, user: &str) -> Connection {
    store.directory().gateway(user).unwrap().connect((user, 1), login_time()).unwrap()
}

#[test]
fn a_deadline_outlives_a_restart_and_no_call_for_values_reaches_it() {
    let (files, clock, store) = start();
    let minute = Duration::from_mins(1);
    let options = SendOptions::new().ack_within(minute).note("order 4711");
    connect(&store, "ann").send_with(7, "bob", "shipped", options).unwrap();
    let key = store.directory().peek(("bob", 1), 0).unwrap()[0].seq().to_string();
    let values = store.values().in_namespace(DEADLINE_NAMESPACE).of_user("bob");
    let errors = [
        values.get(&key).unwrap_err(),
        values.put(&key, "", None).unwrap_err(),
        values.delete(&key).unwrap_err(),
        values.delete_all().unwrap_err(),
    ];
    assert!(errors.iter().all(|it| matches!(it, ValueError::ReservedNamespace)), "{errors:?}");
    drop(store);

    let store = open(&files, &clock);
    let take = || store.directory().take_expired(TakeOptions::new().wait(Duration::ZERO)).unwrap();
    assert_eq!(take(), []);
    clock.advance(minute);
    let missed = take();
    assert_eq!((missed[0].id(), missed[0].note()), (7, &b"order 4711"[..]));
    store.directory().ack_expired(&missed).unwrap();
    clock.advance(minute);
    assert_eq!(take(), []);
}

#[test]
fn a_thread_waits_for_messages_until_the_store_closes() {
    let (_files, _clock, store) = start();
    let bob = connect(&store, "bob");
    let mut watch = store.directory().watch(["bob"]).unwrap();
    assert!(watch.next().unwrap().is_online());
    assert!(matches!(watch.next_timeout(Duration::ZERO), Err(DirectoryError::TimedOut)));
    assert!(matches!(bob.next_timeout(Duration::from_millis(1)), Err(DirectoryError::TimedOut)));

    let (ids, received) = std::sync::mpsc::channel();
    let reader = thread::spawn(move || {
        while let Some(message) = bob.next().unwrap() {
            bob.ack(&message).unwrap();
            ids.send(message.id()).unwrap();
        }
        bob.ended()
    });
    let directory = store.directory();
    for id in 0..300 {
        directory.send(("alice", 1), id, "bob", "hello").unwrap();
    }
    assert!(received.iter().take(300).eq(0..300));
    store.close().unwrap();
    assert_eq!(reader.join().unwrap(), ConnectionEnd::Closed);
    assert!(matches!(watch.next(), Err(DirectoryError::Closed)));
    assert!(matches!(directory.locate("bob"), Err(DirectoryError::Closed)));
}

#[test]
fn after_a_power_cut_nobody_is_online_and_unconfirmed_messages_come_again() {
    let (files, clock, store) = start();
    let bob = connect(&store, "bob");
    store.claim(&DeviceId::new("carol", 1), u32::MAX - 1, 1).unwrap();
    for id in 1..=2 {
        store.directory().send(("alice", 1), id, "bob", "").unwrap();
    }
    bob.ack(&bob.next().unwrap().unwrap()).unwrap();
    bob.next().unwrap().unwrap();
    drop(store);
    files.power_cut();

    let store = open(&files, &clock);
    assert_eq!(store.directory().locate("bob").unwrap(), []);
    assert!(store.directory().send(("alice", 1), 1, "bob", "").unwrap().is_repeat);
    assert_eq!(store.stats().sessions, 1, "only the session without a connection is left");
    let gateway = store.directory().gateway("edge").unwrap();
    assert_eq!(store.directory().locate("carol").unwrap(), []);
    let bob = gateway.connect(("bob", 1), login_time()).unwrap();
    assert_eq!(bob.next().unwrap().unwrap().id(), 2);
}

#[test]
fn connections_and_watches_notice_the_calls_on_sessions_and_mailboxes() {
    let (_files, _clock, store) = start();
    let device = DeviceId::new("bob", 1);
    store.enqueue(&[message(1, &device, b"before")]).unwrap();
    let bob = connect(&store, "bob");
    let mut watch = store.directory().watch(["bob"]).unwrap();
    assert_eq!(&*watch.next().unwrap().sessions[0].gateway, "bob");
    assert_eq!(bob.next().unwrap().unwrap().body(), "before");

    let replies = store.enqueue(&[message(1, &device, b"before"), message(2, &device, b"after")]);
    assert_eq!(replies.unwrap()[0].status, switchboard_engine::CommandStatus::Duplicate);
    assert_eq!(bob.next().unwrap().unwrap().body(), "after");

    store.claim(&device, 7, 1).unwrap();
    assert_eq!(bob.end_reason(), Some(ConnectionEnd::Replaced));
    assert_eq!(&*watch.next().unwrap().sessions[0].gateway, "7");
    store.end_gateway_sessions(7).unwrap();
    assert!(!watch.next().unwrap().is_online());
}

#[test]
fn a_read_only_store_locates_and_peeks_and_refuses_changes() {
    let (files, clock, store) = start();
    let ttl = Duration::from_secs(5);
    store.directory().send_with_ttl(("ann", 1), 7, "bob", "brief", ttl).unwrap();
    store.checkpoint().unwrap();
    store.directory().send(("ann", 1), 8, "bob", "lasting").unwrap();
    drop(store);
    let store = Store::open_read_only(Path::new("/store"), options(&files, &clock)).unwrap();
    let directory = store.directory();
    assert_eq!(directory.locate("bob").unwrap(), []);
    assert!(matches!(directory.gateway("edge"), Err(DirectoryError::ReadOnly)));
    assert!(matches!(directory.send(("ann", 1), 1, "bob", ""), Err(DirectoryError::ReadOnly)));
    assert!(matches!(directory.purge(("bob", 1)), Err(DirectoryError::ReadOnly)));

    let list_ids = |messages: Vec<Message>| Vec::from_iter(messages.iter().map(Message::id));
    assert_eq!(list_ids(directory.peek(("bob", 1), 0).unwrap()), [7, 8]);
    clock.advance(ttl);
    let directory = Directory::from(store);
    assert_eq!(list_ids(block_on(directory.peek(("bob", 1), 0)).unwrap()), [8]);
}

#[test]
fn a_message_for_device_1_reaches_no_other_after_a_power_cut() {
    let (files, clock, store) = start();
    let gateway = store.directory().gateway("edge").unwrap();
    store.enqueue(&[message(1, &DeviceId::new("bob", 1), b"by the store")]).unwrap();
    store.directory().send(("alice", 1), 2, ("bob", 1), "by the directory").unwrap();
    store.directory().send(("alice", 1), 3, "bob", "for all").unwrap();
    drop((gateway, store));
    files.power_cut();

    let store = open(&files, &clock);
    let gateway = store.directory().gateway("edge").unwrap();
    let laptop = gateway.connect(("bob", 2), login_time()).unwrap();
    assert_eq!(laptop.next().unwrap().unwrap().body(), "for all");
    let devices = store.directory().devices("bob").unwrap();
    assert_eq!(Vec::from_iter(devices.iter().map(|it| it.waiting_messages)), [3, 1]);
}

#[test]
fn expired_messages_do_not_count_as_waiting() {
    let (_files, clock, store) = start();
    let ttl = Duration::from_millis(100);
    store.directory().send_with_ttl(("alice", 1), 1, "bob", "", ttl).unwrap();
    assert_eq!(store.directory().devices("bob").unwrap()[0].waiting_messages, 1);
    clock.advance(ttl);
    assert_eq!(store.directory().devices("bob").unwrap()[0].waiting_messages, 0);
}

#[test]
fn each_of_many_gateways_is_named_for_its_own_connections() {
    let (_files, _clock, store) = start();
    let mut connections = Vec::from_iter((0..50).map(|user| connect(&store, &format!("u{user}"))));
    drop(connections.remove(7));
    for user in (0..50).map(|user| format!("u{user}")) {
        let sessions = store.directory().locate(&user).unwrap();
        let gateway = sessions.first().map(|session| &*session.gateway);
        assert_eq!(gateway, (user != "u7").then_some(&*user));
    }
}

#[test]
fn a_sender_whose_share_is_used_up_learns_of_the_rule_that_raises_it() {
    let (store, _dir) = open_mapped();
    let directory = store.directory();
    let mut ids = 0..;
    let mut fill = |sender| {
        let refusal = ids.find_map(|id| directory.send((sender, 1), id, "bob", "").err()).unwrap();
        assert!(matches!(refusal, DirectoryError::MailboxFull { .. }));
        assert!(refusal.to_string().contains("share with the sender rule"), "{refusal}");
        directory.purge(("bob", 1)).unwrap()
    };
    assert_eq!(fill("alice"), 2_813);
    directory.set_sender_rule("bob", "alice", SenderRule::Allowed).unwrap();
    assert_eq!(fill("alice"), 7_189);
    assert_eq!(fill(SYSTEM_USER), 10_000);
}

#[test]
fn a_tab_is_resumed_after_a_power_cut_and_an_idle_store_then_removes_it() {
    let (files, clock, store) = start();
    store.directory().send(("alice", 1), 1, "bob", "waits").unwrap();
    let before = store.stats().messages;
    let gateway = store.directory().gateway("edge").unwrap();
    let tab = gateway.connect_shared("bob", login_time()).unwrap();
    let _without_messages = gateway.connect_shared("carol", login_time()).unwrap();
    drop(store);
    files.power_cut();

    let store = open(&files, &clock);
    let gateway = store.directory().gateway("edge").unwrap();
    let resumed = gateway.resume_shared("bob", tab.device().device, login_time()).unwrap();
    assert!(resumed.is_resumed());
    assert_eq!(resumed.next().unwrap().unwrap().body(), "waits");
    resumed.close().unwrap();
    assert_eq!((store.stats().users, store.stats().messages), (2, before + 1));

    clock.advance(Duration::from_secs(100));
    wait_until(|| {
        store.step_upkeep();
        (store.stats().users, store.stats().messages) == (1, before)
    });
}
