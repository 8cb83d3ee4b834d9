//! The hand-over of half a shard, and the numbering of shards and groups.

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, Expiry, Rules,
    internal::{
        AccessCommand, Command, EntryBuilder, HandOverCommand, InitCluster, META_GROUP, MetaState,
        Position, PublishKeys, RaiseFormat, Reply, Revoke, SetNode, SetPlacement, ShardRange,
        SplitCommand, ValueKey, ValueOperation, WriteValue, limits::REVOCATION_LIFE_MS,
    },
};

use super::support::{
    GROUP, LogDriver, TestReplica, claim, claim_reply, claim_with_token, device, enqueue,
    enqueue_reply,
};

const OK: Reply = Reply::Done(CommandStatus::Ok);
const FENCED: Reply = Reply::Done(CommandStatus::Fenced);
/// More than one command can trim.
const USERS: u64 = 5_000;

fn give_one_of_everything(number: u64) -> [Command; 5] {
    let name = format!("a-user-with-a-long-name-{number}");
    let phone = device(&name, 1);
    let keys = Bytes::from_static(b"keys");
    [
        Command::Revoke(Revoke { device: device(&name, 2) }),
        claim(&phone, number),
        enqueue(&name, 1, number, "hello"),
        Command::Access(phone.user.clone(), AccessCommand::AddReport([1; 16], "report".into())),
        Command::PublishKeys(PublishKeys { device: phone, one_time_keys: 1, keys }),
    ]
}

#[test]
fn after_a_hand_over_each_user_is_whole_in_exactly_one_group() {
    let lower = TestReplica::of_group(1, GROUP);
    let mut driver = LogDriver::initialize(&[&lower], Rules::default());
    let commands: Vec<_> = (0..USERS).flat_map(give_one_of_everything).collect();
    let (early, late) = commands.split_at(commands.len() - 100);
    early.chunks(500).for_each(|entry| drop(driver.propose(&[&lower], entry)));
    assert!(copy_for(2, &lower, None).is_none());
    driver.propose_one(&[&lower], Command::HandOver(HandOverCommand::Begin(ShardRange::ALL)));
    let upper = copy_for(2, &lower, None).unwrap();
    driver.continue_after(&upper);
    driver.propose(&[&lower, &upper], late);
    assert_eq!(upper.shard.state_hash(), lower.shard.state_hash_for(2));

    let id = lower.shard.hand_over().unwrap().id;
    let steps = [
        HandOverCommand::Trim(id),
        HandOverCommand::Seal(id + 1),
        HandOverCommand::Seal(id),
        HandOverCommand::Abort(id),
    ];
    assert_eq!(
        driver.propose(&[&lower, &upper], &steps.map(Command::HandOver)),
        [FENCED, FENCED, OK, FENCED]
    );

    let mut total = 0;
    for (mut half, shard) in [(lower, 0), (upper, 1)] {
        half.shard.checkpoint().unwrap();
        driver.continue_after(&half);
        while driver.propose_one(&[&half], Command::HandOver(HandOverCommand::Trim(id))) == OK {
            half.shard.checkpoint().unwrap();
            let trimmed = half.shard.memory();
            half = half.reopen_after_power_cut();
            let loaded = half.shard.memory();
            assert_eq!([trimmed.messages, trimmed.lists], [loaded.messages, loaded.lists]);
        }
        let range = ShardRange::new(shard, 2).unwrap();
        let stats = half.shard.stats();
        let others = [half.shard.revocation_count(), half.shard.report_count()].map(|it| it as u64);
        assert_eq!([stats.sessions, stats.messages, others[0], others[1]], [stats.users; 4]);
        total += stats.users;
        for number in USERS - 40..USERS {
            let name = format!("a-user-with-a-long-name-{number}");
            let phone = device(&name, 1);
            let is_own = range.contains(name.as_bytes());
            assert_eq!(half.shard.published_keys(&phone).unwrap().is_some(), is_own);
            assert_eq!(half.fetch(&phone).messages.len(), usize::from(is_own));
            let repeat = enqueue_reply(driver.propose_one(&[&half], enqueue(&name, 1, number, "")));
            assert_eq!(
                repeat.status,
                if is_own { CommandStatus::Duplicate } else { CommandStatus::Unavailable }
            );
        }
    }
    assert_eq!(total, USERS);
}

