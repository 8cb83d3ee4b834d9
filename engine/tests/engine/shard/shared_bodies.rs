//! A body is stored, sent and backed up once, however many devices wait for it.

use std::path::Path;

use bytes::Bytes;
use switchboard_engine::{
    Rules,
    internal::{
        Command, Enqueue, EnqueueReply, FORMAT_NEWEST, HandOverCommand, PublishKeys, RaiseFormat,
        Shard, ShardOptions, ShardRange,
        fs::{sim::Random, write_atomic},
        limits::DAY_MS,
    },
};

use super::{
    checkpoints::{total_file_bytes, with_correct_crcs},
    restoring::{export_shard, restoration},
    splits::copy_for,
    support::{GROUP, LogDriver, TestReplica, ack, claim, device, enqueue, enqueue_reply},
};

const USERS: [&str; 3] = ["ann", "bob", "carol"];
const DEVICES: u16 = 4;
const MESSAGES_PER_USER: usize = 5;
const BODY_BYTES: usize = 4_000;
const BACKLOG_BYTES: usize = USERS.len() * MESSAGES_PER_USER * BODY_BYTES;
/// The last format whose exports have a record for each device.
const FORMAT_WITH_REPEATS: u32 = 10;

fn new_replica() -> TestReplica {
    TestReplica::new(1, ShardOptions { purge_after_checkpoint: true })
}

/// A shard in which each user has all devices.
fn shard_with_devices(format: u32) -> (TestReplica, LogDriver) {
    let replica = new_replica();
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: format }));
    for user in USERS {
        let claims = (1..=DEVICES).map(|number| claim(&device(user, number), 1));
        driver.propose(&[&replica], &Vec::from_iter(claims));
    }
    (replica, driver)
}

/// Random bytes do not compress, so the size of the body files shows how often they are stored.
fn random_body(random: &mut Random) -> Bytes {
    (0..BODY_BYTES).map(|_| random.below(256) as u8).collect()
}

/// All messages wait for all devices. The older ones are in body files, and the newer ones in the log.
fn shard_with_backlog(format: u32) -> (TestReplica, LogDriver) {
    let (replica, mut driver) = shard_with_devices(format);
    let mut random = Random::new(1);
    for number in 0..MESSAGES_PER_USER as u64 {
        let messages = USERS.map(|user| enqueue(user, 0, number, random_body(&mut random)));
        driver.propose(&[&replica], &messages);
        if number == 2 {
            replica.shard.checkpoint().expect("checkpoint");
        }
    }
    (replica, driver)
}

#[track_caller]
fn assert_about(found: usize, expected: usize) {
    assert!(found.abs_diff(expected) <= expected / 10, "{found} bytes, and not about {expected}");
}

#[track_caller]
fn assert_same_messages(copy: &TestReplica, source: &TestReplica) {
    for user in USERS {
        for number in 1..=DEVICES {
            let device = device(user, number);
            assert_eq!(copy.fetch(&device), source.fetch(&device), "{device:?}");
        }
    }
}

#[track_caller]
fn assert_has_backlog_once(copy: TestReplica, source: &TestReplica) {
    assert_same_messages(&copy, source);
    let copy = copy.reopen_after_power_cut();
    assert_same_messages(&copy, source);
    assert_about(total_file_bytes(&copy, "old"), BACKLOG_BYTES);
    assert_eq!(copy.shard.body_bytes(), BACKLOG_BYTES as u64);
}

#[test]
fn an_export_has_each_body_once_from_format_11_on_and_its_length_is_foreseen() {
    for (format, copies) in [(FORMAT_WITH_REPEATS, usize::from(DEVICES)), (FORMAT_NEWEST, 1)] {
        let (source, _) = shard_with_backlog(format);
        let export = export_shard(&source.shard);
        assert_about(export.len(), copies * BACKLOG_BYTES);
        assert_about(source.shard.snapshot_bytes() as usize, export.len());
        assert_about(source.shard.live_bytes() as usize, BACKLOG_BYTES);
        assert_eq!(source.shard.stats().message_bytes, u64::from(DEVICES) * BACKLOG_BYTES as u64);
    }
}

