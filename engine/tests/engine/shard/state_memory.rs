//! The count of a shard's memory, and the commands that a full shard admits.

use bytes::Bytes;
use switchboard_engine::{
    ALL_DEVICES, MessageKind, Rules,
    internal::{
        AccessChange, AccessCommand, AccessMark, AccessPolicy, BudgetCharge, Claim, Command,
        Enqueue, EnqueueFromUser, Erase, FORMAT_NEWEST, MarkId, MemoryLevel, MemoryLevels,
        PublishKeys, RaiseFormat, Revoke, ShardOptions, StateMemory, limits::DAY_MS,
    },
};

use super::support::{
    LogDriver, TestReplica, ack, claim, claim_tab, device, enqueue, release, resume_tab,
};

fn start() -> (TestReplica, LogDriver) {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: FORMAT_NEWEST }));
    (replica, driver)
}

fn claim_with_push_token(user: &str, token_bytes: usize) -> Command {
    let Command::Claim(plain) = claim(&device(user, 2), 1) else { unreachable!() };
    Command::Claim(Claim { push_token: vec![b't'; token_bytes].into(), ..plain })
}

fn message_from_user(to: &str, number: u64, kind: MessageKind) -> Command {
    let Command::Enqueue(plain) = enqueue(to, 1, number, "") else { unreachable!() };
    let message = Enqueue { kind, ..plain };
    Command::EnqueueFromUser(EnqueueFromUser::new(AccessPolicy::Everybody, None, message))
}

fn receipt(to_device: u16) -> Command {
    let Command::Enqueue(plain) = enqueue("new", to_device, 3, "") else { unreachable!() };
    Command::Enqueue(Enqueue { kind: MessageKind::Receipt, ..plain })
}

fn set_mark(user: &str, other: &str, mark: AccessMark, is_set: bool) -> Command {
    let mut change = AccessChange::default();
    change.users_max = 100;
    change.marks.push((other.to_owned().into(), mark, is_set));
    Command::Access(user.to_owned().into(), AccessCommand::Change(change))
}

fn charge(user: &str) -> Command {
    let mut charge = BudgetCharge::default();
    charge.costs_ns[0] = 60_000_000_000;
    charge.recipients.push(("friend".into(), true));
    Command::Access(user.to_owned().into(), AccessCommand::Charge(charge))
}

fn marked(command: Command, number: u64) -> Command {
    let id = MarkId::of_call(&number.to_le_bytes(), &command, 0);
    command.with_mark(id)
}

#[test]
fn an_erasure_frees_all_that_was_counted_for_its_user() {
    let (replica, mut driver) = start();
    let keys =
        PublishKeys { device: device("bob", 2), one_time_keys: 1, keys: Bytes::from("keys") };
    let mut commands = vec![
        claim_with_push_token("bob", 100),
        release(&device("bob", 2), 0),
        set_mark("bob", "eve", AccessMark::Blocked, true),
        charge("bob"),
    ];
    // So many that the mailbox is deep, and has a ledger of its senders.
    commands.extend((0..900).map(|number| message_from_user("bob", number, MessageKind::Content)));
    commands.push(Command::PublishKeys(keys));
    driver.propose(&[&replica], &commands);
    let full = replica.shard.memory();
    assert!(full.messages > 900 * 48 && full.keys > 100 && full.lists > 0, "{full:?}");
    assert_eq!(full.largest_kind().0, "messages");

    driver.propose_one(&[&replica], marked(Command::Erase(Erase { user: "bob".into() }), 1));
    let erased = replica.shard.memory();
    assert_eq!([erased.messages, erased.users, erased.keys], [0; 3]);
    assert!(erased.marks > 0 && erased.message_ids == full.message_ids);

    driver.now_ms += 400 * DAY_MS;
    driver.propose_one(&[&replica], Command::Tick);
    let left = replica.shard.memory();
    assert!(left.marks < erased.marks);
    assert_eq!(StateMemory { marks: 0, ..left }, StateMemory::default());
}

