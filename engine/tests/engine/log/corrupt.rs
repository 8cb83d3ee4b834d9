//! Damaged logs. A torn frame is cut off. Any other damage makes opening fail, with an error that
//! names the file and the offset.

use std::path::Path;

use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::internal::fs::{Files, OpenMode};
use switchboard_engine::{AppendError, LogOpenError, ReadError, internal::log::inspect};

use super::support::{DIR, entry, id, open, payload, purge, read_indexes, segment_path};

const BLOCK: u64 = 4096;

/// Creates a log with one frame for each entry. Segment 1 starts with a header and a frame written
/// by `Log::open`, so the first entry is at offset 8192. No frame confirms that the last one is
/// durable.
fn create_log_with_entries(count: u64) -> SimFiles {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    for index in 0..count {
        log.append_wait(vec![entry(1, index, 20)]).unwrap();
    }
    disk
}

/// Offset of the frame that holds entry `index`.
fn frame_offset(index: u64) -> u64 {
    (index + 2) * BLOCK
}

#[test]
fn a_torn_last_frame_is_cut_and_the_log_goes_on_in_a_new_segment() {
    let disk = create_log_with_entries(5);
    disk.flip(&segment_path(1), frame_offset(4) + 110, 1);
    let log = open(&disk).unwrap();
    assert_eq!(read_indexes(&log, 1), [0, 1, 2, 3]);
    assert_eq!(log.stats().newest, 2);
    log.append_wait(vec![entry(1, 4, 33)]).unwrap();
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(read_indexes(&log, 1), [0, 1, 2, 3, 4]);
    assert_eq!(
        log.read(1, 4..5, 0).unwrap(),
        [(id(4), payload(4, 33))],
        "the torn entry stays removed"
    );
}

#[test]
fn every_flipped_bit_of_an_acknowledged_frame_is_refused_with_file_and_offset() {
    // Opening the log again adds a frame that confirms all five entries.
    let disk = create_log_with_entries(5);
    drop(open(&disk).unwrap());
    let frames: Vec<u64> = (0..7).map(|nth| nth * BLOCK).collect();
    for frame in frames {
        let records = if frame < 2 * BLOCK { 0 } else { 36 + 20 };
        let bytes = if frame == 0 { 64 + 36 + 24 } else { 64 + records };
        for offset in frame..frame + bytes {
            let mask = 1 << (offset % 8);
            disk.flip(&segment_path(1), offset, mask);
            let error = open(&disk).err();
            let offset_of = |error: &LogOpenError| match error {
                LogOpenError::Corrupt { file, offset, .. } => {
                    (file == &segment_path(1)).then_some(*offset)
                }
                // The flipped bit is in the version.
                LogOpenError::Version { .. } => Some(frame),
                _ => None,
            };
            let reported = error.as_ref().and_then(offset_of);
            assert_eq!(reported, Some(frame), "byte {offset}: {error:?}");
            disk.flip(&segment_path(1), offset, mask);
        }
    }
    assert_eq!(read_indexes(&open(&disk).unwrap(), 1), [0, 1, 2, 3, 4], "the log is valid again");
}

/// Rewrites the frame at `offset` with a format version that this build cannot read.
fn set_newer_version(disk: &SimFiles, disk_id: [u8; 16], offset: u64) {
    let bytes = disk.content(&segment_path(1)).unwrap();
    let mut head = bytes[offset as usize..][..64].to_vec();
    head[4] = 2;
    let mut crc = crc32fast::Hasher::new_with_initial(crc32fast::hash(&disk_id));
    crc.update(&head[..60]);
    head[60..].copy_from_slice(&crc.finalize().to_le_bytes());
    let file = disk.open(&segment_path(1), OpenMode::Write).unwrap();
    file.write_at(&head, offset).unwrap();
}

#[test]
fn a_frame_of_a_newer_version_is_refused_even_behind_a_possible_end() {
    // The frame with the newer version follows a valid, a torn or a missing frame.
    for before in ["valid", "torn", "missing"] {
        let disk = create_log_with_entries(5);
        let disk_id = inspect::inspect(&disk, Path::new(DIR)).unwrap().disk_id.unwrap();
        set_newer_version(&disk, disk_id, frame_offset(4));
        match before {
            "torn" => disk.flip(&segment_path(1), frame_offset(3) + 110, 1),
            "missing" => {
                let file = disk.open(&segment_path(1), OpenMode::Write).unwrap();
                file.write_at(&[0; BLOCK as usize], frame_offset(3)).unwrap();
            }
            _ => {}
        }
        let content = disk.content(&segment_path(1));
        let error = open(&disk).unwrap_err();
        assert!(
            matches!(error, LogOpenError::Version { found: 2, known: 1, .. }),
            "{before}: {error}"
        );
        assert_eq!(disk.content(&segment_path(1)), content, "the log was not cut");
    }
}

