//! A stored message stays hidden for only a few seconds, also without a network.

use switchboard_accounts::{DeviceIndex, World};
use switchboard_core::runtime::ContentCall;

use crate::{DAY_MS, shared_timers::announced_texts, timers::friends_with_timer};

const TEXT: &str = "gate 12";
const WAIT_MS: u64 = 5_000;

/// Each function returns a connected device that has just stored and hidden [`TEXT`].
const REASONS: [fn() -> (World, DeviceIndex); 3] =
    [hide_after_a_loss, hide_in_a_long_mailbox, hide_during_a_restore];

fn hide_after_a_loss() -> (World, DeviceIndex) {
    let (mut world, alice, phone) = friends_with_timer();
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.disconnect(phone);
    world.send(alice, "bob", "lost");
    world.purge(phone);
    world.send(alice, "bob", TEXT);
    world.connect(phone);
    (world, phone)
}

fn hide_in_a_long_mailbox() -> (World, DeviceIndex) {
    let (mut world, alice, bob) = friends_with_timer();
    world.disconnect(bob);
    world.send(alice, "bob", TEXT);
    for _ in 0..40 {
        world.send(alice, "bob", "more");
    }
    world.connect_until_stored(bob, TEXT);
    (world, bob)
}

fn hide_during_a_restore() -> (World, DeviceIndex) {
    let (mut world, alice, lost) = friends_with_timer();
    world.send(alice, "bob", TEXT);
    let key = world.back_up(lost);
    world.lose(lost);
    let new = world.install("bob", None);
    world.disconnect(new);
    world.change(new, ContentCall::Restore(key));
    world.connect_until_stored(new, TEXT);
    (world, new)
}

fn is_shown(world: &World, device: DeviceIndex) -> bool {
    world.texts(device, "alice").iter().any(|text| text == TEXT)
}

/// Runs `interrupt` for each reason to hide a message. The message must be shown afterwards.
fn assert_shown_after(interrupt: impl Fn(&mut World, DeviceIndex)) {
    for (reason, hide) in REASONS.iter().enumerate() {
        let (mut world, device) = hide();
        assert!(world.stores(device, TEXT), "reason {reason}");
        assert!(!is_shown(&world, device), "reason {reason}");
        interrupt(&mut world, device);
        assert!(is_shown(&world, device), "reason {reason}");
    }
}

#[test]
fn the_first_read_after_a_late_start_without_a_network_finds_a_hidden_message() {
    assert_shown_after(|world, device| {
        world.restart(device);
        world.pause(WAIT_MS);
        world.restart(device);
    });
}

#[test]
fn a_restart_neither_ends_the_wait_nor_begins_it_again() {
    assert_shown_after(|world, device| {
        world.stall(device, 3_000);
        world.restart(device);
        world.stall(device, 0);
        assert!(!is_shown(world, device));
        world.stall(device, WAIT_MS - 3_000);
    });
}

#[test]
fn a_hidden_message_appears_in_an_open_application_that_has_gone_offline() {
    assert_shown_after(|world, device| {
        world.disconnect(device);
        world.stall(device, WAIT_MS);
    });
}

#[test]
fn a_hidden_message_appears_while_a_dead_connection_seems_alive() {
    assert_shown_after(|world, device| world.stall(device, WAIT_MS));
}

#[test]
fn a_clock_that_is_set_back_keeps_no_message_hidden() {
    for back_ms in [2_000, 3_600_000] {
        assert_shown_after(|world, device| {
            world.disconnect(device);
            world.stall(device, 3_000);
            world.set_clock_back(device, back_ms);
            world.stall(device, 1_000);
            world.stall(device, 1_000);
        });
    }
}

#[test]
fn a_clock_that_is_set_back_before_a_start_keeps_no_message_hidden() {
    assert_shown_after(|world, device| {
        world.set_clock(device, -1);
        world.restart(device);
    });
}

#[test]
fn a_message_that_appears_at_the_start_is_announced_once() {
    let (mut world, phone) = hide_after_a_loss();
    world.restart(phone);
    world.pause(WAIT_MS);
    world.restart(phone);
    let count = |world: &World| {
        announced_texts(world, phone).into_iter().filter(|text| *text == TEXT).count()
    };
    world.stall(phone, 0);
    assert_eq!(count(&world), 1);
    world.connect(phone);
    world.pause(WAIT_MS);
    assert_eq!(count(&world), 1);
}

#[test]
fn what_has_run_out_does_not_appear_while_a_slow_mailbox_keeps_arriving() {
    let (mut world, alice, phone) = friends_with_timer();
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.send(alice, "bob", TEXT);
    for _ in 0..40 {
        world.send(alice, "bob", "more");
    }
    world.read(phone, "alice");
    world.wait(DAY_MS);
    world.connect_until_stored(laptop, TEXT);
    for _ in 0..20 {
        world.stall(laptop, 2_000);
        world.exchange_once(laptop);
    }
    assert!(!announced_texts(&world, laptop).contains(&TEXT));
    assert!(!world.stores(laptop, TEXT));
}
