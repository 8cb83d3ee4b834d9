//! Directories that earlier releases have written, and how a new store differs from them.

use std::{path::Path, sync::Arc};

use switchboard_engine::internal::{
    Command, Enqueue, EntryBuilder, EntryPayload, FORMAT_NEWEST, FORMAT_OLDEST_SERVED,
    fs::{Files as _, sim::SimFiles, write_atomic},
    log::{Log, LogId, Record, WriterMode},
    owner::STORE_GROUP,
    store_format,
};
use switchboard_engine::{
    ALL_DEVICES, AppendError, CommandStatus, DeviceId, Durability, ManualClock, Options, Store,
    internal::StoreCommands as _,
};

use super::{
    START_MS,
    directory::login_time,
    disk_use::stay_idle,
    expired::{AT_ONCE, DAY},
    fetch_bodies, message,
    values::{SECOND, start},
};

/// `scripts/released-data` makes the archive of a release.
const RELEASES: [&str; 5] = ["0.3", "0.5", "0.6", "0.7", "0.8"];
/// In `mapped-killed`, only the mapped tail has the writes after the checkpoint.
const DIRS: [&str; 4] = ["synced-closed", "synced-killed", "mapped-closed", "mapped-killed"];
/// Each has the same writes and a message. A checkpoint was taken between them.
const NAMESPACES: [&str; 2] = ["checkpoint", "log"];

fn unpack_stores(release: &str) -> tempfile::TempDir {
    crate::unpack(&format!("store/released/stores-{release}.tar.gz"))
}

fn options() -> Options {
    Options { clock: Arc::new(ManualClock::at_unix_ms(START_MS)), ..Options::default() }
}

fn check_contents(store: &Store) {
    for namespace in NAMESPACES {
        let values = store.values().in_namespace(namespace);
        let found = values.iter().map(Result::unwrap);
        let found = found.map(|it| (it.key().to_vec(), it.to_vec(), it.info().expires_at_ms()));
        let expected = [
            ("brief", &b"b"[..], Some(START_MS + SECOND.as_millis() as u64)),
            ("count", b"5", None),
            ("large", &[7; 9_000], None),
            ("touched", b"t", None),
        ];
        assert!(found.eq(expected.map(|(key, value, end)| (key.into(), value.to_vec(), end))));
        assert_eq!(*values.of_user("ann").get("login").unwrap().unwrap(), *b"l");
    }
    assert_eq!(fetch_bodies(store, &DeviceId::new("bob", 1)), NAMESPACES);
}

fn check_store_opens_whole(dir: &Path, durability: Durability) {
    let options = options();
    check_contents(&Store::open_read_only(dir, options.clone()).unwrap());
    let store = Store::open_with(dir, options.clone(), durability).unwrap();
    check_contents(&store);
    assert!(store.directory().locate("carol").unwrap().is_empty(), "her session has ended");
    assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED);
    let old = store.values().in_namespace("log").get("count").unwrap().unwrap();
    assert!(store.put("new", "v", None).unwrap() > old.version());
    assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED, "release 0.8.0 still opens it");
    store.compact().unwrap();
    store.close().unwrap();
    check_contents(&Store::open(dir, options).unwrap());
}

#[test]
fn closed_and_killed_stores_open_whole_in_both_durabilities() {
    for release in RELEASES {
        for durability in [Durability::Synced, Durability::Mapped] {
            let root = unpack_stores(release);
            for name in DIRS {
                check_store_opens_whole(&root.path().join(name), durability);
            }
        }
    }
}

/// Sends one notice with one id to 100 users, and returns how many get it.
fn count_stored_notices(store: &Store, id: u64) -> u64 {
    let before = store.stats().messages;
    let notice = |user| message(id, &DeviceId::new(format!("user-{user}"), ALL_DEVICES), b"notice");
    store.enqueue(&Vec::from_iter((0..100).map(notice))).unwrap();
    store.stats().messages - before
}

#[test]
fn in_a_new_store_an_id_is_a_repeat_only_for_the_same_recipient() {
    let (store, _) = start();
    assert_eq!(count_stored_notices(&store, 1), 100);
    assert_eq!(count_stored_notices(&store, 1), 0);
}

#[test]
fn after_its_rise_a_store_recognizes_the_ids_of_its_old_format() {
    let root = unpack_stores("0.3");
    let store = Store::open(root.path().join(DIRS[0]), options()).unwrap();
    let to_bob = message(0, &DeviceId::new("bob", ALL_DEVICES), b"again");
    let repeat = Enqueue { message_id: [1; 16], ..to_bob };
    assert_eq!(store.enqueue(&[repeat]).unwrap()[0].status, CommandStatus::Duplicate);
    assert_eq!(count_stored_notices(&store, 1_000), 100);
}

#[test]
fn a_new_store_has_the_newest_format() {
    let (store, _) = start();
    assert_eq!(store_format(&store), FORMAT_NEWEST);
}

#[test]
fn a_store_of_format_10_rises_for_its_first_rule_of_kept_expiries() {
    let root = unpack_stores("0.8");
    let store = Store::open(root.path().join(DIRS[0]), options()).unwrap();
    store.values().discard_expired().unwrap();
    assert!(store.values().take_expired(AT_ONCE).is_err());
    assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED);
    store.values().keep_expired(DAY).unwrap();
    assert_eq!(store_format(&store), FORMAT_NEWEST);
    assert!(store.values().take_expired(AT_ONCE).unwrap().is_empty());
}

