//! Typing and presence.

use switchboard_core::{
    MessengerState,
    limits::{PRESENCE_LIFE_MS, SIGNAL_CLOCK_SKEW_MAX_MS, TYPING_INTERVAL_MS, TYPING_LIFE_MS},
    messenger::{Action, HeldMessages, MessengerEvent, WatchPresenceError},
};

use super::{
    ALICE, BOB, BOB_2, CAROL, alice_and_bob,
    store::{DeviceName, TestCluster},
};

/// Creates a cluster in which Alice and Bob have written to each other. Bob has two devices.
fn cluster_with_conversation() -> TestCluster {
    let mut cluster = alice_and_bob();
    cluster.add_linked(BOB_2, BOB);
    cluster.send(ALICE, "bob", "hello");
    cluster.send(BOB, "alice", "hello");
    cluster.run();
    cluster
}

/// Lets time pass. Devices are polled at the times that they ask for.
fn advance_time(cluster: &mut TestCluster, ms: u64) {
    let end_ms = cluster.now_ms + ms;
    loop {
        let devices = cluster.devices.iter();
        let due =
            devices.filter_map(|(name, it)| Some((it.messenger.signals_wake_at_ms()?, *name)));
        let Some((at_ms, name)) = due.min().filter(|(at_ms, _)| *at_ms <= end_ms) else { break };
        cluster.now_ms = cluster.now_ms.max(at_ms);
        cluster.call(name, MessengerState::poll_signals);
    }
    cluster.now_ms = cluster.now_ms.max(end_ms);
}

/// What a device has reported about typing and presence since the last call.
fn take_reports(cluster: &mut TestCluster, name: DeviceName) -> Vec<bool> {
    let report = |event: MessengerEvent| match event {
        MessengerEvent::Typing { is_typing, .. } => Some(is_typing),
        MessengerEvent::Presence { is_present, .. } => Some(is_present),
        _ => None,
    };
    cluster.device(name).events.drain(..).filter_map(report).collect()
}

fn type_to_bob(cluster: &mut TestCluster, is_typing: bool) {
    cluster.call(ALICE, |alice, now_ms| alice.set_typing(b"bob", is_typing, now_ms));
}

/// Simulates a key press of Alice. Returns her signal instead of sending it.
fn typing_signal(cluster: &mut TestCluster) -> Option<Vec<u8>> {
    let now_ms = cluster.now_ms;
    let mut output = cluster.device(ALICE).messenger.set_typing(b"bob", true, now_ms);
    assert!(output.changes.is_empty(), "a signal changes no record");
    let Action::Signal { body, .. } = output.actions.pop()? else { panic!("not a signal") };
    Some(body)
}

fn is_accepted(cluster: &mut TestCluster, from: DeviceName, to: DeviceName, body: &[u8]) -> bool {
    cluster.call(to, |it, now_ms| it.receive_signal(from.0.as_bytes(), from.1, body, now_ms));
    cluster.device(to).messenger.is_typing(from.0.as_bytes())
}

fn allow_presence(cluster: &mut TestCluster, name: DeviceName, is_allowed: bool) {
    cluster.call(name, |it, now_ms| it.allow_presence(is_allowed, now_ms));
}

fn watch_presence(cluster: &mut TestCluster, name: DeviceName, user: &str) {
    cluster.call(name, |it, now_ms| it.watch_presence(vec![user.into()], now_ms).unwrap());
}

#[test]
fn typing_reaches_all_devices_and_expires_after_the_last_key_press() {
    let mut cluster = cluster_with_conversation();
    for _ in 0..20 {
        type_to_bob(&mut cluster, true);
        advance_time(&mut cluster, 1_000);
    }
    assert_eq!(take_reports(&mut cluster, BOB), [true]);
    advance_time(&mut cluster, TYPING_LIFE_MS);
    assert_eq!(take_reports(&mut cluster, BOB), [false]);
    assert_eq!(take_reports(&mut cluster, BOB_2), [true, false]);
    assert_eq!(cluster.device(BOB).messenger.signals_wake_at_ms(), None);
}

#[test]
fn key_presses_send_one_signal_in_an_interval_and_none_to_unknown_users() {
    assert_eq!(typing_signal(&mut alice_and_bob()), None);
    let mut cluster = cluster_with_conversation();
    assert_eq!(typing_signal(&mut cluster).unwrap().len(), 25 + 2 * 27);
    assert_eq!(typing_signal(&mut cluster), None);
    advance_time(&mut cluster, TYPING_INTERVAL_MS);
    assert!(typing_signal(&mut cluster).is_some());
}

#[test]
fn typing_ends_on_request_and_with_a_message() {
    let mut cluster = cluster_with_conversation();
    for is_typing in [true, false, true] {
        type_to_bob(&mut cluster, is_typing);
    }
    cluster.send(ALICE, "bob", "done");
    cluster.run();
    assert_eq!(take_reports(&mut cluster, BOB), [true, false, true, false]);
    let late = typing_signal(&mut cluster).unwrap();
    cluster.send(ALICE, "bob", "faster than the signal");
    cluster.run();
    assert!(!is_accepted(&mut cluster, ALICE, BOB, &late));
}

