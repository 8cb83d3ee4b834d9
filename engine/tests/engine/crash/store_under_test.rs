//! An embedded store, compared with a reference shard that applies the same entries.
//!
//! One thread makes all calls, so each call is one log entry. When the disk crashes, at most one
//! entry has an unknown outcome. After the restart, the store must have the state hash of the
//! reference, either with that entry or without it. An opening that compacts may add ticks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::internal::StoreCommands as _;
use switchboard_engine::internal::fs::Files;
use switchboard_engine::internal::fs::sim::{Random, SimFiles};
use switchboard_engine::{
    Clock, CommandStatus, GroupId, LogId, ManualClock, Options, Rules, Store, StoreError,
    internal::{Command, Enqueue, FORMAT_NEWEST, Init, Reply, RequireFormat, group_of_shard},
};

use super::command_generator::{CommandGenerator, CommandSet, all_devices, random_pause_ms};
use super::crash_trigger::CrashTrigger;
use super::notice_commands::{call_values, generate_notice_commands};
use super::reference_shard::{ReferenceShard, any_disk, any_log_options, encode_payload};
use super::runner::{RunFailure, SystemUnderTest};

const GROUP: GroupId = group_of_shard(0);
const START_MS: u64 = 1_700_000_000_000;

pub(crate) struct StoreUnderTest {
    disk: SimFiles,
    crash_trigger: CrashTrigger,
    random: Random,
    clock: Arc<ManualClock>,
    store: Option<Store>,
    reference: ReferenceShard,
    /// The timestamp and commands of each entry that the reference has applied.
    entries: Vec<(u64, Vec<Command>)>,
    /// The timestamp and commands of a call that has not returned successfully.
    in_flight_call: Option<(u64, Vec<Command>)>,
    commands: CommandGenerator,
}

impl SystemUnderTest for StoreUnderTest {
    fn new(seed: u64) -> Self {
        let disk = any_disk(seed);
        let mut dedup_key = [0; 16];
        disk.fill_random(&mut dedup_key).expect("a disk that is up");
        disk.kill();
        let init = Command::Init(Init { generation: 0, dedup_key, rules: Rules::default() });
        Self {
            disk,
            crash_trigger: CrashTrigger::new(),
            random: Random::new(seed ^ 0x5eed),
            clock: Arc::new(ManualClock::at_unix_ms(START_MS)),
            store: None,
            reference: ReferenceShard::new(GROUP),
            entries: Vec::new(),
            in_flight_call: Some((
                START_MS,
                vec![init, Command::RequireFormat(RequireFormat::new(FORMAT_NEWEST))],
            )),
            commands: CommandGenerator::default(),
        }
    }

    fn disk(&self) -> &SimFiles {
        &self.disk
    }

    fn crash_trigger(&self) -> &CrashTrigger {
        &self.crash_trigger
    }

    fn close(&mut self) {
        self.store = None;
    }

    fn open(&mut self) -> Result<(), RunFailure> {
        // With the higher threshold, opening leaves an unfinished checkpoint to later work.
        let checkpoint_kib = if self.random.one_in(4) { 48 } else { 24 };
        let options = Options {
            rules: Rules::default(),
            log: any_log_options(&mut self.random),
            checkpoint_bytes: checkpoint_kib * 1024,
            clock: self.clock.clone(),
            files: Arc::new(self.disk.clone()),
        };
        let opened = Store::open(Path::new("/store"), options);
        if self.disk.is_down() {
            return Err(RunFailure::Crashed);
        }
        let store = opened
            .map_err(|error| RunFailure::wrong_data(format!("cannot open the store: {error}")))?;
        self.crash_trigger.begin_work();
        self.follow_opening(&store);
        if store.state_hash() != self.reference.state_hash() {
            let found = store.state_hash();
            let expected = self.reference.state_hash();
            let what = format!("the state is {found:?}, expected {expected:?}");
            return Err(RunFailure::wrong_data(what));
        }
        self.store = Some(store);
        self.compare_all()
    }

