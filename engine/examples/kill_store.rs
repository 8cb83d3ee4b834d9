//! Kills a process that uses a store, and checks that the changes of all successful calls are kept.
//!
//! ```text
//! scripts/kill-store [--rounds N] [--dir DIR] [--seed N]
//!
//!   parent ──spawns──▶ child: threads connect, send and acknowledge
//!     ▲                  │ prints a line before each call and after it returns
//!     └──── pipe ◀───────┘
//!   kill -9, read the pipe to its end, open the store, compare, next round
//! ```
//! Each thread has its own user and makes one call at a time. So a kill leaves at most one call per
//! thread with an unknown outcome. This program tests the death of a process. Power cuts are
//! simulated by `tests/engine/crash.rs`.

use std::{
    collections::BTreeSet,
    error::Error,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, SystemTime},
};

use switchboard_engine::{
    DeviceId, DirectoryError, LogOptions, Options, Store,
    directory::{
        Message, SYSTEM_USER,
        blocking::{Connection, Gateway},
    },
    internal::fs::sim::Random,
};

const THREADS: u64 = 6;
const ROUNDS: u64 = 200;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [role, dir, round] = arguments.as_slice()
        && role == "child"
    {
        return run_child(Path::new(dir), round.parse()?);
    }
    let option = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1)
    };
    let rounds = option("--rounds").map_or(Ok(ROUNDS), |rounds| rounds.parse())?;
    let seed = option("--seed").map_or(Ok(1), |seed| seed.parse())?;
    let own = tempfile::tempdir()?;
    let dir = option("--dir").map_or(own.path().to_owned(), PathBuf::from);
    run_rounds(&dir.join("store"), rounds, seed)
}

fn open(dir: &Path) -> Result<Store> {
    let log = LogOptions { segment_bytes: 1 << 20, reserve_bytes: 0, ..LogOptions::default() };
    Ok(Store::open(dir, Options { log, checkpoint_bytes: 2 << 20, ..Options::default() })?)
}

fn device(thread: u64) -> DeviceId {
    DeviceId::new(format!("user-{thread}"), 1)
}

fn message_body(number: u64) -> Vec<u8> {
    let len = 8 + number as usize * 7 % 1_000;
    number.to_le_bytes().into_iter().cycle().take(len).collect()
}

/// Runs the child, until it is killed.
fn run_child(dir: &Path, round: u64) -> Result<()> {
    let store = Arc::new(open(dir)?);
    let gateway = store.directory().gateway("edge")?;
    let threads: Vec<_> = (0..THREADS)
        .map(|thread| {
            let store = Arc::clone(&store);
            let gateway = gateway.clone();
            std::thread::spawn(move || {
                call_forever(&store, &gateway, thread, round).map_err(|e| e.to_string())
            })
        })
        .collect();
    for thread in threads {
        thread.join().map_err(|_| "a thread panicked")??;
    }
    Ok(())
}

/// Makes random calls. Message numbers increase across all rounds, so that lost and repeated
/// messages are detected.
fn call_forever(store: &Store, gateway: &Gateway, thread: u64, round: u64) -> Result<()> {
    let device = device(thread);
    let mut random = Random::new(round * 100 + thread);
    let mut number = round * 1_000_000;
    let print = |line: String| writeln!(std::io::stdout(), "{thread} {line}");
    let connect = || -> Result<Connection> {
        #[allow(clippy::disallowed_methods, reason = "only the engine must not read the clock")]
        let connection = gateway.connect(device.clone(), SystemTime::now())?;
        print(format!("connect! {}", connection.epoch()))?;
        Ok(connection)
    };
    let mut connection = connect()?;
    loop {
        match random.below(8) {
            0 => connection = connect()?,
            1 | 2 => {
                let Some(last) = read_up_to(&connection, random.below(8))? else { continue };
                print(format!("ack? {}", last.id()))?;
                connection.ack_up_to(last.seq())?;
                print(format!("ack! {}", last.id()))?;
            }
            _ => {
                number += 1;
                print(format!("send? {number}"))?;
                let body = message_body(number);
                store.directory().send((SYSTEM_USER, 1), number.into(), device.clone(), body)?;
                print(format!("send! {number}"))?;
            }
        }
    }
}

/// Reads at most `count` waiting messages, and returns the last one.
fn read_up_to(connection: &Connection, count: u64) -> Result<Option<Message>> {
    let mut last = None;
    for _ in 0..count {
        match connection.next_timeout(Duration::ZERO) {
            Err(DirectoryError::TimedOut) => break,
            message => last = Some(message?.ok_or("the connection has ended")?),
        }
    }
    Ok(last)
}

