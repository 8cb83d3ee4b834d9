//! Users whose first device is not device 1.

use switchboard_engine::internal::{
    Command, Erase, PublishKeys, RaiseFormat, Reply, SetDeviceList, SetListedDevices, Unregister,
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

#[test]
fn a_user_from_format_10_keeps_receiving_as_before() {
    let mut shard = TestShard::new();
    shard.claim(claim(&device("bob", 2), 1));
    shard.propose(Command::RaiseFormat(RaiseFormat { to: 11 }));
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