    fn act(&mut self) -> Result<(), RunFailure> {
        self.clock.advance(Duration::from_millis(random_pause_ms(&mut self.random)));
        if self.random.one_in(24) {
            let taken = self.store().checkpoint();
            return taken.or_else(|error| self.fail_unless_down(&error));
        }
        if self.random.one_in(5) {
            return self.change_notices();
        }
        let commands =
            self.commands.generate(&self.reference.shard, CommandSet::Store, &mut self.random);
        self.in_flight_call = Some((self.clock.unix_ms(), commands.clone()));
        let replies = call_store(self.store(), &commands);
        match replies {
            Ok(replies) => {
                let expected = self.apply_unreturned_call();
                compare_replies(&commands, &replies, &expected)
            }
            Err(StoreError::Refused { status }) => {
                let expected = self.apply_unreturned_call();
                compare_replies(
                    &commands,
                    &[Reply::Done(status)],
                    &expected.iter().map(reduce_to_status).collect::<Vec<_>>(),
                )
            }
            Err(error) => self.fail_unless_down(&error),
        }
    }
}

impl StoreUnderTest {
    fn store(&self) -> &Store {
        self.store.as_ref().expect("opened before it is used")
    }

    /// The hash of the state shows at the next opening whether the call has had its effect.
    fn change_notices(&mut self) -> Result<(), RunFailure> {
        let commands =
            generate_notice_commands(&self.reference.shard, CommandSet::Store, &mut self.random);
        self.in_flight_call = Some((self.clock.unix_ms(), commands.clone()));
        if let Err(error) = call_values(self.store(), &commands[0]) {
            return self.fail_unless_down(&error);
        }
        self.apply_unreturned_call();
        Ok(())
    }

    /// Applies the commands in `in_flight_call` to the reference shard.
    fn apply_unreturned_call(&mut self) -> Vec<Reply> {
        let Some((stamp_ms, commands)) = self.in_flight_call.take() else { return Vec::new() };
        self.apply_entry(stamp_ms, commands)
    }

    fn apply_entry(&mut self, stamp_ms: u64, commands: Vec<Command>) -> Vec<Reply> {
        let payload = encode_payload(stamp_ms, &commands);
        self.entries.push((stamp_ms, commands));
        self.reference.apply(LogId::new(1, self.applied()), &payload)
    }

