//! Tests of each kind of command: devices, sweeps, generations, expiry, the meta group.

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, MessageKind, Rules, ShardOpenError,
    internal::{
        Claim, Command, EndIncarnation, Enqueue, ForgetPushToken, GatewayKind, Init, InitCluster,
        META_GROUP, NO_PUSH_TOKEN, Position, RaiseFormat, RegisterGateway, Reply, SetNode, Shard,
        ShardOptions, Sweep, Unregister,
        limits::{DAY_MS, PUSH_TOKEN_BYTES_MAX, USER_BUCKETS},
        replayed::FORMAT_FULL_RECEIPT_LIMITS,
    },
};

use super::support::{
    GROUP, LogDriver, TestReplica, ack, claim, claim_reply, device, enqueue, enqueue_reply, release,
};

fn new_group(seed: u64, rules: Rules) -> (TestReplica, LogDriver) {
    let replica = TestReplica::new(seed, ShardOptions::default());
    let driver = LogDriver::initialize(&[&replica], rules);
    (replica, driver)
}

#[test]
fn a_user_without_session_and_messages_takes_no_memory() {
    let (replica, mut driver) = new_group(1, Rules::default());
    let bob = device("bob", 1);
    let epoch = claim_reply(driver.propose_one(&[&replica], claim(&bob, 1))).epoch;
    driver.propose_one(&[&replica], enqueue("bob", 1, 1, "hello"));
    assert_eq!(replica.shard.stats().users, 1);
    driver.propose_one(&[&replica], ack(&bob, epoch, u64::MAX));
    driver.propose_one(&[&replica], release(&bob, epoch));
    assert_eq!(replica.shard.stats().users, 0);
    // The primary device exists without a record.
    assert_eq!(replica.shard.locate(b"bob").devices.as_slice(), [1]);
    // Other devices are kept until they are unregistered.
    let epoch = claim_reply(driver.propose_one(&[&replica], claim(&device("bob", 5), 2))).epoch;
    driver.propose_one(&[&replica], release(&device("bob", 5), epoch));
    assert_eq!(replica.shard.locate(b"bob").devices.as_slice(), [1, 5]);
    driver.propose_one(&[&replica], Command::Unregister(Unregister { device: device("bob", 5) }));
    assert_eq!(replica.shard.locate(b"bob").devices.as_slice(), [1]);
    assert_eq!(replica.shard.stats().users, 0);
}

#[test]
fn a_push_token_is_kept_until_it_is_replaced_taken_back_or_forgotten() {
    let (replica, mut driver) = new_group(11, Rules::default());
    let bob = device("bob", 1);
    let long = Bytes::from(vec![b'l'; PUSH_TOKEN_BYTES_MAX]);
    let mut claim_with = |push_token: &Bytes| {
        let Command::Claim(claim) = claim(&bob, 1) else { unreachable!() };
        let claim = Claim { push_token: push_token.clone(), ..claim };
        driver.propose_one(&[&replica], Command::Claim(claim));
        replica.shard.push_token(&bob)
    };
    assert_eq!(claim_with(&long), Some(long.clone()));
    assert_eq!(claim_with(&Bytes::new()), Some(long.clone()));
    assert_eq!(claim_with(&Bytes::from_static(NO_PUSH_TOKEN)), None);
    assert_eq!(claim_with(&long), Some(long.clone()));

    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    let other = TestReplica::new(12, ShardOptions::default());
    other.shard.import(&mut &export[..]).expect("import");
    assert_eq!(other.shard.push_token(&bob), Some(long.clone()));

    let mut forget = |push_token: Bytes| {
        let forget = ForgetPushToken { device: bob.clone(), push_token };
        driver.propose_one(&[&replica], Command::ForgetPushToken(forget))
    };
    assert_eq!(forget("another".into()), Reply::Done(CommandStatus::Fenced));
    assert_eq!(replica.shard.push_token(&bob), Some(long.clone()));
    assert_eq!(forget(long), Reply::Done(CommandStatus::Ok));
    assert_eq!(replica.shard.push_token(&bob), None);
}

