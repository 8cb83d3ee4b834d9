//! Access lists, budgets, shares of a mailbox, and reports.

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, MessageKind, Rules,
    internal::{
        AccessChange, AccessCommand, AccessMark, AccessPolicy, BudgetCharge, Command, Enqueue,
        EnqueueFromUser, EntryBuilder, EntryReader, Erase, Init, RaiseFormat, Reply, ShardOptions,
        fs::sim::Random,
        limits::{NEW_RECIPIENTS_BUDGET, TTL_MS_MAX, USER_REPORTS_MAX},
        replayed::FORMAT_ACCESS,
    },
};

use super::support::{LogDriver, TestReplica, ack, claim, device, enqueue, enqueue_reply, id};

/// A shard in which everybody writes to Bob.
pub(crate) struct BobsShard {
    pub(crate) replica: TestReplica,
    driver: LogDriver,
    last_id: u64,
}

impl BobsShard {
    fn new(rules: Rules) -> Self {
        let replica = TestReplica::new(1, ShardOptions::default());
        let mut driver = LogDriver::initialize(&[&replica], rules);
        driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: FORMAT_ACCESS }));
        Self { replica, driver, last_id: 0 }
    }

    fn with_room(mailbox_messages_max: u32) -> Self {
        Self::new(Rules { mailbox_messages_max, ..Rules::default() })
    }

    /// Has a record of each kind.
    pub(crate) fn sample() -> Self {
        let mut shard = Self::with_room(10);
        for command in [mark("eve", AccessMark::Blocked, true), wrote_to("ann", true), report(1)] {
            shard.apply(command);
        }
        assert_eq!([shard.send("eve"), shard.send("ann")], [Some(0), Some(1)]);
        shard
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.driver.propose_one(&[&self.replica], command)
    }

    /// Returns in how many mailboxes the message is, or `None` if its sender is refused.
    fn send_as(&mut self, from: &str, kind: MessageKind, bytes: usize) -> Option<usize> {
        self.last_id += 1;
        match self.apply(message(from, self.last_id, kind, bytes)) {
            Reply::Enqueued(it) if it.status == CommandStatus::Ok => Some(it.stored.len()),
            _ => None,
        }
    }

    fn send(&mut self, from: &str) -> Option<usize> {
        self.send_as(from, MessageKind::Content, 1)
    }

    fn flood(&mut self, from: &str, kind: MessageKind, bytes: usize) -> usize {
        (0..1_000).take_while(|_| self.send_as(from, kind, bytes).is_some()).count()
    }
}

fn message(from: &str, number: u64, kind: MessageKind, bytes: usize) -> Command {
    let Command::Enqueue(plain) = enqueue("bob", 0, number, vec![0; bytes]) else { unreachable!() };
    let enqueue = Enqueue { from: device(from, 1), kind, ..plain };
    Command::EnqueueFromUser(EnqueueFromUser::new(AccessPolicy::Everybody, None, enqueue))
}

fn change(fill: impl FnOnce(&mut AccessChange)) -> Command {
    let mut change = AccessChange::default();
    change.users_max = 2;
    fill(&mut change);
    Command::Access("bob".into(), AccessCommand::Change(change))
}

fn mark(user: &str, mark: AccessMark, is_set: bool) -> Command {
    change(|it| it.marks.push((user.to_owned().into(), mark, is_set)))
}

/// A message costs 1 s, and a new recipient 10 s.
fn wrote_to(user: &str, has_written: bool) -> Command {
    let mut charge = BudgetCharge::default();
    (charge.costs_ns[0], charge.costs_ns[NEW_RECIPIENTS_BUDGET]) = (1_000_000_000, 10_000_000_000);
    charge.recipients.push((user.to_owned().into(), has_written));
    Command::Access("bob".into(), AccessCommand::Charge(charge))
}

fn report(number: u64) -> Command {
    Command::Access("bob".into(), AccessCommand::AddReport(id(number), "spam".into()))
}

