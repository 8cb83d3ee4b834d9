//! Public keys of devices, and enqueues that check the devices of the recipient.

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, Rules,
    internal::{
        ClaimKey, ClaimedKey, Command, Enqueue, EnqueueForDevices, Erase, PublishKeys,
        PublishedKeyStatus, PublishedKeys, RaiseFormat, Reply, SetDeviceList, SetListedDevices,
        ShardOptions, Unregister, limits::TTL_MS_MAX,
    },
};

use super::support::{LogDriver, TestReplica, claim, device, enqueue, enqueue_reply, id};

fn publish_keys(number: u16, one_time_keys: u16, keys: &'static [u8]) -> Command {
    let device = device("bob", number);
    let keys = Bytes::from_static(keys);
    Command::PublishKeys(PublishKeys { device, one_time_keys, keys })
}

fn set_device_list(previous_version: u64, version: u64, list: &'static [u8]) -> Command {
    let user = "bob".into();
    let list = Bytes::from_static(list);
    Command::SetDeviceList(SetDeviceList { user, previous_version, version, list })
}

fn claim_key(number: u16, claimer: &str, request: u64) -> Command {
    let claimer = device(claimer, 1);
    let device = device("bob", number);
    Command::ClaimKey(ClaimKey { device, claimer, request_id: id(request) })
}

fn claimed_key(reply: &Reply) -> Option<ClaimedKey> {
    let Reply::KeyClaimed(reply) = reply else { panic!("not a reply to a claim: {reply:?}") };
    assert_eq!(reply.status, CommandStatus::Ok);
    reply.key
}

/// The expected reply when the claim that received `key` is retried.
fn as_repeated_claim(key: ClaimedKey) -> ClaimedKey {
    assert!(key.is_new);
    ClaimedKey { is_new: false, ..key }
}

/// Creates a replica in which Bob has two devices with keys, and a list of devices.
fn replica_with_keys() -> (TestReplica, LogDriver) {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let done = [
        claim(&device("bob", 2), 1),
        publish_keys(1, 2, b"keys of the first"),
        publish_keys(2, 100, b"keys of the second"),
        set_device_list(0, 7, b"signed"),
    ];
    let replies = driver.propose(&[&replica], &done);
    assert_eq!(replies[1..], [const { Reply::Done(CommandStatus::Ok) }; 3]);
    (replica, driver)
}

#[test]
fn a_one_time_key_is_assigned_once_and_a_repeated_claim_gets_the_same_one() {
    let (replica, mut driver) = replica_with_keys();
    let mut claim = |user: &str, request| {
        claimed_key(&driver.propose_one(&[&replica], claim_key(1, user, request)))
            .expect("has keys")
    };
    let first = claim("ann", 1);
    assert_eq!((first.one_time_key, first.one_time_keys_left), (Some(0), 1));
    assert_eq!(claim("ann", 1), as_repeated_claim(first));
    assert_eq!(claim("eve", 1).one_time_key, Some(1));
    let last = claim("ann", 2);
    assert_eq!((last.one_time_key, last.one_time_keys_left), (None, 0));
    let published = replica.shard.published_keys(&device("bob", 1)).expect("readable");
    let keys = Bytes::from_static(b"keys of the first");
    assert_eq!(published, Some(PublishedKeys { published_at: first.published_at, keys }));
}

#[test]
fn published_keys_replace_earlier_ones_and_need_a_device() {
    let (replica, mut driver) = replica_with_keys();
    let mut propose = |command| driver.propose_one(&[&replica], command);
    let before = claimed_key(&propose(claim_key(1, "ann", 1))).expect("has keys");
    // The device publishes the same keys again, because it got no answer. The assigned key stays
    // assigned.
    assert_eq!(propose(publish_keys(1, 2, b"keys of the first")), Reply::Done(CommandStatus::Ok));
    assert_eq!(claimed_key(&propose(claim_key(1, "ann", 1))), Some(as_repeated_claim(before)));
    assert_eq!(propose(publish_keys(1, 5, b"new keys")), Reply::Done(CommandStatus::Ok));
    let after = claimed_key(&propose(claim_key(1, "ann", 1))).expect("has keys");
    assert!(after.published_at > before.published_at);
    assert_eq!((after.one_time_key, after.one_time_keys_left), (Some(0), 4));
    assert_eq!(propose(publish_keys(3, 5, b"keys")), Reply::Done(CommandStatus::Invalid));
    assert_eq!(claimed_key(&propose(claim_key(3, "ann", 1))), None);
    assert_eq!(publish_keys(1, 101, b"keys").check(), Err(CommandStatus::Invalid));
}

