//! What the junk of strangers costs a device.

use switchboard_accounts::{DeviceIndex, World};
use switchboard_core::{
    limits::{STRANGER_UNREADABLE_COST_MAX, STRANGERS_UNREADABLE_COST_MAX},
    messenger::MessengerEvent,
};

use crate::{DAY_MS, quick_friends};

const STRANGERS: [&str; 10] = ["s0", "s1", "s2", "s3", "s4", "s5", "s6", "s7", "s8", "s9"];
/// The cost of [`large_junk`].
const LARGE_COST: usize = 64;

/// It claims to come from a newer release.
fn large_junk(marker: &str) -> Vec<u8> {
    let mut body = [b"\xffSBE\x09", marker.as_bytes()].concat();
    body.resize((LARGE_COST - 1) * 1024, 0);
    body
}

fn add_stranger(world: &mut World, user: &'static str) {
    let device = world.install(user, Some(1));
    world.lose(device);
}

fn restart(world: &mut World, device: DeviceIndex) {
    world.restart(device);
    world.connect(device);
}

#[test]
fn the_junk_of_a_stranger_is_bounded_and_causes_no_work_at_the_next_start() {
    let (mut world, _, bob) = quick_friends(1, 10_000);
    let rows = world.count_rows(bob);
    add_stranger(&mut world, "mallory");
    world.disconnect(bob);
    world.send_bytes("mallory", "bob", &large_junk(""));
    (0..400).for_each(|_| world.send_bytes("mallory", "bob", b"\xffSBE\x01"));
    (0..8).for_each(|_| world.send_bytes("mallory", "bob", &large_junk("")));
    world.connect(bob);
    assert_eq!(world.count_rows(bob) - rows, 1 + STRANGER_UNREADABLE_COST_MAX - LARGE_COST);

    let requests = world.mailboxes("mallory");
    let events = world.events(bob).len();
    restart(&mut world, bob);
    assert_eq!(world.mailboxes("mallory"), requests);
    let is_notice = |it: &MessengerEvent| matches!(it, MessengerEvent::UpdateNeeded { .. });
    assert!(!world.events(bob)[events..].iter().any(is_notice));
}

#[test]
fn all_strangers_share_one_budget_in_which_old_junk_makes_room() {
    let (mut world, _, bob) = quick_friends(1, 10_000);
    let rows = world.count_rows(bob);
    STRANGERS.iter().for_each(|user| add_stranger(&mut world, user));
    let flood = |world: &mut World, marker| {
        for user in STRANGERS.repeat(5) {
            world.send_bytes(user, "bob", &large_junk(marker));
        }
    };
    flood(&mut world, "old junk");
    assert_eq!(world.count_rows(bob) - rows, STRANGERS_UNREADABLE_COST_MAX / LARGE_COST);

    world.send_bytes("alice", "bob", b"\xffSBE\x01");
    assert_eq!(world.page(bob, "alice").marks.len(), 1, "a contact has room of its own");

    world.wait(31 * DAY_MS);
    assert!(world.stores(bob, "old junk"), "it stays while there is room");
    flood(&mut world, "new junk");
    restart(&mut world, bob);
    assert!(world.stores(bob, "new junk") && !world.stores(bob, "old junk"));
}
