//! A scrub finds every damaged byte and reports nothing else.

use std::sync::atomic::AtomicU64;

use bytes::Bytes;

use super::*;
use crate::fs::sim::SimFiles;
use crate::log::{LogOptions, WriterMode};
use crate::store::StoreCommands as _;
use crate::{
    command::{DeviceId, Enqueue, MessageKind},
    store::{Options, Store},
};

const DIR: &str = "/data";

fn message(n: u8) -> Enqueue {
    Enqueue {
        to_user: Bytes::from_static(b"bob"),
        to_device: 1,
        message_id: [n; 16],
        from: DeviceId::new("alice", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: Bytes::from(vec![n; 300]),
    }
}

/// A data directory with segments, checkpoints, body files and id files.
fn sample_disk() -> SimFiles {
    let disk = SimFiles::new(1);
    let log = LogOptions {
        segment_bytes: 64 << 10,
        reserve_bytes: 0,
        writer: WriterMode::Stepped,
        ..LogOptions::default()
    };
    let files = Arc::new(disk.clone());
    let store = Store::open(DIR, Options { log, files, ..Options::default() }).unwrap();
    for n in 0..60 {
        store.enqueue(&[message(n)]).unwrap();
        if n % 20 == 19 {
            store.checkpoint().unwrap();
        }
    }
    for n in 60..70 {
        store.enqueue(&[message(n)]).unwrap();
    }
    drop(store);
    disk
}

fn scrub_all(disk: &SimFiles) -> ScrubReport {
    scrub(disk, Path::new(DIR), 2, &|_| {}).unwrap()
}

#[test]
fn an_intact_directory_has_no_faults_and_is_not_changed() {
    let disk = sample_disk();
    let paths = disk.paths();
    let operations = disk.operations();
    let seen = AtomicU64::new(0);
    let progress = |bytes| {
        seen.fetch_add(bytes, Ordering::Relaxed);
    };
    let report = scrub(&disk, Path::new(DIR), 2, &progress).unwrap();
    assert_eq!(report.faults, []);
    assert_eq!(report.bytes, seen.into_inner());
    assert_eq!(report.bytes, bytes(&disk, Path::new(DIR)).unwrap());
    for suffix in [".log", ".ckpt", ".old", ".ids"] {
        let count = paths.iter().filter(|p| p.to_string_lossy().ends_with(suffix)).count();
        assert!(count > 0, "no {suffix} file among {paths:?}");
    }
    assert_eq!((disk.paths(), disk.operations()), (paths, operations));
}

#[test]
fn a_flipped_bit_is_reported_in_its_file_only() {
    let disk = sample_disk();
    let kinds = [".ckpt", ".old", ".ids"];
    let (paths, others): (Vec<_>, Vec<_>) = disk
        .paths()
        .into_iter()
        .partition(|path| kinds.iter().any(|kind| path.to_string_lossy().ends_with(kind)));
    // The files of the log are removed: another test covers them, and reading them takes the
    // longest.
    others.iter().for_each(|path| disk.remove(path).unwrap());
    for path in &paths {
        let size = disk.content(path).unwrap().len() as u64;
        // The day in the header of a body file is skipped, because it has no CRC and is never read.
        for offset in (0..size).step_by(7).filter(|at| !(20..24).contains(at)) {
            disk.flip(path, offset, 16);
            let faults = scrub_all(&disk).faults;
            assert_eq!(faults.len(), 1, "{} at {offset}: {faults:?}", path.display());
            assert!(&faults[0].file == path && faults[0].offset <= offset, "{offset}: {faults:?}");
            disk.flip(path, offset, 16);
        }
    }
    assert_eq!(scrub_all(&disk).faults, []);
}

#[test]
fn every_damaged_frame_of_a_log_is_found() {
    let disk = sample_disk();
    let segments = inspect::list_segments(&disk, Path::new(DIR)).unwrap();
    let mut expected = Vec::new();
    for (sequence, name) in segments {
        let mut frames = Vec::new();
        inspect::frames(&disk, Path::new(DIR), Some(sequence), &mut |frame| {
            frames.push(frame.place.offset);
        })
        .unwrap();
        let path = Path::new(DIR).join(name);
        // The last frame is skipped. No later frame confirms it, so damage there counts as an
        // incomplete write.
        for at in frames.iter().copied().step_by(3).take(frames.len() / 3) {
            disk.flip(&path, at + 70, 1);
            expected.push((path.clone(), at));
        }
    }
    assert!(expected.len() > 5);
    let found: Vec<_> = scrub_all(&disk).faults.into_iter().map(|f| (f.file, f.offset)).collect();
    assert_eq!(found, expected);
}