#[test]
fn a_new_device_replaces_the_one_idle_for_longest() {
    let rules = Rules { devices_max: 3, ..Rules::default() };
    let (replica, mut driver) = new_group(2, rules);
    for number in [2, 3] {
        let reply = driver.propose_one(&[&replica], claim(&device("bob", number), 1));
        driver.propose_one(&[&replica], release(&device("bob", number), claim_reply(reply).epoch));
        driver.now_ms += DAY_MS;
    }
    let refused = claim_reply(driver.propose_one(&[&replica], claim(&device("bob", 4), 1)));
    assert_eq!(refused.status, CommandStatus::Invalid);
    driver.now_ms += rules.device_idle_ms;
    let taken = claim_reply(driver.propose_one(&[&replica], claim(&device("bob", 4), 1)));
    assert_eq!((taken.status, taken.evicted_device), (CommandStatus::Ok, 2));
    assert_eq!(replica.shard.locate(b"bob").devices.as_slice(), [1, 3, 4]);
}

#[test]
fn a_full_mailbox_refuses_messages_or_drops_the_oldest() {
    let rules = Rules { mailbox_messages_max: 10, ..Rules::default() };
    let (replica, mut driver) = new_group(9, rules);
    let (other, mut other_driver) = new_group(10, rules);
    let mut both = |command: Command| {
        let reply = driver.propose_one(&[&replica], command.clone());
        assert_eq!(other_driver.propose_one(&[&other], command), reply);
        reply
    };
    let sent: Vec<_> = (0..10).map(|n| enqueue_reply(both(enqueue("bob", 1, n, "x")))).collect();
    assert_eq!(enqueue_reply(both(enqueue("bob", 1, 10, "x"))).status, CommandStatus::MailboxFull);
    both(Command::SetRules(Rules { drop_oldest: true, ..rules }));
    let reply = enqueue_reply(both(enqueue("bob", 1, 10, "x")));
    assert_eq!((reply.status, reply.dropped), (CommandStatus::Ok, 1));
    let seq = |reply: &switchboard_engine::internal::EnqueueReply| reply.stored[0].seq;
    assert_eq!(reply.stored[0].prev_seq, seq(&sent[9]));
    let page = replica.fetch(&device("bob", 1));
    let waiting: Vec<u64> = page.messages.iter().map(|m| m.seq).collect();
    let expected: Vec<u64> = sent[1..].iter().chain([&reply]).map(seq).collect();
    assert_eq!(waiting, expected);
    // A duplicate of a dropped message stores nothing.
    let repeat = enqueue_reply(both(enqueue("bob", 1, 0, "x")));
    assert_eq!((repeat.status, repeat.stored.len()), (CommandStatus::Duplicate, 0));
    // The rules are part of the state, so checkpoints and the state hash contain them.
    let before = replica.shard.state_hash();
    replica.shard.checkpoint().expect("checkpoint");
    let replica = replica.reopen();
    assert_eq!(replica.shard.state_hash(), before);
    assert!(replica.shard.rules().drop_oldest);
    let replies = driver.propose_one(&[&replica], enqueue("bob", 1, 11, "x"));
    let again = &[&other];
    assert_eq!(other_driver.propose_one(again, enqueue("bob", 1, 11, "x")), replies);
    assert_eq!(
        (enqueue_reply(replies).dropped, replica.shard.state_hash()),
        (1, other.shard.state_hash())
    );
}

#[test]
fn receipts_have_a_tenth_of_the_limits_of_content_or_all_of_them() {
    let rules = Rules { mailbox_messages_max: 20, ..Rules::default() };
    let (replica, mut driver) = new_group(9, rules);
    for (format, stored_max) in [(1, 2), (FORMAT_FULL_RECEIPT_LIMITS, 20)] {
        let raise = Command::RaiseFormat(RaiseFormat { to: format });
        driver.propose_one(&[&replica], raise);
        for n in 0..30 {
            let Command::Enqueue(message) = enqueue("alice", 1, n, "r") else { unreachable!() };
            let receipt = Command::Enqueue(Enqueue { kind: MessageKind::Receipt, ..message });
            driver.propose_one(&[&replica], receipt);
        }
        assert_eq!(replica.fetch(&device("alice", 1)).messages.len(), stored_max);
    }
    replica.shard.checkpoint().expect("checkpoint");
    let replica = replica.reopen();
    assert_eq!(replica.shard.format(), FORMAT_FULL_RECEIPT_LIMITS);
    let lower = Command::RaiseFormat(RaiseFormat { to: 1 });
    let refused = driver.propose_one(&[&replica], lower);
    assert_eq!(refused, Reply::Done(CommandStatus::Invalid));
}

