//! A restored device shows what the lost one would have shown, and no backup is lost by mistake.

use switchboard_accounts::{DeviceIndex, World};
use switchboard_core::{
    messenger::{AccessChange, MessageBody, MessengerEvent, RecoveryError},
    runtime::{Call, ContentCall},
    store::MarkKind,
};

use crate::{DAY_MS, marks, quick_friends};

fn backup_events(world: &World, device: DeviceIndex) -> Vec<bool> {
    let has_devices = |event: &MessengerEvent| match event {
        MessengerEvent::BackupFound { has_devices } => Some(*has_devices),
        _ => None,
    };
    world.events(device).iter().filter_map(has_devices).collect()
}

#[test]
fn messages_that_waited_for_a_lost_device_keep_their_order_whatever_the_clock_says() {
    for (seed, days_ahead) in [[0, 0, 0, 0], [3, -3, 2, -9]].into_iter().enumerate() {
        let (mut world, alice, bob) = quick_friends(seed as u64, 100);
        let key = world.back_up(bob);
        world.lose(bob);
        for (step, days) in days_ahead.into_iter().enumerate() {
            world.set_clock(alice, days);
            let id = world.send(alice, "bob", "a typo");
            world.change(alice, ContentCall::Edit(id, format!("step {step}")));
        }
        let new = world.recover("bob", None, &key);
        let mut texts = world.texts(new, "alice");
        texts.retain(|text| text != "hi");
        assert_eq!(texts, ["hello", "step 0", "step 1", "step 2", "step 3"], "{days_ahead:?}");
    }
}

#[test]
fn the_repeats_of_two_devices_are_merged_in_the_order_of_writing() {
    for is_delivered in [false, true] {
        let (mut world, alice, bob) = quick_friends(1, 100);
        let laptop = world.link(alice);
        let key = world.back_up(bob);
        if !is_delivered {
            world.lose(bob);
        }
        for step in 0..6 {
            world.send([alice, laptop][step % 2], "bob", &format!("step {step}"));
        }
        world.lose(bob);
        world.disconnect(alice);
        let new = world.recover("bob", None, &key);
        world.connect(alice);
        assert_eq!(world.texts(new, "alice"), world.texts(laptop, "bob"), "{is_delivered}");
    }
}

#[test]
fn a_part_that_is_restored_at_the_second_attempt_takes_its_place() {
    let (mut world, _, bob) = quick_friends(1, 100);
    for step in 0..8 {
        world.send_body(bob, "bob", MessageBody::Text(format!("{step}").repeat(30_000)));
    }
    let key = world.back_up(bob);
    world.lose(bob);
    let whole = world.backup_parts().clone();
    let long_parts = whole.iter().filter(|(_, part)| part.len() > 30_000);
    let damaged: Vec<_> = long_parts.map(|(id, _)| id.clone()).collect();
    for id in damaged {
        let mut parts = whole.clone();
        parts.get_mut(&id).unwrap().truncate(1);
        world.backup_parts().extend(parts);
        let new = world.recover("bob", None, &key);
        assert_eq!(world.state(new).recovery_status().failure, Some(RecoveryError::Incomplete));
        world.backup_parts().extend(whole.clone());
        world.change(new, ContentCall::Restore(key.clone()));
        assert!(world.texts(new, "bob") == world.texts(bob, "bob"));
        world.lose(new);
    }
}

#[test]
fn what_was_written_during_a_block_stays_away_after_a_restore() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let key = world.back_up(bob);
    world.call(bob, Call::ChangeAccess(AccessChange::Block("alice".into())));
    world.send(alice, "bob", "during the block");
    world.wait(1_000);
    world.call(bob, Call::ChangeAccess(AccessChange::Unblock("alice".into())));
    world.lose(bob);
    world.send(alice, "bob", "after the block");
    let new = world.recover("bob", None, &key);
    world.wait(DAY_MS);
    assert_eq!(world.texts(new, "alice"), ["hello", "hi", "after the block"]);
    assert_eq!(marks(&world, new, "alice"), []);
}

#[test]
fn the_choice_of_presence_and_the_marks_of_key_changes_come_back() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let key = world.back_up(bob);
    world.lose(alice);
    let alice = world.reset("alice", None);
    world.confirm(bob, "alice");
    world.send(alice, "bob", "with a new key");
    world.wait(60_000);
    world.call(bob, Call::AllowPresence(true));
    world.wait(60_000);
    world.lose(bob);
    let new = world.recover("bob", None, &key);
    assert_eq!(marks(&world, new, "alice"), [(2, MarkKind::KeyChange)]);
    assert!(world.state(new).is_presence_allowed());
}

#[test]
fn a_new_device_that_finds_only_a_backup_waits_for_the_key() {
    let (mut world, _, bob) = quick_friends(1, 100);
    let key = world.back_up(bob);
    let beside = world.install("bob", None);
    assert_eq!(backup_events(&world, beside), [true]);
    for device in [beside, bob] {
        world.lose(device);
        world.remove_by_back_end(device);
    }

    let new = world.install("bob", None);
    world.change(new, ContentCall::Restore("0000-".repeat(12)));
    world.restart(new);
    world.connect(new);
    world.wait(DAY_MS);
    let state = world.state(new);
    assert!(state.has_backup_to_restore() && !state.is_linked() && !state.can_be_linked());
    assert_eq!(backup_events(&world, new), [false, false], "one for each start");
    world.change(new, ContentCall::Restore(key));
    assert_eq!(world.texts(new, "alice"), ["hello", "hi"]);
    assert!(world.state(new).is_linked() && !world.state(new).has_backup_to_restore());
}

#[test]
fn a_backup_with_an_unknown_key_is_replaced_only_on_request() {
    let (mut world, _, bob) = quick_friends(1, 100);
    let old_key = world.back_up(bob);
    // This device has all that its backup has.
    world.call(bob, Call::ResetAccount);
    assert_ne!(world.back_up(bob), old_key);
    world.lose(bob);
    world.remove_by_back_end(bob);

    let parts = world.backup_parts().clone();
    let new = world.reset("bob", None);
    world.change(new, ContentCall::BackUp { new_key: false });
    world.wait(DAY_MS);
    let status = world.state(new).recovery_status();
    assert_eq!((status.key, status.failure), (None, Some(RecoveryError::BackupExists)));
    assert!(*world.backup_parts() == parts);
    world.change(new, ContentCall::BackUp { new_key: true });
    world.back_up(new);
    assert!(parts.keys().all(|id| !world.backup_parts().contains_key(id)));
}