/// What the store must contain for the user of one thread.
#[derive(Default)]
struct ExpectedUser {
    /// The numbers of the waiting messages.
    messages: BTreeSet<u64>,
    /// The epoch of the last connection. Each later one must have a higher epoch, also after a kill.
    epoch: u64,
    /// The number of the message in a `send` that has not returned.
    sending: Option<u64>,
    /// The number of the last message in an `ack_up_to` that has not returned.
    acking: Option<u64>,
}

fn run_rounds(dir: &Path, rounds: u64, seed: u64) -> Result<()> {
    let mut random = Random::new(seed);
    let mut expected: Vec<ExpectedUser> = (0..THREADS).map(|_| ExpectedUser::default()).collect();
    let mut reply_count = 0;
    let mut unknown_count = 0;
    for round in 1..=rounds {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["child", &dir.to_string_lossy(), &round.to_string()])
            .stdout(Stdio::piped())
            .spawn()?;
        let output = child.stdout.take().ok_or("no pipe")?;
        let mut lines = BufReader::new(output).lines();
        // Sometimes the child is killed while it opens the store, sometimes after thousands of
        // calls.
        let line_count = if random.one_in(8) { 0 } else { random.below(6_000) as usize };
        let mut seen = lines.by_ref().take(line_count).collect::<std::io::Result<Vec<String>>>()?;
        child.kill()?;
        let status = child.wait()?;
        if status.code().is_some() {
            return Err(format!(
                "round {round}: the child has ended before it was killed: {status}"
            )
            .into());
        }
        for line in lines {
            seen.push(line?);
        }
        for line in seen {
            reply_count += u64::from(line.contains('!'));
            record_line(&mut expected, &line).map_err(|error| format!("{line:?}: {error}"))?;
        }
        let store = open(dir)?;
        for (thread, expected) in (0..).zip(&mut expected) {
            unknown_count += check_user(&store, thread, expected)
                .map_err(|error| format!("round {round} (seed {seed}), user {thread}: {error}"))?;
        }
        if round % 10 == 0 || round == rounds {
            println!(
                "{round} of {rounds} kills: {reply_count} replies, {unknown_count} unknown outcomes, no loss"
            );
        }
    }
    Ok(())
}

/// Updates `expected` from a line that the child has printed.
fn record_line(expected: &mut [ExpectedUser], line: &str) -> Result<()> {
    let [thread, what, number] = line.split(' ').collect::<Vec<_>>()[..] else {
        return Err("invalid line".into());
    };
    let user = expected.get_mut(thread.parse::<usize>()?).ok_or("unknown thread")?;
    let number: u64 = number.parse()?;
    match what {
        "connect!" if number > user.epoch => user.epoch = number,
        "connect!" => return Err(format!("the epoch is not above {}", user.epoch).into()),
        "ack?" => user.acking = Some(number),
        "ack!" => {
            user.acking = None;
            user.messages.retain(|waiting| *waiting > number);
        }
        "send?" => user.sending = Some(number),
        "send!" => {
            user.sending = None;
            user.messages.insert(number);
        }
        _ => return Err("unknown call".into()),
    }
    Ok(())
}

/// Compares the store with `expected`. A call that the kill interrupted may or may not have taken
/// effect, so `expected` is updated to match the store. Returns the number of such calls.
fn check_user(store: &Store, thread: u64, expected: &mut ExpectedUser) -> Result<u64> {
    let found = list_messages(store, thread)?;
    let acked = expected.acking.take();
    let sent = expected.sending.take();
    if let Some(number) = acked
        && found != expected.messages
    {
        expected.messages.retain(|waiting| *waiting > number);
    }
    if let Some(number) = sent
        && found.contains(&number)
    {
        expected.messages.insert(number);
    }
    if found != expected.messages {
        let lost = Vec::from_iter(expected.messages.difference(&found));
        let unexpected = Vec::from_iter(found.difference(&expected.messages));
        return Err(format!("lost: {lost:?}, unexpected: {unexpected:?}").into());
    }
    Ok(u64::from(acked.or(sent).is_some()))
}

/// The numbers of the messages that wait for the user of a thread. Checks their order and bodies.
fn list_messages(store: &Store, thread: u64) -> Result<BTreeSet<u64>> {
    let mut numbers = BTreeSet::new();
    let mut after_seq = 0;
    loop {
        let page = store.directory().peek(device(thread), after_seq)?;
        if page.is_empty() {
            return Ok(numbers);
        }
        for message in page {
            let number = u64::try_from(message.id())?;
            if *message.body() != message_body(number) {
                return Err(format!("message {number} has the body of another message").into());
            }
            if numbers.last() >= Some(&number) {
                return Err(format!("message {number} is repeated, or out of order").into());
            }
            numbers.insert(number);
            after_seq = message.seq();
        }
    }
}
