//! Freed memory comes back, whatever the order and the sizes of the changes.

use super::*;
use crate::fs::sim::Random;

/// The bytes of tables, hot records, cold records and mailbox tables.
fn allocated_bytes(map: &UserMap) -> usize {
    let mut bytes = map.session_index.arena.used_bytes(size_of::<u64>());
    bytes += map.session_index.tables.used_bytes(size_of::<u64>());
    for bucket in &map.buckets {
        if let Some(contents) = &*bucket.lock() {
            bytes += contents.cold.allocated_bytes() + contents.mailboxes.allocated_bytes();
        }
    }
    bytes
}

/// What the same users take in a new map.
fn fresh_bytes(map: &UserMap) -> usize {
    let fresh = UserMap::new(&[3; 16]);
    for (name, user) in collect_users(map) {
        replace_user(&fresh, &name, user);
    }
    allocated_bytes(&fresh)
}

#[test]
fn a_few_waiting_messages_do_not_hold_the_memory_of_drained_mailboxes() {
    let map = UserMap::new(&[3; 16]);
    let names = names_of_first_bucket(&map, 3_000);
    for round in 1..=10 {
        for name in &names {
            map.write(name, |user| write_step(user, 1, &DeviceStep::Push, round));
        }
        let full_bytes = allocated_bytes(&map);
        for name in names.chunks(100).flat_map(|names| &names[1..]) {
            map.write(name, |user| write_step(user, 1, &DeviceStep::ClearMailbox, round));
        }
        assert_eq!(map.totals().mailboxes.messages, 30 * round);
        assert!(allocated_bytes(&map) < full_bytes / 20, "round {round}");
    }
}

#[test]
fn sizes_that_keep_changing_leave_bounded_holes() {
    let map = UserMap::new(&[3; 16]);
    let names = names_of_first_bucket(&map, 500);
    let mut random = Random::new(1);
    for round in 1..=60 {
        for name in &names {
            if random.one_in(10) {
                continue;
            }
            let mut user = build_user(1 + round % 16, 1);
            let token = DeviceStep::SetPushToken(Some(usize::from(round) * 60));
            apply_step(&mut user, 1, &token, 1);
            replace_user(&map, name, user);
        }
        assert!(allocated_bytes(&map) < fresh_bytes(&map) * 3 / 2, "round {round}");
    }
}

#[test]
fn removing_half_of_the_users_frees_whole_pages() {
    let map = UserMap::new(&[3; 16]);
    let name = |n: u64| n.to_le_bytes().repeat(8);
    (0..400_000).for_each(|n| claim_session(&map, &name(n), n));
    let resident_bytes = || map.session_index.arena.used_bytes(mapped_words::HUGE_PAGE_BYTES);
    let before = resident_bytes();
    let remove_odd = |name: &[u8], user: &mut UserWriter<'_>| {
        if name[0] % 2 == 1 {
            user.clear();
        }
    };
    (0..USER_BUCKETS).for_each(|bucket| map.write_bucket(bucket, |_| true, remove_odd));
    assert!(resident_bytes() < before * 2 / 3, "{} of {before} bytes", resident_bytes());
    for n in 0..400_000 {
        assert_eq!(primary_session(&map, &name(n)), (n % 2 == 0).then(|| session(1, n)));
    }
}

#[test]
fn a_cold_record_may_be_longer_than_a_block() {
    let map = UserMap::new(&[3; 16]);
    let mut model = UsersByName::new();
    let names = names_of_first_bucket(&map, 3);
    for length in [Some(4_096), Some(4_095), None] {
        for device in 2..18 {
            for name in &names {
                let step = DeviceStep::SetPushToken(length);
                apply_step(model.entry(name.clone()).or_default(), device, &step, device.into());
                map.write(name, |user| write_step(user, device, &step, device.into()));
            }
        }
        assert_equals_model(&map, &model);
    }
    assert_nothing_leaks(&map, model.keys());
}
