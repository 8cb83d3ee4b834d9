//! Tests `UserMap` against a standard map as the model, and checks that concurrent readers never
//! see a torn session.

mod memory;
mod seqlock;
mod several_devices;
mod shared_bodies;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use proptest::prelude::*;

use super::*;
use crate::{
    command::{ClaimKey, DeviceId},
    state::{
        SessionRecord,
        messaging::users::{
            DeviceKeys, DeviceRecord, KeyClaim, Mailbox, MessageLocation, QueuedMessage,
            StoredDeviceList,
        },
    },
};

fn session(gateway_id: u32, number: u64) -> SessionRecord {
    SessionRecord {
        gateway_id,
        incarnation: number % 3,
        connection_id: !number,
        epoch: number,
        connected_at_ms: number,
    }
}

type UsersByName = BTreeMap<Vec<u8>, UserRecord<'static>>;

fn describe(user: &UserRecord<'_>) -> String {
    format!("{user:?}")
}

/// Names of several lengths that share one bucket, so that its table and its spaces get crowded.
fn names_of_first_bucket(map: &UserMap, count: usize) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    let mut buffer = [b'-'; 64];
    let mut number = 0_u32;
    while names.len() < count {
        number += 1;
        buffer[..4].copy_from_slice(&number.to_le_bytes());
        let name = &buffer[..[3, 16, 17, 36, 64][names.len() % 5]];
        if map.key(name).hashes.bucket() == 0 {
            names.push(name.to_vec());
        }
    }
    names
}

#[derive(Clone, Debug)]
enum DeviceStep {
    Claim(u32),
    EndSession,
    Push,
    ClearMailbox,
    SetPushToken(Option<usize>),
    SetLastSeen(u64),
    PublishKeys([u64; 2]),
    SetList(Option<Vec<u16>>),
    MarkErased,
    RemoveDevice,
    RemoveUser,
}

fn any_device() -> impl Strategy<Value = u16> {
    proptest::sample::select(&[1, 1, 1, 2, 300, u16::MAX][..])
}

fn any_step() -> impl Strategy<Value = DeviceStep> {
    let listed = proptest::option::of(proptest::collection::vec(any_device(), 0..3));
    prop_oneof![
        9 => (1_u32..5).prop_map(DeviceStep::Claim),
        2 => Just(DeviceStep::EndSession),
        6 => Just(DeviceStep::Push),
        3 => Just(DeviceStep::ClearMailbox),
        2 => proptest::option::of(0_usize..200).prop_map(DeviceStep::SetPushToken),
        1 => any::<u64>().prop_map(DeviceStep::SetLastSeen),
        3 => any::<[u64; 2]>().prop_map(DeviceStep::PublishKeys),
        3 => listed.prop_map(DeviceStep::SetList),
        1 => Just(DeviceStep::MarkErased),
        4 => Just(DeviceStep::RemoveDevice),
        3 => Just(DeviceStep::RemoveUser),
    ]
}

fn build_keys([a, b]: [u64; 2]) -> DeviceKeys {
    let mut keys = DeviceKeys::new(QueuedMessage::for_test(a % 999 + 2, b % 2), 100);
    keys.record.set_location(MessageLocation::InBodyFile { file: a as u32, offset: b as u32 });
    keys.record.crc = !a as u32;
    let history = &mut keys.history;
    history.losses = !b as u32;
    history.acknowledged_epoch = a;
    history.acknowledged_seq = b;
    for request in 0..a as u8 % 17 {
        let device = DeviceId::new("ann", 1);
        let claimer = DeviceId::new("bob", 1);
        let claim = ClaimKey { device, claimer, request_id: [request; 16] };
        keys.claim(KeyClaim::new(&[1; 16], &claim), false);
    }
    keys
}

fn build_list(version: u64, listed: Option<Vec<u16>>) -> StoredDeviceList<'static> {
    let signed = version.to_le_bytes().to_vec().into();
    StoredDeviceList { version, signed, devices: listed.map(Vec::into) }
}

fn push_message(mailbox: &mut Mailbox, seq: u64) {
    mailbox.push(QueuedMessage::for_test(seq, mailbox.tail()));
}

