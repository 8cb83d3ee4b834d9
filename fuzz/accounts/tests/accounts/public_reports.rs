//! Situations after public bug reports of other messengers. Each test names its report on GitHub.

use super::*;

/// element-hq/element-ios#3818
#[test]
fn a_one_time_key_that_is_handed_out_twice_loses_no_message() {
    let (mut world, _, bob) = quick_friends(1, 10_000);
    let [carol, dave] = ["carol", "dave"].map(|user| world.install(user, None));
    world.back_up_server();
    world.send(dave, "bob", "first use");
    [bob, dave].into_iter().for_each(|device| world.disconnect(device));
    world.restore_server();
    world.send(carol, "bob", "second use");
    world.connect(bob);
    assert_eq!(world.texts(bob, "carol"), ["second use"]);
}

/// element-hq/element-web#17578
#[test]
fn messages_arrive_after_the_one_time_keys_have_run_out() {
    let (mut world, _, bob) = quick_friends(1, 10_000);
    world.disconnect(bob);
    let users = ["c", "d", "e", "f", "g", "h", "i"];
    for user in users {
        let device = world.install(user, None);
        world.send(device, "bob", user);
        world.lose(device);
    }
    world.wait(20 * DAY_MS);
    world.connect(bob);
    users.into_iter().for_each(|user| assert_eq!(world.texts(bob, user), [user]));
}

/// element-hq/element-android#6689, element-hq/element-meta#2594
#[test]
fn a_message_from_flight_mode_reaches_a_device_that_was_linked_meanwhile() {
    let (mut world, alice, phone) = quick_friends(1, 10_000);
    world.disconnect(alice);
    world.send(alice, "bob", "from the plane");
    world.restart(alice);
    let laptop = world.link(phone);
    world.lose(phone);
    world.connect(alice);
    assert_eq!(world.texts(laptop, "alice"), ["hello", "hi", "from the plane"]);
}

/// element-hq/element-meta#245
#[test]
fn two_copies_of_a_home_directory_that_run_in_turns_get_all_messages() {
    let (mut world, alice, desktop) = quick_friends(1, 10_000);
    world.back_up_device(desktop);
    let laptop = world.start_backup(desktop).unwrap();
    for (round, device) in [laptop, desktop].repeat(4).into_iter().enumerate() {
        world.connect(device);
        world.send(alice, "bob", "question");
        world.send(device, "alice", "answer");
        let questions = world.texts(device, "alice").into_iter().filter(|it| it == "question");
        assert_eq!(questions.count(), round + 1);
    }
    assert_eq!(world.texts(alice, "bob")[2..], ["question", "answer"].repeat(8));
}

/// wireapp/wire#159
#[test]
fn a_second_device_that_was_away_learns_that_a_message_has_failed() {
    let (mut world, phone, bob) = quick_friends(1, 10_000);
    let laptop = world.link(phone);
    world.lose(bob);
    world.send(phone, "bob", "anybody there?");
    world.disconnect(laptop);
    world.wait(120 * DAY_MS);
    world.connect(laptop);
    assert_eq!(last_state(&world, laptop, "bob"), MessageState::Refused);
    assert_eq!(world.page(laptop, "bob").messages[2], world.page(phone, "bob").messages[2]);
}

/// deltachat/deltachat-android#386
#[test]
fn a_message_that_is_retried_stops_being_failed_on_the_second_device() {
    let (mut world, phone, bob) = quick_friends(1, 10_000);
    let laptop = world.link(phone);
    world.disconnect(bob);
    let id = world.send(phone, "bob", "anybody there?");
    world.wait(80 * DAY_MS);
    assert_eq!(last_state(&world, laptop, "bob"), MessageState::Refused);
    world.call(phone, Call::Retry(id));
    assert_eq!(last_state(&world, laptop, "bob"), MessageState::Sent);
}

/// wireapp/wire-desktop#768, signalapp/Signal-Desktop#3816
#[test]
fn a_desktop_whose_mailbox_has_overflowed_gets_everything() {
    let (mut world, alice, phone) = quick_friends(1, 20);
    let carol = world.install("carol", None);
    let desktop = world.link(phone);
    world.disconnect(desktop);
    (0..30).for_each(|number| _ = world.send(phone, "alice", &number.to_string()));
    world.send(carol, "bob", "from a new contact");
    world.connect(desktop);
    assert_eq!(world.texts(desktop, "alice"), world.texts(alice, "bob"));
    assert_eq!(world.texts(desktop, "carol"), ["from a new contact"]);
    assert_eq!(marks(&world, alice, "bob"), []);
}

/// wireapp/wire-desktop#3716
#[test]
fn a_new_device_whose_history_is_lost_requests_the_messages() {
    let (mut world, alice, phone) = quick_friends(1, 10);
    // Each text needs a part of the history, and the last parts do not fit into the mailbox.
    (0..10).for_each(|number| _ = world.send(alice, "bob", &number.to_string().repeat(21_000)));
    let laptop = world.install("bob", None);
    world.disconnect(laptop);
    world.call(phone, Call::Link(world.state(laptop).link_code()));
    world.connect(laptop);
    assert!(world.state(laptop).is_linked() && world.texts(laptop, "alice").len() < 12);
    world.disconnect(laptop);
    world.wait(50 * DAY_MS);
    world.connect(laptop);
    assert_eq!(world.texts(laptop, "alice").len(), 12);
}

/// signalapp/Signal-Desktop#1889, deltachat/deltachat-android#1433
#[test]
fn a_message_whose_receipt_has_expired_gets_two_ticks_and_is_shown_once() {
    let (mut world, alice, bob) = quick_friends(1, 10_000);
    world.disconnect(bob);
    world.send(alice, "bob", "once");
    world.disconnect(alice);
    world.connect(bob);
    world.wait(40 * DAY_MS);
    world.connect(alice);
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Delivered);
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "once"]);
}

/// deltachat/deltachat-core#676
#[test]
fn a_wrong_date_neither_hides_a_message_nor_lets_it_fail() {
    let (mut world, alice, bob) = quick_friends(1, 10_000);
    world.disconnect(bob);
    for days in [-9_000, 400, 800] {
        world.set_clock(alice, days);
        world.send(alice, "bob", &days.to_string());
        world.wait(DAY_MS);
    }
    let messages = world.page(alice, "bob").messages;
    assert!(messages[2..].iter().all(|it| it.state == MessageState::Sent));
    world.connect(bob);
    assert_eq!(world.texts(bob, "alice")[2..], ["-9000", "400", "800"]);
}

/// xmtp/libxmtp#2202
#[test]
fn a_message_that_can_never_be_read_leaves_the_mailbox() {
    let (mut world, alice, bob) = quick_friends(1, 10_000);
    world.send_bytes("nobody", "bob", b"\xffSBE\x01\xff");
    assert_eq!(world.mailboxes("bob")[0].1, 0);
    world.send(alice, "bob", "later");
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "later"]);
}

/// xmtp/libxmtp#1106
#[test]
fn a_bot_that_is_deployed_without_its_database_gets_the_message_in_between() {
    let (mut world, alice, old) = quick_friends(1, 10_000);
    world.lose(old);
    world.send(alice, "bob", "during the deployment");
    let new = world.reset("bob", Some(world.state(old).device()));
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Sent);
    world.confirm(alice, "bob");
    assert_eq!(world.texts(new, "alice"), ["during the deployment"]);
}
