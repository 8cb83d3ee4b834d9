//! Opens a log and recovers its state, in six steps:
//!
//! 1. [`directory`] locks the directory and reads its disk id. If the directory has no disk id,
//!    it creates an empty log first.
//! 2. [`segments`] finds the segment files that belong to the log, and reads their headers.
//! 3. [`frames`] checks every frame, several segments at a time.
//! 4. [`torn_tail`] finds the end of the log, and whether a crash has left a torn frame there.
//! 5. [`replay`] rebuilds the index from the checked records, oldest segment first.
//! 6. [`start`] makes the end of the log durable, cuts off a torn frame, and starts the writer.
//!
//! Steps 2 to 5 only read. [`recover`] runs only these steps, and so can also inspect a log that is
//! in use. Step 6 cuts off a torn frame by writing the header of a new segment, which states where
//! the torn segment ends.

mod directory;
mod frames;
mod replay;
mod segments;
mod start;
mod torn_tail;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

pub(crate) use directory::missing_disk_id;
pub(super) use directory::{
    DISK_ID_NAME, LOCK_NAME, LogDirectory, is_unlocked, lock_for_reading, write_disk_id,
};
pub(crate) use directory::{create_and_lock, read_disk_id, remove_log};

use self::frames::check_in_order;
use self::replay::LogReplay;
use self::segments::{FoundSegment, LogSegments, check_end_is_whole};
use self::torn_tail::LogEnd;
use super::durable_groups::DurableGroups;
use super::error::LogOpenError;
use super::group_state::GroupState;
use super::index::LogIndex;
use super::limits::FIRST_SEGMENT_BYTES;
use super::newest_mark::NewestMark;
use super::options::{LogOptions, LogUse, WriterMode};
use super::segment::SegmentFile;
use super::segment_pool::SegmentPool;
use super::shared::LogShared;
use super::writer::FrameWriter;
use crate::budget::BackgroundBudget;
use crate::fs::Files;
use crate::log::GroupId;

pub(crate) type GroupStates = BTreeMap<GroupId, GroupState>;

/// The state of a log on disk.
pub(super) struct RecoveredLog {
    pub(super) index: LogIndex,
    durable_groups: DurableGroups,
    /// The segments before the newest one, oldest first.
    sealed: Vec<SegmentFile>,
    newest: SegmentFile,
    /// The original size of the newest file, if it was truncated.
    original_bytes: Option<u64>,
    end: LogEnd,
    /// The file for the next segment, without a header.
    prepared: Option<SegmentFile>,
    /// Files that hold no needed entries.
    retired: Vec<SegmentFile>,
}

impl RecoveredLog {
    fn group_states(&self) -> GroupStates {
        self.index.groups().map(|(id, group)| (id, group.state.clone())).collect()
    }
}

/// Reads the groups of the log in `dir` without changing it. A new directory has none.
pub(crate) fn read_group_states(
    files: &dyn Files,
    dir: &Path,
) -> Result<GroupStates, LogOpenError> {
    let Some(disk_id) = read_disk_id(files, dir)? else { return Ok(GroupStates::new()) };
    Ok(recover(&LogDirectory::new(files, dir, disk_id).read_only())?.group_states())
}

/// Opens the log in `dir`, or creates one, unless `check` refuses its groups.
pub(super) fn open<E: From<LogOpenError>>(
    files: Arc<dyn Files>,
    dir: &Path,
    options: LogOptions,
    log_use: LogUse,
    check: &dyn Fn(&GroupStates) -> Result<(), E>,
) -> Result<(Arc<LogShared>, FrameWriter), E> {
    options.validate()?;
    // A copy of a directory may lack the empty lock file, and a refusal must not create it.
    if directory::lacks_lock_file(&*files, dir) {
        check(&read_group_states(&*files, dir)?)?;
    }
    let lock = directory::create_and_lock(&*files, dir)?;
    let reserved_bytes = options.reserve_bytes / 2;
    let mark = NewestMark::read(&*files, dir).map_err(LogOpenError::from)?;
    let first_bytes = if log_use == LogUse::Node { u64::MAX } else { FIRST_SEGMENT_BYTES };
    let sizes = first_bytes.min(options.segment_bytes)..=options.segment_bytes;
    let budget = Arc::new(BackgroundBudget::new(options.writer == WriterMode::Stepped));
    let segment_pool = SegmentPool::new(files.clone(), dir, sizes, reserved_bytes, mark, budget);
    let disk_id = match read_disk_id(&*files, dir)? {
        Some(id) if options.disk_id.is_some_and(|expected| expected != id) => {
            return Err(LogOpenError::DiskId { dir: dir.to_path_buf() }.into());
        }
        Some(id) => id,
        None => {
            check(&GroupStates::new())?;
            directory::create(&*files, dir, &options, &segment_pool)?
        }
    };
    let mut directory = LogDirectory::new(&*files, dir, disk_id);
    directory.may_grow = log_use == LogUse::Snapshot;
    if !log_use.writes() {
        directory = directory.read_only().with_threads();
    } else if options.writer == WriterMode::Thread {
        directory = directory.with_threads();
    }
    let recovered = recover(&directory)?;
    check(&recovered.group_states())?;
    Ok(start::start(files, dir, (options, log_use), disk_id, segment_pool, lock, recovered)?)
}

/// Reads the whole log without changing it.
pub(super) fn recover(directory: &LogDirectory<'_>) -> Result<RecoveredLog, LogOpenError> {
    // The mark of a log in use advances, so it is read before the segments.
    let mark = NewestMark::read(directory.files, directory.dir)?;
    let LogSegments { sealed, newest, prepared, retired } = segments::find(directory)?;
    let segments: Vec<&FoundSegment> = sealed.iter().chain([&newest]).collect();
    let oldest = sealed.first().unwrap_or(&newest);
    let mut replay = LogReplay::new(directory, &oldest.header);
    check_in_order(directory, &segments, &mut |segment, records| replay.apply(segment, records))?;
    let (index, durable_groups, end) = replay.finish()?;
    // Check the end first. If a truncation has removed a purge, the purged entries seem to be missing.
    check_end_is_whole(directory, &newest, &end, mark)?;
    if let Some((group, entry)) = index.find_missing_entry() {
        let what = format!("no segment has entry {entry} of group {group}");
        return Err(directory.missing_error("*.log", what));
    }
    let retired = retired.into_iter().map(|sequence| directory.open_file(sequence));
    Ok(RecoveredLog {
        index,
        durable_groups,
        original_bytes: newest.original_bytes(),
        newest: newest.file,
        end,
        prepared,
        retired: retired.collect::<Result<_, _>>()?,
        sealed: sealed.into_iter().map(|segment| segment.file).collect(),
    })
}
