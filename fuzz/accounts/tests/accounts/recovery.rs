//! Backups, and devices that join with the recovery key.

use switchboard_accounts::{DeviceIndex, World};
use switchboard_api::device::v1::error::Code;
use switchboard_core::{
    messenger::{MessageBody, MessageState, RecoveryError},
    runtime::{Call, ContentCall},
};

use crate::{DAY_MS, marks, quick_friends};

fn failure(world: &World, device: DeviceIndex) -> Option<RecoveryError> {
    world.state(device).recovery_status().failure
}

#[test]
fn a_restored_device_has_the_history_the_keys_and_what_has_waited() {
    for (has_same_number, is_removed) in [(true, false), (false, false), (false, true)] {
        let (mut world, alice, bob) = quick_friends(1, 100);
        let key = world.back_up(bob);
        let safety_number = world.state(bob).safety_number(b"alice");
        world.send(bob, "alice", "backed up by itself");
        world.wait(60_000);
        world.send(alice, "bob", "after the last backup");
        world.lose(bob);
        world.send(alice, "bob", "waiting");
        if is_removed {
            world.remove_by_back_end(bob);
        }
        let typed = key.to_uppercase().replace('-', " ").replace('0', "O") + "\n";
        let new = world.recover("bob", has_same_number.then(|| world.state(bob).device()), &typed);
        assert_eq!(
            world.texts(new, "alice"),
            world.texts(alice, "bob"),
            "{has_same_number} {is_removed}"
        );
        assert_eq!(
            (failure(&world, new), world.state(new).safety_number(b"alice")),
            (None, safety_number)
        );
        assert_eq!((marks(&world, alice, "bob"), marks(&world, new, "alice")), (vec![], vec![]));
        assert_eq!(world.back_up(new), key);
    }
}

#[test]
fn a_key_that_is_wrong_replaced_or_deleted_links_nothing() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let laptop = world.link(bob);
    let foreign = world.back_up(alice);
    let old = world.back_up(bob);
    let expect = |world: &mut World, key: &str, error| {
        let new = world.recover("bob", None, key);
        assert_eq!((failure(world, new), world.state(new).is_linked()), (Some(error), false));
    };
    expect(&mut world, &old[1..], RecoveryError::MalformedKey);
    expect(&mut world, &foreign, RecoveryError::WrongKey);
    world.disconnect(laptop);
    world.change(bob, ContentCall::BackUp { new_key: true });
    let key = world.back_up(laptop);
    expect(&mut world, &old, RecoveryError::WrongKey);
    world.call(bob, Call::ResetAccount);
    world.wait(DAY_MS);
    expect(&mut world, &key, RecoveryError::AccountReset);
    for device in [alice, bob] {
        world.change(device, ContentCall::DeleteBackup);
    }
    expect(&mut world, &key, RecoveryError::NoBackup);
    assert!(world.backup_parts().is_empty());
}

#[test]
fn a_long_history_is_updated_in_parts_and_survives_the_loss_of_one() {
    let (mut world, _, bob) = quick_friends(1, 100);
    let ids: Vec<_> = (0..8)
        .map(|it| world.send_body(bob, "bob", MessageBody::Text(format!("{it}").repeat(30_000))))
        .collect();
    let key = world.back_up(bob);
    let before = world.backup_parts().clone();
    world.change(bob, ContentCall::DeleteForEveryone(ids[0]));
    world.wait(60_000);
    let kept: Vec<_> = before
        .into_iter()
        .filter(|(id, part)| part.len() > 30_000 && world.backup_parts().contains_key(id))
        .collect();
    assert_eq!(kept.len(), 1, "the first and the last of three parts have changed");
    world.lose(bob);
    world.backup_parts().insert(kept[0].0.clone(), kept[0].1.slice(1..));
    let new = world.recover("bob", None, &key);
    assert_eq!(
        (failure(&world, new), world.state(new).is_linked()),
        (Some(RecoveryError::Incomplete), true)
    );
    let mut expected = world.texts(bob, "bob");
    expected.drain(4..6);
    assert!(world.texts(new, "bob") == expected);
}

