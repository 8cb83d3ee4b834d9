//! Users whose first device is not device 1.

use switchboard_engine::internal::{
    Command, Erase, PublishKeys, RaiseFormat, Reply, Revoke, SetDeviceList, SetListedDevices,
    Sweep, Unregister,
    limits::{DAY_MS, ENDED_TAB_LIFE_MS, PRIMARY_LOGIN_LIFE_MS},
};

use super::{
    marks::TestShard,
    support::{claim, claim_tab, device, enqueue, release},
};

fn with_app() -> TestShard {
    let mut shard = TestShard::in_format_11();
    shard.claim(claim(&device("bob", 2), 1));
    shard
}

/// Returns the devices that have stored the message.
fn send(shard: &mut TestShard, to_device: u16, number: u64) -> Vec<u16> {
    let Reply::Enqueued(sent) = shard.propose(enqueue("bob", to_device, number, "")) else {
        panic!()
    };
    sent.stored.iter().map(|stored| stored.device).collect()
}

#[test]
fn device_1_keeps_what_waits_and_gets_only_messages_that_name_it() {
    let mut shard = TestShard::in_format_11();
    assert_eq!(send(&mut shard, 0, 1), [1]);
    assert_eq!(shard.claim(claim(&device("bob", 2), 1)).backlog, 1);
    shard.replica.shard.checkpoint().unwrap();
    shard.replica = shard.replica.reopen();
    assert_eq!(send(&mut shard, 0, 2), [2]);
    assert_eq!(send(&mut shard, 1, 3), [1]);
    assert_eq!(send(&mut shard, 0, 4), [2]);
    assert_eq!(shard.claim(claim(&device("bob", 1), 2)).backlog, 2);
}

#[test]
fn after_a_login_or_a_tab_device_1_gets_copies_permanently() {
    for login in [claim(&device("bob", 1), 2), claim_tab(&device("bob", 700), 2, 0)] {
        let mut shard = with_app();
        shard.claim(login.clone());
        shard.propose(release(&login.claim().unwrap().device, 0));
        shard.claim(claim(&device("bob", 3), 3));
        assert_eq!(send(&mut shard, 0, 1), [1, 2, 3]);
    }
}

/// Lets the app of bob connect for the first time. Returns the devices that then get a message.
fn add_app(shard: &mut TestShard) -> Vec<u16> {
    shard.claim(claim(&device("bob", 2), 9));
    send(shard, 0, 1)
}

#[test]
fn a_login_or_a_tab_counts_after_its_record_is_gone() {
    let phone = device("bob", 1);
    let tab = device("bob", 700);
    let revoke = Command::Revoke(Revoke { device: phone.clone() });
    let sweep = Sweep { gateway_id: 1, up_to_incarnation: 1, cursor: 0, sessions_max: 100 };
    let visits = [
        vec![claim(&phone, 1), release(&phone, 0)],
        vec![claim(&phone, 1), Command::Sweep(sweep)],
        vec![claim(&phone, 1), revoke, release(&phone, 0)],
        vec![claim_tab(&tab, 1, 0), release(&tab, 0)],
    ];
    for visit in visits {
        let mut shard = TestShard::in_format_11();
        shard.driver.propose(&[&shard.replica], &visit);
        shard.driver.now_ms += 2 * ENDED_TAB_LIFE_MS;
        shard.propose(Command::Tick);
        shard.replica.shard.checkpoint().unwrap();
        shard.replica = shard.replica.reopen();
        assert_eq!(shard.replica.shard.stats().users, 0);
        assert_eq!(add_app(&mut shard), [1, 2], "{visit:?}");
    }
}

#[test]
fn a_login_counts_for_30_days_from_the_end_of_its_session() {
    let absences =
        [(PRIMARY_LOGIN_LIFE_MS - 1, &[1, 2][..]), (PRIMARY_LOGIN_LIFE_MS + DAY_MS, &[2])];
    for (absence_ms, receivers) in absences {
        let mut shard = TestShard::in_format_11();
        shard.claim(claim(&device("bob", 1), 1));
        shard.driver.now_ms += 2 * PRIMARY_LOGIN_LIFE_MS;
        shard.propose(release(&device("bob", 1), 0));
        shard.driver.now_ms += absence_ms;
        assert_eq!(add_app(&mut shard), receivers);
    }
}

