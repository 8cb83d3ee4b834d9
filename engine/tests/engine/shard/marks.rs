//! A call takes effect once, however late its other attempts are applied.

use bytes::Bytes;
use switchboard_engine::{
    ALL_DEVICES, CommandStatus, Rules,
    internal::{
        CancelClaim, ClaimReply, Command, EntryBuilder, EntryReader, Erase, FORMAT_OLDEST_SERVED,
        HandOverCommand, MarkId, PublishKeys, Purge, RaiseFormat, Reply, Revoke, ShardOptions,
        ShardRange, Unregister, limits::MARK_LIFE_MS,
    },
};

use super::{
    splits::copy_for,
    support::{LogDriver, TestReplica, ack, claim, claim_reply, device, enqueue, release},
};

pub(super) struct TestShard {
    pub(super) replica: TestReplica,
    pub(super) driver: LogDriver,
}

impl TestShard {
    pub(super) fn new() -> Self {
        Self::in_format(FORMAT_OLDEST_SERVED)
    }

    pub(super) fn in_format_11() -> Self {
        Self::in_format(11)
    }

    fn in_format(to: u32) -> Self {
        let replica = TestReplica::new(1, ShardOptions::default());
        let driver = LogDriver::initialize(&[&replica], Rules::default());
        let mut shard = Self { replica, driver };
        shard.propose(Command::RaiseFormat(RaiseFormat { to }));
        shard
    }

    pub(super) fn propose(&mut self, command: Command) -> Reply {
        self.driver.propose_one(&[&self.replica], command)
    }

    pub(super) fn claim(&mut self, command: Command) -> ClaimReply {
        claim_reply(self.propose(command).for_caller())
    }

    fn connection_of_bob(&self) -> Option<u64> {
        self.replica.shard.session(b"bob", 1).map(|session| session.connection_id)
    }

    fn messages_of_bob(&self) -> usize {
        self.replica.fetch(&device("bob", 1)).messages.len()
    }
}

pub(super) fn marked(command: Command) -> Command {
    let id = match command.claim() {
        Some(claim) => MarkId::of_claim(claim).unwrap(),
        None => MarkId::of_call(&[7; 16], &command, 0),
    };
    command.with_mark(id)
}

fn erase_bob() -> Command {
    marked(Command::Erase(Erase { user: "bob".into() }))
}

fn claim_bob(connection_id: u64) -> Command {
    claim(&device("bob", 1), connection_id)
}

pub(super) fn cancel_bob(connection_id: u64) -> Command {
    Command::CancelClaim(CancelClaim::new(device("bob", 1), 1, 1, connection_id))
}

#[test]
fn a_late_removal_spares_later_messages_and_gets_the_first_reply() {
    let bob = device("bob", 1);
    let removals = [
        erase_bob(),
        marked(Command::Unregister(Unregister { device: bob.clone() })),
        marked(Command::Purge(Purge { device: bob.clone(), reason: "a test".into() })),
        marked(ack(&bob, 0, u64::MAX)),
    ];
    for removal in removals {
        let mut shard = TestShard::new();
        shard.propose(enqueue("bob", 1, 1, "earlier"));
        let first = shard.propose(removal.clone());
        assert_eq!(shard.messages_of_bob(), 0);
        shard.propose(enqueue("bob", 1, 2, "later"));
        assert_eq!(shard.propose(removal), Reply::Repeat(Box::new(first)));
        assert_eq!(shard.messages_of_bob(), 1);
    }
}

#[test]
fn a_repeated_revocation_names_only_the_earlier_sessions_that_remain() {
    let mut shard = TestShard::new();
    shard.claim(claim_bob(1));
    let revoke = marked(Command::Revoke(Revoke { device: device("bob", ALL_DEVICES) }));
    let first = shard.propose(revoke.clone());
    shard.driver.now_ms += 5_000;
    shard.claim(claim(&device("bob", 2), 2));
    assert_eq!(shard.propose(revoke.clone()).for_caller(), first);

    shard.propose(release(&device("bob", 1), 0));
    let Reply::Revoked(repeat) = shard.propose(revoke).for_caller() else { panic!("no reply") };
    assert!(repeat.sessions.is_empty());
    assert_eq!(shard.replica.shard.revoked_sessions(0).sessions, []);
}

#[test]
fn a_call_that_the_leader_has_refused_does_not_run_later() {
    let mut shard = TestShard::new();
    shard.propose(enqueue("bob", 1, 1, "hello"));
    let unregister = Command::Unregister(Unregister { device: device("bob", 1) });
    let id = MarkId::of_call(&[7; 16], &unregister, 0);
    let refusal = shard.propose(unregister.clone().answered_with(id, CommandStatus::Fenced));
    assert!(matches!(&refusal, Reply::Unregistered(it) if it.status == CommandStatus::Fenced));
    assert_eq!(shard.propose(unregister.with_mark(id)).for_caller(), refusal);
    assert_eq!(shard.messages_of_bob(), 1);
}

