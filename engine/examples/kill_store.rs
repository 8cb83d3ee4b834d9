//! Kills a process that uses a store, and checks that the changes of all successful calls are kept.
//!
//! ```text
//! scripts/kill-store [--rounds N] [--dir DIR] [--seed N]
//!
//!   parent ──spawns──▶ child: threads enqueue, ack and claim on the store
//!     ▲                  │ prints a line before each call and after it returns
//!     └──── pipe ◀───────┘
//!   kill -9, read the pipe to its end, open the store, compare, next round
//! ```
//! Each thread has its own user and makes one call at a time. So a kill leaves at most one call per
//! thread with an unknown outcome. This program tests the death of a process. Power cuts are
//! simulated by `tests/engine/crash.rs`.

use std::{
    collections::BTreeMap,
    error::Error,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, DeviceId, Enqueue, MessageKind, Options, Store, fs::sim::Random, log::LogOptions,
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

fn message_body(number: u64) -> Bytes {
    let len = 8 + number as usize * 7 % 1_000;
    number.to_le_bytes().into_iter().cycle().take(len).collect()
}

/// Runs the child, until it is killed.
fn run_child(dir: &Path, round: u64) -> Result<()> {
    let store = Arc::new(open(dir)?);
    let threads: Vec<_> = (0..THREADS)
        .map(|thread| {
            let store = Arc::clone(&store);
            std::thread::spawn(move || {
                call_forever(&store, thread, round).map_err(|e| e.to_string())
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
fn call_forever(store: &Store, thread: u64, round: u64) -> Result<()> {
    let device = device(thread);
    let mut random = Random::new(round * 100 + thread);
    let mut number = round * 1_000_000;
    let print = |line: String| writeln!(std::io::stdout(), "{thread} {line}");
    loop {
        match random.below(8) {
            0 => {
                print("claim?".to_owned())?;
                let claimed = store.claim(&device, 1, number)?;
                print(format!("claim! {}", claimed.epoch))?;
            }
            1 | 2 => {
                let page = store.fetch(&device, 0, 64)?;
                let nth = random.below(page.messages.len() as u64 + 1) as usize;
                let Some(message) = page.messages.get(nth) else { continue };
                print(format!("ack? {}", message.seq))?;
                store.ack(&device, message.seq)?;
                print(format!("ack! {}", message.seq))?;
            }
            _ => {
                number += 1;
                print(format!("send? {number}"))?;
                let answers = store.enqueue(&[Enqueue {
                    to_user: device.user.clone(),
                    to_device: device.device,
                    message_id: u128::from(thread << 48 | number).to_le_bytes(),
                    from: DeviceId::new("sender", 1),
                    ttl_ms: 0,
                    kind: MessageKind::Content,
                    body: message_body(number),
                }])?;
                let [answer] = answers.as_slice() else { return Err("no answer".into()) };
                // `MailboxFull` is a valid reply: the message is not stored.
                let seq = answer.stored.first().filter(|s| s.status == CommandStatus::Ok);
                print(format!("send! {number} {}", seq.map_or(0, |stored| stored.seq)))?;
            }
        }
    }
}

/// What the store must contain for the user of one thread.
#[derive(Default)]
struct ExpectedUser {
    /// The number of each message, by its seq.
    messages: BTreeMap<u64, u64>,
    epoch: u64,
    /// The number of the message in an `enqueue` that has not returned.
    sending: Option<u64>,
    /// The seq in an `ack` that has not returned.
    acking: Option<u64>,
    /// Whether a `claim` call is in flight.
    is_claiming: bool,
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
            record_line(&mut expected, &line).ok_or_else(|| format!("invalid line: {line:?}"))?;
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

/// Updates `expected` from a line that the child has printed. `None` if the line is invalid.
fn record_line(expected: &mut [ExpectedUser], line: &str) -> Option<()> {
    let mut words = line.split(' ');
    let user = expected.get_mut(words.next()?.parse::<usize>().ok()?)?;
    let what = words.next()?;
    let mut number = || words.next()?.parse::<u64>().ok();
    match what {
        "claim?" => user.is_claiming = true,
        "claim!" => {
            user.epoch = number()?;
            user.is_claiming = false;
        }
        "ack?" => user.acking = Some(number()?),
        "ack!" => {
            let seq = number()?;
            user.acking = None;
            user.messages.retain(|waiting, _| *waiting > seq);
        }
        "send?" => user.sending = Some(number()?),
        "send!" => {
            let sent = number()?;
            let seq = number()?;
            user.sending = None;
            if seq > 0 {
                user.messages.insert(seq, sent);
            }
        }
        _ => return None,
    }
    Some(())
}

/// Compares the store with `expected`. A call that the kill interrupted may or may not have taken
/// effect, so `expected` is updated to match the store. Returns the number of such calls.
fn check_user(store: &Store, thread: u64, expected: &mut ExpectedUser) -> Result<u64> {
    let device = device(thread);
    let mut found = BTreeMap::new();
    let mut after = 0;
    loop {
        let page = store.fetch(&device, after, 1_024)?;
        for message in &page.messages {
            let number = u128::from_le_bytes(message.message_id) as u64 & ((1 << 48) - 1);
            if message.body != message_body(number) {
                return Err(format!("message {number} has the body of another message").into());
            }
            found.insert(message.seq, number);
        }
        match page.messages.last() {
            Some(last) if page.more => after = last.seq,
            _ => break,
        }
    }
    let acked = expected.acking.take();
    let sent = expected.sending.take();
    let unknown_calls = [acked.is_some(), sent.is_some(), expected.is_claiming];
    if let Some(seq) = acked
        && found != expected.messages
    {
        expected.messages.retain(|waiting, _| *waiting > seq);
    }
    if let Some((seq, number)) = found.last_key_value()
        && Some(*number) == sent
    {
        expected.messages.insert(*seq, *number);
    }
    if found != expected.messages {
        let lost: Vec<_> =
            expected.messages.iter().filter(|(s, _)| !found.contains_key(s)).collect();
        let unexpected: Vec<_> =
            found.iter().filter(|(s, _)| !expected.messages.contains_key(s)).collect();
        return Err(format!("lost (seq, number): {lost:?}, unexpected: {unexpected:?}").into());
    }
    let epoch = store.session(&device.user, device.device).map_or(0, |session| session.epoch);
    let is_right =
        if expected.is_claiming { epoch >= expected.epoch } else { epoch == expected.epoch };
    if !is_right {
        return Err(format!("epoch is {epoch}, expected {}", expected.epoch).into());
    }
    expected.is_claiming = false;
    expected.epoch = epoch;
    Ok(unknown_calls.into_iter().map(u64::from).sum())
}