#[test]
fn the_estimate_of_an_export_includes_published_keys() {
    let (source, mut driver) = shard_with_devices(FORMAT_NEWEST);
    for user in USERS {
        let keys = vec![7; BODY_BYTES].into();
        let publish = PublishKeys { device: device(user, 1), one_time_keys: 2, keys };
        driver.propose_one(&[&source], Command::PublishKeys(publish));
    }
    assert_eq!(source.shard.body_bytes() as usize, USERS.len() * BODY_BYTES);
    assert_about(source.shard.snapshot_bytes() as usize, export_shard(&source.shard).len());
}

#[test]
fn a_new_replica_and_a_restored_backup_store_each_body_once_in_both_formats() {
    for format in [FORMAT_WITH_REPEATS, FORMAT_NEWEST] {
        let (source, _) = shard_with_backlog(format);
        let export = export_shard(&source.shard);

        let replica = new_replica();
        replica.shard.import(&mut &export[..]).expect("import");
        assert_eq!(replica.shard.state_hash(), source.shard.state_hash());
        assert_has_backlog_once(replica, &source);

        let restored = new_replica();
        restored.shard.restore(&mut &export[..], &restoration(1)).expect("restore");
        assert_has_backlog_once(restored, &source);
    }
}

#[test]
fn the_successor_in_a_split_or_in_another_cell_stores_each_body_once() {
    let moved = ShardRange::ALL.group_at_version(1).expect("a group");
    let split = HandOverCommand::Begin(ShardRange::ALL);
    for (begin, successor) in [(split, 2), (HandOverCommand::BeginMove(moved), moved)] {
        let (source, mut driver) = shard_with_backlog(FORMAT_NEWEST);
        driver.propose_one(&[&source], Command::HandOver(begin));
        assert_has_backlog_once(copy_for(successor, &source, None).expect("a copy"), &source);
    }
}

#[test]
fn a_compaction_keeps_a_body_once_until_its_last_device_has_acknowledged_it() {
    let (replica, mut driver) = shard_with_backlog(FORMAT_NEWEST);
    let mut waiting_bytes = BACKLOG_BYTES;
    for user in USERS {
        for number in 1..=DEVICES {
            let device = device(user, number);
            assert_eq!(replica.fetch(&device).messages.len(), MESSAGES_PER_USER);
            driver.propose_one(&[&replica], ack(&device, 0, u64::MAX));
            if number == DEVICES {
                waiting_bytes -= MESSAGES_PER_USER * BODY_BYTES;
            }
            assert_eq!(replica.shard.body_bytes() as usize, waiting_bytes);
            assert!(replica.shard.compact().expect("compaction"));
            assert_about(total_file_bytes(&replica, "old"), waiting_bytes);
        }
    }
}

#[test]
fn devices_that_wait_for_different_messages_get_their_own_after_an_import() {
    let (source, mut driver) = shard_with_backlog(FORMAT_NEWEST);
    for number in 1..=DEVICES {
        let own = enqueue("bob", number, 100 + u64::from(number), format!("for {number}"));
        driver.propose_one(&[&source], own);
        // So the first copy of each message is in another mailbox.
        let device = device("bob", number);
        let seq = source.fetch(&device).messages[usize::from(DEVICES - number)].seq;
        driver.propose_one(&[&source], ack(&device, 0, seq));
    }
    let copy = new_replica();
    copy.shard.import(&mut &export_shard(&source.shard)[..]).expect("import");
    assert_same_messages(&copy, &source);
    assert_eq!(copy.shard.body_bytes(), source.shard.body_bytes());
}

