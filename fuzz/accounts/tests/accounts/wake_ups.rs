//! Only something to read wakes a device.

use switchboard_core::{
    messenger::{MessageKey, MessageState},
    runtime::{Call, ContentCall},
};

use crate::{DAY_MS, quick_friends};

#[test]
fn notices_receipts_and_changes_wake_no_device() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let id = world.send(alice, "bob", "at eight");
    let before = [alice, bob].map(|it| world.count_wake_ups(it));
    let laptop = world.link(alice);
    let tablet = world.link(bob);
    world.read(tablet, "alice");
    world.disconnect(alice);
    for emoji in ["👍", ""] {
        let key = MessageKey { from_user: "alice".into(), message_id: id };
        world.change(bob, ContentCall::React(key, emoji.into()));
    }
    // Alice's phone asks Bob's devices what it has lost, and gets the reactions again.
    world.purge(alice);
    world.connect(alice);
    world.call(bob, Call::RemoveDevice(world.state(tablet).device()));
    world.wait(DAY_MS);
    assert_eq!([alice, bob].map(|it| world.count_wake_ups(it)), before);
    assert_eq!([laptop, tablet].map(|it| world.count_wake_ups(it)), [0, 0]);
}

#[test]
fn a_text_that_is_deleted_before_it_leaves_wakes_no_device() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let before = world.count_wake_ups(bob);
    world.disconnect(alice);
    let id = world.send(alice, "bob", "a regret");
    world.change(alice, ContentCall::DeleteForEveryone(id));
    world.connect(alice);
    assert_eq!(world.count_wake_ups(bob), before);
    world.send(alice, "bob", "good night");
    assert_eq!(world.count_wake_ups(bob), before + 1);
    assert_eq!(world.texts(bob, "alice")[2..], ["This message was deleted.", "good night"]);
    assert_eq!(world.page(alice, "bob").messages[2].state, MessageState::Delivered);
}

#[test]
fn a_conversation_that_is_muted_on_one_device_wakes_no_other() {
    let (mut world, alice, phone) = quick_friends(1, 100);
    let laptop = world.link(phone);
    let carol = world.install("carol", None);
    let before = world.count_wake_ups(phone);
    world.disconnect(phone);
    world.change(laptop, ContentCall::SetMuted("alice".into(), true));
    world.send(alice, "bob", "muted");
    assert_eq!(world.count_wake_ups(phone), before);
    world.send(carol, "bob", "not muted");
    world.change(laptop, ContentCall::SetMuted("alice".into(), false));
    world.send(alice, "bob", "no longer muted");
    assert_eq!(world.count_wake_ups(phone), before + 2);
}

#[test]
fn the_servers_learn_a_mute_that_they_have_lost_and_forget_one_that_the_user_has_lost() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    world.back_up_server();
    world.change(bob, ContentCall::SetMuted("alice".into(), true));
    world.restore_server();
    world.send(alice, "bob", "shows the loss");
    let before = world.count_wake_ups(bob);
    world.send(alice, "bob", "muted");
    assert_eq!(world.count_wake_ups(bob), before);

    world.lose(bob);
    let bob = world.reset("bob", None);
    world.confirm(alice, "bob");
    let before = world.count_wake_ups(bob);
    world.send(alice, "bob", "for a new account");
    assert_eq!(world.count_wake_ups(bob), before + 1);
}

#[test]
fn a_late_answer_to_a_request_wakes_no_device_that_has_the_message() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let laptop = world.link(alice);
    world.link(bob);
    world.disconnect(bob);
    world.send(alice, "bob", "lost and repeated");
    world.disconnect(laptop);
    world.purge(bob);
    world.connect(bob);
    assert_eq!(world.texts(bob, "alice")[2..], ["lost and repeated"]);
    let before = world.count_wake_ups(bob);
    world.connect(laptop);
    assert_eq!(world.count_wake_ups(bob), before);
}
