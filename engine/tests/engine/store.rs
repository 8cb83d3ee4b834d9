//! The embedded store: durable replies, group commit, restarts, checkpoints, crashes, limits.

mod accidents;
mod ack_batches;
mod calls;
mod clocks;
mod directory;
mod directory_threads;
mod disk_use;
mod expired;
mod first_releases;
#[cfg(unix)]
mod forks;
mod full_disk;
mod held_bytes;
mod mapped;
mod meeting_calls;
mod model;
mod opening;
mod panics;
mod released;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod resident_memory;
mod restores;
mod revocations;
pub(crate) mod slow_callers;
mod small_disk;
mod snapshots;
mod updates;
mod users;
mod values;
mod watch_bursts;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_engine::{
    AppendError, CheckpointError, CommandStatus, DeviceId, LogOptions, ManualClock, MessageKind,
    Options, Rules, Store, StoreError,
    internal::{
        Ack, Enqueue, StoreCommands as _,
        fs::sim::{Random, SimFiles},
        log::WriterMode,
    },
};

const START_MS: u64 = 1_700_000_000_000;

fn options(files: &SimFiles, clock: &Arc<ManualClock>) -> Options {
    let log = LogOptions { segment_bytes: 64 * 1024, reserve_bytes: 0, ..LogOptions::default() };
    Options { log, clock: clock.clone(), files: Arc::new(files.clone()), ..Options::default() }
}

fn open(files: &SimFiles, clock: &Arc<ManualClock>) -> Store {
    Store::open(Path::new("/store"), options(files, clock)).expect("open")
}

