//! Tests `UserMap` against a standard map as the model, and checks that concurrent readers never
//! see a torn session.

mod several_devices;

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use proptest::prelude::*;

use super::*;
use crate::{
    ClaimKey, DeviceId, SessionRecord,
    state::messaging::users::{
        DeviceKeys, KeyClaim, MessageLocation, QueuedMessage, StoredDeviceList,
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

fn describe(user: &UserRecord) -> String {
    format!("{user:?}")
}

/// Generates short names, names of the maximum short length, and long names. The set is small, so
/// that test steps often hit the same user.
fn user_name(number: u16) -> Vec<u8> {
    let length = [3, 16, 17, 36, 64][usize::from(number % 5)];
    let mut name = vec![b'-'; length];
    name[..2].copy_from_slice(&number.to_be_bytes());
    name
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

fn build_keys([a, b]: [u64; 2]) -> Box<DeviceKeys> {
    let mut keys = DeviceKeys::new(QueuedMessage::for_test(a % 999 + 2, b % 2), 100);
    keys.record.set_location(MessageLocation::InBodyFile { file: a as u32, offset: b as u32 });
    keys.record.crc = !a as u32;
    let history = &mut keys.history;
    (history.losses, history.acknowledged_epoch, history.acknowledged_seq) = (!b as u32, a, b);
    for request in 0..a as u8 % 4 {
        let (device, claimer) = (DeviceId::new("ann", 1), DeviceId::new("bob", 1));
        let claim = ClaimKey { device, claimer, request_id: [request; 16] };
        keys.claim(KeyClaim::new(&[1; 16], &claim), false);
    }
    Box::new(keys)
}

fn apply_step(user: &mut UserRecord, device_number: u16, step: &DeviceStep, number: u64) {
    let device = user.device_or_insert(device_number);
    match step.clone() {
        DeviceStep::Claim(gateway) => {
            (device.session, device.last_seen_ms) = (Some(session(gateway, number)), number);
        }
        DeviceStep::EndSession => drop(device.end_session(number + 7)),
        DeviceStep::Push => {
            device.mailbox.push(QueuedMessage::for_test(number, device.mailbox.tail()));
        }
        DeviceStep::ClearMailbox => drop(device.mailbox.clear()),
        DeviceStep::SetPushToken(length) => {
            device.push_token = length.map(|length| vec![number as u8; length].into());
        }
        DeviceStep::SetLastSeen(ms) => device.last_seen_ms = ms,
        DeviceStep::PublishKeys(values) => device.keys = Some(build_keys(values)),
        DeviceStep::SetList(listed) => user.set_device_list(StoredDeviceList {
            version: number,
            signed: number.to_le_bytes().into(),
            devices: listed.map(Vec::into),
        }),
        DeviceStep::MarkErased => device.is_erased = true,
        DeviceStep::RemoveDevice => drop(user.remove(device_number)),
        DeviceStep::RemoveUser => *user = UserRecord::default(),
    }
}

/// Looks up the session of the primary device, with the lock if necessary.
fn primary_session(map: &UserMap, name: &[u8]) -> Option<SessionRecord> {
    let found = map.session_index.session(&map.session_index.key(name), 1);
    found.unwrap_or_else(|_| map.read(name, |user| user?.device(1)?.session))
}

/// Removes all users, and checks that they leave no side entry and no gateway number behind.
fn assert_nothing_leaks<'a>(map: &UserMap, names: impl Iterator<Item = &'a Vec<u8>>) {
    for name in names {
        map.with_bucket(map.session_index.key(name).bucket, |bucket| {
            bucket.change(
                name,
                &bucket.index.key(name),
                |_| (),
                |user| *user = UserRecord::default(),
            );
            let contents = &bucket.contents;
            assert!(
                !contents.is_empty()
                    || (contents.mailboxes.is_empty() && contents.details.is_empty())
            );
        });
    }
    assert!(map.buckets.iter().all(|bucket| bucket.lock().is_none()));
    assert!(map.session_index.gateways.is_empty());
}

fn assert_equals_model(map: &UserMap, model: &BTreeMap<Vec<u8>, UserRecord>) {
    let mut seen = BTreeMap::new();
    let (mut totals, mut expected) = (Default::default(), Default::default());
    for index in 0..USER_BUCKETS {
        map.read_bucket(index, |bucket| {
            let Some(bucket) = bucket else { return };
            bucket.for_each(|name, user| drop(seen.insert(name.to_vec(), describe(user))));
            totals = UserTotals::plus(totals, bucket.totals());
        });
        assert!(map.session_index().table(index).is_consistent());
    }
    let expected_users: BTreeMap<_, _> =
        model.iter().map(|(name, user)| (name.clone(), describe(user))).collect();
    assert_eq!(seen, expected_users);
    model.values().for_each(|user| {
        expected = UserTotals::plus(expected, user.totals());
    });
    assert_eq!(totals, expected);
    assert_eq!(map.totals(), expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn user_map_behaves_as_an_ordinary_map(
        steps in proptest::collection::vec((prop_oneof![0_u16..10, 0_u16..400], any_device(), any_step()), 0..1_200),
    ) {
        let (map, mut model) = (UserMap::new(&[3; 16]), BTreeMap::<Vec<u8>, UserRecord>::new());
        for (number, (user, device, step)) in steps.iter().enumerate() {
            let (name, number) = (user_name(*user), number as u64 + 1);
            let mut user = model.remove(&name).unwrap_or_default();
            apply_step(&mut user, *device, step, number);
            if !user.prune() {
                model.insert(name.clone(), user);
            }
            map.write(&name, |user| apply_step(user, *device, step, number));
            let kept = model.get(&name);
            prop_assert_eq!(
                map.read(&name, |user| user.map(describe)),
                kept.map(describe)
            );
            let connected = kept.and_then(|user| user.device(1)?.session);
            prop_assert_eq!(primary_session(&map, &name), connected);
            let (index, user) = (map.session_index(), kept.cloned().unwrap_or_default());
            let key = index.key(&name);
            if let Ok(devices) = index.devices(&key) {
                prop_assert_eq!(devices, user.device_sessions());
                for device in [0, 1, 2, 3, 300, u16::MAX] {
                    let expected = user.device(device).and_then(|it| it.session);
                    prop_assert_eq!(index.session(&key, device), Ok(expected));
                }
            } else {
                let mut devices = model.values().flat_map(UserRecord::devices);
                prop_assert!(devices.any(|it| it.last_seen_ms > slot::LAST_SEEN_MS_MAX));
            }
        }
        assert_equals_model(&map, &model);
        let names: Vec<&[u8]> = model.keys().map(Vec::as_slice).collect();
        let mut keys = Vec::new();
        map.session_index().for_each_key(&names, |_, key| keys.push(*key));
        prop_assert!(keys.into_iter().eq(names.iter().map(|name| map.session_index().key(name))));
        assert_nothing_leaks(&map, model.keys());
    }
}

fn claim_session(map: &UserMap, name: &[u8], number: u64) {
    map.write(name, |user| {
        let device = user.device_or_insert(1);
        device.session = Some(session(1, number));
        device.last_seen_ms = number;
    });
}

#[test]
fn bucket_grows_from_small_to_large_blocks_and_frees_them() {
    let map = UserMap::new(&[3; 16]);
    let in_first = |n: &u64| map.session_index().key(&n.to_be_bytes()).bucket == 0;
    let names: Vec<u64> = (0..6_000_000).filter(in_first).collect();
    assert!(names.len() > 5_000);
    names.iter().for_each(|n| claim_session(&map, &n.to_be_bytes(), *n));
    assert!(map.session_index().table(0).is_consistent());
    assert!(names.iter().all(|n| primary_session(&map, &n.to_be_bytes()) == Some(session(1, *n))));
    for n in &names {
        map.write(&n.to_be_bytes(), |user| *user = UserRecord::default());
        assert_eq!(primary_session(&map, &n.to_be_bytes()), None);
    }
    assert_eq!(map.session_index().table(0).occupied_slots().count(), 0);
    assert!(map.buckets[0].lock().is_none());
}

#[test]
fn empty_buckets_have_no_contents_and_no_expiry() {
    let map = UserMap::new(&[3; 16]);
    let add_message = |user: &mut UserRecord| {
        user.device_or_insert(1).mailbox.push(QueuedMessage::for_test(1, 0));
    };
    map.write(b"alice", add_message);
    let used = map.session_index().key(b"alice").bucket;
    for (index, next_expiry_ms) in map.next_expiries_ms().enumerate() {
        assert_eq!(map.read_bucket(index, |bucket| bucket.is_some()), index == used);
        assert_eq!(next_expiry_ms, if index == used { 9 } else { u64::MAX });
    }
    assert!(map.may_have_expired(used, 9) && !map.may_have_expired(used, 8));
    map.write(b"alice", |user| *user = UserRecord::default());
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
            let (map, is_done) = (&map, &is_done);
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
                map.write(name(removed).as_flattened(), |user| *user = UserRecord::default());
                map.write(name(n).as_flattened(), |user| {
                    let device = user.device_or_insert(1);
                    device.last_seen_ms = round;
                    device.session = Some(SessionRecord {
                        gateway_id: (n % 16 + round) as u32,
                        incarnation: round,
                        connection_id: round * USERS + n,
                        epoch: round + n,
                        connected_at_ms: round,
                    });
                });
            }
        }
        is_done.store(true, Relaxed);
    });
}