#[test]
fn an_erasure_or_a_removal_forgets_the_login_even_if_a_session_outlives_it() {
    let phone = device("bob", 1);
    let unregister = Command::Unregister(Unregister { device: phone.clone() });
    for removal in [unregister, Command::Erase(Erase { user: "bob".into() })] {
        let mut shard = TestShard::in_format_11();
        shard.claim(claim(&phone, 1));
        shard.propose(release(&phone, 0));
        shard.claim(claim(&phone, 2));
        shard.propose(removal);
        shard.propose(Command::Revoke(Revoke { device: phone.clone() }));
        shard.propose(release(&phone, 0));
        assert_eq!(add_app(&mut shard), [2]);
    }
}

#[test]
fn after_the_rise_a_device_1_that_format_10_has_forgotten_has_30_days_to_return() {
    for (returns, later_receivers) in [(true, &[1, 2][..]), (false, &[2])] {
        let mut shard = TestShard::new();
        shard.claim(claim(&device("bob", 1), 1));
        shard.propose(release(&device("bob", 1), 0));
        shard.propose(Command::RaiseFormat(RaiseFormat { to: 11 }));
        shard.replica.shard.checkpoint().unwrap();
        shard.replica = shard.replica.reopen();
        shard.driver.now_ms += PRIMARY_LOGIN_LIFE_MS - DAY_MS;
        assert_eq!(add_app(&mut shard), [1, 2]);
        if returns {
            assert_eq!(shard.claim(claim(&device("bob", 1), 2)).backlog, 1);
            shard.propose(release(&device("bob", 1), 0));
        }
        shard.driver.now_ms += DAY_MS;
        assert_eq!(send(&mut shard, 0, 2), later_receivers);
    }
}

#[test]
fn a_user_from_format_10_keeps_receiving_as_before() {
    let mut shard = TestShard::new();
    shard.claim(claim(&device("bob", 2), 1));
    shard.propose(Command::RaiseFormat(RaiseFormat { to: 11 }));
    shard.driver.now_ms += PRIMARY_LOGIN_LIFE_MS;
    shard.claim(claim(&device("bob", 2), 2));
    shard.claim(claim(&device("bob", 3), 3));
    assert_eq!(send(&mut shard, 0, 1), [1, 2, 3]);
}

#[test]
fn without_another_device_that_stays_a_message_waits_for_device_1() {
    let unregister = Command::Unregister(Unregister { device: device("bob", 2) });
    for removal in [unregister, Command::Erase(Erase { user: "bob".into() })] {
        let mut shard = with_app();
        shard.propose(enqueue("bob", 1, 1, "keeps the record"));
        shard.propose(removal);
        assert_eq!(send(&mut shard, 0, 2)[0], 1);
    }
}

#[test]
fn a_reinstalled_app_gets_the_messages_for_all_devices_that_the_old_one_has_left() {
    let mut shard = with_app();
    send(&mut shard, 0, 1);
    send(&mut shard, 2, 2);
    assert_eq!(shard.claim(claim(&device("bob", 3), 2)).backlog, 1);
    assert_eq!(shard.replica.fetch(&device("bob", 3)).messages[0].message_id[0], 1);
}

#[test]
fn a_signed_list_overrules_the_mark() {
    let mut shard = with_app();
    let keys = PublishKeys { device: device("bob", 2), one_time_keys: 0, keys: "keys".into() };
    shard.propose(Command::PublishKeys(keys));
    let list =
        SetDeviceList { user: "bob".into(), previous_version: 0, version: 1, list: "l".into() };
    shard.propose(Command::SetDeviceList(list));
    shard.propose(Command::SetListedDevices(SetListedDevices::new("bob".into(), 1, vec![1, 2])));
    assert_eq!(send(&mut shard, 0, 1), [1, 2]);
}