#[test]
fn expired_messages_are_counted() {
    let (replica, mut driver) = new_group(9, Rules::default());
    for n in 1..=3 {
        let Command::Enqueue(message) = enqueue("bob", 1, n, "x") else { unreachable!() };
        let message = Command::Enqueue(Enqueue { ttl_ms: 1_000 * n, ..message });
        driver.propose_one(&[&replica], message);
    }
    driver.now_ms += 2_500;
    // The command finds two expired messages in its mailbox.
    driver.propose_one(&[&replica], enqueue("bob", 1, 4, "x"));
    assert_eq!(replica.shard.expired_messages(), 2);
    // Ticks visit all mailboxes one after the other, and so find the third expired message.
    driver.now_ms += 60_000;
    driver.propose_one(&[&replica], Command::Tick);
    assert_eq!((replica.shard.expired_messages(), replica.shard.stats().messages), (3, 1));
}

#[test]
fn a_message_to_all_devices_has_the_same_seq_in_every_mailbox() {
    let (replica, mut driver) = new_group(3, Rules::default());
    driver.propose_one(&[&replica], enqueue("bob", 1, 1, "only the primary"));
    driver.propose_one(&[&replica], claim(&device("bob", 2), 1));
    let all = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 2, "all")));
    let stored: Vec<_> = all.stored.iter().map(|s| (s.device, s.prev_seq != 0)).collect();
    assert_eq!(stored, [(1, true), (2, false)]);
    assert_eq!(all.stored[0].seq, all.stored[1].seq);
    assert_eq!(all.sessions.len(), 1, "the second device is connected");
    let unknown = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 9, 3, "nobody")));
    assert_eq!(unknown.status, CommandStatus::Invalid);
}

#[test]
fn sweeps_remove_all_ended_sessions_and_no_others() {
    let (replica, mut driver) = new_group(4, Rules::default());
    let session = |user: u32, incarnation| {
        let Command::Claim(mut c) = claim(&device(&format!("user{user}"), 1), 1) else {
            unreachable!()
        };
        c.incarnation = incarnation;
        Command::Claim(c)
    };
    let dead: Vec<Command> = (0..3_000).map(|user| session(user, 1)).collect();
    let alive: Vec<Command> = (3_000..3_100).map(|user| session(user, 2)).collect();
    for some in dead.chunks(1_000) {
        driver.propose(&[&replica], some);
    }
    driver.propose(&[&replica], &alive);
    let mut cursor = Some(0);
    let mut swept = 0;
    let mut rounds = 0;
    while let Some(from) = cursor {
        let sweep = Sweep { gateway_id: 1, up_to_incarnation: 1, cursor: from, sessions_max: 500 };
        let Reply::Swept(reply) = driver.propose_one(&[&replica], Command::Sweep(sweep)) else {
            panic!("not a reply to a sweep")
        };
        assert!(reply.sessions < 600, "one sweep is bounded");
        swept += reply.sessions;
        cursor = reply.next_cursor;
        rounds += 1;
        assert!(rounds < USER_BUCKETS);
    }
    assert_eq!((swept, replica.shard.stats().sessions), (3_000, 100));
    assert_eq!(replica.shard.stats().users, 100);
}

#[test]
fn expired_messages_are_removed_within_a_round() {
    let (replica, mut driver) = new_group(5, Rules::default());
    for user in 0..200 {
        let Command::Enqueue(mut c) = enqueue(&format!("user{user}"), 1, user, "brief") else {
            unreachable!()
        };
        c.ttl_ms = 1_000;
        driver.propose_one(&[&replica], Command::Enqueue(c));
    }
    let due = replica.shard.next_due_ms();
    assert_eq!(due, Some(driver.now_ms + 1_000));
    for _ in 0..40 {
        driver.now_ms += 1_000;
        driver.propose_one(&[&replica], Command::Tick);
        assert_eq!(replica.shard.stat(&device("user7", 1)).messages, 0, "reads filter at once");
    }
    let stats = replica.shard.stats();
    assert_eq!((stats.messages, stats.users), (0, 0));
    assert_eq!(replica.shard.next_due_ms(), None);
}

