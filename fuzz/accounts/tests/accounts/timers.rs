//! Disappearing messages, with sleeps, wrong clocks and lost changes.

use switchboard_accounts::{DeviceIndex, World};
use switchboard_core::{
    messenger::{AccessChange, MessageBody, MessengerEvent},
    runtime::{Call, ContentCall},
};

use crate::{DAY_MS, content::amendment, quick_friends};

pub(crate) const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const ONE_HOUR: &str = "(set messages to disappear after 3600 s)";

/// Alice and Bob let their messages disappear after an hour.
pub(crate) fn friends_with_timer() -> (World, DeviceIndex, DeviceIndex) {
    let (mut world, alice, bob) = quick_friends(1, 100);
    world.change(bob, ContentCall::SetTimer("alice".into(), 3_600));
    (world, alice, bob)
}

/// Asserts that the devices keep a text for one more hour, and no longer.
pub(crate) fn assert_lives_an_hour(world: &mut World, devices: &[DeviceIndex], text: &str) {
    for (pause_ms, is_kept) in [(HOUR_MS - MINUTE_MS, true), (2 * MINUTE_MS, false)] {
        world.wait(pause_ms);
        for &device in devices {
            world.wake(device);
            assert_eq!(world.stores(device, text), is_kept, "device {device}");
        }
    }
}

#[test]
fn a_sleep_counts_and_a_message_that_is_written_after_it_arrives() {
    let (mut world, alice, bob) = friends_with_timer();
    world.send(bob, "alice", "evening secret");
    world.read(alice, "bob");
    world.sleep(alice, 8 * HOUR_MS);
    assert!(!world.stores(alice, "evening secret"));
    world.send(alice, "bob", "good morning");
    world.sleep(alice, 2 * HOUR_MS);
    world.connect(alice);
    world.read(bob, "alice");
    assert_lives_an_hour(&mut world, &[alice, bob], "good morning");
}

#[test]
fn an_edit_after_a_sleep_wins_against_one_from_the_night() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let laptop = world.link(alice);
    let id = world.send(alice, "bob", "at seven");
    world.sleep(laptop, 4 * HOUR_MS);
    world.change(alice, ContentCall::Edit(id, "at eight".into()));
    world.sleep(laptop, 4 * HOUR_MS);
    world.change(laptop, ContentCall::Edit(id, "at nine".into()));
    world.connect(laptop);
    assert_eq!(world.texts(bob, "alice")[2], "at nine");
}

#[test]
fn a_message_and_its_file_wait_until_they_are_shown_whatever_the_clocks_say() {
    for (alice_days, bob_days) in [(0, 0), (-400, 400), (400, -400)] {
        let (mut world, alice, bob) = friends_with_timer();
        for (device, days) in [(alice, alice_days), (bob, bob_days)] {
            world.set_clock(device, days);
            world.restart(device);
        }
        world.send_file(alice, "bob", "a secret");
        world.connect(alice);
        assert_lives_an_hour(&mut world, &[alice], "a secret");
        world.connect(bob);
        world.wait(DAY_MS);
        let file = world.page(bob, "alice").messages.pop().unwrap().body.file().unwrap();
        assert!(world.has_file(&file));
        world.restart(bob);
        world.read(bob, "alice");
        assert_lives_an_hour(&mut world, &[bob], "a secret");
    }
}

#[test]
fn a_clock_that_is_set_back_or_corrected_changes_no_timer() {
    for (days_before, days_after) in [(0, -400), (400, 0), (-400, 0)] {
        let (mut world, alice, _) = friends_with_timer();
        world.set_clock(alice, days_before);
        world.connect(alice);
        world.send(alice, "bob", "a secret");
        world.set_clock(alice, days_after);
        world.restart(alice);
        world.wake(alice);
        assert_lives_an_hour(&mut world, &[alice], "a secret");
    }
}