/// Runs the test `name` again in a process of its own.
#[cfg(unix)]
pub(crate) fn run_alone(name: &str, test: impl FnOnce()) {
    const IS_ALONE: &str = "SWITCHBOARD_TEST_CHILD";
    if std::env::var_os(IS_ALONE).is_some() {
        return test();
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args([name, "--nocapture"]).env(IS_ALONE, "1").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"));
}

fn message(id: u64, to: &DeviceId, body: &[u8]) -> Enqueue {
    Enqueue {
        to_user: to.user.clone(),
        to_device: to.device,
        message_id: (u128::from(id) << 8).to_le_bytes(),
        from: DeviceId::new("alice", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: Bytes::copy_from_slice(body),
    }
}

/// Bytes that do not compress, so that a body file stores them as they are.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut random = Random::new(seed);
    (0..len).map(|_| random.next() as u8).collect()
}

fn fetch_bodies(store: &Store, device: &DeviceId) -> Vec<Bytes> {
    let page = store.fetch(device, 0, 1_024).expect("fetch");
    assert!(!page.more);
    page.messages.into_iter().map(|m| m.body).collect()
}

#[test]
fn concurrent_calls_get_their_own_replies() {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = open(&files, &clock);
    std::thread::scope(|scope| {
        for thread in 0..8_u64 {
            let store = &store;
            scope.spawn(move || {
                let to = DeviceId::new(format!("user{thread}"), 1);
                let mut last = 0;
                for n in 0..50 {
                    let item = message(thread * 1_000 + n, &to, format!("{n}").as_bytes());
                    let replies = store.enqueue(&[item]).expect("enqueue");
                    assert_eq!(replies[0].status, CommandStatus::Ok);
                    assert_eq!(replies[0].stored[0].prev_seq, last);
                    last = replies[0].stored[0].seq;
                }
            });
        }
    });
    assert_eq!(store.stats().messages, 400);
    drop(store);
    files.kill();
    let store = open(&files, &clock);
    for thread in 0..8 {
        let found = fetch_bodies(&store, &DeviceId::new(format!("user{thread}"), 1));
        let expected: Vec<Bytes> = (0..50).map(|n| Bytes::from(format!("{n}"))).collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn a_long_log_is_checkpointed_and_purged() {
    let files = SimFiles::new(2);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let small = || Options { checkpoint_bytes: 128 * 1024, ..options(&files, &clock) };
    let store = Store::open(Path::new("/store"), small()).expect("open");
    let kept = DeviceId::new("kept", 1);
    let gone = DeviceId::new("gone", 1);
    store.enqueue(&[message(1, &kept, b"stays")]).expect("enqueue");
    for n in 0..400 {
        store.enqueue(&[message(100 + n, &gone, &[7; 4_000])]).expect("enqueue");
        store.ack(&gone, u64::MAX).expect("ack");
    }
    assert!(files.used() < 1_000_000, "{} bytes are left of 1.6 MB", files.used());
    drop(store);
    files.kill();
    let store = Store::open(Path::new("/store"), small()).expect("reopen");
    assert_eq!(fetch_bodies(&store, &kept), [Bytes::from_static(b"stays")]);
    assert!(fetch_bodies(&store, &gone).is_empty());
    // Message ids are remembered across checkpoints and restarts.
    let again = store.enqueue(&[message(1, &kept, b"stays")]).expect("enqueue");
    assert_eq!(again[0].status, CommandStatus::Duplicate);
}

#[test]
fn calls_return_their_replies_while_checkpoints_fail() {
    let files = SimFiles::new(7);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let mut options = options(&files, &clock);
    options.checkpoint_bytes = 24 * 1024;
    // Without a cache, checkpoints read the bodies from the disk.
    options.log.recent_bytes_max = 0;
    let store = Store::open(Path::new("/store"), options).expect("open");
    let to = DeviceId::new("bob", 1);
    let body = [0x5a; 100];
    store.enqueue(&[message(1, &to, &body)]).expect("enqueue");
    let segment = Path::new("/store/0000000000000001.log");
    let content = files.content(segment).expect("the first segment");
    let body_at = content.windows(body.len()).position(|part| part == body);
    files.flip(segment, body_at.expect("the log has the body") as u64, 1);
    for n in 2..=20 {
        let replies = store.enqueue(&[message(n, &to, &[7; 3_000])]).expect("the call succeeds");
        assert_eq!(replies[0].status, CommandStatus::Ok);
    }
    let failed = store.checkpoint().expect_err("a damaged body cannot be copied");
    assert!(matches!(failed, StoreError::Checkpoint(_)), "{failed}");
    assert_eq!(store.stats().messages, 20);
}

#[test]
fn a_failed_checkpoint_is_tried_again_after_a_pause_even_while_messages_are_refused() {
    let files = SimFiles::new(9);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let mut options = options(&files, &clock);
    options.checkpoint_bytes = 256 * 1024;
    options.log.segment_bytes = 256 * 1024;
    options.log.reserve_bytes = 2 << 20;
    // Without a cache, checkpoints read the bodies from the disk.
    options.log.recent_bytes_max = 0;
    let store = Store::open(Path::new("/store"), options).expect("open");
    let to = DeviceId::new("bob", 1);
    let body = [0x5a; 3_000];
    for n in 1..=15 {
        store.enqueue(&[message(n, &to, &body)]).expect("enqueue");
    }
    let segment = Path::new("/store/0000000000000001.log");
    let content = files.content(segment).expect("the first segment");
    let body_at = content.windows(body.len()).position(|part| part == body);
    let body_at = body_at.expect("the log has the body") as u64;

    files.set_capacity(Some(files.used() + (1 << 20)));
    let is_refused =
        || is_disk_full(&store.enqueue(&[message(99, &to, b"more")]).expect_err("space is low"));
    files.flip(segment, body_at, 1);
    assert!(is_refused());
    let error = store.checkpoint_error().expect("a damaged body cannot be copied");
    assert!(matches!(*error, CheckpointError::Message(_)), "{error}");
    files.flip(segment, body_at, 1);
    assert!(is_refused() && store.checkpoint_error().is_some(), "the pause has not ended");
    clock.advance(Duration::from_secs(60));
    assert!(is_refused() && store.checkpoint_error().is_none(), "the checkpoint has succeeded");
    assert_eq!(fetch_bodies(&store, &to).len(), 15);
}

#[test]
fn invalid_items_do_not_affect_others_and_a_batch_may_exceed_an_entry() {
    let files = SimFiles::new(3);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let mut options = options(&files, &clock);
    options.log.segment_bytes = 8 << 20;
    let store = Store::open(Path::new("/store"), options).expect("open");
    let to = DeviceId::new("bob", 1);
    let mut items: Vec<Enqueue> = (0..40).map(|n| message(n, &to, &[n as u8; 65_536])).collect();
    items[3].body = Bytes::from(vec![0; 65_537]);
    items[5].to_user = Bytes::new();
    items[7].to_device = 9;
    let replies = store.enqueue(&items).expect("enqueue");
    for (n, answer) in replies.iter().enumerate() {
        let expected = match n {
            3 => CommandStatus::TooLarge,
            5 | 7 => CommandStatus::Invalid,
            _ => CommandStatus::Ok,
        };
        assert_eq!(answer.status, expected, "item {n}");
    }
    let claim = store.claim(&to, 1, 1).expect("claim");
    assert_eq!(claim.backlog, 37);
    let fenced = store.ack_fenced(&to, claim.epoch + 1, u64::MAX, &[]).expect("ack");
    assert_eq!(fenced.status, CommandStatus::Fenced);
    assert!(matches!(
        store.claim(&DeviceId::new("", 1), 1, 1),
        Err(StoreError::Refused { status: CommandStatus::Invalid })
    ));
    let ack = |device: &DeviceId, epoch, up_to_seq| Ack {
        device: device.clone(),
        epoch,
        up_to_seq,
        seqs: Vec::new(),
    };
    let acks = [
        ack(&to, claim.epoch + 1, u64::MAX),
        ack(&DeviceId::new("", 1), 0, u64::MAX),
        ack(&to, claim.epoch, replies[0].stored[0].seq),
    ];
    let acked = store.ack_batch(&acks).expect("ack");
    let statuses: Vec<_> = acked.iter().map(|acked| (acked.status, acked.removed)).collect();
    assert_eq!(
        statuses,
        [(CommandStatus::Fenced, 0), (CommandStatus::Invalid, 0), (CommandStatus::Ok, 1)]
    );
    assert!(store.release(&to, claim.epoch).expect("release"));
    assert!(!store.release(&to, claim.epoch).expect("release"));
    assert_eq!(store.purge(&to, "test").expect("purge").messages, 36);
}

#[test]
fn messages_expire_without_writes() {
    let files = SimFiles::new(4);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = open(&files, &clock);
    let to = DeviceId::new("bob", 1);
    let brief = Enqueue { ttl_ms: 5_000, ..message(1, &to, b"brief") };
    store.enqueue(&[brief, message(2, &to, b"long")]).expect("enqueue");
    clock.advance(Duration::from_millis(4_999));
    assert_eq!(fetch_bodies(&store, &to).len(), 2);
    clock.advance(Duration::from_millis(1_001));
    assert_eq!(fetch_bodies(&store, &to), [Bytes::from_static(b"long")]);
    assert_eq!(store.stat(&to).expect("stat").messages, 1);
}

#[test]
fn rules_out_of_range_are_refused_with_their_ranges() {
    let files = SimFiles::new(5);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let rules = Rules { devices_max: 0, ..Rules::default() };
    let opened = Store::open(Path::new("/store"), Options { rules, ..options(&files, &clock) });
    let store = open(&files, &clock);
    for error in [opened.unwrap_err().to_string(), store.set_rules(rules).unwrap_err().to_string()]
    {
        assert!(error.contains("`devices_max` 1 to 16"), "{error}");
    }
    store.set_rules(Rules { devices_max: 2, ..Rules::default() }).expect("rules");
    store.claim(&DeviceId::new("bob", 2), 1, 1).expect("a second device");
    assert!(store.claim(&DeviceId::new("bob", 3), 1, 1).is_err(), "a third device");
}

/// Cuts the power at each disk operation in turn. After the restart, all stored messages must be
/// there, no acknowledged message may reappear, and the store must accept new messages.
#[test]
fn successful_calls_are_durable_across_a_power_cut_at_any_operation() {
    let to = DeviceId::new("bob", 1);
    let mut operation = 1;
    loop {
        let files = SimFiles::new(operation);
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        let stepped = || {
            let mut options = options(&files, &clock);
            options.log.writer = WriterMode::Stepped;
            options.checkpoint_bytes = 24 * 1024;
            options
        };
        files.crash_at(operation);
        let mut sent = BTreeSet::new();
        let mut acked = BTreeSet::new();
        let mut ack_attempted = BTreeSet::new();
        // The last call succeeds even if the disk crashes in the checkpoint that it triggers, so
        // `is_down` is checked too.
        let finished = store_and_ack(stepped(), &to, &mut sent, &mut ack_attempted, &mut acked)
            && !files.is_down();
        files.power_cut();
        let store = Store::open(Path::new("/store"), stepped()).expect("reopen");
        let page = store.fetch(&to, 0, 1_024).expect("fetch");
        let found: BTreeSet<u64> =
            page.messages.iter().map(|m| u128::from_le_bytes(m.message_id) as u64 >> 8).collect();
        assert!(
            found.is_disjoint(&acked),
            "acknowledged messages are back after operation {operation}"
        );
        let lost: Vec<_> = sent.difference(&ack_attempted).filter(|n| !found.contains(n)).collect();
        assert!(lost.is_empty(), "{lost:?} lost after operation {operation}");
        store.enqueue(&[message(9_999, &to, b"on")]).expect("the store accepts new messages");
        if finished {
            break;
        }
        operation += 1;
    }
    assert!(operation > 50, "only {operation} operations");
}

/// Stores and acknowledges messages until a call fails. Returns true if all calls succeed.
fn store_and_ack(
    options: Options,
    to: &DeviceId,
    sent: &mut BTreeSet<u64>,
    ack_attempted: &mut BTreeSet<u64>,
    acked: &mut BTreeSet<u64>,
) -> bool {
    let Ok(store) = Store::open(Path::new("/store"), options) else { return false };
    for n in 1..=24_u64 {
        let Ok(replies) = store.enqueue(&[message(n, to, &[n as u8; 3_000])]) else {
            return false;
        };
        sent.insert(n);
        if n % 3 == 0 {
            ack_attempted.insert(n);
            let Ok(_) = store.ack_fenced(to, 0, 0, &[replies[0].stored[0].seq]) else {
                return false;
            };
            acked.insert(n);
        }
    }
    true
}

/// On a full disk, calls that need space are refused, and calls that free space succeed.
#[test]
fn a_full_disk_refuses_messages_and_takes_acks_until_there_is_space_again() {
    let files = SimFiles::new(6);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    files.set_capacity(Some(2 << 20));
    let mut options = options(&files, &clock);
    options.log.reserve_bytes = 768 * 1024;
    options.log.writer = WriterMode::Stepped;
    options.checkpoint_bytes = 256 * 1024;
    let store = Store::open(Path::new("/store"), options.clone()).expect("open");
    let devices: Vec<DeviceId> = (0..4).map(|n| DeviceId::new(format!("user{n}"), 1)).collect();
    let mut number = 0;
    for _ in 0..5 {
        let refused = loop {
            let item = message(number, &devices[number as usize % 4], &noise(number, 3_000));
            match store.enqueue(&[item]) {
                Ok(_) => number += 1,
                Err(error) => break error,
            }
        };
        assert!(is_disk_full(&refused), "{refused}");
        assert!(is_disk_full(&store.claim(&devices[0], 1, 1).expect_err("claims are refused too")));
        let waiting: usize = devices.iter().map(|device| fetch_bodies(&store, device).len()).sum();
        assert_eq!(store.stats().messages, waiting as u64);
        store.ack(&devices[0], u64::MAX).expect("acks succeed");
        store.purge(&devices[1], "full").expect("purges succeed");
        store.checkpoint().expect("the reserve has room for it");
        // This checkpoint has counted how much of each body file is in use. The next checkpoint
        // rewrites the files.
        store.ack(&devices[2], u64::MAX).expect("acks succeed");
        store.checkpoint().expect("the reserve has room for it");
        store.enqueue(&[message(1_000_000 + number, &devices[3], b"on")]).expect("space again");
        store.purge(&devices[3], "next round").expect("purge");
    }
    assert!(number > 400, "{number} messages in all");
    store.enqueue(&[message(2_000_000, &devices[0], b"kept")]).expect("enqueue");
    drop(store);
    files.power_cut();
    let store = Store::open(Path::new("/store"), options).expect("reopen");
    assert_eq!(fetch_bodies(&store, &devices[0]), [Bytes::from_static(b"kept")]);
}

#[test]
fn a_batch_that_fills_the_disk_returns_the_replies_for_its_stored_messages() {
    let files = SimFiles::new(8);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    // The log has space for two segments.
    files.set_capacity(Some(20 << 20));
    let mut options = options(&files, &clock);
    options.log.segment_bytes = 8 << 20;
    options.log.writer = WriterMode::Stepped;
    let store = Store::open(Path::new("/store"), options).expect("open");
    let to = DeviceId::new("bob", 1);
    let items: Vec<Enqueue> = (0..300).map(|n| message(n, &to, &noise(n, 65_536))).collect();
    let replies = store.enqueue(&items).expect("some messages are stored");
    let statuses: Vec<CommandStatus> = replies.iter().map(|reply| reply.status).collect();
    let stored = statuses.iter().take_while(|status| **status == CommandStatus::Ok).count();
    assert_eq!(store.stats().messages, stored as u64);
    assert!(stored > 0 && stored < items.len(), "{stored} messages are stored");
    assert!(statuses[stored..].iter().all(|status| *status == CommandStatus::Overloaded));
    let refused = store.enqueue(&items[stored..]).expect_err("the disk is full");
    assert!(is_disk_full(&refused), "{refused}");
}

fn is_disk_full(error: &StoreError) -> bool {
    matches!(error, StoreError::Append(AppendError::DiskFull { .. }))
}

/// Waits for a thread of the store, for a minute at most.
fn wait_until(mut is_met: impl FnMut() -> bool) {
    for _ in 0..6_000 {
        if is_met() {
            return;
        }
        std::thread::park_timeout(Duration::from_millis(10));
    }
    panic!("the condition was never met");
}

#[test]
fn an_expired_message_is_not_fetched_and_does_not_return() {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = open(&files, &clock);
    let bob = DeviceId::new("bob", 1);
    let ring = |id| Enqueue { ttl_ms: 200, ..message(id, &bob, b"ring") };
    store.enqueue(&[ring(1), message(2, &bob, b"text"), ring(3)]).unwrap();
    clock.advance(Duration::from_millis(199));
    assert_eq!(fetch_bodies(&store, &bob).len(), 3);

    clock.advance(Duration::from_millis(1));
    let page = store.fetch(&bob, 0, 1).unwrap();
    assert_eq!(page.messages[0].body, "text");
    assert_eq!((page.more, page.tail), (false, page.messages[0].seq));
    assert_eq!(store.stat(&bob).unwrap().messages, 1);

    drop(store);
    clock.set_unix_ms(START_MS);
    assert_eq!(fetch_bodies(&open(&files, &clock), &bob), ["text"]);
}
