//! C4: memory of queued messages of 256 bytes whose bodies are on disk.
//!
//! A probe enqueues messages through the log and the shard, as the embedded store does, and writes
//! a checkpoint. The figure is the growth of its anonymous memory per message.
//! - The baseline is a shard whose mailboxes were filled, written to a checkpoint and emptied. It
//!   includes buffers of the log, recent payloads and memory cached by the allocator, which do not
//!   depend on the number of messages. The baseline is reported separately, as *fixed*.
//! - Memory is read after three seconds of light load. As in a server, a thread returns freed
//!   memory to the operating system within two seconds. An earlier reading would include the
//!   buffers of the checkpoint.
//!
//! Shards remember up to a million message ids for ten minutes. The memory for these ids does not
//! depend on the number of queued messages. It is reported separately, as *dedup*, and the other
//! entries exclude it. *idle* counts the records left for users who have neither a session nor
//! messages. The peer is Redis with a stream per user, in memory.
//!
//! *keys* is measured in the same way, for offline users with one device, its public keys, a push token
//! and a signed device list. It excludes the bytes of the name and the list. *unlisted* is all memory of
//! a user without a list.
//!
//! *rounds* fills and drains a million mailboxes ten times, with other users each time.

use std::{ops::Range, path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use switchboard_engine::{
    DeviceId, PRIMARY_DEVICE, Rules,
    internal::{Ack, Command, Enqueue, Release, Shard, limits::DEDUP_SLICES},
};

use crate::entry::{ReportEntry, cost};
use crate::measure::{anonymous_bytes, own_anonymous_bytes};
use crate::peers::PeerOutcome;
use crate::peers::redis::{IN_MEMORY, RedisServer};
use crate::probe;
use crate::run::{BenchRun, create_scratch_dir};
use crate::workload::{
    ShardDriver, message,
    messenger_users::{LIST_OF_ONE, sign_up},
    sized_user,
};

const MESSAGES: u64 = 1_000_000;
const USERS_WITH_KEYS: u64 = 1_000_000;
const ROUNDS: u64 = 10;
/// Messages per call.
const BATCH_MESSAGES: u64 = 2_000;
/// Messages that are enqueued and acknowledged before the baseline is read.
const WARM_UP_MESSAGES: u64 = 20_000;
const REDIS_MESSAGES_PER_STREAM: u64 = 10;
// The light load runs `PAUSES` rounds. Each applies `ENTRIES_PER_PAUSE` entries and then sleeps.
const PAUSES: u64 = 12;
const PAUSE: Duration = Duration::from_millis(250);
const ENTRIES_PER_PAUSE: u64 = 200;
/// A user without messages.
const UNUSED_USER: u64 = u64::MAX / 2;

/// Arguments of the probe. A command in `docs/benchmarks/README.md` uses the serialized names.
#[derive(Serialize, Deserialize)]
pub(super) struct MailboxArguments {
    dir: PathBuf,
    messages: u64,
    #[serde(rename = "each")]
    messages_per_mailbox: u64,
    /// Whether the shard remembers message ids for deduplication, as it does by default.
    #[serde(rename = "remembers")]
    remembers_ids: bool,
    /// If true, names have 36 bytes instead of 16.
    #[serde(default)]
    has_long_names: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct MailboxFigures {
    bytes_per_message: f64,
    /// The baseline memory, which does not depend on the number of messages.
    fixed_bytes: u64,
    /// User records after all messages were acknowledged.
    records_left: u64,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let messages = run.scaled(MESSAGES);
    let measure_names = |messages,
                         messages_per_mailbox,
                         remembers_ids,
                         has_long_names|
     -> Result<MailboxFigures> {
        run.print_progress(format_args!(
            "C4: {messages} messages, {messages_per_mailbox} per mailbox"
        ));
        let dir = run.dir().to_owned();
        let arguments =
            MailboxArguments { dir, messages, messages_per_mailbox, remembers_ids, has_long_names };
        probe::run("mailbox-memory", &arguments)
    };
    let measure =
        |messages, each, remembers_ids| measure_names(messages, each, remembers_ids, false);
    let long_ten = measure_names(messages, 10, false, true)?;
    let ten = measure(messages, 10, false)?;
    let one = measure(messages, 1, false)?;
    let quarter = measure(messages / 4, 10, false)?;
    let fourfold = measure(messages * 4, 10, false)?;
    let with_ids = measure(messages, 10, true)?;
    run.print_progress("C4: public keys");
    let users = run.scaled(USERS_WITH_KEYS);
    let measure_keys = |has_list, has_long_names| -> Result<f64> {
        probe::run(
            "key-memory",
            &KeyArguments { dir: run.dir().to_owned(), users, has_list, has_long_names },
        )
    };
    let list_bytes = LIST_OF_ONE.len() as f64;
    let key_bytes = measure_keys(true, false)? - 16.0 - list_bytes;
    let long_key_bytes = measure_keys(true, true)? - 36.0 - list_bytes;
    let unlisted_bytes = measure_keys(false, false)?;
    run.print_progress("C4: rounds of filling and draining");
    let arguments = RoundArguments { dir: run.dir().to_owned(), mailboxes: messages };
    let rounds: Vec<RoundFigures> = probe::run("mailbox-rounds", &arguments)?;
    let [first, .., last] = rounds[..] else { anyhow::bail!("the probe has made too few rounds") };
    run.print_progress("C4: Redis");
    let redis = PeerOutcome::of_redis("streams, bodies in memory", measure_redis(run, messages));
    let sizes = [quarter, ten, fourfold].map(|figures| figures.bytes_per_message);
    let [small, base, large] = sizes;
    let growth =
        format!("bytes with 1/4, 1, 4 x {messages} messages: {small:.0}, {base:.0}, {large:.0}");
    let records_left = ten.records_left.max(one.records_left) as f64;
    let id_bytes = with_ids.bytes_per_message - base;
    let per_message = format!("memory per message, {messages} messages, 10 per mailbox");
    Ok(vec![
        cost("C4.ten", per_message, base, "B")
            .target(64.0)
            .peer(&redis, |bytes| *bytes)
            .limit("40 to 48 B for an index"),
        cost("C4.long.ten", "the same, names of 36 bytes", long_ten.bytes_per_message, "B")
            .target(64.0),
        cost("C4.one", "memory per message, 1 per mailbox", one.bytes_per_message, "B"),
        cost("C4.fixed", "memory of a process with an emptied shard", ten.fixed_bytes as f64, "B"),
        cost("C4.idle", "records of users without data", records_left, "").target(0.0),
        cost("C4.dedup", "memory per remembered message id", id_bytes, "B"),
        cost(
            "C4.keys",
            "offline user with keys and a push token, beyond name and list",
            key_bytes,
            "B",
        )
        .target(195.0),
        cost("C4.long.keys", "the same, names of 36 bytes", long_key_bytes, "B").target(195.0),
        cost("C4.unlisted", "such a user without a list, in all", unlisted_bytes, "B"),
        cost("C4.rounds.full", "memory with full mailboxes, first round", first.full_bytes, "B"),
        cost("C4.rounds.last", "the same, tenth round", last.full_bytes, "B")
            .target(1.1 * first.full_bytes),
        cost("C4.rounds.drained", "memory after the tenth drain", last.drained_bytes, "B"),
        ReportEntry::growth("C4.growth", growth, sizes),
    ])
}

pub(super) fn measure_shard(arguments: &MailboxArguments) -> Result<MailboxFigures> {
    if arguments.has_long_names {
        measure_messages::<36>(arguments)
    } else {
        measure_messages::<16>(arguments)
    }
}

fn measure_messages<const N: usize>(arguments: &MailboxArguments) -> Result<MailboxFigures> {
    let MailboxArguments { messages, messages_per_mailbox, remembers_ids, .. } = *arguments;
    let scratch = create_scratch_dir(&arguments.dir)?;
    let mut rules = Rules::default();
    if !remembers_ids {
        rules.dedup_ids_max = DEDUP_SLICES;
    }
    let mut driver = ShardDriver::new(scratch.path(), rules, true)?;
    // The warm-up uses its own message numbers. Otherwise the measured messages would be
    // duplicates.
    let warm_up = messages..messages + WARM_UP_MESSAGES;
    enqueue::<N>(&mut driver, warm_up, messages_per_mailbox)?;
    driver.checkpoint()?;
    acknowledge::<N>(&mut driver, 0..WARM_UP_MESSAGES / messages_per_mailbox)?;
    run_light_load(&mut driver)?;
    let fixed_bytes = own_anonymous_bytes()?;
    enqueue::<N>(&mut driver, 0..messages, messages_per_mailbox)?;
    driver.checkpoint()?;
    run_light_load(&mut driver)?;
    let bytes = own_anonymous_bytes()?.saturating_sub(fixed_bytes);
    acknowledge::<N>(&mut driver, 0..messages / messages_per_mailbox)?;
    Ok(MailboxFigures {
        bytes_per_message: bytes as f64 / messages as f64,
        fixed_bytes,
        records_left: driver.shard().stats().users,
    })
}

#[derive(Serialize, Deserialize)]
pub(super) struct RoundArguments {
    dir: PathBuf,
    mailboxes: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct RoundFigures {
    full_bytes: f64,
    drained_bytes: f64,
}

pub(super) fn measure_rounds(arguments: &RoundArguments) -> Result<Vec<RoundFigures>> {
    let scratch = create_scratch_dir(&arguments.dir)?;
    let rules = Rules { dedup_ids_max: DEDUP_SLICES, ..Rules::default() };
    let mut driver = ShardDriver::new(scratch.path(), rules, true)?;
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        let users = round * arguments.mailboxes..(round + 1) * arguments.mailboxes;
        for batch in list_batches(users.clone()) {
            let enqueue = |n| Enqueue { to_user: device::<16>(n).user, ..message(n, 0) };
            driver.apply(batch.map(enqueue).map(Command::Enqueue))?;
        }
        let full_bytes = own_anonymous_bytes()? as f64;
        for batch in list_batches(users) {
            acknowledge::<16>(&mut driver, batch)?;
        }
        driver.checkpoint()?;
        run_light_load(&mut driver)?;
        rounds.push(RoundFigures { full_bytes, drained_bytes: own_anonymous_bytes()? as f64 });
    }
    Ok(rounds)
}

fn list_batches(numbers: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = numbers.end;
    numbers
        .step_by(BATCH_MESSAGES as usize)
        .map(move |first| first..end.min(first + BATCH_MESSAGES))
}

#[derive(Serialize, Deserialize)]
pub(super) struct KeyArguments {
    dir: PathBuf,
    users: u64,
    has_list: bool,
    /// If true, names have 36 bytes instead of 16.
    #[serde(default)]
    has_long_names: bool,
}

/// Returns the memory per user.
pub(super) fn measure_keys(arguments: &KeyArguments) -> Result<f64> {
    if arguments.has_long_names {
        measure_users::<36>(arguments)
    } else {
        measure_users::<16>(arguments)
    }
}

fn measure_users<const N: usize>(arguments: &KeyArguments) -> Result<f64> {
    let scratch = create_scratch_dir(&arguments.dir)?;
    let mut driver = ShardDriver::new(scratch.path(), Rules::default(), true)?;
    let list = arguments.has_list.then_some(LIST_OF_ONE);
    let mut memory_after = |users: Range<u64>| {
        for batch in list_batches(users) {
            driver.apply(batch.clone().flat_map(|n| sign_up::<N>(n, 1, list)))?;
            let releases: Option<Vec<_>> =
                batch.map(|n| build_release::<N>(driver.shard(), n)).collect();
            driver.apply(releases.context("a session is missing")?)?;
        }
        driver.checkpoint()?;
        run_light_load(&mut driver)?;
        own_anonymous_bytes()
    };
    let fixed_bytes = memory_after(arguments.users..arguments.users + WARM_UP_MESSAGES)?;
    let bytes = memory_after(0..arguments.users)?.saturating_sub(fixed_bytes);
    Ok(bytes as f64 / arguments.users as f64)
}

fn device<const N: usize>(n: u64) -> DeviceId {
    (sized_user::<N>(n), PRIMARY_DEVICE).into()
}

fn build_release<const N: usize>(shard: &Shard, n: u64) -> Option<Command> {
    let session = shard.locate(&sized_user::<N>(n)).sessions.pop()?;
    Some(Command::Release(Release { device: session.device, epoch: session.epoch }))
}

/// Enqueues messages to the mailboxes round-robin, so that the messages of a mailbox are not
/// adjacent.
fn enqueue<const N: usize>(
    driver: &mut ShardDriver,
    numbers: Range<u64>,
    messages_per_mailbox: u64,
) -> Result<()> {
    let mailboxes = (numbers.end - numbers.start) / messages_per_mailbox;
    for batch in list_batches(numbers) {
        driver.apply(batch.map(|n| {
            let to_user = device::<N>(n % mailboxes).user;
            Command::Enqueue(Enqueue { to_user, ..message(n, 0) })
        }))?;
    }
    Ok(())
}

/// Acknowledges all messages of these users.
fn acknowledge<const N: usize>(driver: &mut ShardDriver, users: Range<u64>) -> Result<()> {
    let ack = |n| Ack { device: device::<N>(n), epoch: 0, up_to_seq: u64::MAX, seqs: Vec::new() };
    driver.apply(users.map(|n| Command::Ack(ack(n))))
}

/// Applies commands that change nothing, until the allocator has returned freed memory.
fn run_light_load(driver: &mut ShardDriver) -> Result<()> {
    for _ in 0..PAUSES {
        for _ in 0..ENTRIES_PER_PAUSE {
            acknowledge::<16>(driver, UNUSED_USER..UNUSED_USER + 1)?;
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Returns the memory per message in Redis streams.
fn measure_redis(run: &BenchRun, messages: u64) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let server = RedisServer::start(scratch.path(), IN_MEMORY)?;
    let before = anonymous_bytes(server.pid())?;
    let users = messages / REDIS_MESSAGES_PER_STREAM;
    let mut client = server.connect()?;
    client.run_batches(messages, |client, n| client.push_message(n % users))?;
    let bytes = anonymous_bytes(server.pid())?.saturating_sub(before);
    Ok(bytes as f64 / messages as f64)
}