#[test]
fn a_higher_generation_raises_positions_and_a_lower_one_is_ignored() {
    let (replica, mut driver) = new_group(6, Rules::default());
    let init = |generation| {
        Command::Init(Init { generation, dedup_key: [9; 16], rules: Rules::default() })
    };
    let before =
        enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 1, 1, "a"))).stored[0].seq;
    driver.propose_one(&[&replica], init(3));
    driver.propose_one(&[&replica], init(2));
    let after = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 1, 2, "b"))).stored[0];
    assert_eq!(Position::try_from_u64(after.seq).map(Position::generation), Some(3));
    assert_eq!(after.prev_seq, before);
    // Earlier message ids are still recognised, because the dedup key has not changed.
    let repeat = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 1, 1, "a")));
    assert_eq!(repeat.status, CommandStatus::Duplicate);
    assert_eq!(replica.fetch(&device("bob", 1)).messages.len(), 2);
    let bad = driver.propose_one(&[&replica], init(200));
    assert_eq!(bad, Reply::Done(CommandStatus::Invalid));
}

#[test]
fn a_group_without_init_refuses_commands() {
    let replica = TestReplica::new(7, ShardOptions::default());
    let mut driver = LogDriver::new();
    let reply = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 1, 1, "a")));
    assert_eq!(reply.status, CommandStatus::Unavailable);
    assert_eq!(driver.propose_one(&[&replica], Command::Tick), Reply::Done(CommandStatus::Ok));
    assert!(!replica.shard.is_initialized());
}

#[test]
fn a_gateway_keeps_its_id_and_gets_a_higher_incarnation() {
    let replica = TestReplica::of_group(8, META_GROUP);
    let mut driver = LogDriver::new();
    let all = &[&replica];
    let cluster =
        |shards| Command::InitCluster(InitCluster { cluster_id: [1; 16], shards, generation: 0 });
    let register = |name: &str, kind| {
        Command::RegisterGateway(RegisterGateway { name: name.into(), address: "a:1".into(), kind })
    };
    let registered = |reply| match reply {
        Reply::Registered(r) => r,
        other => panic!("not a reply to a registration: {other:?}"),
    };
    let early = registered(driver.propose_one(all, register("g", GatewayKind::Gateway)));
    assert_eq!(early.status, CommandStatus::Unavailable);
    assert_eq!(driver.propose_one(all, cluster(3)), Reply::Done(CommandStatus::Invalid));
    assert_eq!(driver.propose_one(all, cluster(16)), Reply::Done(CommandStatus::Ok));
    driver.propose_one(all, cluster(32));
    let node = SetNode { node_id: 1, address: "n:1".into(), disk_id: [2; 16] };
    driver.propose_one(all, Command::SetNode(node));
    let first = registered(driver.propose_one(all, register("g", GatewayKind::Gateway)));
    let chat = registered(driver.propose_one(all, register("g", GatewayKind::Chat)));
    let second = registered(driver.propose_one(all, register("g", GatewayKind::Gateway)));
    assert_eq!(first.gateway_id, second.gateway_id);
    assert_ne!(first.gateway_id, chat.gateway_id);
    assert!(second.incarnation > first.incarnation);
    let raise = |to| Command::RaiseFormat(RaiseFormat { to });
    assert_eq!(driver.propose_one(all, raise(2)), Reply::Done(CommandStatus::Ok));
    assert_eq!(
        driver.propose_one(all, raise(1)),
        Reply::Done(CommandStatus::Invalid),
        "a format never goes down"
    );
    let end = |gateway_id, incarnation| {
        Command::EndIncarnation(EndIncarnation { gateway_id, incarnation })
    };
    // Ending an old incarnation late does not end the new one.
    let late = driver.propose_one(all, end(first.gateway_id, first.incarnation));
    assert_eq!(late, Reply::Ended(CommandStatus::Ok));
    let check = |shard: &Shard, second_ended: bool| {
        shard.meta(|meta| {
            assert_eq!((meta.shards(), meta.nodes().count(), meta.format()), (16, 1, 2));
            assert!(meta.has_ended(first.gateway_id, first.incarnation));
            assert_eq!(meta.has_ended(second.gateway_id, second.incarnation), second_ended);
            assert!(!meta.has_ended(second.gateway_id, second.incarnation + 1), "newer is live");
            assert!(!meta.has_ended(99, 1), "unknown is live");
        });
    };
    check(&replica.shard, false);
    driver.propose_one(all, end(second.gateway_id, second.incarnation));
    assert_eq!(driver.propose_one(all, end(99, 1)), Reply::Ended(CommandStatus::UnknownGateway));
    replica.shard.checkpoint().expect("checkpoint");
    let replica = replica.reopen();
    check(&replica.shard, true);
    let misplaced = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 1, 1, "a")));
    assert_eq!(misplaced.status, CommandStatus::Invalid);
}

