//! Appending, reading, purging and reopening without failures.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use switchboard_engine::internal::fs::RealFiles;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::internal::limits::STEP_ENTRY_BYTES_MAX;
use switchboard_engine::{
    AppendError, LogOpenError, LogOptions, ReadError,
    internal::log::{GroupState, Log, LogStep, Record},
};
use switchboard_engine::{LogId, internal::EntryPayload};

use super::support::{
    DIR, SEGMENT_BYTES, entry, id, open, open_with, options, payload, purge, read_indexes,
};

fn open_real(dir: &Path) -> Log {
    let options = LogOptions { segment_bytes: SEGMENT_BYTES, ..LogOptions::default() };
    Log::open(Arc::new(RealFiles), dir, options).unwrap()
}

#[test]
fn appended_records_are_readable_at_once_and_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_real(dir.path());
    let disk_id = log.disk_id();
    for index in 0..2_000 {
        log.append(vec![entry(1, index, 300)], Box::new(|result| result.unwrap()));
        assert_eq!(log.read(1, index..index + 1, 0).unwrap(), [(id(index), payload(index, 300))]);
    }
    log.append_wait(vec![Record::Vote { group: 1, bytes: Bytes::from_static(b"vote") }]).unwrap();
    let vote = Some(Bytes::from_static(b"vote"));
    let state = GroupState {
        life: 1,
        vote,
        last: Some(id(1_999)),
        first: Some(0),
        ..GroupState::default()
    };
    assert_eq!(log.group_state(1), state);
    drop(log);
    let log = open_real(dir.path());
    assert_eq!(log.disk_id(), disk_id);
    assert_eq!(log.group_state(1), state);
    assert_eq!(log.groups(), [1]);
    assert_eq!(read_indexes(&log, 1), (0..2_000).collect::<Vec<_>>());
    assert!(log.stats().segments > 5, "{:?}", log.stats());
}

#[test]
fn callbacks_run_in_the_order_of_the_appends_of_each_thread() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_real(dir.path());
    let completed = Arc::new(parking_lot::Mutex::new(vec![Vec::new(); 4]));
    std::thread::scope(|scope| {
        for group in 0..4_u32 {
            let log = &log;
            let completed = &completed;
            scope.spawn(move || {
                for index in 0..500 {
                    let completed = completed.clone();
                    let callback = move |result: Result<(), AppendError>| {
                        result.unwrap();
                        completed.lock()[group as usize].push(index);
                    };
                    log.append(vec![entry(group, index, 50)], Box::new(callback));
                }
            });
        }
    });
    log.flush().unwrap();
    for group in completed.lock().iter() {
        assert_eq!(*group, (0..500).collect::<Vec<_>>());
    }
    assert_eq!(log.stats().records, 2_000);
}

#[test]
fn entries_can_be_replaced_while_their_writes_are_queued() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    for index in 0..10 {
        log.append(vec![entry(1, index, 10)], Box::new(|result| result.unwrap()));
    }
    log.append(
        vec![Record::Truncate { group: 1, after: Some(id(4)) }],
        Box::new(|result| result.unwrap()),
    );
    let other = EntryPayload::Membership(Bytes::from_static(b"other"));
    let record = Record::Entry { group: 1, log_id: LogId::new(2, 5), payload: other.clone() };
    log.append(vec![record], Box::new(|result| result.unwrap()));
    let expected = [(id(4), payload(4, 10)), (LogId::new(2, 5), other)];
    assert_eq!(log.read(1, 4..20, usize::MAX).unwrap(), expected);
    let frames = log.stats().frames;
    assert_eq!(log.step(), LogStep::Wrote);
    assert_eq!(log.step(), LogStep::Idle);
    assert_eq!(log.stats().frames, frames + 1, "all queued records share one write and one sync");
    assert_eq!(log.read(1, 4..20, usize::MAX).unwrap(), expected, "read from the file");
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(log.read(1, 4..20, usize::MAX).unwrap(), expected, "after reopening");
    assert_eq!(log.log_id_at(1, 5), Some(LogId::new(2, 5)));
}

#[test]
fn purged_entries_stay_hidden_after_reopening() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    log.append_wait((0..10).map(|index| entry(3, index, 10)).collect()).unwrap();
    log.append_wait(vec![Record::Checkpoint { group: 3, at: id(6) }, purge(3, 4)]).unwrap();
    assert!(matches!(log.pin_entry(3, 4), Err(ReadError::NoEntry { index: 4, .. })));
    assert_eq!(log.read(3, 0..6, 100).unwrap(), [(id(5), payload(5, 10))]);
    assert_eq!(log.read(3, 8..99, 15).unwrap(), [(id(8), payload(8, 10))], "up to `bytes_max`");
    assert_eq!(log.read(3, 8..99, 0).unwrap(), [(id(8), payload(8, 10))], "at least one entry");
    assert_eq!(log.read(3, 10..99, 100).unwrap(), []);
    assert_eq!(log.read(9, 0..99, 100).unwrap(), []);
    assert_eq!(read_indexes(&log, 3), [5, 6, 7, 8, 9]);
    assert_eq!(log.log_id_at(3, 4), Some(id(4)));
    assert_eq!(log.log_id_at(3, 3), None);
    drop(log);
    let log = open(&disk).unwrap();
    let state = log.group_state(3);
    assert_eq!((state.purged, state.checkpoint), (Some(id(4)), Some(id(6))));
    assert_eq!(read_indexes(&log, 3), [5, 6, 7, 8, 9]);
    log.append_wait(vec![purge(3, 20)]).unwrap();
    assert_eq!(log.group_state(3).last, Some(id(20)));
    assert_eq!(log.retained_bytes(3), 0);
    log.append_wait(vec![entry(3, 21, 1)]).unwrap();
}

