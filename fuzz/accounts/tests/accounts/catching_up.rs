//! A device has lost the last message of a chain, and something else goes wrong while it asks.

use switchboard_core::messenger::AccessChange;

use super::*;

/// Alice sees two ticks for `last`, but the only device that had it is lost. The message waits for
/// Bob's phone, which is offline.
fn deliver_to_lost_laptop(world: &mut World, alice: DeviceIndex, phone: DeviceIndex) {
    let laptop = world.link(phone);
    world.disconnect(phone);
    world.send(alice, "bob", "last");
    world.lose(laptop);
}

#[test]
fn a_device_that_is_killed_before_it_has_named_its_last_messages_names_them_later() {
    for seed in 0..8 {
        let (mut world, alice, phone) = quick_friends(seed, 10_000);
        deliver_to_lost_laptop(&mut world, alice, phone);
        world.purge(phone);
        world.kill_probability = 0.25;
        world.connect(phone);
        assert_eq!(world.texts(phone, "alice"), ["hello", "hi", "last"], "seed {seed}");
    }
}

#[test]
fn a_request_for_last_messages_that_cannot_be_decrypted_is_repeated() {
    let (mut world, alice, phone) = quick_friends(1, 10_000);
    let laptop = world.link(phone);
    world.back_up_device(phone);
    world.send(phone, "alice", "uses the key of the request");
    world.lose(phone);
    world.send(alice, "bob", "last");
    world.lose(laptop);
    world.purge(phone);
    let restored = world.start_backup(phone).unwrap();
    assert_eq!(world.texts(restored, "alice"), ["hello", "hi", "last"]);
}

#[test]
fn a_request_for_last_messages_that_has_expired_is_repeated() {
    let (mut world, alice, phone) = quick_friends(1, 10_000);
    deliver_to_lost_laptop(&mut world, alice, phone);
    world.purge(phone);
    world.disconnect(alice);
    world.connect(phone);
    world.wait(40 * DAY_MS);
    world.connect(alice);
    assert_eq!(world.texts(phone, "alice"), ["hello", "hi", "last"]);
}

#[test]
fn a_device_that_answers_before_it_has_caught_up_passes_on_what_it_learns() {
    let (mut world, _, phone) = quick_friends(1, 10_000);
    let carol = world.install("carol", None);
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.back_up_device(phone);
    world.send(carol, "bob", "from a stranger");
    world.lose(phone);
    world.purge(laptop);
    let restored = world.start_backup(phone).unwrap();
    world.connect(laptop);
    world.send(restored, "carol", "hello");
    assert_eq!(world.texts(laptop, "carol"), ["from a stranger", "hello"]);
}

#[test]
fn contacts_are_asked_after_a_restore_of_the_server() {
    let (mut world, alice, phone) = quick_friends(1, 10_000);
    world.back_up_server();
    deliver_to_lost_laptop(&mut world, alice, phone);
    world.restore_server();
    world.connect(phone);
    assert_eq!(world.texts(phone, "alice"), ["hello", "hi", "last"]);
}

#[test]
fn a_device_that_resets_the_account_still_finds_what_it_has_lost() {
    let (mut world, alice, phone) = quick_friends(1, 10_000);
    let laptop = world.link(phone);
    world.disconnect(phone);
    world.send(alice, "bob", "earlier");
    world.send(alice, "bob", "last");
    world.lose(laptop);
    world.purge(phone);
    world.disconnect(alice);
    world.connect(phone);
    world.call(phone, Call::ResetAccount);
    world.purge(alice);
    world.connect(alice);
    assert_eq!(marks(&world, phone, "alice"), [(2, MarkKind::Gap)]);
    world.confirm(alice, "bob");
    assert_eq!(world.texts(phone, "alice"), ["hello", "hi", "earlier", "last"]);
}

#[test]
fn a_device_that_is_killed_before_it_has_reported_a_broken_session_asks_later() {
    for seed in 0..8 {
        let (mut world, phone, bob) = quick_friends(seed, 10_000);
        let laptop = world.link(phone);
        world.lose(bob);
        let id = world.send(phone, "bob", "fails");
        world.wait(40 * DAY_MS);
        world.back_up_device(phone);
        world.send(phone, "bob", "uses the key of the withdrawal");
        world.lose(phone);
        world.wait(26 * DAY_MS);
        world.disconnect(laptop);
        world.start_backup(phone);
        world.kill_probability = 0.25;
        world.connect(laptop);
        let failed = &world.page(laptop, "bob").messages[2];
        assert_eq!(
            (failed.key.message_id, failed.state),
            (id, MessageState::Refused),
            "seed {seed}"
        );
    }
}

#[test]
fn a_device_that_has_lost_the_end_of_a_block_requests_only_the_later_messages() {
    for has_seen_block in [true, false] {
        let (mut world, alice, phone) = quick_friends(1, 10_000);
        let laptop = world.link(phone);
        world.call(phone, Call::ChangeAccess(AccessChange::Block("alice".into())));
        if has_seen_block {
            world.connect(laptop);
        }
        world.disconnect(laptop);
        world.send(alice, "bob", "during");
        world.wait(DAY_MS);
        world.call(phone, Call::ChangeAccess(AccessChange::Unblock("alice".into())));
        world.wait(DAY_MS);
        world.send(alice, "bob", "after");
        world.wait(DAY_MS);
        world.purge(laptop);
        world.connect(laptop);
        assert_eq!(world.texts(laptop, "alice"), ["hello", "hi", "after"], "{has_seen_block}");
    }
}

#[test]
fn the_end_of_an_earlier_block_does_not_let_in_the_messages_of_a_later_one() {
    let (mut world, alice, phone) = quick_friends(1, 10_000);
    let laptop = world.link(phone);
    let tablet = world.link(phone);
    let change = |world: &mut World, device, change: fn(Vec<u8>) -> AccessChange| {
        world.call(device, Call::ChangeAccess(change("alice".into())));
        world.wait(DAY_MS);
    };
    change(&mut world, tablet, AccessChange::Block);
    change(&mut world, tablet, AccessChange::Unblock);
    // The tablet knows only the first end. The laptop learns of the second one at its login.
    world.disconnect(tablet);
    change(&mut world, phone, AccessChange::Block);
    world.send(alice, "bob", "during");
    world.disconnect(laptop);
    world.disconnect(alice);
    world.wait(DAY_MS);
    change(&mut world, phone, AccessChange::Unblock);
    world.lose(phone);
    world.purge(laptop);
    world.purge(tablet);
    for device in [laptop, tablet, alice] {
        world.connect(device);
    }
    world.wait(DAY_MS);
    world.send(alice, "bob", "after");
    let texts = [laptop, tablet].map(|device| world.texts(device, "alice"));
    assert_eq!(texts, [["hello", "hi", "after"]; 2]);
}