#[test]
fn each_level_admits_less_and_none_blocks_the_drain() {
    use MemoryLevel::{Ample, Full, LastReserve, Reserve};
    let (replica, mut driver) = start();
    let waiting = enqueue("bob", 1, 1, "hello");
    driver.propose(&[&replica], &[waiting.clone(), claim_with_push_token("ann", 10)]);
    let bob = device("bob", 1);
    let new = device("new", 1);
    let returning = device("carol", 1);
    driver.propose(&[&replica], &[claim(&returning, 1), release(&returning, 0)]);
    let expected = [
        (enqueue("bob", 1, 2, "hello"), Ample),
        (claim(&new, 1), Ample),
        (claim_tab(&device("new", 900), 1, 0), Ample),
        (claim(&device("ann", 3), 1), Ample),
        (set_mark("ann", "bob", AccessMark::Allowed, true), Ample),
        (marked(ack(&new, 0, u64::MAX), 1), Ample),
        (receipt(ALL_DEVICES), Reserve),
        (claim_with_push_token("ann", 11), Reserve),
        (claim(&returning, 2), Reserve),
        (claim_tab(&device("carol", 900), 2, 0), Reserve),
        (set_mark("ann", "eve", AccessMark::Blocked, true), LastReserve),
        (marked(Command::Revoke(Revoke { device: new.clone() }), 2), LastReserve),
        (Command::Erase(Erase { user: "new".into() }), LastReserve),
        (waiting, Full),
        (receipt(1), Full),
        (claim(&bob, 1), Full),
        (claim(&device("bob", 2), 1), Full),
        (marked(claim(&device("bob", 2), 1), 11), Full),
        (resume_tab(&device("new", 900), 1, 0), Full),
        (marked(resume_tab(&device("bob", 900), 1, 0), 12), Full),
        (marked(claim(&bob, 1), 5), Full),
        (claim_tab(&device("bob", 900), 1, 0), Full),
        (claim_with_push_token("ann", 10), Full),
        (ack(&bob, 0, 1), Full),
        (marked(ack(&bob, 0, u64::MAX), 3), Full),
        (marked(Command::Erase(Erase { user: "bob".into() }), 4), Full),
        (set_mark("ann", "eve", AccessMark::Blocked, false), Full),
        (release(&new, 0), Full),
    ];
    for (command, fullest) in expected {
        for state in [Ample, Reserve, LastReserve, Full] {
            let levels = MemoryLevels { state, ..MemoryLevels::default() };
            let is_admitted = replica.shard.admits(&command, levels);
            assert_eq!(is_admitted, state <= fullest, "{command:?} at {state:?}");
        }
    }
    for state in [Reserve, LastReserve] {
        let exhausted = MemoryLevels { state, marks: Ample, is_exhausted: true };
        assert_eq!(replica.shard.admits(&receipt(1), exhausted), state == Reserve);
    }
}

#[test]
fn the_budget_of_marks_stops_only_new_marks_and_revocations_last() {
    use MemoryLevel::{Ample, Full, LastReserve, Reserve};
    let (replica, mut driver) = start();
    let bob = device("bob", 1);
    let new = device("new", 1);
    let erase = Command::Erase(Erase { user: "new".into() });
    driver.propose(&[&replica], &[enqueue("bob", 1, 1, "hello"), marked(erase.clone(), 1)]);
    let expected = [
        (marked(ack(&new, 0, u64::MAX), 2), Ample),
        (marked(release(&new, 0), 2), Reserve),
        (marked(set_mark("ann", "eve", AccessMark::Blocked, true), 2), Reserve),
        (marked(Command::Revoke(Revoke { device: new.clone() }), 2), LastReserve),
        (marked(erase.clone(), 2), LastReserve),
        (marked(erase, 1), Full),
        (marked(ack(&new, 0, 1), 2), Full),
        (marked(ack(&bob, 0, u64::MAX), 2), Full),
        (marked(claim(&bob, 1), 2), Full),
        (claim(&new, 1), Full),
        (enqueue("bob", 1, 2, "hello"), Full),
    ];
    for (command, fullest) in expected {
        for marks in [Ample, Reserve, LastReserve, Full] {
            let levels = MemoryLevels { marks, ..MemoryLevels::default() };
            let is_admitted = replica.shard.admits(&command, levels);
            assert_eq!(is_admitted, marks <= fullest, "{command:?} at {marks:?}");
        }
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[test]
fn each_kind_counts_about_the_memory_that_it_takes() {
    use switchboard_engine::{
        LogId,
        internal::{EntryBuilder, EntryPayload, MachineMemory},
    };

    type BuildCommand = fn(u64) -> Command;

    fn name(number: u64) -> String {
        format!("user-{number:027}")
    }

    crate::store::run_alone("each_kind_counts_about_the_memory_that_it_takes", || {
        let kinds: [(&str, u64, BuildCommand); 7] = [
            ("a start", 20_000, |n| claim_with_push_token(&name(n), 100)),
            ("single messages", 60_000, |n| enqueue(&name(n), 1, n, "")),
            ("deep mailboxes", 100_000, |n| enqueue(&name(n % 50), 1, n, "")),
            // The newest block of each bucket is partly empty, so less data would not show the ratio.
            ("push tokens", 25_000, |n| claim_with_push_token(&name(n), 1_000)),
            ("lists", 20_000, |n| set_mark(&name(n), &name(n + 1), AccessMark::Blocked, true)),
            ("debts", 30_000, |n| charge(&name(n))),
            ("revocations", 40_000, |n| {
                marked(Command::Revoke(Revoke { device: device(&name(n), 1) }), n)
            }),
        ];
        let (replica, driver) = start();
        let machine = MachineMemory::find("/".as_ref());
        let measure = || [machine.resident_bytes().unwrap(), replica.shard.memory().total()];
        let mut index = replica.shard.applied().unwrap().index;
        let mut first = 0;
        for (kind, count, build) in kinds {
            let before = measure();
            for start in (first..first + count).step_by(500) {
                let mut entry = EntryBuilder::new(driver.now_ms);
                for number in start..start + 500 {
                    entry.push(&build(number)).unwrap();
                }
                index += 1;
                // The simulated log would take memory too.
                let payload = EntryPayload::Commands(entry.finish());
                replica.shard.apply(LogId::new(1, index), &payload).unwrap();
            }
            let after = measure();
            let [real, counted] = [0, 1].map(|part| after[part] - before[part]);
            // The first users also create the buckets.
            let is_close = first == 0 || (real < counted * 3 / 2 && counted < real * 3 / 2);
            println!("{kind}: {real} bytes count as {counted}");
            assert!(is_close, "{kind}: {real} bytes count as {counted}");
            first += count;
        }
    });
}
