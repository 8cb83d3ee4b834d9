//! Situations in which people have lost messages with other messengers, and random histories.

mod account_settings;
mod catching_up;
mod content;
mod failed_messages;
mod hidden_messages;
mod order;
mod public_reports;
mod recovery;
mod same_account;
mod shared_timers;
mod strangers;
mod timers;
mod unreachable_users;
mod wake_ups;

use switchboard_accounts::{DeviceIndex, PlantedBug, Tally, World, run_history};
use switchboard_core::{
    MessageDetails,
    limits::{DELIVERY_WAIT_MS, UNSUPPORTED_PER_USER_MAX},
    messenger::{MessageBody, MessageState, MessengerEvent},
    runtime::Call,
    store::MarkKind,
};

const DAY_MS: u64 = 86_400_000;

/// Every fifth case, or all cases with `SWITCHBOARD_TESTS=full`. The step is odd, so that even and
/// odd cases occur.
fn sample_cases<T>(cases: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let is_full_run = std::env::var_os("SWITCHBOARD_TESTS").is_some_and(|value| value == "full");
    cases.step_by(if is_full_run { 1 } else { 5 })
}

/// Alice and Bob, who have written `hello` and `hi` to each other.
fn friends() -> (World, DeviceIndex, DeviceIndex) {
    make_friends(World::new(1, 10_000, None))
}

/// With few one-time keys, for tests in which months pass.
fn quick_friends(seed: u64, mailbox_messages_max: u32) -> (World, DeviceIndex, DeviceIndex) {
    let mut world = World::new(seed, mailbox_messages_max, None);
    world.use_few_keys();
    make_friends(world)
}

fn make_friends(mut world: World) -> (World, DeviceIndex, DeviceIndex) {
    let alice = world.install("alice", None);
    let bob = world.install("bob", None);
    world.send(alice, "bob", "hello");
    world.send(bob, "alice", "hi");
    (world, alice, bob)
}

fn last_state(world: &World, device: DeviceIndex, user: &str) -> MessageState {
    world.page(device, user).messages.last().unwrap().state
}

fn marks(world: &World, device: DeviceIndex, user: &str) -> Vec<(usize, MarkKind)> {
    world.page(device, user).marks.iter().map(|mark| (mark.position, mark.kind)).collect()
}

#[test]
fn random_histories_keep_the_promises() {
    for seed in sample_cases(0..24) {
        let tally =
            run_history(seed, None).unwrap_or_else(|report| panic!("seed {seed}: {report}"));
        assert_eq!(tally.false_alarms, 0, "seed {seed}");
    }
}

#[test]
fn a_message_that_is_repeated_for_a_new_device_reaches_the_older_ones_too() {
    let mut world = World::new(1, 10_000, None);
    let alice = world.install("alice", None);
    let phone = world.install("bob", None);
    world.disconnect(phone);
    world.send(alice, "bob", "from a stranger");
    world.purge(phone);
    world.link(phone);
    world.wait(DAY_MS);
    assert_eq!(world.texts(phone, "alice"), ["from a stranger"]);
}

#[test]
fn lost_messages_of_a_stranger_arrive_when_the_two_next_write() {
    let mut world = World::new(1, 10_000, None);
    let alice = world.install("alice", None);
    let bob = world.install("bob", None);
    world.back_up_device(bob);
    world.send(alice, "bob", "we have not met");
    world.lose(bob);
    let restored = world.start_backup(bob).unwrap();
    world.send(restored, "alice", "hello");
    assert!(world.texts(restored, "alice").contains(&"we have not met".to_owned()));
}

#[test]
fn a_removed_device_does_not_return_by_being_the_first_at_a_restored_server() {
    let (mut world, alice, phone) = friends();
    world.back_up_server();
    let removed = world.link(phone);
    world.steal(removed);
    world.call(phone, Call::RemoveDevice(world.state(removed).device()));
    world.disconnect(phone);
    world.restore_server();
    world.connect(removed);
    world.connect(phone);
    world.send(alice, "bob", "after the restore");
    assert_eq!(world.texts(removed, "alice"), ["hello", "hi"]);
    assert_eq!(world.mailboxes("bob").len(), 1);
}