#[test]
fn a_list_of_devices_is_replaced_by_newer_ones_only() {
    let (replica, mut driver) = replica_with_keys();
    let mut status = |command| match driver.propose_one(&[&replica], command) {
        Reply::Done(status) => status,
        other => panic!("{other:?}"),
    };
    assert_eq!(status(set_device_list(0, 7, b"signed")), CommandStatus::Ok, "the same list again");
    assert_eq!(status(set_device_list(7, 7, b"other")), CommandStatus::Fenced);
    assert_eq!(status(set_device_list(6, 8, b"another device was faster")), CommandStatus::Fenced);
    assert_eq!(replica.shard.device_list(b"bob"), Some((7, Bytes::from_static(b"signed"))));
    assert_eq!(status(set_device_list(7, 8, b"newer")), CommandStatus::Ok);
    assert_eq!(replica.shard.device_list(b"bob"), Some((8, Bytes::from_static(b"newer"))));
    let user = Bytes::from_static(b"ann");
    let list = Bytes::new();
    let without_keys = SetDeviceList { user, previous_version: 0, version: 1, list };
    assert_eq!(status(Command::SetDeviceList(without_keys)), CommandStatus::Invalid);
    let expected = PublishedKeyStatus { one_time_keys: 100, device_list_version: 8 };
    assert_eq!(replica.shard.key_status(&device("bob", 2)), expected);
}

#[test]
fn a_message_for_other_devices_than_the_current_ones_is_refused_and_stored_nowhere() {
    let (replica, mut driver) = replica_with_keys();
    let mut send = |device_list_version, number| {
        let Command::Enqueue(enqueue) = enqueue("bob", 0, number, "hi") else { unreachable!() };
        let checked = EnqueueForDevices { device_list_version, enqueue };
        enqueue_reply(driver.propose_one(&[&replica], Command::EnqueueForDevices(checked))).status
    };
    for outdated in [0, 6, 8] {
        assert_eq!(send(outdated, 1), CommandStatus::Fenced);
    }
    assert_eq!(send(7, 1), CommandStatus::Ok);
    assert_eq!(send(6, 1), CommandStatus::Duplicate, "it was stored before the devices changed");
    assert_eq!(replica.fetch(&device("bob", 2)).messages.len(), 1);
}

