//! What other programs and the store's own process do to its files.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use switchboard_engine::{
    CommandStatus, DeviceId, Durability, ManualClock, Options, Store, StoreError, ValueError,
    internal::{
        StoreCommands as _,
        fs::{Files, OpenMode, sim::SimFiles},
        log::WriterMode,
    },
};

use super::{
    START_MS,
    disk_use::{SEGMENT_BYTES, stepped_options},
    message, options, wait_until,
};

/// A closed store with every kind of file, and the hash of its state.
fn create_closed_store() -> (SimFiles, Options, u128) {
    let files = SimFiles::new(1);
    let mut options = stepped_options(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
    options.checkpoint_bytes = 1 << 20;
    let store = Store::open("/store", options.clone()).unwrap();
    store.put("large", [7; 9_000], None).unwrap();
    store.enqueue(&[message(1, &DeviceId::new("bob", 1), b"hello")]).unwrap();
    store.checkpoint().unwrap();
    for n in 0..30 {
        store.put([n], "value", None).unwrap();
    }
    (files, options, store.state_hash().1)
}

fn shorten(files: &SimFiles, path: &Path, to: impl Fn(u64) -> u64) {
    let file = files.open(path, OpenMode::Write).unwrap();
    file.set_size(to(file.size().unwrap())).unwrap();
}

fn segment(sequence: u64) -> PathBuf {
    format!("/store/{sequence:016}.log").into()
}

#[test]
fn a_missing_or_shortened_file_is_reported_unless_it_held_nothing() {
    let cuts: [fn(u64) -> u64; 4] = [|_| 0, |it| it / 8, |it| it / 2, |it| it.saturating_sub(9)];
    for path in create_closed_store().0.paths() {
        for cut in cuts.map(Some).into_iter().chain([None]) {
            let (files, options, hash) = create_closed_store();
            match cut {
                Some(cut) => shorten(&files, &path, cut),
                None => files.remove(&path).unwrap(),
            }
            let name = path.file_name().unwrap().to_str().unwrap();
            match Store::open("/store", options) {
                Ok(store) => {
                    assert_eq!(store.state_hash().1, hash, "{name}");
                    store.back_up(std::io::sink()).expect("all bodies are there");
                }
                Err(error) => {
                    let error = error.to_string();
                    let is_named = error.contains(name) || error.contains(" is missing");
                    assert!(is_named, "{name}: {error}");
                }
            }
        }
    }
}

#[test]
fn the_only_segment_is_named_if_it_is_missing() {
    // The name of the missing segment follows from the mark, or from the prepared segment.
    for also_missing in [".newest", ".log"] {
        let files = SimFiles::new(1);
        let options = stepped_options(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
        Store::open("/store", options.clone()).unwrap().put("key", "value", None).unwrap();
        for path in files.paths() {
            if path == segment(1) || path.to_str().unwrap().ends_with(also_missing) {
                files.remove(&path).unwrap();
            }
        }
        let error = Store::open("/store", options).unwrap_err().to_string();
        assert!(error.contains("0000000000000001.log is missing"), "{error}");
    }
}

#[test]
fn a_copy_without_the_newest_segments_or_without_the_log_is_refused() {
    let (files, options, _) = create_closed_store();
    files.remove(&segment(3)).unwrap();
    files.remove(&segment(4)).unwrap();
    let error = Store::open("/store", options.clone()).unwrap_err().to_string();
    assert!(error.contains("0000000000000003.log is missing"), "{error}");

    for name in files.list(Path::new("/store")).unwrap() {
        files.remove(&Path::new("/store").join(name)).unwrap();
    }
    let error = Store::open("/store", options).unwrap_err().to_string();
    assert!(error.contains("disk-id is missing"), "{error}");
}

#[test]
fn a_closed_log_may_lose_its_unused_end_but_not_one_frame() {
    for lost_blocks in [0, 1] {
        let files = SimFiles::new(1);
        let options = options(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
        Store::open("/store", options.clone()).unwrap().put("key", "value", None).unwrap();
        let used = files.content(&segment(1)).unwrap().iter().rposition(|byte| *byte != 0);
        shorten(&files, &segment(1), |_| (used.unwrap() as u64 / 4096 + 1 - lost_blocks) * 4096);
        assert_eq!(Store::open("/store", options).is_ok(), lost_blocks == 0);
    }
}

#[test]
fn a_closed_log_whose_end_reads_as_zeros_is_refused() {
    let files = SimFiles::new(1);
    let options = options(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
    Store::open("/store", options.clone()).unwrap().put("key", "value", None).unwrap();
    shorten(&files, &segment(1), |_| 2 * 4096);
    shorten(&files, &segment(1), |_| options.log.segment_bytes);
    let error = Store::open("/store", options).unwrap_err().to_string();
    assert!(error.contains("0000000000000001.log is corrupt at offset 8192"), "{error}");
}

#[test]
fn a_segment_that_is_removed_or_shortened_under_an_open_store_stops_its_writes() {
    for is_removed in [true, false] {
        let (files, options, _) = create_closed_store();
        let store = Store::open("/store", options).unwrap();
        if is_removed {
            files.remove(&segment(3)).unwrap();
        } else {
            shorten(&files, &segment(3), |it| it - 1);
        }
        store.step_upkeep();
        let error = store.put("key", "value", None).unwrap_err().to_string();
        assert!(error.contains("0000000000000003.log: another program"), "{error}");
        store.back_up(std::io::sink()).expect("the data can still be saved");
    }
}

#[test]
fn a_shortened_mapped_tail_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options::default();
    options.log.segment_bytes = SEGMENT_BYTES;
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
    store.put("key", [7; 1_000], None).unwrap();
    drop(store);
    let tail = std::fs::File::options().write(true).open(dir.path().join("mapped.tail"));
    tail.unwrap().set_len(500).unwrap();
    assert!(Store::open(&dir, options.clone()).unwrap_err().to_string().contains("mapped.tail"));
    // Release 0.3.0 has no mark, and a power cut could shorten its tail.
    std::fs::remove_file(dir.path().join("0000000000000001.newest")).unwrap();
    Store::open(&dir, options).unwrap();
}

#[test]
fn a_store_works_again_when_descriptors_are_free() {
    for writer in [WriterMode::Stepped, WriterMode::Thread] {
        let files = SimFiles::new(1);
        let mut options = options(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
        options.log.writer = writer;
        options.log.segment_bytes = 1 << 20;
        let store = Store::open("/store", options.clone()).unwrap();
        // The log then has its next segment.
        store.compact().unwrap();
        files.set_out_of_descriptors(true);
        let count = || store.values().increment("count", 1, None);
        let counted = std::iter::repeat_with(count).take_while(Result::is_ok).count();
        let status = CommandStatus::Overloaded;
        assert!(
            matches!(count(), Err(ValueError::Store(StoreError::Refused { status: it })) if it == status)
        );
        assert!(counted > 256 && store.checkpoint().is_err(), "{counted}");
        files.set_out_of_descriptors(false);
        wait_until(|| count().is_ok());
        (0..600).try_for_each(|_| count().map(drop)).unwrap();
        drop(store);
        let store = Store::open("/store", options).unwrap();
        assert_eq!(store.values().increment("count", 0, None).unwrap(), counted as i64 + 601);
    }
}

/// The caller may hold the descriptors itself, and would then wait permanently.
#[test]
fn a_write_that_needs_a_new_segment_does_not_wait_for_a_descriptor() {
    let files = SimFiles::new(1);
    let mut options = options(&files, &Arc::new(ManualClock::at_unix_ms(START_MS)));
    options.log.segment_bytes = Options::default().log.segment_bytes;
    let store = Store::open("/store", options).unwrap();
    // The log then has two segments of 2 MiB.
    store.compact().unwrap();
    files.set_out_of_descriptors(true);
    let put = |kib: usize| store.put("key", vec![7; kib << 10], None);
    put(1_400).unwrap();
    put(800).unwrap();

    // More than half of the last segment is free, but not enough.
    let refused = put(1_400);
    let Err(ValueError::Store(StoreError::Refused { status })) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(status, CommandStatus::Overloaded);
    files.set_out_of_descriptors(false);
    wait_until(|| put(1_400).is_ok());
}

/// The working directory belongs to the process, so the test runs again in a process of its own.
#[test]
fn a_store_stays_in_its_directory() {
    const IS_CHILD: &str = "SWITCHBOARD_TEST_CHILD";
    if std::env::var_os(IS_CHILD).is_none() {
        let root = tempfile::tempdir().unwrap();
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.arg("a_store_stays_in_its_directory").env(IS_CHILD, "1").current_dir(&root);
        let output = child.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        return assert!(root.path().join("other/data").exists());
    }
    let mut options = Options::default();
    options.log.segment_bytes = SEGMENT_BYTES;
    let open = |dir: &str| Store::open(dir, options.clone()).unwrap();
    open("other/data").put("owner", "other", None).unwrap();
    let store = open("data");
    std::env::set_current_dir("other").unwrap();
    let moved = if cfg!(unix) { "../moved" } else { "../data" };
    #[cfg(unix)]
    std::fs::rename("../data", moved).unwrap();
    for _ in 0..40 {
        store.put("owner", "first".repeat(1_000), None).unwrap();
    }
    store.compact().unwrap();
    drop(store);
    assert!(open(moved).get("owner").unwrap().unwrap().starts_with(b"first"));
    assert_eq!(*open("data").get("owner").unwrap().unwrap(), *b"other");
}

#[test]
fn a_directory_opens_right_after_a_drop_while_other_threads_start_processes() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options::default();
    options.log.segment_bytes = SEGMENT_BYTES;
    options.log.writer = WriterMode::Stepped;
    std::thread::scope(|scope| {
        let opener = scope
            .spawn(|| (0..100).for_each(|_| drop(Store::open(&dir, options.clone()).unwrap())));
        while !opener.is_finished() {
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            child.args(["--list", "no such test"]).output().unwrap();
        }
    });
}

#[test]
fn a_file_that_is_lost_under_an_open_store_is_reported_or_written_again() {
    let paths = create_closed_store().0.paths();
    for (path, is_removed) in paths.iter().flat_map(|path| [(path, true), (path, false)]) {
        let is_segment = path.extension().is_some_and(|it| it == "log");
        let is_in_folder = path.parent() != Some(Path::new("/store"));
        for runs_upkeep in [true, false] {
            let (files, options, _) = create_closed_store();
            let store = Store::open("/store", options.clone()).unwrap();
            if is_removed {
                files.remove(path).unwrap();
            } else if is_in_folder {
                shorten(&files, path, |it| it / 2);
            }
            if runs_upkeep {
                store.step_upkeep();
            }
            let written = (0..40).try_for_each(|n| store.put([n], "new", None).map(drop));
            let hash = store.state_hash().1;
            match store.close() {
                Ok(()) => {
                    written.unwrap();
                    let store = Store::open("/store", options).unwrap();
                    assert_eq!(store.state_hash().1, hash, "{path:?}");
                    store.back_up(std::io::sink()).expect("all bodies are there");
                }
                Err(error) => {
                    assert!(is_segment || path.starts_with("/store/bodies"), "{path:?}: {error}");
                    let name = path.file_name().unwrap().to_str().unwrap();
                    assert!(error.to_string().contains(name), "{path:?}: {error}");
                }
            }
        }
    }
}

#[test]
fn a_removed_checkpoint_is_written_again_before_a_crash() {
    let (files, options, hash) = create_closed_store();
    let store = Store::open("/store", options.clone()).unwrap();
    store.checkpoint().unwrap();
    // This maps the body files.
    store.back_up(std::io::sink()).unwrap();
    for path in files.paths().iter().filter(|path| path.parent() != Some(Path::new("/store"))) {
        files.remove(path).unwrap();
    }
    store.step_upkeep();
    assert!(store.checkpoint_error().is_none());
    files.power_cut();
    drop(store);
    let store = Store::open("/store", options).unwrap();
    assert_eq!(store.state_hash().1, hash);
    assert_eq!(*store.get("large").unwrap().unwrap(), [7; 9_000]);
}

#[test]
fn a_lost_body_file_is_reported_until_its_data_is_deleted() {
    let (files, options, _) = create_closed_store();
    let store = Store::open("/store", options.clone()).unwrap();
    for path in files.paths().iter().filter(|path| path.starts_with("/store/bodies")) {
        files.remove(path).unwrap();
    }
    store.step_upkeep();
    assert!(store.checkpoint_error().unwrap().to_string().contains("bodies"));
    assert!(store.checkpoint().is_err() && store.checkpoint_error().is_some());
    store.delete("large").unwrap();
    store.erase("bob").unwrap();
    store.checkpoint().unwrap();
    assert!(store.checkpoint_error().is_none());
    store.close().unwrap();
    assert_eq!(Store::open("/store", options).unwrap().values().count().unwrap(), 30);
}

#[test]
#[cfg(unix)]
fn a_store_replaces_its_folders_its_lock_its_spare_segment_and_its_mapped_tail() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Options::default();
    options.log.segment_bytes = SEGMENT_BYTES;
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(&dir, options.clone(), Durability::Mapped).unwrap();
    store.put("before", "v", None).unwrap();
    store.checkpoint().unwrap();
    for folder in ["checkpoints", "bodies", "ids"] {
        std::fs::remove_dir_all(dir.path().join(folder)).unwrap();
    }
    for name in ["lock", "disk-id", "mapped.tail", "0000000000000002.log"] {
        std::fs::remove_file(dir.path().join(name)).unwrap();
    }
    store.step_upkeep();
    assert!(Store::open(&dir, options.clone()).unwrap_err().to_string().contains("in use"));
    (0..20).for_each(|n| _ = store.put([n], [n; 9_000], None).unwrap());
    store.checkpoint().unwrap();
    // A stepped log writes nothing at the end, so only the tail has this value.
    store.put("after", "v", None).unwrap();
    drop(store);
    assert_eq!(Store::open(&dir, options).unwrap().values().count().unwrap(), 22);
}