#[test]
fn parts_that_a_restore_could_not_read_stay_for_the_next_attempt() {
    let (mut world, _, bob) = quick_friends(1, 100);
    world.send(bob, "bob", "a note");
    let key = world.back_up(bob);
    world.lose(bob);
    let whole = world.backup_parts().clone();
    world.backup_parts().values_mut().for_each(|part| part.truncate(1));
    let new = world.recover("bob", Some(world.state(bob).device()), &key);
    assert_eq!(failure(&world, new), Some(RecoveryError::Incomplete));
    world.back_up(new);
    for (id, part) in whole {
        world.backup_parts().entry(id).and_modify(|it| *it = part);
    }
    world.change(new, ContentCall::Restore(key));
    assert_eq!(world.texts(new, "bob"), ["a note"]);
}

/// Lets a minute pass without a new login, which would repeat all work at once.
fn stay_connected_for_a_minute(world: &mut World, device: DeviceIndex) {
    for _ in 0..60 {
        world.stall(device, 1_000);
        world.run();
    }
}

#[test]
fn a_failed_backup_names_its_cause_and_is_repeated_within_a_minute() {
    for (code, cause) in [
        (Code::Internal, RecoveryError::StorageFailed),
        (Code::Unavailable, RecoveryError::Unavailable),
        (Code::Invalid, RecoveryError::Refused),
    ] {
        let (mut world, _, bob) = quick_friends(1, 100);
        world.set_storage_error(Some(code));
        world.change(bob, ContentCall::BackUp { new_key: false });
        stay_connected_for_a_minute(&mut world, bob);
        assert_eq!(failure(&world, bob), Some(cause));

        world.set_storage_error(None);
        stay_connected_for_a_minute(&mut world, bob);
        let status = world.state(bob).recovery_status();
        assert_eq!(status.failure, None, "{cause}");
        world.lose(bob);
        let new = world.recover("bob", None, &status.key.unwrap());
        assert_eq!(world.texts(new, "alice"), ["hello", "hi"]);
    }
}

#[test]
fn a_failed_deletion_of_the_backup_is_repeated() {
    let (mut world, _, bob) = quick_friends(1, 100);
    world.back_up(bob);
    world.set_storage_error(Some(Code::Internal));
    world.change(bob, ContentCall::DeleteBackup);
    assert_eq!(failure(&world, bob), Some(RecoveryError::StorageFailed));
    world.set_storage_error(None);
    stay_connected_for_a_minute(&mut world, bob);
    assert_eq!((failure(&world, bob), world.backup_parts().len()), (None, 0));
}

#[test]
fn a_repeated_deletion_spares_the_newer_backup_of_another_device() {
    let (mut world, _, bob) = quick_friends(1, 100);
    let laptop = world.link(bob);
    world.back_up(bob);
    world.set_storage_error(Some(Code::Internal));
    world.change(bob, ContentCall::DeleteBackup);
    world.disconnect(bob);
    world.set_storage_error(None);
    world.wait(60_000);
    world.change(laptop, ContentCall::BackUp { new_key: true });
    let key = world.state(laptop).recovery_status().key.unwrap();
    world.lose(laptop);

    // The device does not learn of the new key.
    world.sleep(bob, 31 * DAY_MS);
    world.connect(bob);
    world.lose(bob);
    let new = world.recover("bob", None, &key);
    assert_eq!(world.texts(new, "alice"), ["hello", "hi"]);
}

#[test]
fn a_restored_device_learns_what_was_read_after_the_backup() {
    use MessageState::{Read, ReadReported, Unread};
    for is_sender_away in [false, true] {
        let (mut world, alice, bob) = quick_friends(1, 100);
        let key = world.back_up(bob);
        world.send(alice, "bob", "read after the backup");
        world.read(bob, "alice");
        world.send(bob, "alice", "answered after the backup");
        world.read(alice, "bob");
        world.send(alice, "bob", "not read");
        if is_sender_away {
            world.disconnect(alice);
        }
        let new = world.recover("bob", None, &key);
        world.connect(alice);
        let list_states = |world: &World, device, user| {
            Vec::from_iter(world.page(device, user).messages.iter().map(|it| it.state))
        };
        let expected = [ReadReported, Read, ReadReported, Read, Unread];
        assert_eq!(list_states(&world, new, "alice"), expected, "{is_sender_away}");

        world.read(new, "alice");
        assert_eq!(list_states(&world, bob, "alice").last(), Some(&ReadReported));
        assert_eq!(list_states(&world, alice, "bob").last(), Some(&Read));
    }
}