#[test]
fn a_trim_frees_no_more_than_its_leader_has_chosen_and_replicas_agree_after_each_piece() {
    const PIECE: u16 = 100;
    let steady = TestReplica::of_group(1, GROUP);
    let mut restarted = TestReplica::of_group(2, GROUP);
    let mut driver = LogDriver::initialize(&[&steady, &restarted], Rules::default());
    let key = |number: u32| ValueKey::new(b"", b"", number.to_string().as_bytes()).unwrap();
    let put = |key| {
        Command::WriteValue(WriteValue::new(key, ValueOperation::Put("v".into()), Expiry::Never))
    };
    let mut commands = vec![Command::RaiseFormat(RaiseFormat { to: 7 })];
    commands.extend((0..6_000).map(key).map(put));
    commands.extend((0..300).flat_map(give_one_of_everything));
    commands.push(Command::HandOver(HandOverCommand::Begin(ShardRange::ALL)));
    for entry in commands.chunks(500) {
        driver.propose(&[&steady, &restarted], entry);
    }
    let id = steady.shard.hand_over().unwrap().id;
    // The cluster is upgraded in the middle of the trim.
    assert_eq!(steady.shard.plan_trim(id).0, HandOverCommand::Trim(id));
    let old_steps =
        [HandOverCommand::Seal(id), HandOverCommand::Trim(id), HandOverCommand::Trim(id)];
    driver.propose(&[&steady, &restarted], &old_steps.map(Command::HandOver));
    driver.propose_one(&[&steady, &restarted], Command::RaiseFormat(RaiseFormat { to: 8 }));
    assert!(matches!(steady.shard.plan_trim(id).0, HandOverCommand::TrimPiece(..)));

    let mut pieces = 0;
    while steady.shard.hand_over().is_some() {
        let before = steady.shard.value_stats().values;
        let piece = Command::HandOver(HandOverCommand::TrimPiece(id, PIECE));
        assert_eq!(driver.propose_one(&[&steady, &restarted], piece), OK);
        assert!(before - steady.shard.value_stats().values <= PIECE.into());
        pieces += 1;
        if pieces % 8 == 0 {
            restarted.shard.checkpoint().unwrap();
            restarted = restarted.reopen_after_power_cut();
        }
        assert_eq!(restarted.shard.state_hash(), steady.shard.state_hash());
    }
    assert!(pieces > 30, "{pieces}");
    for key in (0..6_000).map(key) {
        assert_eq!(steady.shard.find_value(&key).is_some(), steady.shard.owns_value(&key));
    }
    assert!((100..200).contains(&steady.shard.stats().users));
}

#[test]
fn old_revocations_stay_in_the_half_of_their_users_also_if_they_grow_old_during_the_trim() {
    let shard = TestReplica::of_group(1, GROUP);
    let mut driver = LogDriver::initialize(&[&shard], Rules::default());
    let name = |number: u64| format!("revoked-{number:03}");
    let revoke = |number| Command::Revoke(Revoke { device: device(&name(number), 0) });
    driver.propose_one(&[&shard], Command::RaiseFormat(RaiseFormat { to: 9 }));
    driver.propose(&[&shard], &Vec::from_iter((0..50).map(revoke)));
    driver.now_ms += REVOCATION_LIFE_MS;
    driver.propose(&[&shard], &Vec::from_iter((50..100).map(revoke)));
    let connect = |number| claim(&device(&format!("user-{number}"), 1), number);
    driver.propose(&[&shard], &Vec::from_iter((0..100).map(connect)));

    driver.propose_one(&[&shard], Command::HandOver(HandOverCommand::Begin(ShardRange::ALL)));
    let id = shard.shard.hand_over().unwrap().id;
    let trim = Command::HandOver(HandOverCommand::TrimPiece(id, 50));
    let seal = Command::HandOver(HandOverCommand::Seal(id));
    assert_eq!(driver.propose(&[&shard], &[seal, trim.clone(), trim.clone()]), [OK; 3]);
    driver.now_ms += REVOCATION_LIFE_MS;
    while driver.propose_one(&[&shard], trim.clone()) == OK {}

    let mut export = Vec::new();
    shard.shard.export(&mut export).unwrap();
    for name in (0..100).map(name) {
        let is_own = shard.shard.range().contains(name.as_bytes());
        let is_known = export.windows(name.len()).any(|bytes| bytes == name.as_bytes());
        assert_eq!(is_known, is_own, "{name}");
        let login = driver.propose_one(&[&shard], claim_with_token(&device(&name, 1), 1, 1));
        let expected = if is_own { CommandStatus::Fenced } else { CommandStatus::Unavailable };
        assert_eq!(claim_reply(login).status, expected);
    }
}