#[test]
fn a_login_reveals_the_time_that_a_closed_app_has_missed() {
    let (mut world, alice, bob) = friends_with_timer();
    world.send(alice, "bob", "old secret");
    world.disconnect(alice);
    world.send(bob, "alice", "new secret");
    world.connect(alice);
    world.disconnect(alice);
    world.wait(DAY_MS);
    world.set_clock(alice, -400);
    world.restart(alice);
    world.read(alice, "bob");
    world.connect(alice);
    assert!(!world.stores(alice, "old secret"));
    assert_lives_an_hour(&mut world, &[alice], "new secret");
}

#[test]
fn a_new_device_continues_the_timers_and_revives_no_message() {
    let (mut world, alice, bob) = friends_with_timer();
    world.send(alice, "bob", "read secret");
    world.read(bob, "alice");
    world.send(alice, "bob", "unread secret");
    let key = world.back_up(bob);
    world.wait(40 * MINUTE_MS);
    let laptop = world.link(bob);
    assert_eq!(world.texts(laptop, "alice")[3..], ["read secret", "unread secret"]);
    world.disconnect(bob);
    world.wait(30 * MINUTE_MS);
    assert_eq!(world.texts(laptop, "alice")[3..], ["unread secret"]);
    let recovered = world.recover("bob", None, &key);
    assert_eq!(world.texts(recovered, "alice")[3..], ["unread secret"]);
}

#[test]
fn one_message_in_either_direction_replaces_a_lost_change_and_shows_it() {
    for is_setter_writing in [true, false] {
        let (mut world, alice, bob) = quick_friends(1, 100);
        world.call(bob, Call::ChangeAccess(AccessChange::Block("alice".into())));
        world.change(alice, ContentCall::SetTimer("bob".into(), 3_600));
        world.wait(MINUTE_MS);
        world.call(bob, Call::ChangeAccess(AccessChange::Unblock("alice".into())));
        assert_eq!(world.settings(bob, "alice").timer_seconds, 0);
        let (writer, to) = if is_setter_writing { (alice, "bob") } else { (bob, "alice") };
        world.send(writer, to, "peace");
        assert_eq!(world.texts(bob, "alice")[2..], ["peace", ONE_HOUR]);
        let changed = MessengerEvent::SettingsChanged { conversation: "alice".into() };
        assert!(world.events(bob).contains(&changed));
        let laptop = world.link(bob);
        for device in [bob, laptop] {
            assert_eq!(world.settings(device, "alice").timer_seconds, 3_600);
        }
    }
}

#[test]
fn after_two_changes_have_crossed_the_last_notice_names_the_winner() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    world.disconnect(bob);
    world.change(bob, ContentCall::SetTimer("alice".into(), 0));
    world.change(alice, ContentCall::SetTimer("bob".into(), 3_600));
    world.connect(bob);
    for (device, user) in [(alice, "bob"), (bob, "alice")] {
        assert_eq!(world.texts(device, user).last().unwrap(), ONE_HOUR);
    }
}

#[test]
fn a_change_of_the_timer_can_be_neither_deleted_nor_reworded() {
    let (mut world, alice, bob) = friends_with_timer();
    let id = world.page(bob, "alice").messages[2].key.message_id;
    world.change(bob, ContentCall::DeleteForEveryone(id));
    for kind in [2, 3] {
        world.send_body(bob, "alice", MessageBody::Data(amendment(kind, "bob", id, "nice day")));
    }
    world.send_body(bob, "alice", MessageBody::Data(amendment(5, "bob", id, "nice day")));
    world.wait(DAY_MS);
    let off = "(turned disappearing messages off)";
    assert_eq!(world.texts(alice, "bob")[2..], [ONE_HOUR, off, ONE_HOUR]);
}

#[test]
fn a_wrong_clock_brings_no_message_through_a_block() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    world.call(bob, Call::ChangeAccess(AccessChange::Block("alice".into())));
    world.set_clock(alice, 400);
    world.restart(alice);
    world.send(alice, "bob", "an insult");
    world.connect(alice);
    world.wait(MINUTE_MS);
    world.call(bob, Call::ChangeAccess(AccessChange::Unblock("alice".into())));
    world.send(alice, "bob", "sorry");
    assert_eq!(world.texts(bob, "alice")[2..], ["sorry"]);
    assert_eq!(world.page(bob, "alice").marks, []);
}