#[test]
fn the_first_attempt_of_a_repeated_claim_brings_no_session_back() {
    let mut shard = TestShard::new();
    let epoch = shard.claim(marked(claim_bob(1))).epoch;
    assert_eq!(shard.claim(claim_bob(1)).epoch, epoch);
    shard.propose(release(&device("bob", 1), epoch));
    assert_eq!(shard.claim(claim_bob(1)).status, CommandStatus::Duplicate);
    assert_eq!(shard.connection_of_bob(), None);
}

#[test]
fn a_repeat_keeps_the_session_of_its_first_attempt_and_stops_all_others() {
    let mut shard = TestShard::new();
    let epoch = shard.claim(claim_bob(1)).epoch;
    let repeat = shard.claim(marked(claim_bob(1)));
    assert_eq!((repeat.epoch, repeat.replaced), (epoch, None));
    shard.claim(claim_bob(2));
    assert_eq!(shard.claim(marked(claim_bob(1))).status, CommandStatus::Duplicate);
    assert_eq!(shard.connection_of_bob(), Some(2));
}

#[test]
fn a_cancelled_claim_ends_only_its_own_session_and_gets_no_other() {
    let mut shard = TestShard::new();
    shard.claim(claim_bob(1));
    shard.propose(cancel_bob(2));
    assert_eq!(shard.claim(claim_bob(2)).status, CommandStatus::Duplicate);
    assert_eq!(shard.connection_of_bob(), Some(1));
    shard.propose(cancel_bob(1));
    assert_eq!(shard.connection_of_bob(), None);
}

#[test]
fn an_ordinary_claim_leaves_no_mark() {
    let mut shard = TestShard::new();
    shard.claim(claim_bob(1));
    let id = MarkId::of_claim(claim_bob(1).claim().unwrap()).unwrap();
    assert_eq!(shard.replica.shard.marked_status(id), None);
}

#[test]
fn a_mark_survives_a_power_cut_and_ends_with_its_life() {
    let mut shard = TestShard::new();
    let marked_at_ms = shard.driver.now_ms;
    shard.propose(erase_bob());
    shard.propose(enqueue("bob", 1, 1, "later"));
    shard.replica.shard.checkpoint().unwrap();
    shard.replica = shard.replica.reopen_after_power_cut();
    shard.driver.now_ms = marked_at_ms + 10 * 60 * 1_000;
    shard.propose(erase_bob());
    assert_eq!(shard.messages_of_bob(), 1);
    shard.driver.now_ms += MARK_LIFE_MS;
    shard.propose(erase_bob());
    assert_eq!(shard.messages_of_bob(), 0);
}

#[test]
fn a_mark_follows_its_user_to_a_new_group() {
    let mut shard = TestShard::new();
    shard.propose(erase_bob());
    shard.propose(enqueue("bob", 1, 1, "later"));
    let moved = ShardRange::ALL.group_at_version(1).unwrap();
    shard.propose(Command::HandOver(HandOverCommand::BeginMove(moved)));
    let seal = HandOverCommand::Seal(shard.replica.shard.hand_over().unwrap().id);
    shard.replica = copy_for(moved, &shard.replica, None).unwrap();
    shard.driver.continue_after(&shard.replica);
    shard.propose(Command::HandOver(seal));
    assert!(matches!(shard.propose(erase_bob()), Reply::Repeat(_)));
    assert_eq!(shard.messages_of_bob(), 1);
}

#[test]
fn marked_keys_can_be_read_from_the_log_and_after_a_checkpoint() {
    let mut shard = TestShard::new();
    let bob = device("bob", 1);
    let keys = Bytes::from_static(b"public keys");
    shard.claim(claim_bob(1));
    let publish = PublishKeys { device: bob.clone(), one_time_keys: 1, keys: keys.clone() };
    shard.propose(marked(Command::PublishKeys(publish)));
    assert_eq!(shard.replica.shard.published_keys(&bob).unwrap().unwrap().keys, keys);
    shard.replica.shard.checkpoint().unwrap();
    let replica = shard.replica.reopen_after_power_cut();
    assert_eq!(replica.shard.published_keys(&bob).unwrap().unwrap().keys, keys);
}

#[test]
fn a_mark_around_a_message_or_another_mark_is_refused() {
    for command in [enqueue("bob", 1, 1, "hello"), erase_bob()] {
        assert_eq!(marked(command).check(), Err(CommandStatus::Invalid));
    }
    let mut builder = EntryBuilder::new(1);
    builder.push(&marked(Command::Tick)).unwrap();
    let entry = builder.finish();
    let (head, command) = entry.split_at(switchboard_engine::internal::command::ENTRY_HEAD_BYTES);
    let (mark, _tick) = command.split_at(command.len() - 1);
    let nested = [head, mark, command].concat();
    assert!(EntryReader::new(nested.into()).unwrap().next().unwrap().is_err());
}