#[test]
fn the_bytes_of_a_piece_of_a_trim_are_stable() {
    let mut entry = EntryBuilder::new(0);
    let head_bytes = entry.bytes();
    let piece = Command::HandOver(HandOverCommand::TrimPiece(9, 256));
    entry.push(&piece).unwrap();
    assert_eq!(entry.bytes() - head_bytes, piece.encoded_len());
    assert_eq!(entry.finish()[head_bytes..], [4, 6, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
}

pub(super) fn copy_for(
    successor: u32,
    source: &TestReplica,
    generation: Option<u8>,
) -> Option<TestReplica> {
    let copy = TestReplica::of_group(2, successor);
    let mut export = Vec::new();
    source.shard.export(&mut export).unwrap();
    copy.shard.import_predecessor(GROUP, generation, &mut &export[..]).ok().map(|()| copy)
}

#[test]
fn a_write_that_is_refused_in_the_sealing_entry_has_no_effect_in_the_successor() {
    let moved = ShardRange::ALL.group_at_version(1).unwrap();
    for (begin, successor) in
        [(HandOverCommand::Begin(ShardRange::ALL), 2), (HandOverCommand::BeginMove(moved), moved)]
    {
        let old = TestReplica::of_group(1, GROUP);
        let mut driver = LogDriver::initialize(&[&old], Rules::default());
        driver.propose_one(&[&old], Command::HandOver(begin));
        let new = copy_for(successor, &old, None).unwrap();
        let seal = HandOverCommand::Seal(old.shard.hand_over().unwrap().id);
        let mut entry = vec![enqueue("early", 1, 99, ""), Command::HandOver(seal)];
        entry.extend((0..20).map(|number| enqueue(&format!("user-{number}"), 1, number, "")));
        let last = driver.propose(&[&old], &entry).split_off(2);
        assert!(last.into_iter().any(|it| enqueue_reply(it).status == CommandStatus::Unavailable));
        driver.continue_after(&new);
        driver.propose(&[&new], &entry);
        assert_eq!(new.shard.stats().messages, 1);
    }
}

#[test]
fn a_sealed_shard_is_copied_only_with_a_generation_for_its_positions() {
    let old = TestReplica::of_group(1, GROUP);
    let moved = ShardRange::ALL.group_at_version(1).unwrap();
    let mut driver = LogDriver::initialize(&[&old], Rules::default());
    driver.propose_one(&[&old], Command::HandOver(HandOverCommand::BeginMove(moved)));
    let seal = HandOverCommand::Seal(old.shard.hand_over().unwrap().id);
    assert!(copy_for(moved, &old, Some(3)).is_none());
    driver.propose_one(&[&old], Command::HandOver(seal));
    assert!(copy_for(moved, &old, None).is_none());
    let new = copy_for(moved, &old, Some(3)).unwrap();
    driver.continue_after(&new);
    let stored = enqueue_reply(driver.propose_one(&[&new], enqueue("bob", 1, 1, ""))).stored;
    assert_eq!(Position::clamped(stored[0].seq).generation(), 3);
}

/// The meta group of one node with two shards.
pub(crate) fn create_cluster() -> (TestReplica, LogDriver) {
    let meta = TestReplica::of_group(1, META_GROUP);
    let mut driver = LogDriver::new();
    let place = |shard| Command::SetPlacement(SetPlacement { shard, replicas: vec![1] });
    let init = Command::InitCluster(InitCluster { cluster_id: [1; 16], shards: 2, generation: 0 });
    let node = Command::SetNode(SetNode { node_id: 1, address: "a:1".into(), disk_id: [1; 16] });
    driver.propose(&[&meta], &[init, node, place(0), place(1)]);
    (meta, driver)
}

#[test]
fn an_abort_undoes_a_split_before_its_doubling_and_completes_the_doubling_afterwards() {
    use SplitCommand::{Abort, Advance, Begin, Double};
    let (mut meta, mut driver) = create_cluster();
    let of = |shard, shards| ShardRange::new(shard, shards).unwrap();
    for (step, reply, shards, left) in [
        (Begin(16), OK, 2, 14),
        (Advance(of(0, 2)), FENCED, 2, 14),
        (Abort, OK, 2, 0),
        (Double(of(0, 2)), FENCED, 2, 0),
        (Begin(16), OK, 2, 14),
        (Double(of(0, 2)), OK, 4, 14),
        (Double(of(0, 2)), FENCED, 4, 14),
        (Advance(of(0, 2)), OK, 4, 13),
        (Advance(of(1, 2)), OK, 4, 12),
        (Double(of(0, 4)), OK, 8, 12),
        (Abort, OK, 8, 4),
    ] {
        assert_eq!(driver.propose_one(&[&meta], Command::Split(step)), reply, "{step:?}");
        meta.shard.checkpoint().unwrap();
        meta = meta.reopen();
        let progress =
            |it: &MetaState| (it.shards(), it.split().map_or(0, |it| it.hand_overs_left()));
        assert_eq!(meta.shard.meta(progress), (shards, left), "{step:?}");
    }
    let groups: Vec<_> = meta.shard.meta(|it| it.shard_groups().map(|(_, group)| group).collect());
    assert_eq!(groups, [1, 5, 3, 6, 2, 7, 4, 8]);
}
