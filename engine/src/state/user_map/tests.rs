//! Tests `UserMap` against a standard map as the model, and checks that concurrent readers never
//! see a torn session.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::BytesMut;
use proptest::prelude::*;

use super::*;
use crate::{
    SessionRecord,
    state::users::{QueuedMessage, encode_user},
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

fn encode_to_bytes(user: &UserRecord) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    encode_user(&mut bytes, b"", user, None);
    bytes.to_vec()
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
enum UserStep {
    Claim(u16, u16, u32),
    EndSessions(u16),
    Push(u16),
    ClearMailboxes(u16),
    SetPushToken(u16),
    SetLastSeen(u16, u64),
    Remove(u16),
}

fn any_step() -> impl Strategy<Value = UserStep> {
    let user = 0_u16..400;
    prop_oneof![
        9 => (user.clone(), 1_u16..3, 1_u32..5).prop_map(|(u, d, g)| UserStep::Claim(u, 1 + d / 2, g)),
        2 => user.clone().prop_map(UserStep::EndSessions),
        4 => user.clone().prop_map(UserStep::Push),
        3 => user.clone().prop_map(UserStep::ClearMailboxes),
        1 => user.clone().prop_map(UserStep::SetPushToken),
        1 => (user.clone(), any::<u64>()).prop_map(|(user, ms)| UserStep::SetLastSeen(user, ms)),
        4 => user.prop_map(UserStep::Remove),
    ]
}

fn apply_step(user: &mut UserRecord, step: &UserStep, number: u64) {
    match *step {
        UserStep::Claim(_, device, gateway) => {
            let device = user.device_or_insert(device);
            device.session = Some(session(gateway, number));
            device.last_seen_ms = number;
        }
        UserStep::EndSessions(_) => user.devices_mut().iter_mut().for_each(|d| {
            d.end_session(number + 7);
        }),
        UserStep::Push(_) => {
            let mailbox = &mut user.device_or_insert(1).mailbox;
            let tail = mailbox.tail();
            mailbox.push(QueuedMessage::for_test(tail + 1, tail));
        }
        UserStep::ClearMailboxes(_) => {
            user.devices_mut().iter_mut().for_each(|d| {
                d.mailbox.clear();
            });
        }
        UserStep::SetPushToken(_) => user.device_or_insert(1).push_token = Some([1, 2, 3].into()),
        UserStep::SetLastSeen(_, ms) => user.device_or_insert(1).last_seen_ms = ms,
        UserStep::Remove(_) => *user = UserRecord::default(),
    }
}

impl UserStep {
    fn user(&self) -> u16 {
        match *self {
            Self::Claim(user, ..) | Self::SetLastSeen(user, _) => user,
            Self::EndSessions(user) | Self::Push(user) | Self::ClearMailboxes(user) => user,
            Self::SetPushToken(user) | Self::Remove(user) => user,
        }
    }
}

/// Looks up the session of the primary device, with the lock if necessary.
fn primary_session(map: &UserMap, name: &[u8]) -> Option<SessionRecord> {
    match map.session_index().look_up(name) {
        SessionLookup::Online(session) => Some(session),
        SessionLookup::Offline => None,
        SessionLookup::NeedsLock => map.read(name, |user| user?.device(1)?.session),
    }
}

fn assert_equals_model(map: &UserMap, model: &BTreeMap<Vec<u8>, UserRecord>) {
    let mut seen = BTreeMap::new();
    let (mut totals, mut expected) = (Default::default(), Default::default());
    for index in 0..USER_BUCKETS {
        map.read_bucket(index, |bucket| {
            let Some(bucket) = bucket else { return };
            bucket.for_each(|name, user| drop(seen.insert(name.to_vec(), encode_to_bytes(user))));
            totals = UserTotals::plus(totals, bucket.totals());
        });
        assert!(map.session_index().table(index).is_consistent());
    }
    let expected_users: BTreeMap<_, _> =
        model.iter().map(|(name, user)| (name.clone(), encode_to_bytes(user))).collect();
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
        steps in proptest::collection::vec(any_step(), 0..1_200),
    ) {
        let (map, mut model) = (UserMap::new(&[3; 16]), BTreeMap::<Vec<u8>, UserRecord>::new());
        for (number, step) in steps.iter().enumerate() {
            let (name, number) = (user_name(step.user()), number as u64 + 1);
            let mut user = model.remove(&name).unwrap_or_default();
            apply_step(&mut user, step, number);
            if !user.prune() {
                model.insert(name.clone(), user);
            }
            map.write(&name, |user| apply_step(user, step, number));
            let kept = model.get(&name);
            prop_assert_eq!(
                map.read(&name, |user| user.map(encode_to_bytes)),
                kept.map(encode_to_bytes)
            );
            let connected = kept.and_then(|user| user.device(1)?.session);
            prop_assert_eq!(primary_session(&map, &name), connected);
        }
        assert_equals_model(&map, &model);
        let names: Vec<Vec<u8>> = (0..400).map(user_name).collect();
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let mut batch = Vec::new();
        map.session_index().look_up_batch(&names, |name, answer| batch.push((name.to_vec(), answer)));
        for (name, answer) in batch {
            prop_assert_eq!(answer, map.session_index().look_up(&name));
        }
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