/// Applies a step to a user of the model.
fn apply_step(user: &mut UserRecord<'_>, device_number: u16, step: &DeviceStep, number: u64) {
    let found = user.devices.binary_search_by_key(&device_number, |device| device.number);
    let (Ok(rank) | Err(rank)) = found;
    if found.is_err() {
        user.devices.insert(rank, DeviceRecord::new(device_number));
    }
    let device = &mut user.devices[rank];
    match step.clone() {
        DeviceStep::Claim(gateway) => {
            device.session = Some(session(gateway, number));
            device.last_seen_ms = number;
        }
        DeviceStep::EndSession => {
            device.session = None;
            device.last_seen_ms = number + 7;
        }
        DeviceStep::Push => push_message(device.mailbox.to_mut(), number),
        DeviceStep::ClearMailbox => drop(device.mailbox.to_mut().clear()),
        DeviceStep::SetPushToken(length) => {
            device.push_token = length.map(|length| vec![number as u8; length].into());
        }
        DeviceStep::SetLastSeen(ms) => device.last_seen_ms = ms,
        DeviceStep::PublishKeys(values) => device.keys = Some(build_keys(values)),
        DeviceStep::SetList(listed) => user.device_list = Some(build_list(number, listed)),
        DeviceStep::MarkErased => device.is_erased = true,
        DeviceStep::RemoveDevice => drop(user.devices.remove(rank)),
        DeviceStep::RemoveUser => *user = UserRecord::default(),
    }
    prune(user);
}

fn is_primary_unlisted(user: &UserRecord<'_>) -> bool {
    user.device_list.as_ref().is_some_and(|list| list.omits(1))
}

fn prune(user: &mut UserRecord<'_>) {
    if user.devices.iter().all(|device| device.keys.is_none()) {
        user.device_list = None;
    }
    let keeps_primary = is_primary_unlisted(user);
    user.devices.retain(|it| {
        let is_registered =
            if it.number == 1 { keeps_primary && it.last_seen_ms > 0 } else { !it.is_erased };
        let has_records = it.stored_records().next().is_some();
        is_registered || has_records || it.session.is_some() || it.push_token.is_some()
    });
}

fn expected_sessions(user: &UserRecord<'_>) -> DeviceSessions {
    let mut sessions: BTreeMap<_, _> =
        user.devices.iter().map(|it| (it.number, it.session)).collect();
    if !is_primary_unlisted(user) {
        sessions.entry(1).or_default();
    }
    sessions.into_iter().collect()
}

/// Applies a step to a user of the map.
fn write_step(user: &mut UserWriter<'_>, device_number: u16, step: &DeviceStep, number: u64) {
    let mut device = user.device_or_insert(device_number);
    match step.clone() {
        DeviceStep::Claim(gateway) => device.set_online(&session(gateway, number), number),
        DeviceStep::EndSession => device.set_offline(number + 7),
        DeviceStep::Push => device.change_mailbox(|mailbox| {
            mailbox.push(QueuedMessage::for_test(number, mailbox.tail()))
        }),
        DeviceStep::ClearMailbox => drop(device.clear_mailbox()),
        DeviceStep::SetPushToken(length) => {
            device.set_push_token(length.map(|length| vec![number as u8; length]).as_deref());
        }
        DeviceStep::SetLastSeen(ms) => match device.view().session() {
            Some(session) => device.set_online(&session, ms),
            None => device.set_offline(ms),
        },
        DeviceStep::PublishKeys(values) => device.set_keys(Some(&build_keys(values))),
        DeviceStep::SetList(listed) => user.set_device_list(Some(&build_list(number, listed))),
        DeviceStep::MarkErased => device.set_erased(true),
        DeviceStep::RemoveDevice => user.remove_device(device_number),
        DeviceStep::RemoveUser => user.clear(),
    }
}

fn build_user(devices: u16, number: u64) -> UserRecord<'static> {
    let mut user = UserRecord::default();
    for device in 1..=devices {
        for step in [DeviceStep::Claim(1), DeviceStep::Push, DeviceStep::PublishKeys([number, 0])] {
            apply_step(&mut user, device, &step, number);
        }
    }
    user
}