/// oxen-io/session-ios#515
#[test]
fn a_timer_that_is_set_before_the_first_message_holds_for_both() {
    let (mut world, _, bob) = quick_friends(1, 100);
    let carol = world.install("carol", None);
    world.change(carol, ContentCall::SetTimer("bob".into(), 3_600));
    world.send(carol, "bob", "a rumour");
    world.send(bob, "carol", "another rumour");
    world.read(bob, "carol");
    world.read(carol, "bob");
    assert_lives_an_hour(&mut world, &[bob, carol], "rumour");
}

/// signalapp/Signal-iOS#2284
#[test]
fn a_device_that_knows_no_timer_does_not_turn_it_off() {
    let (mut world, alice, bob) = friends_with_timer();
    world.lose(alice);
    let alice = world.reset("alice", None);
    world.send(alice, "bob", "a new phone");
    world.confirm(bob, "alice");
    for (device, user) in [(alice, "bob"), (bob, "alice")] {
        assert_eq!(world.settings(device, user).timer_seconds, 3_600);
    }
}

/// signalapp/Signal-Android#7562
#[test]
fn a_message_that_crosses_the_end_of_the_timer_still_disappears() {
    let (mut world, alice, bob) = friends_with_timer();
    world.disconnect(alice);
    world.send(alice, "bob", "a secret");
    world.change(bob, ContentCall::SetTimer("alice".into(), 0));
    world.connect(alice);
    world.read(bob, "alice");
    assert_lives_an_hour(&mut world, &[alice, bob], "a secret");
}

#[test]
fn a_file_keeps_the_timer_with_which_it_was_sent_and_does_not_bring_it_back() {
    let (mut world, alice, bob) = friends_with_timer();
    for (caption, seconds) in [("my passport", 0), ("a recipe", 60)] {
        world.queue_file(alice, "bob", caption, Some(ContentCall::SetTimer("bob".into(), seconds)));
        world.connect(alice);
        assert_eq!(world.settings(bob, "alice").timer_seconds, seconds);
    }
    world.read(bob, "alice");
    assert_lives_an_hour(&mut world, &[alice, bob], "my passport");
    assert!(world.stores(alice, "a recipe") && world.stores(bob, "a recipe"));
}

#[test]
fn neither_scrolling_past_a_message_nor_a_block_starts_its_timer() {
    let (mut world, alice, bob) = friends_with_timer();
    world.send(alice, "bob", "a secret");
    world.skip(bob, "alice");
    world.call(bob, Call::ChangeAccess(AccessChange::Block("alice".into())));
    world.wait(DAY_MS);
    world.read(bob, "alice");
    assert_lives_an_hour(&mut world, &[bob], "a secret");
}

#[test]
fn a_later_edit_of_a_blocked_message_is_not_shown_and_goes_with_its_deletion() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    world.call(bob, Call::ChangeAccess(AccessChange::Block("alice".into())));
    let id = world.send(alice, "bob", "an insult");
    world.wait(MINUTE_MS);
    world.call(bob, Call::ChangeAccess(AccessChange::Unblock("alice".into())));
    world.wait(MINUTE_MS);
    let events = world.events(bob).len();
    let wake_ups = world.count_wake_ups(bob);
    world.change(alice, ContentCall::Edit(id, "a worse insult".into()));
    world.wait(DAY_MS);
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi"]);
    assert!(!format!("{:?}", &world.events(bob)[events..]).contains("insult"));
    assert_eq!(world.count_wake_ups(bob), wake_ups);
    world.change(alice, ContentCall::DeleteForEveryone(id));
    assert!(!world.stores(bob, "insult"));
}

#[test]
fn a_timer_that_a_wrong_clock_has_started_ends_on_a_new_device_too() {
    let (mut world, alice, bob) = friends_with_timer();
    world.send(alice, "bob", "a secret");
    world.disconnect(bob);
    world.set_clock(bob, 400);
    world.read(bob, "alice");
    let laptop = world.link(bob);
    assert_lives_an_hour(&mut world, &[bob, laptop], "a secret");
    let tablet = world.link(bob);
    assert_eq!(world.texts(tablet, "alice"), ["hello", "hi", ONE_HOUR]);
}
