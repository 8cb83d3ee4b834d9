//! Read receipts, skipped messages and the names of devices.

use switchboard_accounts::{DeviceIndex, World};
use switchboard_core::{
    messenger::MessageState,
    runtime::{Call, ContentCall},
};

use crate::{last_state, quick_friends};

fn names(world: &World, device: DeviceIndex) -> Vec<(u16, &str)> {
    world.state(device).device_names().collect()
}

#[test]
fn no_device_sends_read_receipts_while_they_are_off() {
    let (mut world, alice, phone) = quick_friends(1, 100);
    let laptop = world.link(phone);
    world.disconnect(phone);
    world.read(phone, "alice");
    world.change(phone, ContentCall::SetReadReceipts(false));
    world.connect(phone);
    assert_eq!(world.page(alice, "bob").messages[0].state, MessageState::Delivered);

    let key = world.back_up(phone);
    world.restart(laptop);
    world.connect(laptop);
    for device in [laptop, world.link(phone), world.recover("bob", None, &key)] {
        world.send(alice, "bob", "in private");
        world.read(device, "alice");
        assert_eq!(last_state(&world, alice, "bob"), MessageState::Delivered);
        assert_eq!(last_state(&world, phone, "alice"), MessageState::ReadReported);
    }

    world.change(laptop, ContentCall::SetReadReceipts(true));
    world.send(alice, "bob", "in the open");
    world.read(phone, "alice");
    let messages = world.page(alice, "bob").messages;
    let read = messages.iter().filter(|it| it.state == MessageState::Read);
    assert_eq!(read.filter_map(|it| it.body.text()).collect::<Vec<_>>(), ["in the open"]);
    assert_eq!(world.texts(phone, "bob"), [""; 0], "a setting is no message");
}

#[test]
fn a_skipped_message_is_unread_on_no_device_and_its_sender_is_not_told() {
    let (mut world, alice, phone) = quick_friends(1, 100);
    let laptop = world.link(phone);
    let id = world.send(alice, "bob", "far above");
    world.call(phone, Call::Skip { from_user: "alice".into(), message_ids: vec![id] });
    for device in [phone, laptop] {
        assert_eq!(last_state(&world, device, "alice"), MessageState::ReadReported);
    }
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Delivered);

    world.disconnect(phone);
    let id = world.send(phone, "alice", "still sent");
    world.call(phone, Call::Skip { from_user: "bob".into(), message_ids: vec![id] });
    assert_eq!(last_state(&world, phone, "alice"), MessageState::Waiting);
}

#[test]
fn a_name_reaches_only_the_own_devices_and_stays_with_its_device() {
    let (mut world, alice, phone) = quick_friends(1, 100);
    let laptop = world.link(phone);
    let number = world.state(laptop).device();
    world.set_clock(phone, 400);
    world.connect(phone);
    world.change(phone, ContentCall::SetDeviceName(number, "first name".into()));
    world.change(laptop, ContentCall::SetDeviceName(number, "Büro".into()));
    for (device, refused) in [(number, "a\nb".into()), (number, "x".repeat(65)), (9, "x".into())] {
        world.change(phone, ContentCall::SetDeviceName(device, refused));
    }
    for device in [phone, laptop, world.link(phone)] {
        assert_eq!(names(&world, device), [(number, "Büro")]);
    }
    assert!(!world.stores(alice, "Büro"));

    world.lose(laptop);
    let successor = world.install("bob", Some(number));
    world.call(phone, Call::Link(world.state(successor).link_code()));
    assert!(world.state(successor).is_linked());
    assert_eq!(names(&world, phone), []);
}