fn replace_user(map: &UserMap, name: &[u8], mut user: UserRecord<'_>) {
    map.write(name, |writer| {
        writer.clear();
        writer.create(&mut user, |origin| map.session_index.gateways.acquire(origin, 1));
    });
}

/// Looks up the session of the primary device, with the lock if necessary.
fn primary_session(map: &UserMap, name: &[u8]) -> Option<SessionRecord> {
    let found = map.session_index.session(map.key(name), 1);
    found.unwrap_or_else(|_| map.read(name, |user| user.device(1)?.session()))
}

fn sessions_without_lock(map: &UserMap, name: &[u8]) -> Option<DeviceSessions> {
    let mut devices = DeviceSessions::new();
    map.session_index.devices(map.key(name), &mut devices).ok()?;
    Some(devices)
}

/// Removes all users, and checks that they leave no record, mailbox or gateway number behind.
fn assert_nothing_leaks<'a>(map: &UserMap, names: impl Iterator<Item = &'a Vec<u8>>) {
    for name in names {
        map.write(name, |user| user.clear());
        assert_eq!(primary_session(map, name), None);
    }
    for (number, bucket) in map.buckets.iter().enumerate() {
        let Some(contents) = &*bucket.lock() else { continue };
        assert!(map.session_index.table(number).entries().is_empty());
        assert!(contents.mailboxes.is_empty());
        assert_eq!(contents.cold.allocated_bytes(), 0);
        assert_eq!(contents.totals, UserTotals::default());
    }
    assert!(map.session_gateways().is_empty());
}

fn collect_users(map: &UserMap) -> UsersByName {
    let mut users = UsersByName::new();
    for index in 0..USER_BUCKETS {
        map.read_bucket(index, |bucket| {
            let Some(bucket) = bucket else { return };
            bucket.for_each(|name, user| {
                assert!(users.insert(name.to_vec(), user.to_record().expect("a record")).is_none());
            });
        });
    }
    users
}

fn assert_equals_model(map: &UserMap, model: &UsersByName) {
    let users = collect_users(map);
    assert!(users.keys().eq(model.keys()));
    let mut totals = UserTotals { users: model.len() as u64, ..UserTotals::default() };
    for (name, user) in model {
        assert_eq!(describe(&users[name]), describe(user));
        assert_eq!(sessions_without_lock(map, name), Some(expected_sessions(user)));
        let mut seqs = BTreeSet::new();
        for device in &user.devices {
            totals.sessions += u64::from(device.session.is_some());
            totals.mailboxes = totals.mailboxes.plus(device.mailbox.usage());
            for copy in device.mailbox.iter().filter(|message| !seqs.insert(message.seq())) {
                totals.repeated = totals.repeated.plus(MailboxUsage::of_message(copy));
            }
        }
    }
    assert_eq!(map.totals(), totals);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn user_map_behaves_as_an_ordinary_map(
        steps in proptest::collection::vec((prop_oneof![0_u16..10, 0_u16..400], any_device(), any_step()), 0..1_200),
    ) {
        let map = UserMap::new(&[3; 16]);
        let mut model = UsersByName::new();
        let mut names = names_of_first_bucket(&map, 200);
        names.extend((0..200).map(|n| format!("user {n}").into_bytes()));
        for (number, (user, device, step)) in (1..).zip(&steps) {
            let name = &names[usize::from(*user)];
            let mut user = model.remove(name).unwrap_or_default();
            apply_step(&mut user, *device, step, number);
            map.write(name, |user| write_step(user, *device, step, number));
            let stored = map.read(name, |user| user.to_record()).unwrap_or_default();
            prop_assert_eq!(describe(&stored), describe(&user));
            prop_assert_eq!(sessions_without_lock(&map, name), Some(expected_sessions(&user)));
            for number in [0, 1, 2, 3, 300, u16::MAX] {
                let device = user.devices.iter().find(|it| it.number == number);
                let found = map.session_index.session(map.key(name), number);
                prop_assert_eq!(found, Ok(device.and_then(|it| it.session)));
            }
            if !user.devices.is_empty() {
                model.insert(name.clone(), user);
            }
        }
        assert_equals_model(&map, &model);
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let mut batch = Vec::new();
        map.session_index().devices_of_each(&names, |_, found| batch.push(found.ok().cloned()));
        prop_assert!(batch.into_iter().eq(names.iter().map(|it| sessions_without_lock(&map, it))));
        assert_nothing_leaks(&map, model.keys());
        assert_bulk_load_gives(&model);
    }
}

