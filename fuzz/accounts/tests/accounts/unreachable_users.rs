//! While the cell of some users is cut off, only the conversations with them wait.

use super::*;

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn has_seen_gap(world: &World, device: DeviceIndex) -> bool {
    world.events(device).iter().any(|it| matches!(it, MessengerEvent::GapOpened { .. }))
}

#[test]
fn hundreds_of_waiting_messages_delay_no_other_and_reach_all_devices_in_order() {
    let (mut world, alice, bob) = quick_friends(1, 10_000);
    let laptop = world.link(alice);
    let users: Vec<&str> = (0..24).map(|number| &*format!("far{number}").leak()).collect();
    let devices: Vec<_> = users.iter().map(|user| world.install(user, None)).collect();
    // Alice has no keys of the last four.
    users[..20].iter().for_each(|user| _ = world.send(alice, user, "0"));
    world.cut_off(&users);
    users[20..].iter().for_each(|user| _ = world.send(alice, user, "0"));
    let texts = numbers(10);
    for text in &texts[1..] {
        users.iter().for_each(|user| _ = world.send(alice, user, text));
        world.send(alice, "bob", text);
        assert_eq!(world.texts(bob, "alice").last(), Some(text));
        if text == "5" {
            world.restart(alice);
            world.connect(alice);
            world.wait(DAY_MS);
        }
    }
    assert!(!world.state(alice).is_sending());
    assert!(users.iter().all(|user| last_state(&world, alice, user) == MessageState::Waiting));
    assert_eq!(world.texts(laptop, users[0]), ["0"]);
    world.cut_off(&[]);
    world.wait(60_000);
    for (user, device) in users.iter().zip(devices) {
        assert_eq!(world.texts(device, "alice"), texts);
        assert_eq!(world.texts(laptop, user), texts);
        assert_eq!(last_state(&world, alice, user), MessageState::Delivered);
        assert!(!has_seen_gap(&world, device));
    }
    assert!(!has_seen_gap(&world, laptop));
}

#[test]
fn late_copies_survive_kills_of_their_sender() {
    for seed in 0..4 {
        let (mut world, alice, bob) = quick_friends(seed, 10_000);
        let laptop = world.link(alice);
        world.cut_off(&["bob"]);
        world.send(alice, "bob", "late");
        world.cut_off(&[]);
        world.kill_probability = 0.3;
        world.wait(60_000);
        assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "late"]);
        assert_eq!(world.texts(laptop, "bob"), ["hello", "hi", "late"]);
    }
}

#[test]
fn messages_of_a_stranger_whose_keys_are_unreachable_hold_up_no_others() {
    for (count, has_gaps) in [(3, false), (70, true)] {
        let (mut world, alice, bob) = quick_friends(1, 10_000);
        let carol = world.install("carol", None);
        world.disconnect(alice);
        numbers(count).iter().for_each(|text| _ = world.send(carol, "alice", text));
        world.cut_off(&["carol"]);
        for text in ["passes", "also after a restart"] {
            world.send(bob, "alice", text);
            world.restart(alice);
            world.connect(alice);
            assert_eq!(world.texts(alice, "bob").last().unwrap(), text);
        }
        assert!(world.mailboxes("alice")[0].1 <= 32, "half of the delivery window is free");
        world.cut_off(&[]);
        world.wait(60_000);
        assert_eq!(world.texts(alice, "carol"), numbers(count));
        assert_eq!(has_seen_gap(&world, alice), has_gaps);
        let states = world.page(carol, "alice").messages;
        assert!(states.iter().all(|it| it.state == MessageState::Delivered));
    }
}

#[test]
fn random_histories_with_partitions_keep_the_promises() {
    for seed in sample_cases(1_000_000..1_000_003) {
        let tally =
            run_history(seed, None).unwrap_or_else(|report| panic!("seed {seed}: {report}"));
        assert_eq!(tally.false_alarms, 0, "seed {seed}");
    }
}