/// Bob's phone is restored from an old backup, and the mailbox of his laptop is emptied.
fn check_accidents(planted: Option<PlantedBug>) -> Result<Tally, String> {
    let mut world = World::new(1, 10_000, planted);
    let alice = world.install("alice", None);
    let phone = world.install("bob", None);
    world.send(alice, "bob", "hello");
    world.back_up_device(phone);
    world.send(phone, "alice", "after the backup");
    world.lose(phone);
    world.send(alice, "bob", "unreadable for the backup");
    let restored = world.start_backup(phone).unwrap();
    let laptop = world.link(restored);
    world.disconnect(laptop);
    world.send(alice, "bob", "purged");
    world.purge(laptop);
    world.connect(laptop);
    world.check()
}

#[test]
fn the_checks_find_planted_bugs() {
    check_accidents(None).unwrap();
    for (bug, report) in [
        (PlantedBug::ReceiptForUnreadable, "had two ticks before"),
        (PlantedBug::NoMailboxHistory, "shows neither it nor a gap"),
    ] {
        let found = check_accidents(Some(bug)).unwrap_err();
        assert!(found.contains(report), "{bug:?}: {found}");
    }
}

#[test]
fn a_lost_message_leaves_a_gap_until_it_arrives_in_its_place() {
    let (mut world, alice, bob) = friends();
    world.disconnect(bob);
    world.send(alice, "bob", "lost 1");
    world.send(alice, "bob", "lost 2");
    world.purge(bob);
    world.send(alice, "bob", "later");
    world.disconnect(alice);
    world.connect(bob);
    assert_eq!(marks(&world, bob, "alice"), [(2, MarkKind::Gap)]);
    world.connect(alice);
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "lost 1", "lost 2", "later"]);
    assert_eq!(marks(&world, bob, "alice"), []);
    assert_eq!(world.page(alice, "bob").messages[2].state, MessageState::Delivered);
}

#[test]
fn an_expired_message_is_repeated_once_then_fails_and_can_be_retried() {
    let (mut world, alice, bob) = friends();
    world.disconnect(bob);
    let id = world.send(alice, "bob", "anybody there?");
    world.wait(DELIVERY_WAIT_MS + DAY_MS);
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Sent);
    assert_eq!(world.mailboxes("bob")[0].1, 1);
    world.wait(DELIVERY_WAIT_MS + DAY_MS);
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Refused);
    world.connect(bob);
    assert_eq!((world.texts(bob, "alice").len(), marks(&world, bob, "alice")), (2, vec![]));
    world.call(alice, Call::Retry(id));
    assert_eq!(world.texts(bob, "alice")[2], "anybody there?");
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Delivered);
}

#[test]
fn a_cancelled_message_is_never_sent_and_leaves_no_gap() {
    let (mut world, alice, bob) = friends();
    world.disconnect(alice);
    let id = world.send(alice, "bob", "cancelled");
    world.send(alice, "bob", "kept");
    world.call(alice, Call::Cancel(id));
    world.connect(alice);
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "kept"]);
    assert_eq!(marks(&world, bob, "alice"), []);
}

#[test]
fn a_device_that_was_away_for_months_gets_what_only_its_sibling_received() {
    let (mut world, alice, phone) = friends();
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.send(alice, "bob", "in spring");
    world.send(phone, "alice", "answer");
    world.wait(90 * DAY_MS);
    world.connect(laptop);
    let mut texts = world.texts(laptop, "alice");
    texts.sort();
    assert_eq!(texts, ["answer", "hello", "hi", "in spring"]);
}