#[test]
fn a_refused_log_is_unchanged_and_the_error_names_the_inspect_command() {
    let disk = create_log_with_entries(5);
    drop(open(&disk).unwrap());
    disk.flip(&segment_path(1), frame_offset(2) + 110, 4);
    let before = disk.content(&segment_path(1));
    let message = open(&disk).unwrap_err().to_string();
    for part in ["0000000000000001.log", "16384", "switchboard log inspect /log"] {
        assert!(message.contains(part), "{message}");
    }
    assert_eq!(disk.content(&segment_path(1)), before);
}

#[test]
fn inspection_reports_damage_and_shows_the_frames_behind_it() {
    let disk = create_log_with_entries(5);
    drop(open(&disk).unwrap());
    disk.flip(&segment_path(1), frame_offset(2) + 110, 4);
    let report = inspect::inspect(&disk, Path::new(DIR)).unwrap();
    assert!(report.refused.as_ref().is_some_and(|why| why.contains("16384")), "{report:?}");
    let [segment, prepared] = report.segments.as_slice() else { panic!("{report:?}") };
    assert_eq!((prepared.sequence, prepared.has_header, prepared.frames), (2, false, 0));
    let [problem] = segment.problems.as_slice() else { panic!("{report:?}") };
    assert_eq!((problem.offset, problem.was_durable), (frame_offset(2), true));
    assert_eq!((segment.records, segment.has_header), (4, true));
    let mut indexes = Vec::new();
    inspect::frames(&disk, Path::new(DIR), None, &mut |frame| {
        let entries = frame.records.iter().filter(|record| record.kind == "entry");
        indexes.extend(entries.filter_map(|record| Some(record.log_id?.index)));
    })
    .unwrap();
    assert_eq!(indexes, [0, 1, 3, 4]);
}

#[test]
fn inspection_of_a_valid_log_shows_its_groups() {
    let disk = create_log_with_entries(3);
    let report = inspect::inspect(&disk, Path::new(DIR)).unwrap();
    assert_eq!(report.refused, None);
    assert_eq!(report.groups.len(), 1);
    assert_eq!(report.groups[0].1.last, Some(id(2)));
    disk.remove(&Path::new(DIR).join("disk-id")).unwrap();
    let without = inspect::inspect(&disk, Path::new(DIR)).unwrap();
    assert_eq!(without.disk_id, report.disk_id, "read from the segment");
    assert!(without.segments[0].problems.is_empty());
}

/// Creates a log with three sealed segments and an active one.
fn create_log_with_segments() -> SimFiles {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    let mut index = 0;
    while log.stats().newest < 4 {
        log.append_wait(vec![entry(1, index, 3_000)]).unwrap();
        index += 1;
    }
    log.flush().unwrap();
    disk
}

#[test]
fn damage_in_a_sealed_segment_is_refused_by_its_name() {
    for sequence in 1..4 {
        for offset in [0, 8, 70, 5 * BLOCK + 200] {
            let disk = create_log_with_segments();
            disk.flip(&segment_path(sequence), offset, 8);
            match open(&disk).unwrap_err() {
                LogOpenError::Corrupt { file, .. } => assert_eq!(file, segment_path(sequence)),
                other => panic!("{sequence} {offset}: {other}"),
            }
        }
    }
}

#[test]
fn damage_after_opening_is_found_by_the_read() {
    let disk = create_log_with_segments();
    let log = open(&disk).unwrap();
    disk.flip(&segment_path(2), 5 * BLOCK + 200, 8);
    let mut errors = Vec::new();
    for index in 0..=log.group_state(1).last.unwrap().index {
        errors.extend(log.read(1, index..index + 1, 0).err());
    }
    let [ReadError::Corrupt { file, offset, .. }] = errors.as_slice() else { panic!("{errors:?}") };
    assert_eq!((file.as_path(), *offset), (segment_path(2).as_path(), 5 * BLOCK + 64));
}