    fn applied(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Gives the reference the entries that an opened store has beyond it: the unreturned call or
    /// not, and then the ticks with which a compaction frees expired data.
    fn follow_opening(&mut self, store: &Store) {
        let found = store.state_hash();
        let index = found.0.index;
        let known_count = self.entries.len();
        if index > self.applied() {
            self.apply_unreturned_call();
        }
        self.in_flight_call = None;
        self.apply_ticks_up_to(index);
        if found == self.reference.state_hash() {
            return;
        }
        // The reference cannot undo the call, so it starts again.
        self.reference = ReferenceShard::new(GROUP);
        for (stamp_ms, commands) in std::mem::take(&mut self.entries).into_iter().take(known_count)
        {
            self.apply_entry(stamp_ms, commands);
        }
        self.apply_ticks_up_to(index);
    }

    /// Ticks only while something has expired, so that no other surplus entry passes as a tick.
    fn apply_ticks_up_to(&mut self, index: u64) {
        let now_ms = self.clock.unix_ms();
        let had_backlog = self.reference.shard.has_expiry_backlog(now_ms);
        while self.applied() < index
            && self.reference.shard.next_due_ms().is_some_and(|due_ms| due_ms <= now_ms)
        {
            self.apply_entry(now_ms, vec![Command::Tick]);
        }
        // The store ends the work on a backlog with one more tick.
        if had_backlog && self.applied() < index {
            self.apply_entry(now_ms, vec![Command::Tick]);
        }
    }

    fn fail_unless_down(&self, error: &dyn std::error::Error) -> Result<(), RunFailure> {
        if self.disk.is_down() {
            return Err(RunFailure::Crashed);
        }
        Err(RunFailure::wrong_data(format!("a call failed without a crash: {error}")))
    }

    /// Compares the sessions and messages of all devices with the reference.
    fn compare_all(&mut self) -> Result<(), RunFailure> {
        for device in all_devices() {
            let found = self.store().locate(&device.user);
            let expected = self.reference.shard.locate(&device.user);
            if found != expected {
                let what = format!("{device:?}: {found:?} instead of {expected:?}");
                return Err(RunFailure::wrong_data(what));
            }
            // Before it reads, the store commits a tick if a message may have expired.
            let now_ms = self.clock.unix_ms();
            let logged = self.reference.shard.fetch(&device, 0, 1_024, usize::MAX);
            let logged = logged.expect("the reference shard is readable").messages;
            let has_expired = logged.iter().any(|message| message.expires_at_ms <= now_ms);
            if has_expired || now_ms.saturating_sub(self.reference.shard.log_time_ms()) >= 1_000 {
                self.in_flight_call = Some((now_ms, vec![Command::Tick]));
            }
            let page = match self.store().fetch(&device, 0, 1_024) {
                Ok(page) => page,
                Err(error) => return self.fail_unless_down(&error),
            };
            if page.messages.iter().any(|message| message.expires_at_ms <= now_ms) {
                return Err(RunFailure::wrong_data(format!("{device:?} gets an expired message")));
            }
            // A read succeeds even if the machine goes down during its tick.
            if self.disk.is_down() {
                return Err(RunFailure::Crashed);
            }
            if self.in_flight_call.is_some() && self.store().state_hash().0.index > self.applied() {
                self.apply_unreturned_call();
            }
            self.in_flight_call = None;
            let expected = self.reference.shard.fetch(&device, 0, 1_024, usize::MAX);
            let expected = expected.expect("the reference shard is readable");
            if page != expected {
                let what = format!("{device:?} gets {page:#?} instead of {expected:#?}");
                return Err(RunFailure::wrong_data(what));
            }
        }
        Ok(())
    }
}

fn call_store(store: &Store, commands: &[Command]) -> Result<Vec<Reply>, StoreError> {
    let Some(first) = commands.first() else { return Ok(Vec::new()) };
    Ok(vec![match first {
        Command::Claim(c) => {
            Reply::Claimed(store.claim(&c.device, c.gateway_id, c.connection_id)?)
        }
        Command::Release(c) => {
            let status = if store.release(&c.device, c.epoch)? {
                CommandStatus::Ok
            } else {
                CommandStatus::Fenced
            };
            Reply::Done(status)
        }
        Command::Unregister(c) => Reply::Unregistered(store.unregister(&c.device)?),
        Command::Ack(c) => {
            Reply::Acked(store.ack_fenced(&c.device, c.epoch, c.up_to_seq, &c.seqs)?)
        }
        Command::Purge(c) => Reply::Purged(store.purge(&c.device, "crash")?),
        Command::SetRules(rules) => {
            store.set_rules(*rules)?;
            Reply::Done(CommandStatus::Ok)
        }
        _ => {
            let item = |command: &Command| match command {
                Command::Enqueue(item) => item.clone(),
                other => unreachable!("a store has no method for {other:?}"),
            };
            let items: Vec<Enqueue> = commands.iter().map(item).collect();
            return Ok(store.enqueue(&items)?.into_iter().map(Reply::Enqueued).collect());
        }
    }])
}

/// Reduces a reply to its status if the store returns only the status.
fn reduce_to_status(reply: &Reply) -> Reply {
    match reply {
        Reply::Released(released) => Reply::Done(released.status),
        Reply::Claimed(claimed) if claimed.status != CommandStatus::Ok => {
            Reply::Done(claimed.status)
        }
        other => other.clone(),
    }
}

fn compare_replies(
    commands: &[Command],
    replies: &[Reply],
    expected: &[Reply],
) -> Result<(), RunFailure> {
    let expected: Vec<Reply> = expected.iter().map(reduce_to_status).collect();
    if *replies == expected {
        return Ok(());
    }
    Err(RunFailure::wrong_data(format!("{commands:?}: {replies:?} instead of {expected:?}")))
}
