//! Users with several devices: in crowded tables, in a bulk load, and beside readers.

use super::*;

#[test]
fn users_with_any_number_of_devices_are_found_without_a_lock() {
    let map = UserMap::new(&[3; 16]);
    let mut model = UsersByName::new();
    for (devices, name) in (1..=40).cycle().zip(names_of_first_bucket(&map, 500)) {
        replace_user(&map, &name, build_user(1 + devices % 3, 1));
        model.insert(name, build_user(devices, 5));
    }
    model.iter().for_each(|(name, user)| replace_user(&map, name, user.clone()));
    assert_equals_model(&map, &model);
    assert_nothing_leaks(&map, model.keys());
    assert_bulk_load_gives(&model);
}

#[test]
fn readers_find_a_user_while_its_bucket_grows_and_is_compacted() {
    let map = UserMap::new(&[3; 16]);
    let names = names_of_first_bucket(&map, 300);
    let (staying, passing) = names.split_at(20);
    (0..).zip(staying).for_each(|(n, name)| claim_session(&map, name, n));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for step in [DeviceStep::Claim(2), DeviceStep::RemoveDevice].iter().cycle().take(400) {
                for name in passing.iter().chain(staying) {
                    map.write(name, |user| write_step(user, 2, step, 999));
                }
            }
        });
        while !writer.is_finished() {
            for (n, name) in (0..).zip(staying) {
                assert_eq!(primary_session(&map, name), Some(session(1, n)));
            }
        }
    });
}

#[test]
fn readers_see_all_devices_of_one_change() {
    let map = UserMap::new(&[3; 16]);
    let build = |round: u64| build_user(1 + round as u16 % 4, round);
    replace_user(&map, b"alice", build(1));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            (2..10_000).for_each(|round| replace_user(&map, b"alice", build(round)));
        });
        while !writer.is_finished() {
            if let Some(devices) = sessions_without_lock(&map, b"alice") {
                let round = devices[0].1.expect("a session").epoch;
                assert_eq!(devices, expected_sessions(&build(round)));
            }
        }
    });
}