#[test]
fn keys_survive_checkpoints_and_exports_and_outlive_every_message() {
    let (replica, mut driver) = replica_with_keys();
    let first = claimed_key(&driver.propose_one(&[&replica], claim_key(2, "ann", 1)));
    driver.propose_one(&[&replica], enqueue("bob", 0, 1, "a message beside the keys"));
    let hash = replica.shard.state_hash();
    replica.shard.checkpoint().expect("checkpoint");
    let replica = replica.reopen();
    assert_eq!(replica.shard.state_hash(), hash);
    driver.now_ms += 2 * TTL_MS_MAX;
    driver.propose_one(&[&replica], Command::Tick);
    replica.shard.checkpoint().expect("checkpoint");
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &export[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
    driver.continue_after(&other);
    let again = claimed_key(&driver.propose_one(&[&other], claim_key(2, "ann", 1)));
    assert_eq!(again, first.map(as_repeated_claim));
    let published = other.shard.published_keys(&device("bob", 2)).expect("readable");
    assert_eq!(published.map(|it| it.keys), Some(Bytes::from_static(b"keys of the second")));
    assert_eq!(other.fetch(&device("bob", 1)).messages, []);
}

#[test]
fn keys_go_with_their_device_and_the_list_with_the_last_keys() {
    let (replica, mut driver) = replica_with_keys();
    let remove = |number| Command::Unregister(Unregister { device: device("bob", number) });
    driver.propose_one(&[&replica], remove(2));
    assert_eq!(replica.shard.published_keys(&device("bob", 2)).expect("readable"), None);
    assert!(replica.shard.device_list(b"bob").is_some());
    driver.propose_one(&[&replica], Command::Erase(Erase { user: "bob".into() }));
    assert_eq!(replica.shard.published_keys(&device("bob", 1)).expect("readable"), None);
    assert_eq!(replica.shard.device_list(b"bob"), None);
    assert_eq!(replica.shard.stats().users, 0);
}

#[test]
fn an_encoded_command_has_the_announced_length() {
    let Command::Enqueue(message) = enqueue("bob", 1, 1, "hi") else { unreachable!() };
    let message = Enqueue { ttl_ms: 300, ..message };
    let checked = EnqueueForDevices { device_list_version: 1 << 40, enqueue: message };
    let commands = [
        publish_keys(300, 100, b"keys"),
        set_device_list(300, 1 << 40, b"signed"),
        claim_key(300, "ann", 1),
        Command::EnqueueForDevices(checked),
    ];
    for command in commands {
        let mut entry = switchboard_engine::internal::EntryBuilder::new(0);
        let before = entry.bytes();
        entry.push(&command).expect("it fits");
        assert_eq!(entry.bytes() - before, command.encoded_len(), "{command:?}");
        let mut reader =
            switchboard_engine::internal::EntryReader::new(entry.finish()).expect("an entry");
        assert_eq!(reader.next().expect("a command").expect("readable").command, command);
    }
}

/// In format 4, Bob's list has only device 2. Device 3 has keys too, and device 4 has none.
fn replica_with_listed_device() -> (TestReplica, LogDriver) {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let mut commands = vec![Command::RaiseFormat(RaiseFormat { to: 4 })];
    commands.extend([2, 3, 4].map(|number| claim(&device("bob", number), 1)));
    commands.extend([publish_keys(2, 1, b"listed"), publish_keys(3, 1, b"not linked")]);
    commands.push(set_device_list(0, 7, b"signed"));
    commands.push(Command::SetListedDevices(SetListedDevices::new("bob".into(), 7, vec![2])));
    driver.propose(&[&replica], &commands);
    (replica, driver)
}

#[test]
fn the_signed_list_decides_which_devices_get_a_message() {
    let (replica, mut driver) = replica_with_listed_device();
    let mut receivers = |command| {
        let reply = driver.propose_one(&[&replica], command);
        enqueue_reply(reply).stored.iter().map(|stored| stored.device).collect::<Vec<_>>()
    };
    let Command::Enqueue(encrypted) = enqueue("bob", 0, 1, "encrypted") else { unreachable!() };
    let encrypted = EnqueueForDevices { device_list_version: 7, enqueue: encrypted };
    assert_eq!(receivers(Command::EnqueueForDevices(encrypted)), [2]);
    assert_eq!(receivers(enqueue("bob", 0, 2, "plain")), [2, 4]);
    assert_eq!(receivers(enqueue("bob", 1, 3, "for no device")), [0; 0]);
    assert_eq!(replica.shard.locate(b"bob").devices[..], [2, 3, 4]);
}

#[test]
fn listed_devices_and_losses_survive_a_checkpoint() {
    let (replica, mut driver) = replica_with_listed_device();
    let losses = |replica: &TestReplica| {
        replica.shard.mailbox_history(&device("bob", 2)).expect("keys").losses
    };
    let Command::Enqueue(brief) = enqueue("bob", 2, 1, "brief") else { unreachable!() };
    driver.propose(&[&replica], &[Command::Enqueue(Enqueue { ttl_ms: 1, ..brief })]);
    driver.now_ms += 2;
    driver.propose(&[&replica], &[enqueue("bob", 2, 2, "lasting")]);
    assert_eq!(losses(&replica), 0, "its sender wanted it to expire");
    driver.now_ms += TTL_MS_MAX;
    driver.propose(&[&replica], &[Command::Tick, publish_keys(2, 1, b"newer")]);
    let hash = replica.shard.state_hash();
    replica.shard.checkpoint().expect("checkpoint");
    let replica = replica.reopen();
    assert_eq!((losses(&replica), replica.shard.state_hash()), (1, hash));
    assert_eq!(replica.shard.listed_devices(b"bob"), Some(vec![2]));
}

#[test]
fn only_the_first_device_gets_the_messages_from_before_its_login() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let format = Command::RaiseFormat(RaiseFormat { to: 4 });
    driver.propose(&[&replica], &[format, enqueue("bob", 0, 1, "welcome")]);
    replica.shard.checkpoint().expect("checkpoint");
    let first = device("bob", 7);
    let second = device("bob", 8);
    driver.propose(&[&replica], &[claim(&first, 1)]);
    assert_eq!(replica.fetch(&first).messages[0].body, "welcome");
    driver.propose(&[&replica], &[super::support::ack(&first, 0, u64::MAX), claim(&second, 1)]);
    assert_eq!(replica.fetch(&second).messages, []);
}