fn assert_bulk_load_gives(model: &UsersByName) {
    let map = UserMap::new(&[7; 16]);
    for is_first_load in [true, false] {
        let mut loader = map.bulk_load();
        model.iter().for_each(|(name, user)| loader.add_user(name, &mut user.clone()));
        assert_eq!(loader.finish(), is_first_load || model.is_empty(), "the same user twice");
        assert_equals_model(&map, model);
    }
    assert_nothing_leaks(&map, model.keys());
}

#[test]
fn bulk_load_of_sessions_gives_the_same_map_as_single_writes() {
    let written = UserMap::new(&[3; 16]);
    let loaded = UserMap::new(&[3; 16]);
    let mut names = names_of_first_bucket(&written, 300);
    names.extend((0..300).map(|n| format!("user {n}").into_bytes()));
    let mut loader = loaded.bulk_load();
    for (n, name) in (0..).zip(&names) {
        claim_session(&written, name, n);
        loader.add_session(name, &session(1, n));
    }
    assert!(loader.finish());
    for name in &names {
        let mut loader = loaded.bulk_load();
        loader.add_session(name, &session(2, 0));
        assert!(!loader.finish(), "the same user twice");
    }
    assert_equals_model(&loaded, &collect_users(&written));
    assert_nothing_leaks(&loaded, names.iter());
}

#[test]
fn history_survives_numbers_that_outgrow_their_bytes() {
    let map = UserMap::new(&[3; 16]);
    let mut user = build_user(2, 1);
    replace_user(&map, b"ann", user.clone());
    for bits in (0..64).chain([0]) {
        let history = &mut user.devices[0].keys.as_mut().expect("keys").history;
        history.losses = 1 << (bits / 2);
        history.acknowledged_seq = 1 << bits;
        map.write(b"ann", |user| user.device_or_insert(1).change_history(|old| *old = *history));
        assert_equals_model(&map, &UsersByName::from([(b"ann".to_vec(), user.clone())]));
    }
}

#[test]
fn a_batch_notices_that_a_prefetched_record_has_moved() {
    let map = UserMap::new(&[3; 16]);
    let names = names_of_first_bucket(&map, 300);
    names.iter().for_each(|name| claim_session(&map, name, 1));
    let mut number = 1;
    map.session_index.devices_of_each(&[&names[299][..]; 2], |name, found| {
        assert_eq!(found.expect("no writer")[..], [(1, Some(session(1, number)))]);
        // The compaction leaves an intact copy of the record behind.
        names[..299].iter().for_each(|name| map.write(name, |user| user.clear()));
        number += 1;
        claim_session(&map, name, number);
    });
}

fn claim_session(map: &UserMap, name: &[u8], number: u64) {
    map.write(name, |user| write_step(user, 1, &DeviceStep::Claim(1), number));
}

#[test]
fn bucket_grows_from_small_to_large_blocks_and_frees_them() {
    let map = UserMap::new(&[3; 16]);
    let names = names_of_first_bucket(&map, 6_000);
    (0..).zip(&names).for_each(|(n, name)| claim_session(&map, name, n));
    assert!((0..).zip(&names).all(|(n, name)| primary_session(&map, name) == Some(session(1, n))));
    assert_nothing_leaks(&map, names.iter());
    assert!(map.session_index.arena.used_bytes(size_of::<u64>()) < 4_096);
    assert!(map.session_index.tables.used_bytes(size_of::<u64>()) < 1_024);
}