#[test]
fn a_message_for_a_cleared_browser_arrives_when_the_new_key_is_confirmed() {
    let (mut world, alice, bob) = friends();
    world.lose(bob);
    world.send(alice, "bob", "waited");
    let new = world.reset("bob", None);
    world.send(alice, "bob", "written for the old key");
    assert_eq!(
        (world.texts(new, "alice").len(), last_state(&world, alice, "bob")),
        (0, MessageState::Waiting)
    );
    world.send(alice, "bob", "written after the warning");
    assert_eq!(world.texts(new, "alice"), ["written after the warning"]);
    world.confirm(alice, "bob");
    assert_eq!(world.texts(new, "alice").len(), 3);
    assert_eq!(marks(&world, new, "alice"), []);
    assert_eq!(marks(&world, alice, "bob"), [(4, MarkKind::KeyChange)]);
}

#[test]
fn a_retry_does_not_hand_a_message_to_an_unconfirmed_key() {
    let (mut world, alice, bob) = friends();
    world.lose(bob);
    let id = world.send(alice, "bob", "secret");
    let new = world.reset("bob", None);
    world.wait(DELIVERY_WAIT_MS + DAY_MS);
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Refused);
    world.call(alice, Call::Retry(id));
    assert_eq!(world.texts(new, "alice"), [""; 0]);
    world.confirm(alice, "bob");
    assert_eq!(world.texts(new, "alice"), ["secret"]);
}

#[test]
fn a_new_device_shows_a_waiting_message_only_when_it_is_sent() {
    let mut world = World::new(1, 10_000, None);
    let phone = world.install("alice", None);
    let cancelled = world.send(phone, "bob", "cancelled");
    world.send(phone, "bob", "kept");
    let laptop = world.link(phone);
    assert_eq!(world.texts(laptop, "bob"), [""; 0]);
    world.call(phone, Call::Cancel(cancelled));
    let bob = world.install("bob", None);
    world.wait(DAY_MS);
    assert_eq!(world.texts(bob, "alice"), ["kept"]);
    assert_eq!(world.texts(laptop, "bob"), ["kept"]);
}

#[test]
fn a_device_gets_nothing_that_is_written_after_its_removal_has_begun() {
    let (mut world, phone, _) = friends();
    let stolen = world.link(phone);
    world.disconnect(phone);
    world.call(phone, Call::RemoveDevice(world.state(stolen).device()));
    world.send(phone, "bob", "my laptop was stolen");
    world.connect(phone);
    assert_eq!(world.texts(stolen, "bob"), ["hello", "hi"]);
}

#[test]
fn messages_arrive_after_thousands_were_lost() {
    let mut world = World::new(1, 10_000, None);
    let alice = world.install("alice", None);
    let bob = world.install("bob", None);
    world.disconnect(bob);
    (0..2_010).for_each(|number| _ = world.send(alice, "bob", &number.to_string()));
    world.purge(bob);
    world.send(alice, "bob", "2010");
    world.connect(bob);
    assert!(world.texts(bob, "alice").into_iter().eq((0..=2_010).map(|it| it.to_string())));
}

#[test]
fn a_phone_from_a_backup_notices_it_and_loses_nothing() {
    let (mut world, alice, bob) = friends();
    world.back_up_device(alice);
    world.connect(alice);
    world.send(bob, "alice", "after the backup");
    world.lose(alice);
    let restored = world.start_backup(alice).unwrap();
    assert!(
        world.events(restored).iter().any(|it| matches!(it, MessengerEvent::CatchingUp { .. }))
    );
    assert_eq!(world.texts(restored, "bob"), ["hello", "hi", "after the backup"]);
}

#[test]
fn a_backup_from_the_middle_of_the_last_session_is_noticed() {
    let (mut world, alice, bob) = friends();
    world.back_up_device(alice);
    world.send(bob, "alice", "after the backup");
    world.lose(alice);
    let restored = world.start_backup(alice).unwrap();
    assert_eq!(world.texts(restored, "bob"), ["hello", "hi", "after the backup"]);
}

#[test]
fn a_device_that_has_sent_copies_does_not_take_itself_for_a_backup() {
    let (mut world, phone, bob) = friends();
    let laptop = world.link(phone);
    world.disconnect(bob);
    world.send(phone, "bob", "copied to the laptop");
    for device in [phone, laptop] {
        world.connect(device);
        let events = world.events(device);
        assert!(!events.iter().any(|it| matches!(it, MessengerEvent::CatchingUp { .. })));
    }
}

