//! Users with several slots: in crowded tables, in a bulk load, and beside readers.

use super::*;

fn build_user(devices: u16, number: u64) -> UserRecord {
    let mut user = UserRecord::default();
    for device in 1..=devices {
        for step in [DeviceStep::Claim(1), DeviceStep::Push, DeviceStep::PublishKeys([number, 0])] {
            apply_step(&mut user, device, &step, number);
        }
    }
    user
}

/// About 500 users of one bucket, in the order of a checkpoint.
fn build_sorted_users(map: &UserMap) -> Vec<(Vec<u8>, UserRecord)> {
    let key = |n: &u64| map.session_index.key(&n.to_be_bytes());
    let mut numbers: Vec<u64> = (1..500_000).filter(|n| key(n).bucket == 0).collect();
    numbers.sort_by_key(|n| key(n).sort_hash());
    numbers.iter().map(|n| (n.to_be_bytes().to_vec(), build_user(1 + *n as u16 % 3, *n))).collect()
}

#[test]
fn loaded_users_are_found_without_a_lock() {
    let map = UserMap::new(&[3; 16]);
    let (users, mut loader) = (build_sorted_users(&map), map.bulk_load());
    users.iter().for_each(|(name, user)| loader.add_user(name, user.clone()));
    assert!(loader.finish());
    for (name, user) in &users {
        let found = map.session_index.devices(&map.session_index.key(name));
        assert_eq!(found, Ok(user.device_sessions()));
    }
}

#[test]
fn users_with_crowded_hashes_or_too_many_devices_overflow_whole() {
    let map = UserMap::new(&[3; 16]);
    let mut users = build_sorted_users(&map);
    assert!(users.iter().all(|(name, user)| map.insert(name, user.clone())));
    assert!(map.session_index.table(0).has_overflow());
    for (devices, (name, user)) in (1..=40).cycle().zip(&mut users) {
        *user = build_user(devices, 5);
        map.write(name, |stored| *stored = user.clone());
    }
    let model = users.into_iter().collect();
    assert_equals_model(&map, &model);
    assert_nothing_leaks(&map, model.keys());
}

#[test]
fn readers_see_all_devices_of_one_change() {
    let map = UserMap::new(&[3; 16]);
    let build = |round: u64| build_user(1 + round as u16 % 4, round);
    map.insert(b"alice", build(1));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            (2..10_000).for_each(|round| map.write(b"alice", |user| *user = build(round)));
        });
        while !writer.is_finished() {
            if let Ok(devices) = map.session_index.devices(&map.session_index.key(b"alice")) {
                let round = devices[0].1.expect("a session").epoch;
                assert_eq!(devices, build(round).device_sessions());
            }
        }
    });
}
