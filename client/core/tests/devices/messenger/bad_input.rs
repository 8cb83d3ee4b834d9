//! Wrong clocks, changed messages and false lists of devices: the device reports them, and its
//! other conversations go on.

use switchboard_core::{MessengerState, limits::FALLBACK_KEY_LIFE_MS, messenger::MessengerEvent};

use super::{
    ALICE, BOB, BOB_2, CAROL, alice_and_bob,
    store::{DeviceName, TestCluster},
};

const THREE_YEARS_MS: i64 = 3 * 365 * 24 * 60 * 60 * 1000;
const WRONG_CLOCKS_MS: [i64; 2] = [THREE_YEARS_MS, -THREE_YEARS_MS];

/// Sets the clock of a device, and starts it again.
fn restart_with_clock(cluster: &mut TestCluster, name: DeviceName, ahead_ms: i64) {
    cluster.clocks_ahead_ms.insert(name, ahead_ms);
    cluster.kill(name);
    cluster.run();
}

#[test]
fn a_wrong_clock_is_reported_and_lost_sessions_still_heal() {
    for ahead_ms in WRONG_CLOCKS_MS {
        let mut cluster = alice_and_bob();
        restart_with_clock(&mut cluster, BOB, ahead_ms);
        cluster.send(BOB, "alice", "before");
        cluster.run();
        cluster.lose_sessions(BOB);
        cluster.send(ALICE, "bob", "lost");
        cluster.run();
        assert_eq!(cluster.device(BOB).texts("alice"), ["before", "lost"]);
        assert!(cluster.device(BOB).events.contains(&MessengerEvent::WrongClock { ahead_ms }));
        let is_about_clock = |event| matches!(event, &MessengerEvent::WrongClock { .. });
        assert!(!cluster.device(ALICE).events.iter().any(is_about_clock));
    }
}

#[test]
fn a_wrong_clock_does_not_change_when_a_device_counts_as_removed() {
    // The clock is either still wrong, or was corrected after the login.
    for (at_login_ms, at_removal_ms) in
        WRONG_CLOCKS_MS.into_iter().flat_map(|it| [(it, it), (it, 0)])
    {
        let mut cluster = alice_and_bob();
        cluster.add_linked(BOB_2, BOB);
        cluster.send(ALICE, "bob", "hello");
        cluster.run();
        restart_with_clock(&mut cluster, BOB, at_login_ms);
        cluster.clocks_ahead_ms.insert(BOB, at_removal_ms);
        cluster.call(BOB, MessengerState::tick);
        cluster.now_ms += 1_000;
        cluster.send(BOB_2, "alice", "in time");
        cluster.run_device(BOB_2);
        let in_time = cluster.newest_message(ALICE).clone();
        cluster.send(BOB_2, "alice", "too late");
        cluster.run_device(BOB_2);
        let mut too_late = cluster.newest_message(ALICE).clone();
        too_late.stored_at_ms += 60_000;

        // Alice learns of the removal before she gets the two messages. No other device has them.
        cluster.empty_mailboxes();
        cluster.now_ms += 1_000;
        cluster.call(BOB, |bob, now_ms| bob.remove_device(2, now_ms).unwrap());
        cluster.send(ALICE, "bob", "are you there?");
        cluster.run();
        for mut message in [in_time, too_late] {
            // The messages are not in the mailbox, so there is nothing to acknowledge.
            message.seq = 0;
            cluster.call(ALICE, |alice, now_ms| alice.receive(message, now_ms));
        }
        assert_eq!(cluster.device(ALICE).texts("bob"), ["hello", "are you there?", "in time"]);
    }
}

#[test]
fn the_fallback_key_is_replaced_weekly_also_after_the_clock_was_set_back() {
    let mut cluster = alice_and_bob();
    let is_replaced_after = |cluster: &mut TestCluster, ms: u64| {
        let before = cluster.fallback_key(BOB);
        cluster.now_ms += ms;
        cluster.call(BOB, MessengerState::tick);
        cluster.fallback_key(BOB) != before
    };
    assert!(!is_replaced_after(&mut cluster, FALLBACK_KEY_LIFE_MS - 1_000));
    assert!(is_replaced_after(&mut cluster, 2_000));
    restart_with_clock(&mut cluster, BOB, THREE_YEARS_MS);
    restart_with_clock(&mut cluster, BOB, 0);
    assert!(is_replaced_after(&mut cluster, FALLBACK_KEY_LIFE_MS + 1));
}

#[test]
fn a_wrong_clock_gives_no_earlier_message_to_an_unconfirmed_key() {
    for (at_writing_ms, at_change_ms) in [(THREE_YEARS_MS, 0), (0, -THREE_YEARS_MS)] {
        let mut cluster = alice_and_bob();
        cluster.add(BOB_2);
        restart_with_clock(&mut cluster, ALICE, at_writing_ms);
        cluster.send(ALICE, "bob", "earlier");
        cluster.run();
        restart_with_clock(&mut cluster, ALICE, at_change_ms);
        cluster.call(BOB_2, MessengerState::reset_account);
        restart_with_clock(&mut cluster, ALICE, 0);
        assert_eq!(cluster.device(BOB_2).texts("alice"), [""; 0]);
        cluster.call(ALICE, |alice, now_ms| alice.confirm_key(b"bob", now_ms));
        assert_eq!(cluster.device(BOB_2).texts("alice"), ["earlier"]);
    }
}

#[test]
fn a_changed_message_is_reported_and_later_ones_arrive() {
    let mut cluster = alice_and_bob();
    cluster.send(ALICE, "bob", "changed");
    cluster.run_device(ALICE);
    // This byte belongs to the encrypted content.
    cluster.newest_message(BOB).body[20] ^= 1;
    cluster.send(ALICE, "bob", "later");
    cluster.run();
    let bob = cluster.device(BOB);
    assert!(bob.events.contains(&MessengerEvent::Forged { from_user: b"alice".to_vec() }));
    assert_eq!(bob.texts("alice"), ["later"]);
}

#[test]
fn a_false_list_of_devices_is_reported_and_holds_back_only_its_own_conversation() {
    let mut cluster = alice_and_bob();
    cluster.add(CAROL);
    let of_carol = cluster.signed_list("carol").clone();
    let of_bob = std::mem::replace(cluster.signed_list("bob"), of_carol);
    cluster.send(ALICE, "bob", "for bob");
    cluster.send(ALICE, "carol", "for carol");
    cluster.run();
    let is_reported =
        |event: &_| matches!(event, MessengerEvent::InvalidKeys { user, .. } if user == b"bob");
    assert!(cluster.device(ALICE).events.iter().any(is_reported));
    assert_eq!(cluster.device(CAROL).texts("alice"), ["for carol"]);
    assert_eq!(cluster.device(BOB).texts("alice"), [""; 0]);
    *cluster.signed_list("bob") = of_bob;
    cluster.call(ALICE, MessengerState::tick);
    assert_eq!(cluster.device(BOB).texts("alice"), ["for bob"]);
}
