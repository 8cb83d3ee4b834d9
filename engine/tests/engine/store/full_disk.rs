//! Another program has filled the disk to the last byte.

use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::executor::block_on;
use switchboard_engine::{
    AsyncStore, Batch, DeviceId, DirectoryError, Durability, ManualClock, Options, Store,
    ValueError,
    internal::{
        Enqueue, StoreCommands as _,
        fs::{FileHandle, FileLock, Files, OpenMode, RealFiles, sim::SimFiles},
        log::WriterMode,
    },
};

use super::{
    START_MS,
    disk_use::stay_idle,
    expired::{AT_ONCE, DAY},
    fetch_bodies, is_disk_full, message, options,
    values::SECOND,
};

const HOUR: Duration = Duration::from_secs(3600);
const USERS: u32 = 2_000;

struct FullStore {
    files: SimFiles,
    clock: Arc<ManualClock>,
    options: Options,
}

impl FullStore {
    /// Each user has a session for an hour. `prepare` runs while the disk still has room.
    fn start(prepare: impl FnOnce(&Store)) -> (Self, Store) {
        let files = SimFiles::new(1);
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        let mut options = options(&files, &clock);
        options.log = Options::default().log;
        options.log.writer = WriterMode::Stepped;
        let store = Store::open("/store", options.clone()).unwrap();
        for first in (0..USERS).step_by(1_000) {
            let mut batch = Batch::new();
            for user in first..first + 1_000 {
                batch.put(user.to_be_bytes(), "logged in", HOUR);
            }
            store.values().apply(&batch).unwrap();
        }
        prepare(&store);
        files.set_capacity(Some(files.used()));
        clock.advance(HOUR / 12);
        (Self { files, clock, options }, store)
    }
}

fn browse(store: &Store) {
    for user in 0..USERS {
        assert!(store.values().get_sliding(user.to_be_bytes(), HOUR).unwrap().is_some());
    }
}

fn is_refused<T>(result: Result<T, ValueError>) -> bool {
    matches!(result, Err(ValueError::Store(error)) if is_disk_full(&error))
}

#[test]
fn a_worker_takes_and_acknowledges_all_expired_values() {
    let (full, store) = FullStore::start(|store| store.values().keep_expired(DAY).unwrap());
    full.clock.advance(HOUR);
    let mut count = 0;
    while count < USERS as usize {
        let expired = store.values().take_expired(AT_ONCE).unwrap();
        assert!(!expired.is_empty(), "after {count}");
        store.values().ack_expired(&expired).unwrap();
        count += expired.len();
    }
    assert_eq!(store.usage().unwrap().expired_values, 0);
}

#[test]
fn sliding_reads_succeed_and_leave_room_for_logouts() {
    let bob = DeviceId::new("bob", 1);
    let (full, store) = FullStore::start(|store| {
        store.claim(&bob, 1, 1).unwrap();
        store.claim(&DeviceId::new("ann", 1), 2, 1).unwrap();
        store.enqueue(&[message(1, &bob, b"hello")]).unwrap();
        store.values().of_user("bob").put("phone", "logged in", None).unwrap();
    });
    browse(&store);
    assert!(is_refused(store.values().touch(0_u32.to_be_bytes(), HOUR)));

    for user in 0..400_u32 {
        assert!(store.delete(user.to_be_bytes()).unwrap());
    }
    let seq = store.fetch(&bob, 0, 1).unwrap().messages[0].seq;
    store.ack(&bob, seq).unwrap();
    assert!(store.release(&bob, 0).unwrap());
    assert_eq!(store.end_gateway_sessions(2).unwrap(), 1);
    assert_eq!(store.values().of_user("bob").delete_all().unwrap(), 1);
    store.purge(&bob, "logout").unwrap();
    store.erase("bob").unwrap();

    let store = AsyncStore::from(store);
    let last = (USERS - 1).to_be_bytes();
    assert!(block_on(store.get_sliding(last, HOUR)).unwrap().is_some());
    assert!(block_on(store.delete(last)).unwrap());
    block_on(store.close()).unwrap();
    full.files.power_cut();
    let store = Store::open("/store", full.options).unwrap();
    assert_eq!(store.values().count().unwrap(), u64::from(USERS) - 401);
    assert!(store.delete(400_u32.to_be_bytes()).unwrap());
}