#[test]
fn names_that_differ_only_in_trailing_zeros_are_different_users() {
    let map = UserMap::new(&[3; 16]);
    for length in 0..=255 {
        // The time has more bits than a hot record holds.
        let number = u64::MAX - length as u64;
        claim_session(&map, &vec![0; length], number);
        assert_eq!(primary_session(&map, &vec![0; length]), Some(session(1, number)));
        let (address, _) = map.session_index.find(map.key(&vec![0; length]));
        let words = map.session_index.arena.words_from(address);
        assert!(HotRecord::named(words, &vec![0; length + 1]).is_none());
        assert!(HotRecord::named(words, &vec![0; length + 256]).is_none());
    }
    assert_eq!(collect_users(&map).len(), 256);
}

/// XXH3 multiplies two words of a name. A word that equals its public secret erases the other word.
#[test]
fn names_with_the_same_fixed_hash_spread_over_the_table() {
    let map = UserMap::new(&[3; 16]);
    let mut fixed_hashes = BTreeSet::new();
    for n in 0..4_000 {
        let name = [0xbe4b_a423_396c_feb8, n, 0, 0].map(u64::to_le_bytes).concat();
        fixed_hashes.insert(map.key(&name).hashes.fixed);
        claim_session(&map, &name, n);
    }
    assert_eq!(fixed_hashes.len(), 1);
    for bucket in 0..USER_BUCKETS {
        let table = map.session_index.table(bucket);
        assert!(table.0.split(|entry| entry.load(Relaxed) == 0).all(|run| run.len() < 100));
    }
    assert_eq!(collect_users(&map).len(), 4_000);
}

#[test]
fn empty_buckets_have_no_contents_and_no_expiry() {
    let map = UserMap::new(&[3; 16]);
    map.write(b"alice", |user| write_step(user, 1, &DeviceStep::Push, 1));
    let used = map.key(b"alice").hashes.bucket();
    for (index, next_expiry_ms) in map.next_expiries_ms().enumerate() {
        assert_eq!(map.read_bucket(index, |bucket| bucket.is_some()), index == used);
        assert_eq!(next_expiry_ms, if index == used { 9 } else { u64::MAX });
    }
    assert!(map.may_have_expired(used, 9) && !map.may_have_expired(used, 8));
    map.write(b"alice", |user| user.clear());
    assert_eq!(map.next_expiries_ms().min(), Some(u64::MAX));
}

/// The fields of each session are derived from its user and round, so that readers notice a mix of
/// two sessions. Every round uses different gateways, so that gateway numbers are reused.
#[test]
fn readers_never_see_a_mix_of_two_sessions() {
    const USERS: u64 = 4_000;
    const ROUNDS: u64 = 12;
    let map = UserMap::new(&[3; 16]);
    let name = |n: u64| [n.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes(), n.to_be_bytes()];
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..2 {
            let map = &map;
            let is_done = &is_done;
            scope.spawn(move || {
                let mut n = thread;
                while !is_done.load(Relaxed) {
                    n = (n + 7) % USERS;
                    let name = name(n);
                    if let Some(found) = primary_session(map, name.as_flattened()) {
                        assert_eq!(found.connection_id % USERS, n, "session of another user");
                        let round = found.connection_id / USERS;
                        let parts = (found.epoch, found.connected_at_ms, found.incarnation);
                        assert_eq!(parts, (round + n, round, round), "mix of two sessions");
                        assert_eq!(u64::from(found.gateway_id), n % 16 + round);
                    }
                }
            });
        }
        for round in 1..=ROUNDS {
            for n in 0..USERS {
                let removed = (n + USERS / 2) % USERS;
                map.write(name(removed).as_flattened(), |user| user.clear());
                map.write(name(n).as_flattened(), |user| {
                    let session = SessionRecord {
                        gateway_id: (n % 16 + round) as u32,
                        incarnation: round,
                        connection_id: round * USERS + n,
                        epoch: round + n,
                        connected_at_ms: round,
                    };
                    user.device_or_insert(1).set_online(&session, round);
                });
            }
        }
        is_done.store(true, Relaxed);
    });
}