#[test]
fn an_entry_out_of_order_is_refused_with_all_records_of_the_append() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    log.append_wait(vec![entry(1, 7, 1)]).unwrap();
    let error = log.append_wait(vec![entry(1, 8, 1), entry(1, 10, 1)]).unwrap_err();
    assert!(matches!(error, AppendError::OutOfOrder { group: 1, .. }), "{error}");
    assert_eq!(read_indexes(&log, 1), [7]);
    let large = log.append_wait(vec![entry(1, 8, SEGMENT_BYTES as usize)]).unwrap_err();
    assert!(matches!(large, AppendError::TooLarge { .. }), "{large}");
    log.append_wait(vec![entry(1, 8, 1)]).unwrap();
}

#[test]
fn the_longest_entry_is_stored_even_if_segments_are_smaller() {
    let disk = SimFiles::new(1);
    let small_segments = || LogOptions { segment_bytes: 4 << 20, ..options() };
    let long = |index| entry(1, index, STEP_ENTRY_BYTES_MAX);
    let log = open_with(&disk, small_segments()).unwrap();
    log.append_wait(vec![entry(1, 0, 1), long(1), entry(1, 2, 1)]).unwrap();
    let longer = log.append_wait(vec![entry(1, 3, STEP_ENTRY_BYTES_MAX + 1)]).unwrap_err();
    assert!(matches!(longer, AppendError::TooLarge { .. }), "{longer}");
    drop(log);
    let log = open_with(&disk, small_segments()).unwrap();
    log.append_wait(vec![long(3)]).unwrap();
    assert_eq!(read_indexes(&log, 1), [0, 1, 2, 3]);
}

#[test]
fn committed_records_alone_cause_no_sync_and_join_the_next_frame() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    log.append_wait(vec![entry(1, 0, 1)]).unwrap();
    let before = disk.operations();
    for index in 0..5 {
        log.append_wait(vec![Record::Committed { group: 1, log_id: id(index) }]).unwrap();
    }
    assert_eq!(disk.operations(), before);
    assert_eq!(log.group_state(1).committed, Some(id(4)));
    log.append_wait(vec![entry(1, 1, 1)]).unwrap();
    assert_eq!(disk.operations(), before + 2, "one write, one sync");
    disk.power_cut();
    assert_eq!(open(&disk).unwrap().group_state(1).committed, Some(id(4)));
}

#[test]
fn a_dropped_group_returns_in_a_new_life_without_its_old_state() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    log.append_wait(vec![entry(1, 0, 1), Record::Vote { group: 1, bytes: Bytes::new() }]).unwrap();
    log.append_wait(vec![Record::Drop { group: 1 }, entry(1, 0, 2), entry(1, 1, 2)]).unwrap();
    drop(log);
    let log = open(&disk).unwrap();
    let state = log.group_state(1);
    assert_eq!((state.life, state.vote, state.last), (2, None, Some(id(1))));
    assert_eq!(log.group_state(9), GroupState::default());
}

#[test]
fn a_second_log_in_a_directory_is_refused_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_real(dir.path());
    let options = LogOptions { segment_bytes: SEGMENT_BYTES, ..LogOptions::default() };
    let error = Log::open(Arc::new(RealFiles), dir.path(), options).unwrap_err();
    assert!(matches!(error, LogOpenError::InUse { .. }), "{error}");
    assert!(error.to_string().contains(&dir.path().display().to_string()));
    drop(log);
    open_real(dir.path());
}

#[test]
fn a_callback_may_drop_the_last_handle() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_real(dir.path());
    let (sender, receiver) = std::sync::mpsc::channel();
    let last_handle = log.clone();
    let callback = move |result: Result<(), AppendError>| {
        drop(last_handle);
        sender.send(result.is_ok()).unwrap();
    };
    log.append(vec![entry(1, 0, 1)], Box::new(callback));
    drop(log);
    assert!(receiver.recv().unwrap());
}

#[test]
fn an_expected_disk_id_must_match_the_existing_one() {
    let disk = SimFiles::new(1);
    let open_with_id = |id| {
        let options = LogOptions { disk_id: Some(id), ..options() };
        Log::open(Arc::new(disk.clone()), Path::new(DIR), options)
    };
    let log = open_with_id([7; 16]).unwrap();
    assert_eq!(log.disk_id(), [7; 16]);
    drop(log);
    assert_eq!(open(&disk).unwrap().disk_id(), [7; 16]);
    let error = open_with_id([8; 16]).unwrap_err();
    assert!(matches!(error, LogOpenError::DiskId { .. }), "{error}");
}
