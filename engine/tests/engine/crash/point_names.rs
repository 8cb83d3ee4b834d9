//! Names the points at which a disk can crash: an operation on a certain kind of file.
//!
//! The engine does not know these names. They are derived from what the simulated disk sees: the
//! name of the file, the operation, and sometimes the written bytes. A write to the log is named
//! after the rarest record in the frame. A write to a body file is named by whether its messages
//! came from another body file. A sync is named after the last write to the same file.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};

use switchboard_engine::internal::fs::sim::{DiskOperation, DiskOperationKind};

/// Whether the process is still opening the data directory, or is already using it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CrashPhase {
    Open,
    Work,
}

/// A point at which the disk can crash: phase, kind of file, operation.
pub(crate) type CrashPoint = (CrashPhase, &'static str, &'static str);

/// Maps each disk operation to its crash point. Must see the operations in order.
#[derive(Default)]
pub(crate) struct CrashPointNamer {
    phase: Option<CrashPhase>,
    /// The kind of the last write to each file.
    last_written: HashMap<PathBuf, &'static str>,
    /// The last change of each directory by this process.
    last_changed: HashMap<PathBuf, &'static str>,
    /// All frames written so far: segment, offset and CRC.
    frames: HashSet<(PathBuf, u64, [u8; 4])>,
    /// The ids of all messages in body files.
    in_body_files: HashSet<[u8; 16]>,
}

impl CrashPointNamer {
    /// Notes that a process starts to open the data directory, or has opened it.
    pub(crate) fn enter_phase(&mut self, phase: CrashPhase) {
        self.phase = Some(phase);
        if phase == CrashPhase::Open {
            self.last_changed.clear();
        }
    }

    /// Names the crash point of an operation.
    pub(crate) fn name_crash_point(&mut self, operation: &DiskOperation<'_>) -> CrashPoint {
        let DiskOperation { kind, path, to, .. } = *operation;
        let what = match kind {
            DiskOperationKind::Write => self.classify_write(operation),
            DiskOperationKind::Sync => {
                self.last_written.get(path).copied().unwrap_or("unchanged file")
            }
            // Opening syncs directories that a previous process has changed.
            DiskOperationKind::SyncDir => {
                self.last_changed.get(path).copied().unwrap_or_else(|| classify_dir(path))
            }
            DiskOperationKind::Rename if is_segment(path) => "recycled segment",
            DiskOperationKind::Remove if is_segment(path) => "surplus segment",
            DiskOperationKind::MakeDir => "directory",
            DiskOperationKind::Create
            | DiskOperationKind::Rename
            | DiskOperationKind::Remove
            | DiskOperationKind::SetSize => classify_file(path),
        };
        match kind {
            DiskOperationKind::Write => {
                self.last_written.insert(path.to_owned(), what);
            }
            DiskOperationKind::Create | DiskOperationKind::Rename | DiskOperationKind::Remove => {
                let dir = to.unwrap_or(path).parent().unwrap_or(path);
                self.last_changed.insert(dir.to_owned(), what);
            }
            _ => {}
        }
        (self.phase.unwrap_or(CrashPhase::Open), what, operation_name(kind))
    }

    fn classify_write(&mut self, operation: &DiskOperation<'_>) -> &'static str {
        let DiskOperation { path, bytes, offset, .. } = *operation;
        if is_segment(path) {
            let crc = bytes.get(60..64).and_then(|crc| crc.try_into().ok()).unwrap_or_default();
            let is_new = self.frames.insert((path.to_owned(), offset, crc));
            let is_again = !is_new && self.phase == Some(CrashPhase::Open);
            return if is_again { "last frame, again" } else { classify_frame(bytes) };
        }
        if path.extension().is_some_and(|e| e == "old") {
            return if self.was_in_body_file(bytes) {
                "body file, rewriting"
            } else {
                "body file, copying"
            };
        }
        classify_file(path)
    }

    /// Whether any of the written messages has been in a body file before.
    fn was_in_body_file(&mut self, bytes: &[u8]) -> bool {
        const FILE_HEAD: usize = 24;
        let mut rest = bytes.get(FILE_HEAD..).unwrap_or_default();
        let mut again = false;
        while let Some((len, id)) = read_len(rest).zip(rest.get(9..25)) {
            again |= !self.in_body_files.insert(id.try_into().unwrap_or_default());
            rest = rest.get(8 + len..).unwrap_or_default();
        }
        again
    }
}

fn operation_name(kind: DiskOperationKind) -> &'static str {
    match kind {
        DiskOperationKind::MakeDir => "make",
        DiskOperationKind::Create => "create",
        DiskOperationKind::Rename => "rename",
        DiskOperationKind::Remove => "remove",
        DiskOperationKind::Write => "write",
        DiskOperationKind::SetSize => "resize",
        DiskOperationKind::Sync => "sync",
        DiskOperationKind::SyncDir => "sync directory",
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|e| e == "log")
}