#[test]
fn a_reply_keeps_its_details_in_copies_repeats_and_the_history() {
    let (mut world, phone, bob) = friends();
    let laptop = world.link(phone);
    let question = world.page(phone, "bob").messages[1].key.clone();
    let body = MessageBody::with_details("yes", &MessageDetails::reply(&question)).unwrap();
    world.disconnect(bob);
    world.send_body(phone, "bob", body);
    world.purge(bob);
    world.connect(bob);
    let tablet = world.link(bob);
    for (device, other) in [(phone, "bob"), (laptop, "bob"), (bob, "alice"), (tablet, "alice")] {
        let body = world.page(device, other).messages.pop().unwrap().body;
        assert_eq!(body.text(), Some("yes"));
        assert_eq!(body.details().unwrap().replies_to().as_ref(), Some(&question));
    }
}

#[test]
fn keys_that_a_restored_phone_uses_again_lose_no_message() {
    let (mut world, alice, bob) = friends();
    world.send(alice, "bob", "before");
    world.back_up_device(alice);
    world.send(alice, "bob", "between");
    world.lose(alice);
    let restored = world.start_backup(alice).unwrap();
    world.send(restored, "bob", "restored");
    assert_eq!(world.texts(bob, "alice")[3..], ["between", "restored"]);
    assert_eq!(last_state(&world, restored, "bob"), MessageState::Delivered);
}

#[test]
fn a_second_device_repeats_nothing_for_a_false_key() {
    let mut world = World::new(1, 10_000, None);
    let phone = world.install("alice", None);
    let bob = world.install("bob", Some(1));
    let laptop = world.link(phone);
    world.disconnect(bob);
    world.send(phone, "bob", "for the real Bob");
    let impostor = world.reset("bob", Some(1));
    world.wait(DAY_MS);
    assert_eq!(world.texts(impostor, "alice"), [""; 0]);
    assert!(world.state(laptop).has_changed_key(b"bob"));
}

#[test]
fn a_restored_server_does_not_revive_a_stolen_phone() {
    let (mut world, alice, stolen) = friends();
    world.back_up_server();
    world.steal(stolen);
    let bob = world.reset("bob", None);
    world.confirm(alice, "bob");
    world.disconnect(bob);
    world.restore_server();
    world.connect(stolen);
    world.send(alice, "bob", "the new password");
    world.connect(bob);
    world.wait(DAY_MS);
    assert_eq!(world.texts(stolen, "alice"), ["hello", "hi"]);
    assert_eq!(world.texts(bob, "alice"), ["the new password"]);
    assert_eq!(world.mailboxes("bob").len(), 1);
}

#[test]
fn a_login_without_the_key_removes_no_device() {
    let (mut world, alice, bob) = friends();
    world.remove_without_key(bob).unwrap_err();
    world.send(alice, "bob", "still there");
    assert_eq!(last_state(&world, alice, "bob"), MessageState::Delivered);
}

#[test]
fn looking_at_a_new_key_confirms_nothing() {
    let (mut world, alice, bob) = friends();
    world.disconnect(bob);
    world.send(alice, "bob", "secret");
    let impostor = world.impersonate("bob");
    (0..2).for_each(|_| world.call(alice, Call::LookUp("bob".into())));
    assert!(world.state(alice).has_changed_key(b"bob"));
    assert_eq!(world.texts(impostor, "alice"), [""; 0]);
}

#[test]
fn a_text_arrives_after_its_read_receipt() {
    let (mut world, phone, bob) = friends();
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.send(phone, "bob", "lost copy");
    world.purge(laptop);
    world.send(phone, "bob", "later");
    world.read(bob, "alice");
    world.disconnect(phone);
    world.connect(laptop);
    world.connect(phone);
    assert_eq!(world.texts(laptop, "bob")[2..], ["lost copy", "later"]);
    assert_eq!(world.page(laptop, "bob").messages[2].state, MessageState::Read);
}