#[test]
fn changed_misdirected_repeated_and_old_signals_are_ignored() {
    let mut cluster = cluster_with_conversation();
    cluster.add(CAROL);
    cluster.send(CAROL, "alice", "hello");
    cluster.send(CAROL, "bob", "hello");
    cluster.run();
    let body = typing_signal(&mut cluster).unwrap();
    // The header, and the part for Bob's first device.
    for position in 0..25 + 27 {
        let mut changed = body.clone();
        changed[position] ^= 1;
        assert!(!is_accepted(&mut cluster, ALICE, BOB, &changed));
        assert!(!is_accepted(&mut cluster, ALICE, BOB, &body[..position]));
    }
    for (from, to) in [(BOB, ALICE), (CAROL, BOB), (ALICE, CAROL), (("dave", 1), BOB)] {
        assert!(!is_accepted(&mut cluster, from, to, &body), "{from:?} to {to:?}");
    }
    assert!(is_accepted(&mut cluster, ALICE, BOB, &body));
    advance_time(&mut cluster, TYPING_LIFE_MS);
    assert!(!is_accepted(&mut cluster, ALICE, BOB, &body), "repeated");
    advance_time(&mut cluster, SIGNAL_CLOCK_SKEW_MAX_MS);
    assert!(!is_accepted(&mut cluster, ALICE, BOB_2, &body), "old");
}

#[test]
fn a_user_with_a_new_key_gets_signals_only_after_the_confirmation() {
    let mut cluster = cluster_with_conversation();
    cluster.call(BOB, MessengerState::reset_account);
    cluster.send(ALICE, "bob", "is that you?");
    cluster.run();
    assert_eq!(typing_signal(&mut cluster), None);
    cluster.call(ALICE, |alice, now_ms| alice.confirm_key(b"bob", now_ms));
    assert!(typing_signal(&mut cluster).is_some());
}

#[test]
fn the_end_of_typing_is_reported_again_after_a_failed_transaction() {
    let mut cluster = cluster_with_conversation();
    type_to_bob(&mut cluster, true);
    cluster.now_ms += TYPING_LIFE_MS;
    let now_ms = cluster.now_ms;
    let bob = cluster.device(BOB);
    drop(bob.messenger.poll_signals(now_ms));
    let (records, unfinished) = bob.stored();
    bob.messenger.reload(records, unfinished, HeldMessages::default()).unwrap();
    cluster.call(BOB, MessengerState::tick);
    assert_eq!(take_reports(&mut cluster, BOB), [true, false]);
}

#[test]
fn presence_is_shown_only_while_both_users_allow_it() {
    let mut cluster = cluster_with_conversation();
    watch_presence(&mut cluster, ALICE, "bob");
    watch_presence(&mut cluster, BOB, "alice");
    allow_presence(&mut cluster, ALICE, true);
    advance_time(&mut cluster, PRESENCE_LIFE_MS);
    assert!(take_reports(&mut cluster, ALICE).is_empty());
    assert!(take_reports(&mut cluster, BOB).is_empty());
    for is_allowed in [true, false, true] {
        allow_presence(&mut cluster, BOB, is_allowed);
        assert_eq!(take_reports(&mut cluster, ALICE), [is_allowed]);
        assert_eq!(take_reports(&mut cluster, BOB), [is_allowed]);
    }
}

#[test]
fn a_user_is_present_until_the_last_device_has_gone() {
    let mut cluster = cluster_with_conversation();
    for name in [ALICE, BOB, BOB_2] {
        allow_presence(&mut cluster, name, true);
        // The setting is stored.
        cluster.kill(name);
    }
    watch_presence(&mut cluster, ALICE, "bob");
    cluster.stop(BOB);
    advance_time(&mut cluster, 3 * PRESENCE_LIFE_MS);
    assert_eq!(take_reports(&mut cluster, ALICE), [true]);
    assert!(take_reports(&mut cluster, BOB_2).is_empty(), "Bob does not watch");
    cluster.stop(BOB_2);
    advance_time(&mut cluster, PRESENCE_LIFE_MS);
    assert_eq!(take_reports(&mut cluster, ALICE), [false]);
}

#[test]
fn a_device_shows_no_presence_while_it_is_offline() {
    let mut cluster = cluster_with_conversation();
    allow_presence(&mut cluster, ALICE, true);
    allow_presence(&mut cluster, BOB, true);
    watch_presence(&mut cluster, ALICE, "bob");
    cluster.device(ALICE).messenger.disconnected();
    advance_time(&mut cluster, 1);
    assert_eq!(take_reports(&mut cluster, ALICE), [true, false]);
    cluster.connect(ALICE);
    cluster.run();
    assert_eq!(take_reports(&mut cluster, ALICE), [true]);
}

#[test]
fn a_stranger_sees_no_presence_before_getting_an_answer() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "you do not know me");
    allow_presence(&mut cluster, ALICE, true);
    allow_presence(&mut cluster, BOB, true);
    watch_presence(&mut cluster, ALICE, "bob");
    watch_presence(&mut cluster, BOB, "alice");
    assert!(take_reports(&mut cluster, ALICE).is_empty());
    cluster.send(BOB, "alice", "now I do");
    cluster.run();
    assert!(cluster.device(ALICE).messenger.is_present(b"bob"));
}

#[test]
fn too_many_watched_users_are_refused() {
    let users: Vec<Vec<u8>> = (0..17).map(|number| vec![number]).collect();
    let error = MessengerState::new("alice", 1).watch_presence(users, 0).unwrap_err();
    assert_eq!(error, WatchPresenceError::TooManyUsers { count: 17 });
}