pub(crate) fn any_access_command(random: &mut Random) -> Command {
    let user = format!("user-{}", random.below(5));
    let is_set = random.below(3) == 0;
    match random.below(30) {
        0 => {
            let rules = Rules { mailbox_messages_max: 32, drop_oldest: is_set, ..Rules::default() };
            Command::Init(Init { generation: 0, dedup_key: [5; 16], rules })
        }
        1 => mark(&user, AccessMark::Blocked, is_set),
        2 => mark(&user, AccessMark::Allowed, is_set),
        3 => change(|it| it.policy = is_set.then_some(AccessPolicy::Everybody)),
        4 => wrote_to(&user, is_set),
        5 => report(random.below(4)),
        6 => Command::Access("bob".into(), AccessCommand::RemoveReport(id(random.below(4)))),
        7 => ack(&device("bob", 1), 0, random.below(500) << 16),
        8 if is_set => Command::Erase(Erase { user: "bob".into() }),
        9..=12 => message(&user, random.below(500), MessageKind::Receipt, 1),
        _ => message(&user, random.below(500), MessageKind::Content, 1),
    }
}

#[test]
fn access_commands_are_decoded_as_they_were_encoded() {
    let mut random = Random::new(1);
    for _ in 0..500 {
        let command = any_access_command(&mut random);
        let mut entry = EntryBuilder::new(0);
        let before = entry.bytes();
        entry.push(&command).unwrap();
        assert_eq!(entry.bytes() - before, command.encoded_len(), "{command:?}");
        let decoded = EntryReader::new(entry.finish()).unwrap().next().unwrap().unwrap();
        assert_eq!(decoded.command, command);
    }
}

#[test]
fn a_blocked_sender_gets_the_usual_replies_and_nothing_is_stored() {
    let mut shard = BobsShard::with_room(100);
    shard.apply(claim(&device("bob", 1), 1));
    shard.apply(mark("eve", AccessMark::Blocked, true));
    for status in [CommandStatus::Ok, CommandStatus::Duplicate] {
        let [blocked, other] = ["eve", "ann"]
            .map(|from| enqueue_reply(shard.apply(message(from, 99, MessageKind::Content, 1))));
        assert_eq!((blocked.status, blocked.enqueued_at_ms), (status, other.enqueued_at_ms));
        assert!(blocked.stored.is_empty() && blocked.sessions.is_empty());
        shard.driver.now_ms += 1_000;
        shard.replica.shard.checkpoint().unwrap();
        shard.replica = shard.replica.reopen();
        assert_eq!(shard.send_as("eve", MessageKind::Receipt, 1), Some(0));
    }
    assert_eq!(shard.replica.shard.stats().messages, 1);
    shard.apply(mark("eve", AccessMark::Blocked, false));
    assert_eq!(shard.send("eve"), Some(1));
    assert_eq!(shard.replica.shard.access_status(b"bob", 0).version, 0, "the list is gone");
}

#[test]
fn a_policy_refuses_everybody_who_is_not_allowed_and_hides_a_block() {
    let mut shard = BobsShard::with_room(100);
    shard.apply(change(|it| it.policy = Some(AccessPolicy::AllowedOnly)));
    shard.apply(mark("ann", AccessMark::Allowed, true));
    shard.apply(mark("eve", AccessMark::Blocked, true));
    assert_eq!(
        ["ann", "bob", "cid", "eve"].map(|it| shard.send(it)),
        [Some(1), Some(1), None, None]
    );
    assert_eq!(shard.send_as("cid", MessageKind::Receipt, 1), Some(1));
    shard.apply(mark("ann", AccessMark::Forbidden, true));
    assert_eq!(shard.apply(message("ann", 99, MessageKind::Content, 1)), Reply::NotAllowed);
}

#[test]
fn a_change_that_overfills_a_list_changes_nothing() {
    let mut shard = BobsShard::with_room(100);
    let allow = |users_max| {
        let marks = ["a", "b", "c"].map(|user| (user.into(), AccessMark::Allowed, true));
        change(|it| (it.marks, it.users_max) = (marks.into(), users_max))
    };
    assert_eq!(shard.apply(allow(2)), Reply::Done(CommandStatus::TooLarge));
    assert_eq!(shard.replica.shard.access_list(b"bob", b"", 9), []);
    assert_eq!(shard.apply(allow(3)), Reply::Done(CommandStatus::Ok));
    let blocked = shard.apply(mark("eve", AccessMark::Blocked, true));
    assert_eq!(blocked, Reply::Done(CommandStatus::Ok), "each mark has its own room");
    assert_eq!(shard.replica.shard.access_list(b"bob", b"b", 9).len(), 2);
}