#[test]
fn a_truncated_newest_segment_is_refused_unless_the_log_ends_before_the_cut() {
    // The log ends at block 7.
    for size in [0, 4 * BLOCK, 4 * BLOCK + 50, 4 * BLOCK + 70, 7 * BLOCK, 8 * BLOCK] {
        let disk = create_log_with_entries(5);
        let file = disk.open(&segment_path(1), OpenMode::Write).unwrap();
        let original_bytes = file.size().unwrap();
        file.set_size(size).unwrap();
        if size < 8 * BLOCK {
            let error = open(&disk).unwrap_err();
            assert!(matches!(error, LogOpenError::Corrupt { offset, .. } if offset == size));
            assert_eq!(file.size().unwrap(), size, "the file is unchanged");
            continue;
        }
        let log = open(&disk).unwrap();
        assert_eq!(log.stats().cut_at_open, Some(size));
        assert_eq!(read_indexes(&log, 1), [0, 1, 2, 3, 4]);
        drop(log);
        assert_eq!(file.size().unwrap(), original_bytes, "the size is restored");
        assert_eq!(open(&disk).unwrap().stats().cut_at_open, None);
    }
}

#[test]
fn a_truncated_segment_is_named_although_the_cut_has_taken_a_purge_away() {
    let disk = SimFiles::new(1);
    let log = open(&disk).unwrap();
    let mut next = 0;
    while log.stats().newest < 8 {
        log.append_wait(vec![entry(1, next, 3_000)]).unwrap();
        next += 1;
    }
    log.append_wait(vec![purge(1, next - 1)]).unwrap();
    drop(log);
    for retired in 1..8 {
        let _ = disk.remove(&segment_path(retired));
    }
    open(&disk).unwrap();
    disk.open(&segment_path(8), OpenMode::Write).unwrap().set_size(BLOCK).unwrap();
    let error = open(&disk).unwrap_err();
    assert!(
        matches!(&error, LogOpenError::Corrupt { file, .. } if *file == segment_path(8)),
        "{error}"
    );
}

#[test]
fn a_truncated_sealed_segment_is_refused() {
    let disk = create_log_with_segments();
    disk.open(&segment_path(1), OpenMode::Write).unwrap().set_size(4 * BLOCK).unwrap();
    match open(&disk).unwrap_err() {
        LogOpenError::Corrupt { offset, .. } => assert_eq!(offset, 4 * BLOCK),
        other => panic!("{other}"),
    }
}

#[test]
fn a_missing_segment_is_refused() {
    for sequence in 1..4 {
        let disk = create_log_with_segments();
        disk.remove(&segment_path(sequence)).unwrap();
        let error = open(&disk).unwrap_err();
        assert!(matches!(error, LogOpenError::Missing { .. }), "{sequence}: {error}");
    }
}

#[test]
fn no_new_log_is_created_if_only_the_segments_or_the_disk_id_are_missing() {
    let disk = create_log_with_segments();
    disk.remove(&Path::new(DIR).join("disk-id")).unwrap();
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, LogOpenError::Missing { .. }), "{error}");
    let disk = create_log_with_segments();
    for sequence in 1..=4 {
        disk.remove(&segment_path(sequence)).unwrap();
    }
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, LogOpenError::Missing { .. }), "{error}");
}

#[test]
fn a_log_that_has_lost_its_disk_id_and_a_block_is_refused_unchanged() {
    for has_next_segment in [true, false] {
        let disk = create_log_with_entries(5);
        disk.remove(&Path::new(DIR).join("disk-id")).unwrap();
        if !has_next_segment {
            disk.remove(&segment_path(2)).unwrap();
        }
        let segment = disk.open(&segment_path(1), OpenMode::Write).unwrap();
        segment.write_at(&[0; BLOCK as usize], BLOCK).unwrap();
        let contents = || -> Vec<_> { disk.paths().iter().map(|p| disk.content(p)).collect() };
        let before = contents();
        let error = open(&disk).unwrap_err();
        assert!(matches!(error, LogOpenError::Missing { .. }), "{error}");
        assert!(contents() == before, "the files have changed");
    }
}

#[test]
fn a_failed_write_or_sync_closes_the_log() {
    for sync in [false, true] {
        let disk = create_log_with_entries(3);
        let log = open(&disk).unwrap();
        let next = disk.operations() + 1;
        if sync {
            disk.fail_sync_at(next)
        } else {
            disk.fail_write_at(next)
        }
        let failed = log.append_wait(vec![entry(1, 3, 10)]).unwrap_err();
        assert!(matches!(failed, AppendError::Poisoned(_)), "{failed}");
        let operations = disk.operations();
        for _ in 0..3 {
            let error = log.append_wait(vec![purge(1, 0)]).unwrap_err();
            assert!(matches!(error, AppendError::Poisoned(_)), "{error}");
            assert!(log.flush().is_err());
            log.step_silence();
        }
        assert_eq!(disk.operations(), operations, "no later operation reaches the disk");
        assert!(log.stats().closed);
        assert_eq!(log.read(1, 1..2, 0).unwrap(), [(id(1), payload(1, 20))], "reads still work");
    }
}
