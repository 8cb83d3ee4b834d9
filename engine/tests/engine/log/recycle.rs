//! Reuse of segments: a segment is written again only if nothing refers to it, and its old content
//! never reappears.

use std::sync::Arc;

use switchboard_engine::internal::fs::RealFiles;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::{
    LogOptions,
    internal::log::{Log, OldestSegment},
};

use super::support::{
    SEGMENT_BYTES, entry, id, open, open_with, options, payload, purge, read_indexes, segment_path,
};

/// Appends entries of group 1 until the log has started `segments` more segments.
fn fill_segments(log: &Log, next: &mut u64, segments: u64) {
    let last = log.stats().newest + segments;
    while log.stats().newest < last {
        log.append_wait(vec![entry(1, *next, 3_000)]).unwrap();
        *next += 1;
    }
}

#[test]
fn a_log_that_is_purged_stays_small() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    let mut next = 0;
    for _ in 0..30 {
        fill_segments(&log, &mut next, 1);
        log.append_wait(vec![purge(1, next - 2)]).unwrap();
        assert!(disk.used() <= 5 * SEGMENT_BYTES + 100, "{:?}", disk.paths());
    }
    assert_eq!(log.stats().oldest.unwrap().groups, [1]);
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(read_indexes(&log, 1), [next - 1]);
}

#[test]
fn stale_frames_of_a_recycled_segment_are_not_read() {
    let disk = SimFiles::new(1);
    let mut log = open(&disk).unwrap();
    let mut next = 0;
    for round in 0..12 {
        // From the fourth round on, the active segment is a reused one. An old frame, which is
        // still valid, starts exactly where the new frames end.
        fill_segments(&log, &mut next, 1);
        log.append_wait(vec![purge(1, next - 1), entry(1, next, 10)]).unwrap();
        next += 1;
        drop(log);
        disk.power_cut();
        log = open(&disk).unwrap();
        assert_eq!(read_indexes(&log, 1), [next - 1], "round {round}");
    }
    assert!(disk.used() <= 5 * SEGMENT_BYTES + 100, "segments are reused");
}

#[test]
fn a_pinned_entry_and_read_bytes_outlive_purge_and_recycling() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    let mut next = 0;
    fill_segments(&log, &mut next, 2);
    let pinned = log.pin_entry(1, 3).unwrap();
    let read = log.read(1, 2..3, 0).unwrap();
    log.append_wait(vec![purge(1, next - 1)]).unwrap();
    for _ in 0..8 {
        fill_segments(&log, &mut next, 1);
        log.append_wait(vec![purge(1, next - 1)]).unwrap();
    }
    // The simulated disk panics if a mapped file is written.
    assert!(disk.paths().contains(&segment_path(1)), "{:?}", disk.paths());
    assert_eq!(pinned.payload().unwrap(), payload(3, 3_000));
    let whole = payload(3, 3_000);
    let switchboard_engine::internal::EntryPayload::Commands(whole) = whole else { unreachable!() };
    assert_eq!(pinned.payload_at(100, 50).unwrap(), whole.slice(100..150));
    let part = whole.slice(7..1_000);
    assert_eq!(pinned.part(7, 993, crc32fast::hash(&part)).unwrap(), part);
    assert!(pinned.part(7, 993, 0).is_err(), "a wrong CRC");
    assert!(pinned.payload_at(2_999, 2).is_err(), "after the end");
    drop(pinned);
    for _ in 0..4 {
        fill_segments(&log, &mut next, 1);
        log.append_wait(vec![purge(1, next - 1)]).unwrap();
    }
    assert!(!disk.paths().contains(&segment_path(1)), "{:?}", disk.paths());
    assert_eq!(read, [(id(2), payload(2, 3_000))]);
}

#[test]
fn a_pin_on_a_real_file_reads_the_same_after_recycling() {
    let dir = tempfile::tempdir().unwrap();
    let options =
        LogOptions { segment_bytes: SEGMENT_BYTES, recent_bytes_max: 0, ..LogOptions::default() };
    let log = Log::open(Arc::new(RealFiles), dir.path(), options).unwrap();
    let mut next = 0;
    fill_segments(&log, &mut next, 2);
    let pinned = log.pin_entry(1, 3).unwrap();
    let read = log.read(1, 2..3, 0).unwrap();
    for _ in 0..8 {
        log.append_wait(vec![purge(1, next - 1)]).unwrap();
        fill_segments(&log, &mut next, 1);
    }
    assert_eq!(pinned.payload().unwrap(), payload(3, 3_000));
    assert_eq!(read, [(id(2), payload(2, 3_000))]);
}

#[test]
fn readers_see_valid_entries_while_segments_are_sealed_and_reused() {
    const ENTRIES: u64 = 3_000;
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions {
        segment_bytes: SEGMENT_BYTES,
        recent_bytes_max: 10_000,
        ..LogOptions::default()
    };
    let log = Log::open(Arc::new(RealFiles), dir.path(), options).unwrap();
    std::thread::scope(|scope| {
        for reader in 0..2_u64 {
            let log = log.clone();
            scope.spawn(move || {
                let mut random = reader;
                let mut last = 0;
                while last < ENTRIES - 1 {
                    let state = log.group_state(1);
                    last = state.last.map_or(0, |last| last.index);
                    let Some(first) = state.first else { continue };
                    random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    let index = first + (random >> 33) % (last + 1 - first);
                    // The entry may be purged by now. If it can be read, it must be valid.
                    for entry in log.read(1, index..index + 1, 0).unwrap() {
                        assert_eq!(entry, (id(index), payload(index, 2_000)));
                    }
                    if let Ok(pinned) = log.pin_entry(1, index) {
                        assert_eq!(pinned.payload().unwrap(), payload(index, 2_000));
                    }
                }
            });
        }
        for index in 0..ENTRIES {
            log.append(vec![entry(1, index, 2_000)], Box::new(|result| result.unwrap()));
            if index % 100 == 99 {
                log.append_wait(vec![purge(1, index - 50)]).unwrap();
            }
        }
    });
    assert!(log.stats().segments_opened > 50, "{:?}", log.stats());
}

#[test]
fn a_segment_is_not_reused_before_the_purge_is_durable() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    let mut next = 0;
    fill_segments(&log, &mut next, 3);
    // Readers see the purge, but it is only queued.
    log.append(vec![purge(1, next - 1)], Box::new(|_| {}));
    assert_eq!(log.stats().oldest, None);
    assert_eq!(log.stats().segments, 4);
    drop(log);
    disk.power_cut();
    let log = open(&disk).unwrap();
    assert_eq!(read_indexes(&log, 1), (0..next).collect::<Vec<_>>());
}

#[test]
fn stats_name_the_groups_with_entries_in_the_oldest_segment() {
    let disk = SimFiles::new(1);
    let log = open_with(&disk, options()).unwrap();
    log.append_wait(vec![entry(7, 0, 10)]).unwrap();
    let mut next = 0;
    fill_segments(&log, &mut next, 3);
    let oldest = |groups: &[u32], segment| Some(OldestSegment { segment, groups: groups.to_vec() });
    assert_eq!(log.stats().oldest, oldest(&[1, 7], 1));
    log.append_wait(vec![purge(1, next - 1)]).unwrap();
    assert_eq!(log.stats().oldest, oldest(&[7], 1));
    assert_eq!(log.stats().segments, 4, "one entry of group 7 keeps all segments");
    log.append_wait(vec![purge(7, 0)]).unwrap();
    assert_eq!((log.stats().oldest, log.stats().segments), (None, 1));
}