#[test]
fn strangers_together_leave_half_of_a_mailbox_to_friends() {
    let rules = Rules { mailbox_messages_max: 160, mailbox_bytes_max: 16_000, ..Rules::default() };
    for (kind, bytes, room) in [
        (MessageKind::Content, 1, 160),
        (MessageKind::Content, 200, 80),
        (MessageKind::Receipt, 1, 160),
    ] {
        let mut shard = BobsShard::new(rules);
        shard.apply(wrote_to("ann", true));
        shard.apply(wrote_to("eve-0", false));
        shard.apply(mark("cid", AccessMark::Allowed, true));
        let taken: Vec<_> =
            (0..30).map(|n| shard.flood(&format!("eve-{n}"), kind, bytes)).collect();
        assert!(taken[0] < room / 3 && taken[3] > 0, "{taken:?}");
        assert_eq!(taken.iter().sum::<usize>(), room / 2);
        assert!(shard.flood("ann", kind, bytes) > room / 4);
        assert!(shard.flood("cid", kind, bytes) > 0, "one friend leaves room for the next");
        shard.apply(ack(&device("bob", 1), 0, u64::MAX));
        assert_eq!(shard.flood("eve-0", kind, bytes), taken[0], "acks give the shares back");
    }
}

#[test]
fn users_leave_room_for_the_back_end_and_own_devices() {
    let mut shard = BobsShard::with_room(160);
    for friend in (0..20).map(|n| format!("friend-{n}")) {
        shard.apply(wrote_to(&friend, true));
        shard.flood(&friend, MessageKind::Content, 1);
    }
    assert_eq!(enqueue_reply(shard.apply(enqueue("bob", 0, 1, "hi"))).status, CommandStatus::Ok);
    assert_eq!(shard.flood("bob", MessageKind::Content, 1), 9);
}

#[test]
fn a_sender_drops_only_their_own_oldest_messages() {
    let rules = Rules { mailbox_messages_max: 32, drop_oldest: true, ..Rules::default() };
    let mut shard = BobsShard::new(rules);
    shard.send("ann");
    assert_eq!(shard.flood("eve", MessageKind::Content, 1), 1_000);
    let messages = shard.replica.fetch(&device("bob", 1)).messages;
    assert_eq!(messages[0].from.user, "ann");
    assert!(messages[1..].iter().map(|it| it.message_id).eq((995..=1_001).map(id)));
}

#[test]
fn a_recipient_is_charged_once_and_a_factor_divides_the_costs() {
    let mut shard = BobsShard::with_room(100);
    let debts_ms = |shard: &BobsShard| {
        let debts = shard.replica.shard.access_status(b"bob", shard.driver.now_ms).debts_ns;
        [debts[0], debts[NEW_RECIPIENTS_BUDGET]].map(|ns| ns / 1_000_000)
    };
    for user in ["ann", "ann", "cid"] {
        shard.apply(wrote_to(user, true));
    }
    assert_eq!(debts_ms(&shard), [3_000, 20_000]);
    shard.driver.now_ms += 5_000;
    assert_eq!(debts_ms(&shard), [0, 15_000]);
    shard.apply(change(|it| it.budget_factor = 10));
    shard.apply(wrote_to("dan", true));
    assert_eq!(debts_ms(&shard), [100, 1_000]);
}

#[test]
fn reports_are_bounded_and_stay_until_they_are_removed() {
    let mut shard = BobsShard::sample();
    (0..USER_REPORTS_MAX as u64).for_each(|number| drop(shard.apply(report(number))));
    assert_eq!(shard.apply(report(999)), Reply::Done(CommandStatus::MailboxFull));
    assert_eq!(shard.apply(report(7)), Reply::Done(CommandStatus::Ok), "a repeat");
    shard.driver.now_ms += 12 * TTL_MS_MAX;
    shard.apply(Command::Erase(Erase { user: "bob".into() }));
    assert_eq!(shard.replica.shard.access_list(b"bob", b"", 9), []);
    assert_eq!(shard.replica.shard.reports((Bytes::new(), id(0)), 999).len(), USER_REPORTS_MAX);
    shard.apply(Command::Access("bob".into(), AccessCommand::RemoveReport(id(7))));
    assert_eq!(shard.apply(report(999)), Reply::Done(CommandStatus::Ok));
}
