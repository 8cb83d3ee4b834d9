//! Late messages take their place although the device lacks others of their chain.

use switchboard_core::messenger::AccessChange;

use super::*;

/// Bob never gets the message that Alice writes meanwhile.
fn block_for_one_message(world: &mut World, alice: DeviceIndex, bob: DeviceIndex) {
    world.call(bob, Call::ChangeAccess(AccessChange::Block("alice".into())));
    world.send(alice, "bob", "during");
    world.wait(60_000);
    world.call(bob, Call::ChangeAccess(AccessChange::Unblock("alice".into())));
    world.wait(60_000);
}

#[test]
fn lost_messages_follow_those_from_before_a_block_whatever_the_clock_says() {
    for [days_before, days_after] in [[0, -1], [1, 0]] {
        let (mut world, alice, phone) = quick_friends(1, 100);
        let laptop = world.link(phone);
        world.set_clock(alice, days_before);
        world.send(alice, "bob", "before");
        world.set_clock(alice, days_after);
        world.disconnect(laptop);
        block_for_one_message(&mut world, alice, phone);
        world.send(alice, "bob", "after");
        world.send(alice, "bob", "last");
        world.purge(laptop);
        world.connect(laptop);
        let mut texts = world.texts(laptop, "alice");
        texts.retain(|text| text != "hi");
        assert_eq!(texts, ["hello", "before", "after", "last"], "{days_before} {days_after}");
    }
}

#[test]
fn a_repeat_for_a_recovered_device_follows_the_messages_from_before_a_block() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let key = world.back_up(bob);
    block_for_one_message(&mut world, alice, bob);
    world.lose(bob);
    world.set_clock(alice, -1);
    world.send(alice, "bob", "after");
    let new = world.recover("bob", None, &key);
    let mut texts = world.texts(new, "alice");
    texts.retain(|text| text != "hi");
    assert_eq!(texts, ["hello", "after"]);
}

#[test]
fn a_repeat_for_a_confirmed_key_precedes_what_was_written_for_that_key() {
    // A device reads 250 rows at once.
    for others in [0, 260] {
        let (mut world, alice, bob) = quick_friends(1, 1_000);
        world.lose(bob);
        world.set_clock(alice, 1);
        world.send(alice, "bob", "for the old key");
        let new = world.reset("bob", None);
        world.send(new, "alice", "reset");
        world.set_clock(alice, 0);
        world.send(alice, "bob", "for the new key");
        for _ in 0..others {
            world.send(new, "alice", "other");
        }
        world.confirm(alice, "bob");
        world.wait(DAY_MS);
        let mut texts = world.texts(new, "alice");
        texts.retain(|text| text.ends_with("key"));
        assert_eq!(texts, ["for the old key", "for the new key"], "{others}");
    }
}

#[test]
fn the_messages_of_an_old_copy_do_not_take_the_place_of_blocked_ones() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    world.back_up_device(alice);
    block_for_one_message(&mut world, alice, bob);
    world.send(alice, "bob", "after");
    world.lose(alice);
    world.wait(60_000);
    let restored = world.start_backup(alice).unwrap();
    world.disconnect(bob);
    world.send(restored, "bob", "from the copy");
    world.purge(bob);
    world.connect(bob);
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "after", "from the copy"]);
}