#[test]
fn expiries_leave_room_for_logouts() {
    let (full, store) = FullStore::start(|store| {
        let mut batch = Batch::new();
        for number in 0..1_000 {
            batch.put(format!("brief {number}"), "v", HOUR / 12 + (number + 1) * SECOND);
        }
        store.values().apply(&batch).unwrap();
    });
    for number in 0..1_000 {
        full.clock.advance(SECOND);
        assert!(store.get(format!("brief {number}")).unwrap().is_none());
    }
    assert!((0..400_u32).all(|user| store.delete(user.to_be_bytes()).unwrap()));
}

#[test]
fn reads_succeed_when_the_log_is_full_and_writes_return_with_the_space() {
    let bob = DeviceId::new("bob", 1);
    let (full, store) = FullStore::start(|store| {
        let ring = Enqueue { ttl_ms: 600_000, ..message(1, &bob, b"ring") };
        store.enqueue(&[ring, message(2, &bob, b"text")]).unwrap();
    });
    let watch = store.values().watch("other").unwrap();
    while !is_refused(store.delete("absent")) {}
    full.clock.advance(HOUR / 2);
    browse(&store);
    assert_eq!(fetch_bodies(&store, &bob), ["text"]);
    assert_eq!(store.stat(&bob).unwrap().messages, 1);
    assert!(watch.wait(Duration::ZERO).unwrap().is_none());
    store.back_up(io::sink()).unwrap();

    full.files.set_capacity(None);
    stay_idle(&store);
    store.put("new", "v", None).unwrap();
    let renewed = store.values().get_sliding(0_u32.to_be_bytes(), 2 * HOUR).unwrap().unwrap();
    assert!(renewed.info().expires_at_ms() > Some(START_MS + 7_200_000));
}

/// The system's files, on which no file can be created.
struct FullVolume;

impl Files for FullVolume {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        if mode == OpenMode::CreateNew {
            return Err(io::ErrorKind::StorageFull.into());
        }
        RealFiles.open(path, mode)
    }
    fn space_free(&self, _: &Path) -> io::Result<u64> {
        Ok(0)
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFiles.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFiles.list(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFiles.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFiles.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealFiles.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<FileLock> {
        RealFiles.lock(path)
    }
    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        RealFiles.fill_random(bytes)
    }
}

#[test]
fn a_mapped_store_opens_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let open = |options| Store::open_with(&dir, options, Durability::Mapped).unwrap();
    open(Options::default()).put("session", "logged in", None).unwrap();
    let store = open(Options { files: Arc::new(FullVolume), ..Options::default() });
    assert!(store.delete("session").unwrap());
    store.close().unwrap();
    assert!(open(Options::default()).get("session").unwrap().is_none());
}

#[test]
fn the_directory_lets_recipients_empty_their_mailboxes_and_revokes_logins() {
    let issued_at = SystemTime::UNIX_EPOCH + Duration::from_millis(START_MS);
    let (_full, store) = FullStore::start(|store| {
        store.enqueue(&[message(1, &DeviceId::new("bob", 1), b"hello")]).unwrap();
    });
    let directory = store.directory();
    let gateway = directory.gateway("edge").unwrap();
    let refusals = [
        directory.send(("ann", 1), 2, "bob", "more").err(),
        gateway.connect(("ann", 1), issued_at).err(),
    ];
    assert!(
        refusals.iter().all(|it| matches!(it, Some(DirectoryError::Store(e)) if is_disk_full(e)))
    );

    let bob = gateway.connect(("bob", 1), issued_at).unwrap();
    bob.ack(&bob.next().unwrap().unwrap()).unwrap();
    directory.revoke("bob").unwrap();
    assert!(bob.next().unwrap().is_none());
    directory.erase("bob").unwrap();
}
