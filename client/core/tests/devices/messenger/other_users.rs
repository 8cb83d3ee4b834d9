//! What another account can make a device keep, compute or send.

use switchboard_core::{
    MessengerState,
    limits::{
        CONTACT_REPAIR_COST_MAX, DELIVERY_WAIT_MS, FORMER_DEVICES_MAX, MESSAGE_BYTES_MAX,
        REFILLS_PER_HOUR_MAX, SIGNALS_PER_MINUTE_MAX, STRANGERS_REPAIR_COST_MAX,
    },
    messenger::{Action, MessageBody, ReceivedMessage},
};

use super::{ALICE, BOB, CAROL, alice_and_bob, store::TestCluster};

const HOUR_MS: u64 = 3_600_000;

fn let_an_hour_pass(cluster: &mut TestCluster) {
    cluster.now_ms += HOUR_MS;
    cluster.call(ALICE, MessengerState::tick);
}

#[test]
fn a_flood_of_signals_gets_few_answers() {
    let mut cluster = alice_and_bob();
    for (from, to) in [(ALICE, "bob"), (BOB, "alice")] {
        cluster.send(from, to, "hello");
        cluster.call(from, |it, now_ms| it.allow_presence(true, now_ms));
    }
    let now_ms = cluster.now_ms;
    let mut count_answers = |now_ms| {
        let bob = &mut cluster.device(BOB).messenger;
        bob.watch_presence(Vec::new(), now_ms).unwrap();
        let asked = bob.watch_presence(vec!["alice".into()], now_ms).unwrap();
        let [Action::Signal { body, .. }] = &asked.actions[..] else { panic!("{asked:?}") };
        cluster.device(ALICE).messenger.receive_signal(b"bob", 1, body, now_ms).actions.len() as u32
    };
    let answers = (0..2 * SIGNALS_PER_MINUTE_MAX).map(|_| count_answers(now_ms));
    assert_eq!(answers.sum::<u32>(), SIGNALS_PER_MINUTE_MAX);
    assert_eq!(count_answers(now_ms + 60_000), 1);
}

#[test]
fn claimed_keys_are_replaced_only_a_few_times_an_hour() {
    let mut cluster = alice_and_bob();
    let_an_hour_pass(&mut cluster);
    let mut keys = Vec::new();
    for _ in 0..2 * REFILLS_PER_HOUR_MAX {
        cluster.call(ALICE, MessengerState::keys_low);
        keys.push(cluster.fallback_key(ALICE));
    }
    keys.dedup();
    assert_eq!(keys.len(), REFILLS_PER_HOUR_MAX as usize);
    let_an_hour_pass(&mut cluster);
    assert!(!keys.contains(&cluster.fallback_key(ALICE)));
}

#[test]
fn a_stranger_who_keeps_replacing_its_device_leaves_few_records() {
    let mut cluster = alice_and_bob();
    let before = cluster.device(ALICE).stored().0.len();
    for _ in 0..FORMER_DEVICES_MAX + 5 {
        cluster.now_ms += 1;
        cluster.add(BOB);
        cluster.call(BOB, MessengerState::reset_account);
        cluster.send(BOB, "alice", "me again");
        cluster.run();
    }
    assert_eq!(cluster.device(ALICE).texts("bob").len(), FORMER_DEVICES_MAX + 5);
    // The sessions of the current device, two records of the contact, and one of the mailbox.
    assert_eq!(cluster.device(ALICE).stored().0.len() - before, FORMER_DEVICES_MAX + 4);
}

#[test]
fn a_contact_gets_repeats_up_to_its_allowance_and_the_rest_later() {
    let mut cluster = alice_and_bob();
    cluster.stop(BOB);
    // Padding makes each message cost a little more.
    let count = CONTACT_REPAIR_COST_MAX as usize * 1024 / MESSAGE_BYTES_MAX;
    for id in 0..count as u128 {
        let body = MessageBody::Data(vec![0; MESSAGE_BYTES_MAX]);
        cluster.call(ALICE, |it, now_ms| it.send(id.to_be_bytes(), b"bob", body, now_ms).unwrap());
    }
    // Bob acknowledges nothing, so Alice repeats everything.
    cluster.now_ms += DELIVERY_WAIT_MS;
    cluster.kill(ALICE);
    cluster.run();
    let repeats = cluster.count_in_mailboxes() - count;
    assert!((count * 9 / 10..count).contains(&repeats), "{repeats}");
    cluster.send(ALICE, "bob", "a new message does not wait");
    cluster.run();
    assert_eq!(cluster.count_in_mailboxes(), count + repeats + 1);
    let_an_hour_pass(&mut cluster);
    assert_eq!(cluster.count_in_mailboxes(), 2 * count + 1);
}

#[test]
fn all_strangers_share_one_allowance_for_requests() {
    let mut cluster = alice_and_bob();
    cluster.add(CAROL);
    for stranger in [BOB, CAROL] {
        cluster.send(stranger, "alice", "hello");
        cluster.run();
        cluster.stop(stranger);
    }
    // A request costs 1, and the key for its new session 4.
    let in_an_hour = STRANGERS_REPAIR_COST_MAX as usize / 5;
    for (id, (user, from_device)) in (0_u128..).zip([BOB, CAROL].repeat(in_an_hour)) {
        let message_id = id.to_be_bytes();
        let from_user = user.into();
        let body = b"\xffSBE\x01".into();
        let stored_at_ms = cluster.now_ms;
        let unreadable =
            ReceivedMessage { message_id, from_user, from_device, seq: 0, stored_at_ms, body };
        cluster.call(ALICE, |alice, now_ms| alice.receive(unreadable, now_ms));
    }
    assert_eq!(cluster.count_in_mailboxes(), in_an_hour);
}
