//! Fills a small file system through a store, and checks that the store recovers.
//!
//! ```text
//! scripts/disk-full            mounts a tmpfs of 48 MiB and runs this program on it
//! ```
//! When the free space falls below the reserve, the store must refuse messages with
//! `AppendError::DiskFull`. Reads, acks and purges must still succeed. As soon as there is space,
//! the store must accept messages again, without a restart. After a restart, all messages must
//! still be there.
//!
//! With `--mapped`, another program takes the last block under a store with `Durability::Mapped`. The
//! script does this on btrfs, where even an overwrite needs space. The store must return an error.

use std::{error::Error, fs, io::Write, path::Path, time::SystemTime};

use switchboard_engine::{
    AppendError, DeviceId, DirectoryError, Durability, LogOptions, Options, Store, StoreError,
    directory::SYSTEM_USER, internal::fs::sim::Random,
};

const MAILBOXES: u64 = 32;
const BODY_BYTES: usize = 2_000;
const ROUNDS: u64 = 5;

fn main() -> Result<(), Box<dyn Error>> {
    let dir =
        std::env::args().nth(1).ok_or("usage: disk_full DIR, with DIR on a small file system")?;
    let ballast = Path::new(&dir).join("ballast");
    let dir = Path::new(&dir).join("store");
    if std::env::args().any(|argument| argument == "--mapped") {
        return fill_under_mapped_store(&dir, &ballast);
    }
    let mut store = open(&dir)?;
    let mut next = 0;
    for round in 1..=ROUNDS {
        let before = next;
        next = fill_disk(&store, next)?;
        let waiting = count_messages(&store)?;
        assert_eq!(
            store.stats().messages,
            waiting,
            "every message is readable while the disk is full"
        );
        println!("round {round}: refused after {} messages, {waiting} are stored", next - before);
        for mailbox in 0..MAILBOXES - 1 {
            if mailbox % 2 == 0 {
                acknowledge_all(&store, mailbox)?;
            } else {
                store.directory().purge(device(mailbox))?;
            }
        }
        free_space(&store)?;
        send(&store, next)?;
        next += 1;
        let left = count_messages(&store)?;
        println!(
            "round {round}: acks and purges succeeded, messages are accepted again, {left} are stored"
        );
        if round % 2 == 0 {
            drop(store);
            store = open(&dir)?;
            assert_eq!(count_messages(&store)?, left, "a restart loses nothing");
        }
    }
    store.directory().purge(device(MAILBOXES - 1))?;
    free_space(&store)?;
    // Another program fills the disk and frees the space again.
    let mut taken = Vec::new();
    while send(&store, next).is_ok() {
        next += 1;
        taken.resize(taken.len() + (1 << 20), 1);
        fs::write(&ballast, &taken)?;
    }
    assert!(is_disk_full(&send(&store, next).expect_err("still full")));
    fs::remove_file(&ballast)?;
    send(&store, next)?;
    println!(
        "a file of {} MiB filled the disk, and its removal made the store accept messages again",
        taken.len() >> 20
    );
    Ok(())
}

fn fill_under_mapped_store(dir: &Path, ballast: &Path) -> Result<(), Box<dyn Error>> {
    // Without a reserve, the store does not refuse the writes before it tries them.
    let log = LogOptions { segment_bytes: 1 << 20, reserve_bytes: 0, ..LogOptions::default() };
    let options = Options { log, ..Options::default() };
    let store = Store::open_with(dir, options.clone(), Durability::Mapped)?;
    store.put("kept", "value", None)?;
    store.sync()?;
    let mut file = fs::File::create(ballast)?;
    for bytes in [1 << 20, 4096] {
        while file.write_all(&vec![1; bytes]).and_then(|()| file.sync_all()).is_ok() {}
    }
    let error = (0..100_000u32).find_map(|n| store.put(n.to_le_bytes(), [7; 4_000], None).err());
    println!("a mapped store on a full disk: {}", error.ok_or("no write was refused")?);
    drop((store, file));
    fs::remove_file(ballast)?;
    fs::File::open(dir)?.sync_all()?;
    let store = Store::open_with(dir, options, Durability::Mapped)?;
    assert_eq!(store.get("kept")?.as_deref(), Some(&b"value"[..]));
    Ok(())
}

fn open(dir: &Path) -> Result<Store, Box<dyn Error>> {
    let log =
        LogOptions { segment_bytes: 1 << 20, reserve_bytes: 16 << 20, ..LogOptions::default() };
    Ok(Store::open(dir, Options { log, checkpoint_bytes: 4 << 20, ..Options::default() })?)
}

/// Stores messages until the disk is full. Returns the number of the next message.
fn fill_disk(store: &Store, mut next: u64) -> Result<u64, Box<dyn Error>> {
    loop {
        match send(store, next) {
            Ok(()) => next += 1,
            Err(error) if is_disk_full(&error) => return Ok(next),
            Err(error) => return Err(error.into()),
        }
    }
}

fn acknowledge_all(store: &Store, mailbox: u64) -> Result<(), Box<dyn Error>> {
    #[allow(clippy::disallowed_methods, reason = "only the engine must not read the clock")]
    let issued_at = SystemTime::now();
    let connection = store.directory().gateway("edge")?.connect(device(mailbox), issued_at)?;
    let mut last_seq = 0;
    for _ in 0..store.stat(&device(mailbox))?.messages {
        last_seq = connection.next()?.ok_or("the connection has ended")?.seq();
    }
    connection.ack_up_to(last_seq)?;
    Ok(connection.close()?)
}

/// Takes the two checkpoints that free the space of removed messages: the first measures how full
/// each body file is, and the second rewrites the files that are mostly unused. A store also takes
/// these checkpoints automatically as acks arrive.
fn free_space(store: &Store) -> Result<(), DirectoryError> {
    for _ in 0..2 {
        store.directory().purge(device(0))?;
        store.checkpoint()?;
    }
    Ok(())
}

fn is_disk_full(error: &DirectoryError) -> bool {
    matches!(error, DirectoryError::Store(StoreError::Append(AppendError::DiskFull { .. })))
}

/// Reads all messages and counts them.
fn count_messages(store: &Store) -> Result<u64, DirectoryError> {
    let mut count = 0;
    for mailbox in 0..MAILBOXES {
        let mut after_seq = 0;
        while let page @ [.., last] = &store.directory().peek(device(mailbox), after_seq)?[..] {
            assert!(page.iter().all(|message| message.body().len() == BODY_BYTES));
            count += page.len() as u64;
            after_seq = last.seq();
        }
    }
    Ok(count)
}

fn device(mailbox: u64) -> DeviceId {
    DeviceId::new(format!("user-{mailbox}"), 1)
}

fn send(store: &Store, number: u64) -> Result<(), DirectoryError> {
    // A body that compresses would not fill the disk.
    let mut random = Random::new(number);
    let body = Vec::from_iter((0..BODY_BYTES).map(|_| random.next() as u8));
    store.directory().send((SYSTEM_USER, 1), number.into(), device(number % MAILBOXES), body)?;
    Ok(())
}