#[test]
fn a_damaged_checkpoint_is_refused_and_named() {
    let (replica, mut driver) = new_group(9, Rules::default());
    driver.propose_one(&[&replica], enqueue("bob", 1, 1, Bytes::from(vec![1; 2_000])));
    replica.shard.checkpoint().expect("checkpoint");
    let path = format!("/data/checkpoints/{GROUP}-{:016x}.ckpt", 2);
    let path = std::path::Path::new(&path);
    let len = replica.files.content(path).expect("the checkpoint's file").len() as u64;
    for offset in (0..len).step_by(7) {
        replica.files.flip(path, offset, 3);
        let refused = replica.open_again();
        let Err(ShardOpenError::Checkpoint { path: named, source }) = refused else {
            panic!("byte {offset} of {len} is damaged, but the checkpoint was loaded")
        };
        assert_eq!(named, path);
        assert!(source.to_string().contains("byte"), "no offset in: {source}");
        replica.files.flip(path, offset, 3);
    }
    replica.open_again().expect("the checkpoint is intact again");
}

#[test]
fn a_damaged_body_file_fails_the_fetch() {
    let (replica, mut driver) = new_group(10, Rules::default());
    driver.propose_one(&[&replica], enqueue("bob", 1, 1, Bytes::from(vec![1; 2_000])));
    replica.shard.checkpoint().expect("checkpoint");
    let dir = std::path::Path::new("/data").join("bodies").join(GROUP.to_string());
    let path = dir.join(format!("{:010}.old", 1));
    replica.files.flip(&path, 500, 1);
    let error = replica.shard.fetch(&device("bob", 1), 0, 10, 1 << 20).expect_err("damaged");
    assert!(error.to_string().contains(path.to_str().unwrap()), "no file in: {error}");
}

#[test]
fn readers_see_complete_commands_during_applies_and_checkpoints() {
    let options = ShardOptions { purge_after_checkpoint: true };
    let replica = TestReplica::new(11, options);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let bob = device("bob", 1);
    driver.propose_one(&[&replica], claim(&device("bob", 2), 1));
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut pages = 0_u64;
                let mut high = 0;
                while !done.load(std::sync::atomic::Ordering::Acquire) || pages == 0 {
                    let page = replica.fetch(&bob);
                    for message in &page.messages {
                        let number =
                            u64::from_le_bytes(message.message_id[..8].try_into().unwrap());
                        assert_eq!(
                            message.body,
                            format!("body {number}"),
                            "the body of another message"
                        );
                    }
                    assert!(page.messages.is_sorted_by(|a, b| a.seq < b.seq));
                    assert!(page.tail == 0 || page.tail >= high, "the tail decreased");
                    high = high.max(page.tail);
                    pages += 1;
                }
            });
        }
        for number in 0..600 {
            driver.propose_one(&[&replica], enqueue("bob", 0, number, format!("body {number}")));
            if number % 7 == 0 {
                let tail = replica.shard.stat(&bob).tail;
                driver.propose_one(&[&replica], ack(&bob, 0, tail.saturating_sub(10 << 16)));
            }
            if number % 50 == 49 {
                replica.shard.checkpoint().expect("checkpoint");
            }
        }
        done.store(true, std::sync::atomic::Ordering::Release);
    });
    let hash = replica.shard.state_hash();
    assert_eq!(replica.reopen().shard.state_hash(), hash);
}
