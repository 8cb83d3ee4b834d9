//! The map counts each body once, whichever way its copies come and go.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::{
    command::{MessageKind, RecordRef, Rules},
    log::Position,
    state::messaging::{
        user_map::{UserMap, UserWriter},
        users::{DeviceKeys, QueuedMessage, UserRecord},
    },
};

const DEVICES: u16 = 4;
const USERS: [&[u8]; 2] = [b"ann", b"bob"];

/// Numbers that stand for a seq are distances from the newest one.
#[derive(Clone, Debug)]
enum MailboxStep {
    /// Each device whose bit is set gets the messages.
    Push {
        device_bits: u16,
        messages: u64,
    },
    Ack {
        up_to: u64,
        others: Vec<u64>,
    },
    DropExpired(u64),
    DropOldest {
        messages_max: u32,
    },
    CopyFrom(u16),
    PublishKeys,
    RemoveKeys,
    RemoveDevice,
    RemoveUser,
}

fn any_step() -> impl Strategy<Value = MailboxStep> {
    let push = (0_u16..1 << DEVICES, prop_oneof![1_u64..3, 1_u64..100]);
    let ack = (0_u64..600, proptest::collection::vec(0_u64..20, 0..8));
    prop_oneof![
        12 => push.prop_map(|(device_bits, messages)| MailboxStep::Push { device_bits, messages }),
        6 => ack.prop_map(|(up_to, others)| MailboxStep::Ack { up_to, others }),
        3 => (0_u64..300).prop_map(MailboxStep::DropExpired),
        3 => (1_u32..200).prop_map(|messages_max| MailboxStep::DropOldest { messages_max }),
        3 => (1..=DEVICES).prop_map(MailboxStep::CopyFrom),
        3 => Just(MailboxStep::PublishKeys),
        1 => Just(MailboxStep::RemoveKeys),
        1 => Just(MailboxStep::RemoveDevice),
        1 => Just(MailboxStep::RemoveUser),
    ]
}

/// Messages expire in another order than that of their seqs.
fn take_message(last_seq: &mut u64) -> QueuedMessage {
    *last_seq += 1;
    let seq = *last_seq;
    let body_len = 1 + seq as usize % 97;
    let record = RecordRef { offset: 0, len: body_len as u32, crc: 0 };
    let expires_at_ms = seq + seq % 5 * 50;
    let kind = MessageKind::Content;
    QueuedMessage::in_log(Position::clamped(seq), 0, expires_at_ms, 1, kind, record, body_len)
}

fn write_step(user: &mut UserWriter<'_>, number: u16, step: MailboxStep, last_seq: &mut u64) {
    let newest_seq = *last_seq;
    let seq_at = |distance: u64| newest_seq.saturating_sub(distance);
    let mut device = user.device_or_insert(number);
    match step {
        MailboxStep::Push { device_bits, messages } => {
            for _ in 0..messages {
                let message = take_message(last_seq);
                for number in (1..=DEVICES).filter(|it| device_bits & (1 << (it - 1)) != 0) {
                    user.device_or_insert(number).change_mailbox(|mailbox| mailbox.push(message));
                }
            }
        }
        MailboxStep::Ack { up_to, others } => {
            let seqs = Vec::from_iter(others.into_iter().map(seq_at));
            device.change_mailbox(|mailbox| mailbox.ack(seq_at(up_to), &seqs));
        }
        MailboxStep::DropExpired(distance) => {
            device.change_mailbox(|mailbox| mailbox.drop_expired(seq_at(distance)));
        }
        MailboxStep::DropOldest { messages_max } => {
            let rules = Rules { mailbox_messages_max: messages_max, ..Rules::default() };
            device.change_mailbox(|mailbox| mailbox.drop_oldest(1, &rules));
        }
        MailboxStep::CopyFrom(source) => {
            let messages = user.view().mailbox(source).clone();
            user.device_or_insert(number).change_mailbox(|mailbox| mailbox.replace(messages));
        }
        MailboxStep::PublishKeys => {
            device.set_keys(Some(&DeviceKeys::new(take_message(last_seq), 1)));
        }
        MailboxStep::RemoveKeys => device.set_keys(None),
        MailboxStep::RemoveDevice => user.remove_device(number),
        MailboxStep::RemoveUser => user.clear(),
    }
}

fn read_user(map: &UserMap, name: &[u8]) -> UserRecord<'static> {
    map.read(name, |user| user.to_record()).unwrap_or_default()
}

/// Returns the number of different records, and the length of their bodies.
fn count_bodies(map: &UserMap) -> (u64, u64) {
    let mut lengths_by_seq = BTreeMap::new();
    for name in USERS {
        let user = read_user(map, name);
        let records = user.devices.iter().flat_map(|device| device.stored_records());
        lengths_by_seq.extend(records.map(|it| (it.seq(), it.body_len() as u64)));
    }
    (lengths_by_seq.len() as u64, lengths_by_seq.values().sum())
}

fn count_keys(map: &UserMap) -> u64 {
    let count = |name| map.read(name, |user| user.devices().filter(|it| it.has_keys()).count());
    USERS.map(count).iter().sum::<usize>() as u64
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn the_total_of_bodies_counts_each_once_after_every_change_and_after_a_load(
        steps in proptest::collection::vec((0..USERS.len(), 1..=DEVICES, any_step()), 0..120),
    ) {
        let map = UserMap::new(&[3; 16]);
        let mut last_seq = 0;
        for (user, device, step) in steps {
            map.write(USERS[user], |user| write_step(user, device, step, &mut last_seq));
            let totals = map.totals();
            let messages = totals.mailboxes.minus(totals.repeated).messages;
            prop_assert_eq!((messages + count_keys(&map), totals.body_bytes()), count_bodies(&map));
        }
        let loaded = UserMap::new(&[7; 16]);
        let mut loader = loaded.bulk_load();
        for name in USERS {
            loader.add_user(name, &mut read_user(&map, name));
        }
        prop_assert!(loader.finish());
        prop_assert_eq!(loaded.totals(), map.totals());
    }
}