#[test]
fn a_store_of_format_10_rises_for_its_first_deadline() {
    let root = unpack_stores("0.8");
    let store = Store::open(root.path().join(DIRS[0]), options()).unwrap();
    assert_eq!(store.directory().take_expired(AT_ONCE).unwrap(), []);
    assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED);
    let deadline = switchboard_engine::directory::SendOptions::new().ack_within(DAY);
    store.directory().send_with(("ann", 1), 1, "dave", "", deadline).unwrap();
    assert_eq!(store_format(&store), FORMAT_NEWEST);
}

#[test]
fn a_store_of_format_10_rises_for_a_tab_or_for_a_user_who_begins_with_another_device() {
    for needs_tab in [false, true] {
        let root = unpack_stores("0.8");
        let store = Store::open(root.path().join(DIRS[0]), options()).unwrap();
        let gateway = store.directory().gateway("edge").unwrap();
        let _known = [1, 2].map(|number| gateway.connect(("ann", number), login_time()).unwrap());
        assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED);
        if needs_tab {
            let tab = gateway.connect_shared("dave", login_time()).unwrap();
            let number = tab.device().device;
            tab.close().unwrap();
            assert!(gateway.resume_shared("dave", number, login_time()).unwrap().is_resumed());
        } else {
            let _app = gateway.connect(("dave", 2), login_time()).unwrap();
            store.directory().send(("ann", 1), 1, "dave", "").unwrap();
            let waiting = store.stat(&DeviceId::new("dave", 1)).unwrap().messages;
            assert_eq!(waiting, 1, "format 10 may have forgotten a login of device 1");
        }
        assert_eq!(store_format(&store), FORMAT_NEWEST);
    }
}

const COPY: &str = "/store";

fn copy_folder(from: &Path, disk: &SimFiles, to: &Path) {
    disk.create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if entry.path().is_dir() {
            copy_folder(&entry.path(), disk, &to.join(name));
        } else {
            write_atomic(disk, to, &name, &std::fs::read(entry.path()).unwrap()).unwrap();
        }
    }
}

/// Returns a simulated disk with the killed store of `root` in [`COPY`], and the options for it.
fn copy_to_disk(root: &Path, seed: u64) -> (SimFiles, Options) {
    let disk = SimFiles::new(seed);
    copy_folder(&root.join("synced-killed"), &disk, Path::new(COPY));
    let mut options = super::options(&disk, &Arc::new(ManualClock::at_unix_ms(START_MS)));
    options.log.writer = WriterMode::Stepped;
    (disk, options)
}

/// Checks the contents too.
fn read_format(options: &Options) -> u32 {
    let store = Store::open_read_only(COPY, options.clone()).unwrap();
    check_contents(&store);
    store_format(&store)
}

#[test]
fn a_crash_at_any_step_of_the_rise_loses_nothing() {
    for release in RELEASES {
        let root = unpack_stores(release);
        for step in 1.. {
            let (disk, options) = copy_to_disk(root.path(), step);
            let old_format = read_format(&options);
            disk.crash_at(disk.operations() + step);
            let opened = Store::open(COPY, options.clone());
            let has_crashed = disk.is_down();
            disk.power_cut();
            drop(opened);
            let format = read_format(&options);
            assert!(format == FORMAT_OLDEST_SERVED || (has_crashed && format == old_format));

            let store = Store::open(COPY, options).unwrap();
            assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED, "{release}, step {step}");
            check_contents(&store);
            if !has_crashed {
                break;
            }
        }
    }
}

/// Appends ticks, as the old release would have, until the files have no room left either.
fn fill_disk(disk: &SimFiles, options: &Options) {
    let log = Log::open(options.files.clone(), Path::new(COPY), options.log.clone()).unwrap();
    disk.set_capacity(Some(disk.used()));
    let last = log.group_state(STORE_GROUP).last.unwrap();
    let mut tick = EntryBuilder::new(START_MS);
    tick.push(&Command::Tick).unwrap();
    let payload = EntryPayload::Commands(tick.finish());
    for index in last.index + 1.. {
        let log_id = LogId::new(last.term, index);
        let entry = Record::Entry { group: STORE_GROUP, log_id, payload: payload.clone() };
        if let Err(error) = log.append_wait(vec![entry]) {
            return assert!(matches!(error, AppendError::DiskFull { .. }), "{error}");
        }
    }
}

#[test]
fn on_a_full_disk_an_old_store_is_read_and_rises_before_its_first_write() {
    let root = unpack_stores("0.3");
    let (disk, options) = copy_to_disk(root.path(), 1);
    fill_disk(&disk, &options);
    let operations = disk.operations();
    let old_format = read_format(&options);
    assert!(old_format < FORMAT_OLDEST_SERVED);
    assert_eq!(disk.operations(), operations, "a read-only store changes nothing");

    let store = Store::open(COPY, options).unwrap();
    check_contents(&store);
    assert!(store.put("new", "v", None).is_err());
    assert_eq!(store_format(&store), old_format);

    disk.set_capacity(None);
    stay_idle(&store);
    assert_eq!(count_stored_notices(&store, 1_000), 100, "the old format would store one");
    assert_eq!(store_format(&store), FORMAT_OLDEST_SERVED);
}
