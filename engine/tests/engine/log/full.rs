//! A full disk: the log refuses entries, but still accepts records that help to free space.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::{
    AppendError, LogOptions,
    internal::log::{Log, Record, SpaceLevel, WriterMode},
};

use super::support::{SEGMENT_BYTES, entry, open_with, options, purge, read_indexes};

/// Appends entries until one is refused. Returns its index and the error.
fn append_until_refused(log: &Log, mut next: u64) -> (u64, AppendError) {
    loop {
        match log.append_wait(vec![entry(1, next, 3_000)]) {
            Ok(()) => next += 1,
            Err(error) => return (next, error),
        }
    }
}

#[test]
fn a_full_disk_refuses_entries_but_accepts_votes_and_purges_until_there_is_space() {
    let disk = SimFiles::new(1);
    disk.set_capacity(Some(3 * SEGMENT_BYTES + 1_000));
    let log = open_with(&disk, options()).unwrap();
    let (next, error) = append_until_refused(&log, 0);
    let AppendError::DiskFull { needed_bytes, free_bytes } = error else { panic!("{error}") };
    assert!(needed_bytes == SEGMENT_BYTES && free_bytes < needed_bytes, "{error}");
    assert_eq!(log.space().level, SpaceLevel::Full);
    assert_eq!(read_indexes(&log, 1), (0..next).collect::<Vec<_>>());
    log.append_wait(vec![Record::Vote { group: 1, bytes: Bytes::from_static(b"v") }]).unwrap();
    log.append_wait(vec![purge(1, next - 2)]).unwrap();
    let (after, _) = {
        log.append_wait(vec![entry(1, next, 10)]).unwrap();
        log.append_wait(vec![purge(1, next - 1)]).unwrap();
        (0..5).fold((next + 1, ()), |(from, ()), _| {
            let upto = from + 5;
            for index in from..upto {
                log.append_wait(vec![entry(1, index, 3_000)]).unwrap();
            }
            log.append_wait(vec![purge(1, upto - 1)]).unwrap();
            (upto, ())
        })
    };
    drop(log);
    let log = open_with(&disk, options()).unwrap();
    assert_eq!(log.group_state(1).last.unwrap().index, after - 1);
}

#[test]
fn a_full_log_can_be_opened_and_still_refuses_entries() {
    let disk = SimFiles::new(1);
    disk.set_capacity(Some(2 * SEGMENT_BYTES + 1_000));
    let log = open_with(&disk, options()).unwrap();
    let (next, _) = append_until_refused(&log, 0);
    drop(log);
    let log = open_with(&disk, options()).unwrap();
    let (next_after_opening, error) = append_until_refused(&log, next);
    assert!(matches!(error, AppendError::DiskFull { .. }), "{error}");
    assert_eq!(next_after_opening, next, "no entry fits, opening wrote another frame");
    log.flush().unwrap();
    assert_eq!(read_indexes(&log, 1), (0..next).collect::<Vec<_>>());
}

#[test]
fn the_reserve_level_is_reported_before_entries_are_refused() {
    let disk = SimFiles::new(1);
    disk.set_capacity(Some(10 * SEGMENT_BYTES));
    let reserve_bytes = 6 * SEGMENT_BYTES;
    let log = open_with(&disk, LogOptions { reserve_bytes, ..options() }).unwrap();
    assert_eq!(log.space().level, SpaceLevel::Ample);
    let mut levels = Vec::new();
    let mut next = 0;
    while let Ok(()) = log.append_wait(vec![entry(1, next, 3_000)]) {
        next += 1;
        levels.push(log.space().level);
    }
    assert!(levels.is_sorted(), "{levels:?}");
    assert!(levels.contains(&SpaceLevel::Reserve));
    let free = log.space().free_bytes;
    assert!(free >= reserve_bytes / 2, "half of the reserve stays free for a checkpoint: {free}");
}

#[test]
fn a_log_with_threads_continues_when_there_is_space_again() {
    let disk = SimFiles::new(1);
    disk.set_capacity(Some(3 * SEGMENT_BYTES + 1_000));
    let log = open_with(&disk, LogOptions { writer: WriterMode::Thread, ..options() }).unwrap();
    let (sender, receiver) = mpsc::channel();
    let mut next = 0;
    let mut refusals = 0;
    while refusals == 0 || log.group_state(1).last.is_none_or(|last| last.index < 100) {
        let sender = sender.clone();
        match log.append_wait(vec![entry(1, next, 3_000)]) {
            Ok(()) => next += 1,
            Err(AppendError::DiskFull { .. }) => {
                refusals += 1;
                let callback = move |result: Result<(), AppendError>| drop(sender.send(result));
                log.append(vec![purge(1, next - 1)], Box::new(callback));
                receiver.recv().unwrap().unwrap();
            }
            Err(other) => panic!("{other}"),
        }
    }
}

#[test]
fn appends_beyond_the_queue_limit_are_refused() {
    let disk = SimFiles::new(1);
    let log = open_with(&disk, LogOptions { queue_bytes_max: 10_000, ..options() }).unwrap();
    let mut next = 0;
    let failure = Arc::new(parking_lot::Mutex::new(None));
    while failure.lock().is_none() {
        let failure = failure.clone();
        let callback = move |result: Result<(), AppendError>| {
            if let Err(error) = result {
                *failure.lock() = Some(error);
            }
        };
        log.append(vec![entry(1, next, 3_000)], Box::new(callback));
        next += 1;
    }
    assert!(matches!(*failure.lock(), Some(AppendError::QueueFull { .. })));
    assert_eq!(next, 4);
    log.flush().unwrap();
    log.append_wait(vec![entry(1, 3, 3_000)]).unwrap();
}

#[test]
fn a_node_waits_for_space_if_even_a_prepared_segment_needs_some() {
    let disk = SimFiles::new(1);
    let log = open_with(&disk, options()).unwrap();
    // Enough entries to begin a second segment, so that the write of a segment's header fails too.
    let entry_count = SEGMENT_BYTES / 4_096 + 1;
    for index in 0..entry_count {
        disk.lack_space_once();
        log.append_wait(vec![entry(1, index, 3_000)]).unwrap();
    }
    disk.power_cut();
    drop(log);
    let log = open_with(&disk, options()).unwrap();
    assert_eq!(read_indexes(&log, 1), Vec::from_iter(0..entry_count));
}