/// The copy for the device that has sent a message expires 1 ms before the others.
#[test]
fn a_body_stays_with_the_later_copies_when_the_first_has_expired() {
    let (source, mut driver) = shard_with_devices(FORMAT_NEWEST);
    let sender = device("bob", 1);
    let publish = PublishKeys { device: sender.clone(), one_time_keys: 0, keys: "keys".into() };
    let Command::Enqueue(message) = enqueue("bob", 0, 1, "own") else { unreachable!() };
    let message = Enqueue { from: sender.clone(), ttl_ms: 2, ..message };
    driver.propose(&[&source], &[Command::PublishKeys(publish), Command::Enqueue(message)]);
    driver.now_ms += 1;
    driver.propose_one(&[&source], Command::Tick);
    assert_eq!(source.shard.stats().messages, u64::from(DEVICES), "no copy is dropped yet");
    source.shard.checkpoint().expect("checkpoint");

    let source = source.reopen();
    let copy = new_replica();
    copy.shard.import(&mut &export_shard(&source.shard)[..]).expect("import");
    for replica in [source, copy] {
        assert!(replica.fetch(&sender).messages.is_empty());
        assert_eq!(replica.fetch(&device("bob", 2)).messages[0].body, "own");
    }
}

/// Where the `nth` copy of a message begins in an export or a checkpoint. The seq alone is mostly
/// zeros, and occurs elsewhere too.
fn find_copy(file: &[u8], message: &EnqueueReply, nth: usize) -> usize {
    let stored = &message.stored[0];
    let fields = [stored.seq, stored.prev_seq, message.expires_at_ms].map(u64::to_le_bytes);
    let mut copies = (0..file.len()).filter(|at| file[*at..].starts_with(fields.as_flattened()));
    copies.nth(nth).expect("a copy")
}

#[test]
fn an_export_whose_copies_disagree_about_their_record_is_refused() {
    const CRC_OFFSET: usize = 28;
    const SHAPE_OFFSET: usize = 32;
    let (source, mut driver) = shard_with_devices(FORMAT_NEWEST);
    let reply = enqueue_reply(driver.propose_one(&[&source], enqueue("bob", 0, 1, "to all")));
    let export = export_shard(&source.shard);
    for field in [CRC_OFFSET, SHAPE_OFFSET] {
        let mut altered = export.clone();
        altered[find_copy(&export, &reply, 1) + field] ^= 1;
        let verified = Shard::verify_export(GROUP, &mut &with_correct_crcs(altered)[..]);
        let error = verified.expect_err("the second copy differs");
        assert!(error.to_string().contains("copies of a message differ"), "{error}");
    }
}

/// An import of release 0.8.0 has written a record for each copy.
#[test]
fn a_checkpoint_frees_the_separate_records_of_copies() {
    const LOCATION_OFFSET: usize = 36;
    const LOCATION_BYTES: usize = 8;
    let (replica, mut driver) = shard_with_devices(FORMAT_WITH_REPEATS);
    let body = random_body(&mut Random::new(1));
    let to_all = enqueue("bob", 0, 1, body.clone());
    // A twin has the same record. It expires on another day, so it gets another body file.
    let Command::Enqueue(twin) = enqueue("ann", 1, 1, body.clone()) else { unreachable!() };
    let twin = Command::Enqueue(Enqueue { ttl_ms: DAY_MS, ..twin });
    let [to_all, twin] =
        [to_all, twin].map(|message| enqueue_reply(driver.propose_one(&[&replica], message)));
    let at = replica.shard.checkpoint().expect("checkpoint");

    let dir = Path::new("/data/checkpoints");
    let name = format!("{GROUP}-{:016x}.ckpt", at.index);
    let mut file = replica.files.content(&dir.join(&name)).expect("the checkpoint");
    let twin_location = find_copy(&file, &twin, 0) + LOCATION_OFFSET;
    let second_location = find_copy(&file, &to_all, 1) + LOCATION_OFFSET;
    file.copy_within(twin_location..twin_location + LOCATION_BYTES, second_location);
    write_atomic(&replica.files, dir, &name, &with_correct_crcs(file)).expect("written");

    let replica = replica.reopen();
    driver.propose_one(&[&replica], ack(&device("ann", 1), 0, twin.stored[0].seq));
    assert_about(total_file_bytes(&replica, "old"), 2 * BODY_BYTES);
    replica.shard.checkpoint().expect("checkpoint");
    assert_about(total_file_bytes(&replica, "old"), BODY_BYTES);
    assert_eq!(replica.fetch(&device("bob", 2)).messages[0].body, body);
    assert_eq!(replica.reopen().fetch(&device("bob", 2)).messages[0].body, body);
}
