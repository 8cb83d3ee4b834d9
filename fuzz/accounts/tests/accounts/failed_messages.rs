//! The text of a message, its failure and its retry reach a device in any order.

use super::*;

/// Long enough for a message to fail, and for the notice of that to expire.
const MONTHS_MS: u64 = 120 * DAY_MS;

/// Alice's phone, laptop and tablet, and the device of Bob, who is away.
fn three_devices() -> (World, [DeviceIndex; 4]) {
    let (mut world, phone, bob) = quick_friends(1, 10_000);
    let [laptop, tablet] = [(); 2].map(|()| world.link(phone));
    world.disconnect(bob);
    (world, [phone, laptop, tablet, bob])
}

/// Lets devices work one after the other, so that none gets an answer at once.
fn take_turns(world: &mut World, devices: &[DeviceIndex]) {
    for device in devices {
        world.connect(*device);
        world.disconnect(*device);
    }
}

#[test]
fn a_text_that_arrives_after_its_failure_gets_no_tick() {
    let (mut world, [phone, laptop, tablet, _]) = three_devices();
    world.disconnect(tablet);
    world.send(phone, "bob", "fails");
    world.disconnect(laptop);
    world.wait(MONTHS_MS);
    world.connect(tablet);
    world.disconnect(phone);
    world.connect(laptop);
    assert_eq!(last_state(&world, tablet, "bob"), MessageState::Refused);
    let reason = |device| world.page(device, "bob").messages[2].refusal.clone();
    assert_eq!(reason(tablet), reason(phone));
}

#[test]
fn a_new_device_learns_of_a_failure_that_its_history_lacks() {
    let (mut world, [phone, laptop, tablet, _]) = three_devices();
    world.lose(tablet);
    world.send(phone, "bob", "fails");
    world.disconnect(laptop);
    world.wait(MONTHS_MS);
    world.disconnect(phone);
    let new = world.link(laptop);
    assert_eq!(last_state(&world, new, "bob"), MessageState::Sent);
    world.connect(phone);
    assert_eq!(last_state(&world, new, "bob"), MessageState::Refused);
}

#[test]
fn a_device_learns_of_a_failure_after_the_writer_is_lost() {
    let (mut world, [phone, _, tablet, _]) = three_devices();
    world.send(phone, "bob", "fails");
    world.disconnect(tablet);
    world.wait(MONTHS_MS);
    world.lose(phone);
    world.connect(tablet);
    assert_eq!(last_state(&world, tablet, "bob"), MessageState::Refused);
}

#[test]
fn a_lost_retry_is_found_and_an_older_failure_does_not_undo_it() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let (mut world, devices @ [phone, laptop, tablet, _]) = three_devices();
        let id = world.send(phone, "bob", "fails once");
        world.wait(80 * DAY_MS);
        take_turns(&mut world, &[laptop, tablet]);
        world.call(phone, Call::Retry(id));
        world.disconnect(phone);
        [laptop, tablet].into_iter().for_each(|device| world.purge(device));
        take_turns(&mut world, &order.map(|it| devices[it]).repeat(3));
        let states = [phone, laptop, tablet].map(|device| last_state(&world, device, "bob"));
        assert_eq!(states, [MessageState::Sent; 3], "{order:?}");
    }
}

#[test]
fn a_retry_that_waits_leaves_no_tick_on_a_device_that_has_missed_the_failure() {
    let (mut world, [phone, laptop, tablet, _]) = three_devices();
    let id = world.send(phone, "bob", "for the old key");
    take_turns(&mut world, &[laptop, tablet]);
    world.reset("bob", None);
    world.wait(MONTHS_MS);
    world.call(phone, Call::Retry(id));
    world.connect(laptop);
    assert_eq!(last_state(&world, laptop, "bob"), MessageState::Refused);
    world.confirm(phone, "bob");
    assert_eq!(last_state(&world, laptop, "bob"), MessageState::Sent);
}

#[test]
fn a_retry_on_a_second_device_outlasts_the_failure_on_the_first() {
    let (mut world, [phone, laptop, _, bob]) = three_devices();
    let id = world.send(phone, "bob", "fails once");
    world.wait(80 * DAY_MS);
    world.disconnect(laptop);
    world.send(phone, "alice", "makes the laptop catch up");
    world.purge(laptop);
    world.call(laptop, Call::Retry(id));
    world.connect(laptop);
    assert_eq!(last_state(&world, laptop, "bob"), MessageState::Sent);
    world.connect(bob);
    world.read(bob, "alice");
    assert_eq!(last_state(&world, phone, "bob"), MessageState::Read);
}

#[test]
fn a_withdrawn_message_whose_retry_is_lost_reaches_all_devices_of_both_users() {
    let (mut world, phone, bob) = quick_friends(1, 10_000);
    let others = [(world.link(phone), "bob"), (world.link(bob), "alice")];
    world.disconnect(phone);
    let id = world.send(phone, "bob", "cancelled");
    world.send(phone, "bob", "kept");
    world.call(phone, Call::Cancel(id));
    world.connect(phone);
    others.into_iter().for_each(|(device, _)| world.disconnect(device));
    world.call(phone, Call::Retry(id));
    for (device, user) in others {
        world.purge(device);
        world.connect(device);
        assert_eq!(world.texts(device, user)[2..], ["cancelled", "kept"]);
    }
    world.check().unwrap();
}