#[test]
fn devices_that_were_never_linked_take_no_place_and_get_no_messages() {
    let (mut world, alice, phone) = friends();
    for _ in 0..17 {
        let window = world.install("bob", None);
        world.lose(window);
    }
    world.send(alice, "bob", "for the phone");
    assert!(world.mailboxes("bob").iter().all(|(device, waiting)| *device != 1 && *waiting == 0));
    world.wait(DAY_MS);
    assert_eq!(world.mailboxes("bob").len(), 1);
    let laptop = world.link(phone);
    assert_eq!(last_state(&world, laptop, "alice"), MessageState::Unread);
}

#[test]
fn a_message_from_before_the_first_login_reaches_the_first_device() {
    let mut world = World::new(1, 10_000, None);
    world.send_bytes("shop", "bob", b"welcome");
    let bob = world.install("bob", Some(7));
    assert_eq!(world.texts(bob, "shop"), ["welcome"]);
}

#[test]
fn messages_that_a_back_end_sends_with_one_id_appear_in_each_conversation() {
    let (mut world, alice, _) = friends();
    for to in ["bob", "carol", "carol"] {
        let copy = switchboard_api::back_end_copy::encode(&[7; 16], to.as_bytes(), b"news");
        world.send_bytes("alice", "alice", &copy);
    }
    assert_eq!(world.texts(alice, "bob"), ["hello", "hi", "news"]);
    assert_eq!(world.texts(alice, "carol"), ["news"]);
}

#[test]
fn unreadable_messages_of_one_sender_are_bounded() {
    let mut world = World::new(1, 10_000, None);
    world.install("alice", Some(1));
    let bob = world.install("bob", None);
    world.send(bob, "alice", "no stranger");
    (0..UNSUPPORTED_PER_USER_MAX + 10)
        .for_each(|_| world.send_bytes("alice", "bob", b"\xffSBE\x09"));
    assert_eq!(world.count_rows(bob), 1 + UNSUPPORTED_PER_USER_MAX);
}

#[test]
fn the_keys_of_a_device_do_not_grow_with_the_weeks() {
    let mut world = World::new(1, 10_000, None);
    let bob = world.install("bob", None);
    world.wait(8 * 7 * DAY_MS);
    let bytes = world.record_bytes(bob);
    world.wait(8 * 7 * DAY_MS);
    assert!(world.record_bytes(bob) < bytes + 2_000 && bytes < 50_000, "{bytes}");
}

#[test]
fn a_contact_learns_of_a_reset_without_writing() {
    let (mut world, alice, bob) = friends();
    world.call(bob, Call::ResetAccount);
    assert_eq!(marks(&world, alice, "bob"), [(2, MarkKind::KeyChange)]);
}

#[test]
fn a_device_that_the_back_end_has_removed_leaves_the_signed_list() {
    let (mut world, _, phone) = quick_friends(1, 10_000);
    let [laptop, tablet] = [(); 2].map(|()| world.link(phone));
    world.remove_by_back_end(laptop);
    world.call(phone, Call::LookUp("bob".into()));
    assert_eq!(world.state(tablet).devices(b"bob").count(), 2);
    world.remove_by_back_end(tablet);
    world.wait(8 * DAY_MS);
    assert!(world.state(phone).is_only_device());
}

#[test]
fn a_device_that_a_restored_server_has_forgotten_stays_in_the_signed_list() {
    let (mut world, _, phone) = quick_friends(1, 10_000);
    world.back_up_server();
    let laptop = world.link(phone);
    world.disconnect(laptop);
    world.restore_server();
    world.call(phone, Call::LookUp("bob".into()));
    assert_eq!(world.state(phone).devices(b"bob").count(), 2);
}

#[test]
fn a_device_that_knows_only_removed_devices_of_a_contact_finds_the_new_one() {
    let (mut world, phone, bob) = quick_friends(1, 10_000);
    let laptop = world.link(phone);
    world.lose(bob);
    world.reset("bob", None);
    world.send(laptop, "bob", "first from the laptop");
    assert!(world.state(laptop).has_changed_key(b"bob"));
}
