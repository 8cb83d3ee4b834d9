//! A caller that stalls holds up no other one.

use std::{
    io::{self, Cursor, Write},
    path::Path,
    sync::{
        Arc, Barrier,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use futures::executor::block_on;
use switchboard_engine::{
    AsyncStore, DeviceId, ManualClock, Options, Store,
    internal::{
        StoreCommands as _,
        fs::{FileHandle, FileLock, Files, OpenMode, sim::SimFiles},
    },
};

use super::{
    START_MS,
    disk_use::{SEGMENT_BYTES, is_on_disk, stepped_options},
    fetch_bodies, message,
};

/// Runs `call` on another thread, and fails if it hangs.
fn finish<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = mpsc::channel();
    thread::spawn(move || sender.send(call()));
    result.recv_timeout(Duration::from_secs(60)).expect("the call has failed or hangs")
}

/// Calls `stall` before it takes its first bytes.
struct StalledLink<F> {
    stall: Option<F>,
    bytes: Vec<u8>,
}

impl<F: FnOnce()> Write for StalledLink<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(stall) = self.stall.take() {
            stall();
        }
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn writes_and_checkpoints_go_on_beside_a_stalled_backup() {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = Arc::new(Store::open("/store", stepped_options(&files, &clock)).unwrap());
    let bob = DeviceId::new("bob", 1);
    store.put("in a file", "secret".repeat(1_000), None).unwrap();
    store.enqueue(&[message(1, &bob, b"in a file")]).unwrap();
    store.checkpoint().unwrap();
    store.put("in the log", [2; 9_000], None).unwrap();
    store.enqueue(&[message(2, &bob, b"in the log")]).unwrap();

    let other = store.clone();
    let replace_everything = move || {
        other.compact().unwrap();
        other.purge(&DeviceId::new("bob", 1), "test").unwrap();
        other.delete("in a file").unwrap();
        for round in 0..100 {
            other.put("in the log", [round; 9_000], None).unwrap();
        }
        other.back_up(io::sink()).unwrap();
        other.compact().unwrap();
    };
    let stall = || {
        finish(replace_everything);
        assert!(files.used() < 8 * SEGMENT_BYTES, "{:?}", files.paths());
        assert!(!is_on_disk(&files, "secret"));
    };
    let mut link = StalledLink { stall: Some(stall), bytes: Vec::new() };
    store.back_up(&mut link).unwrap();

    let options = stepped_options(&SimFiles::new(2), &clock);
    let restored = Store::restore("/store", options, Cursor::new(link.bytes)).unwrap();
    assert_eq!(*restored.get("in a file").unwrap().unwrap(), *"secret".repeat(1_000).as_bytes());
    assert_eq!(*restored.get("in the log").unwrap().unwrap(), [2; 9_000]);
    assert_eq!(fetch_bodies(&restored, &bob), ["in a file", "in the log"]);
}

/// Once it is armed, the next opening of a body file meets `gate` twice.
pub(crate) struct SlowDisk {
    pub(crate) files: SimFiles,
    pub(crate) is_armed: AtomicBool,
    pub(crate) gate: Barrier,
}

impl Files for SlowDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        if path.starts_with("/store/bodies") && self.is_armed.swap(false, Ordering::Relaxed) {
            self.gate.wait();
            self.gate.wait();
        }
        self.files.open(path, mode)
    }
    fn space_free(&self, dir: &Path) -> io::Result<u64> {
        self.files.space_free(dir)
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<FileLock> {
        self.files.lock(path)
    }
    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        self.files.fill_random(bytes)
    }
}

#[test]
fn a_clone_closes_and_reads_go_on_beside_a_stalled_read() {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let options = stepped_options(&files, &clock);
    let disk = Arc::new(SlowDisk { files, is_armed: false.into(), gate: Barrier::new(2) });
    let store = Store::open("/store", Options { files: disk.clone(), ..options }).unwrap();
    store.put("picture", [1; 9_000], None).unwrap();
    store.checkpoint().unwrap();
    store.put("session", [2; 9_000], None).unwrap();
    let store = AsyncStore::from(store);

    disk.is_armed.store(true, Ordering::Relaxed);
    let reader = store.clone();
    let stalled = thread::spawn(move || block_on(reader.get("picture")));
    disk.gate.wait();
    let [closed, other] = [store.clone(), store.clone()];
    finish(move || block_on(closed.close())).unwrap();
    assert!(finish(move || block_on(other.get("session"))).unwrap().is_some());
    disk.gate.wait();
    assert!(stalled.join().unwrap().unwrap().is_some());
    block_on(store.close()).unwrap();
}