fn classify_dir(path: &Path) -> &'static str {
    let has = |part: &str| path.components().any(|component| component.as_os_str() == part);
    if has("checkpoints") {
        "directory of checkpoints"
    } else if has("bodies") {
        "directory of body files"
    } else if has("ids") {
        "directory of id files"
    } else {
        "directory of the log"
    }
}

fn classify_file(path: &Path) -> &'static str {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match name {
        "lock" => "lock",
        "spare.tmp" => "new segment",
        "disk-id" | "disk-id.tmp" => "disk id",
        _ if name.ends_with(".ckpt") => "older checkpoint",
        _ if name.ends_with(".ckpt.tmp") => "checkpoint",
        _ if name.ends_with(".newest") => "newest mark",
        _ if name.ends_with(".compacted") => "compaction mark",
        _ if name.ends_with(".old") => "body file",
        _ if name.ends_with(".ids") => "id file",
        _ => "unknown file",
    }
}

fn read_len(bytes: &[u8]) -> Option<usize> {
    let len = u32::from_le_bytes(bytes.get(..4)?.try_into().ok()?);
    usize::try_from(len).ok()
}

/// Names a frame after its rarest record (see `docs/file-format.md`).
fn classify_frame(bytes: &[u8]) -> &'static str {
    const FRAME_HEAD: usize = 64;
    const RECORD_HEAD: usize = 36;
    if bytes.get(5) == Some(&2) {
        return "segment header";
    }
    let records = bytes.get(40..).and_then(read_len).unwrap_or(0);
    let mut rest = bytes.get(FRAME_HEAD..FRAME_HEAD + records).unwrap_or_default();
    let mut rarest = 0;
    while let Some((len, kind)) = read_len(rest).zip(rest.get(32)) {
        rarest = rarest.max(match kind {
            3 => 1,
            1 => 2,
            2 => 3,
            6 => 4,
            5 => 5,
            4 => 6,
            7 => 7,
            _ => 8,
        });
        rest = rest.get(RECORD_HEAD + len..).unwrap_or_default();
    }
    [
        "confirming frame",
        "frame of commits alone",
        "frame of entries",
        "frame with a vote",
        "frame with a checkpoint mark",
        "frame with a purge",
        "frame with a truncation",
        "frame with a drop",
        "unknown frame",
    ][rarest]
}

/// How often the disk has crashed at each point.
#[derive(Default)]
pub(crate) struct CrashPointHits {
    hits: BTreeMap<CrashPoint, u64>,
    seen: BTreeSet<CrashPoint>,
}

impl CrashPointHits {
    pub(crate) fn add(&mut self, crashed_at: Option<CrashPoint>, seen: BTreeSet<CrashPoint>) {
        if let Some(point) = crashed_at {
            *self.hits.entry(point).or_default() += 1;
        }
        self.seen.extend(seen);
    }

    /// Returns the points that were reached but are not in `points`, formatted as Rust source.
    pub(crate) fn unlisted_points(&self, points: &[CrashPoint]) -> Vec<String> {
        let new = self.seen.iter().filter(|point| !points.contains(point));
        new.map(|(phase, what, how)| format!("({phase:?}, {what:?}, {how:?}),")).collect()
    }

    /// Returns those of `points` that were hit fewer than `hits_min` times.
    pub(crate) fn rare_points(
        &self,
        points: &[CrashPoint],
        hits_min: u64,
    ) -> Vec<(CrashPoint, u64)> {
        let hits = points.iter().map(|point| (*point, self.hits.get(point).copied().unwrap_or(0)));
        hits.filter(|(_, hits)| *hits < hits_min).collect()
    }

    pub(crate) fn print(&self, title: &str) {
        println!(
            "\n{title}: crashes at each point\n{:<30} {:<15} {:>8} {:>8}",
            "", "", "open", "work"
        );
        let rows: BTreeMap<(&str, &str), [u64; 2]> =
            self.hits.iter().fold(BTreeMap::new(), |mut rows, ((phase, what, how), hits)| {
                rows.entry((*what, *how)).or_default()[*phase as usize] += hits;
                rows
            });
        for ((what, how), [open, work]) in rows {
            println!("{what:<30} {how:<15} {open:>8} {work:>8}");
        }
    }
}
