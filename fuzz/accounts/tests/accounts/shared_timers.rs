//! All devices of a user have one timer for a message.

use switchboard_accounts::{DeviceIndex, World};
use switchboard_core::{messenger::MessengerEvent, runtime::ContentCall};

use crate::{
    DAY_MS,
    timers::{MINUTE_MS, assert_lives_an_hour, friends_with_timer},
};

/// The texts that a device has announced as new.
pub(crate) fn announced_texts(world: &World, device: DeviceIndex) -> Vec<&str> {
    let texts = world.events(device).iter().filter_map(|event| match event {
        MessengerEvent::Message(message) => message.body.text(),
        _ => None,
    });
    texts.collect()
}

/// session-foundation/session-desktop#764
#[test]
fn a_device_that_was_away_shows_a_message_for_the_rest_of_its_time() {
    for days_ahead in [0, -400, 400] {
        let (mut world, alice, phone) = friends_with_timer();
        let laptop = world.link(phone);
        world.change(alice, ContentCall::SetTimer("bob".into(), 2 * 3_600));
        world.disconnect(laptop);
        world.set_clock(laptop, -days_ahead);
        world.send(alice, "bob", "a secret");
        world.set_clock(phone, days_ahead);
        world.restart(phone);
        world.read(phone, "alice");
        for _ in 0..15 {
            world.wait(4 * MINUTE_MS);
            world.wake(phone);
        }
        world.connect(phone);
        world.connect(laptop);
        assert_lives_an_hour(&mut world, &[phone, laptop], "a secret");
    }
}

/// signalapp/Signal-Desktop#1065, signalapp/Signal-Desktop#7211
#[test]
fn what_has_run_out_does_not_appear_even_for_a_moment_and_the_rest_keeps_its_order() {
    for on_all_devices in [true, false] {
        let (mut world, alice, phone) = friends_with_timer();
        let laptop = world.link(phone);
        world.disconnect(laptop);
        for number in 0..10 {
            world.send(alice, "bob", &format!("rumour {number}"));
        }
        world.show(phone, "alice", on_all_devices);
        world.send(phone, "alice", "his rumour");
        world.send(alice, "bob", "unread");
        world.change(alice, ContentCall::SetTimer("bob".into(), 0));
        world.send(alice, "bob", "it stays");
        world.lose(phone);
        world.wait(6 * DAY_MS);
        world.kill_probability = 0.1;
        world.connect(laptop);
        let expected = ["unread", "(turned disappearing messages off)", "it stays"];
        assert_eq!(announced_texts(&world, laptop), expected);
        assert!(!world.stores(laptop, "rumour"));
    }
}

/// signalapp/Signal-Desktop#5300
#[test]
fn a_device_that_has_lost_the_notice_learns_of_the_timer_when_it_catches_up() {
    let (mut world, alice, phone) = friends_with_timer();
    let laptop = world.link(phone);
    world.send(alice, "bob", "a secret");
    world.disconnect(laptop);
    world.read(phone, "alice");
    world.wait(40 * DAY_MS);
    world.connect(laptop);
    assert!(!world.stores(laptop, "a secret"));
}

/// Bob has read a message on his phone, and his laptop has lost it with the notice of its timer.
/// Alice has lost the receipt. She repeats the message when Bob links a third device.
/// Returns the world, Bob's phone and Bob's laptop.
fn repeat_a_read_message_to_a_purged_laptop() -> (World, DeviceIndex, DeviceIndex) {
    let (mut world, alice, phone) = friends_with_timer();
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.disconnect(phone);
    world.send(alice, "bob", "a secret");
    world.disconnect(alice);
    world.connect(phone);
    world.read(phone, "alice");
    world.link(phone);
    world.purge(laptop);
    world.purge(alice);
    world.connect(alice);
    (world, phone, laptop)
}

#[test]
fn a_repeat_of_what_has_run_out_does_not_appear_on_a_device_that_has_lost_the_notice() {
    let (mut world, _, laptop) = repeat_a_read_message_to_a_purged_laptop();
    world.wait(DAY_MS);
    world.connect(laptop);
    world.wait(MINUTE_MS);
    assert!(!announced_texts(&world, laptop).contains(&"a secret"));
    assert!(!world.stores(laptop, "a secret"));
}

#[test]
fn after_a_loss_a_message_waits_only_seconds_for_a_device_that_is_switched_off() {
    let (mut world, phone, laptop) = repeat_a_read_message_to_a_purged_laptop();
    world.disconnect(phone);
    world.connect(laptop);
    assert!(!announced_texts(&world, laptop).contains(&"a secret"));
    world.pause(5_000);
    assert!(announced_texts(&world, laptop).contains(&"a secret"));
}

#[test]
fn a_device_that_never_got_the_text_does_not_end_it_on_the_others() {
    let (mut world, alice, phone) = friends_with_timer();
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.send(alice, "bob", "a secret");
    world.purge(laptop);
    world.wait(DAY_MS);
    world.connect(laptop);
    world.wait(DAY_MS);
    world.read(phone, "alice");
    assert_lives_an_hour(&mut world, &[phone], "a secret");
}

/// signalapp/Signal-Android#11270
#[test]
fn a_backup_that_has_a_message_as_unread_does_not_outlast_its_reading() {
    let (mut world, alice, phone) = friends_with_timer();
    let laptop = world.link(phone);
    world.send(alice, "bob", "a secret");
    let key = world.back_up(phone);
    world.back_up(laptop);
    world.lose(laptop);
    world.read(phone, "alice");
    world.lose(phone);
    world.wait(DAY_MS);
    let restored = world.recover("bob", None, &key);
    assert!(!world.stores(restored, "a secret"));
}