#[test]
fn a_message_for_the_primary_device_alone_reaches_no_new_device() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let raise_format = |to| Command::RaiseFormat(RaiseFormat { to });
    driver.propose(&[&replica], &[raise_format(8), enqueue("bob", 1, 1, "before the upgrade")]);
    driver.propose(&[&replica], &[raise_format(9), enqueue("bob", 1, 2, "open the door")]);
    driver.propose(&[&replica], &[enqueue("bob", 0, 3, "welcome")]);
    replica.shard.checkpoint().expect("checkpoint");
    let replica = replica.reopen();
    driver.propose(&[&replica], &[claim(&device("bob", 2), 1)]);
    let bodies = |number| {
        let messages = replica.fetch(&device("bob", number)).messages;
        Vec::from_iter(messages.into_iter().map(|message| message.body))
    };
    assert_eq!(bodies(1), ["before the upgrade", "open the door", "welcome"]);
    assert_eq!(bodies(2), ["before the upgrade", "welcome"]);
}

#[test]
fn the_history_has_the_last_acknowledged_message_of_another_device() {
    let (replica, mut driver) = replica_with_listed_device();
    let bob = device("bob", 2);
    let Command::Enqueue(copy) = enqueue("bob", 2, 2, "own copy") else { unreachable!() };
    let copy = Command::Enqueue(Enqueue { from: bob.clone(), ..copy });
    driver.propose(&[&replica], &[enqueue("bob", 2, 1, "hello"), copy]);
    let hello = replica.fetch(&bob).messages[0].seq;
    driver.propose(&[&replica], &[super::support::ack(&bob, 0, u64::MAX)]);
    driver.propose(&[&replica], &[enqueue("bob", 2, 3, "waiting")]);
    replica.shard.checkpoint().expect("checkpoint");
    assert_eq!(replica.reopen().shard.mailbox_history(&bob).expect("keys").acknowledged_seq, hello);
}

#[test]
fn from_format_4_on_an_id_is_a_repeat_only_for_its_recipient() {
    use CommandStatus::{Duplicate, Ok};
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let message = |to, id| enqueue(to, 0, id, "hello");
    let format = Command::RaiseFormat(RaiseFormat { to: 4 });
    let commands = [message("bob", 1), format, message("bob", 1), message("bob", 2)];
    let replies = driver.propose(&[&replica], &commands);
    assert_eq!(enqueue_reply(replies[2].clone()).status, Duplicate, "across the change of format");
    replica.shard.checkpoint().expect("checkpoint");
    let replica = replica.reopen();
    for (to, id, status) in
        [("bob", 1, Duplicate), ("bob", 2, Duplicate), ("carol", 2, Ok), ("carol", 2, Duplicate)]
    {
        let reply = driver.propose_one(&[&replica], message(to, id));
        assert_eq!(enqueue_reply(reply).status, status, "{to} {id}");
    }
}
