//! Step 6: makes the end of the recovered log durable, and starts the writer there.

use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::super::append_queue::AppendQueue;
use super::super::error::{FileError, LogOpenError};
use super::super::options::{LogOptions, LogUse};
use super::super::segment::{Segment, SegmentFile};
use super::super::segment_output::{SegmentOutput, should_write_directly};
use super::super::segment_pool::SegmentPool;
use super::super::shared::{LogCounters, LogShared, position};
use super::super::signal::ChangeSignal;
use super::super::writer::FrameWriter;
use super::RecoveredLog;
use super::torn_tail::LogEnd;
use crate::fs::{FileLock, Files};
use crate::planted;

pub(super) fn start(
    files: Arc<dyn Files>,
    dir: &Path,
    (options, log_use): (LogOptions, LogUse),
    disk_id: [u8; 16],
    segment_pool: SegmentPool,
    lock: FileLock,
    recovered: RecoveredLog,
) -> Result<(Arc<LogShared>, FrameWriter), LogOpenError> {
    let RecoveredLog {
        mut index,
        durable_groups,
        sealed,
        mut newest,
        original_bytes,
        end,
        prepared,
        retired,
    } = recovered;
    let truncated_bytes = original_bytes.map(|_| newest.bytes);
    let writes = log_use.writes();
    if writes {
        if let Some(bytes) = original_bytes {
            restore_size(&mut newest, bytes)?;
        }
        // The log is about to grow, so its mark must no longer state an end.
        let marked = segment_pool.mark.reopen();
        marked.map_err(|e| FileError::new("mark the newest segment in", dir, e))?;
        // An earlier process may have renamed files without a sync of the directory.
        files.sync_dir(dir).map_err(|e| FileError::new("sync", dir, e))?;
        rewrite_last_frame(&newest, &end)?;
    }
    segment_pool.set_next_bytes(prepared.as_ref().unwrap_or(&newest).bytes);
    // To measure the write methods, the log writes zeros at or after `unused_from`. They must not
    // overwrite a torn frame: until the next segment begins, only that frame shows the tear.
    let unused_from = if end.is_torn { newest.bytes } else { end.offset };
    let writes_direct = writes && should_write_directly(&*files, &options, &newest, unused_from)?;
    let output = SegmentOutput::open(&*files, &newest, writes_direct)?;
    for file in sealed {
        index.segments.insert(file.sequence, Segment::new(file, true));
    }
    let active = Segment::new(newest, false);
    index.segments.insert(active.file.sequence, active.clone());
    segment_pool.retire(retired.into_iter().map(Arc::new));
    let mut writer =
        FrameWriter::new(active, output, end.offset, end.last_frame_crc, durable_groups);
    let shared = LogShared {
        budget: segment_pool.budget.clone(),
        read_pool: Arc::default(),
        files,
        dir: dir.to_path_buf(),
        disk_id,
        index: RwLock::new(index),
        queue: Mutex::new(AppendQueue::default()),
        queue_changed: ChangeSignal::default(),
        segment_pool,
        truncated_bytes,
        checkpoint_reserve_bytes: 0.into(),
        writes_direct,
        waits_for_space: log_use == LogUse::Node,
        keeps_recent: (log_use == LogUse::Node).into(),
        affordable_recent_bytes: usize::MAX.into(),
        counters: LogCounters::default(),
        damage: Mutex::default(),
        position_at_open: position(writer.sequence(), end.offset),
        options,
        lock: Mutex::new(Some(lock)),
    };
    if writes {
        continue_log(&shared, &mut writer, end.is_torn, prepared)?;
    }
    Ok((Arc::new(shared), writer))
}

/// Restores the original size of a truncated file. A crash cannot have truncated the file, because
/// a segment is written only after its size is durable.
fn restore_size(file: &mut SegmentFile, bytes: u64) -> Result<(), FileError> {
    let restored = file.handle.set_size(bytes).and_then(|()| file.handle.sync_data());
    restored.map_err(|e| FileError::new("restore the size of", &file.path, e))?;
    file.bytes = bytes;
    Ok(())
}

/// Writes the last frame again, because no later frame confirms that it is durable. The frame may
/// exist only in the page cache: after a failed sync, the kernel treats the data as written, so a
/// second sync would not write it. An empty frame is written again too, because the next frame
/// contains its CRC.
fn rewrite_last_frame(newest: &SegmentFile, end: &LogEnd) -> Result<(), LogOpenError> {
    if planted::LAST_FRAME_NOT_SECURED.is_planted() {
        return Ok(());
    }
    let (offset, header) = end.last_frame;
    let mut frame = vec![0; usize::try_from(header.frame_bytes()).unwrap_or(usize::MAX)];
    let read = newest.handle.read_at(&mut frame, offset);
    read.map_err(|e| FileError::new("read", &newest.path, e))?;
    let written = newest.handle.write_durable(&frame, offset);
    written.map_err(|e| FileError::new("write or sync", &newest.path, e))?;
    Ok(())
}

/// Cuts off a torn frame, or confirms that the recovered log is durable. Then hands `prepared` to
/// the segment pool if it is still usable, or asks the pool for the next segment.
fn continue_log(
    shared: &LogShared,
    writer: &mut FrameWriter,
    is_torn: bool,
    prepared: Option<SegmentFile>,
) -> Result<(), LogOpenError> {
    // The `segment_bytes` option may have changed since the file was prepared.
    let prepared = prepared.filter(|file| shared.segment_pool.sizes.contains(&file.bytes));
    writer.retire_segments(shared);
    if is_torn {
        cut_torn_frame(shared, writer, prepared)?;
    } else {
        writer.write_confirmation(shared)?;
        if let Some(file) = prepared {
            shared.segment_pool.put_ready(file);
            shared.update_segment_status();
            return Ok(());
        }
    }
    shared.request_segment(writer.sequence().saturating_add(1));
    Ok(())
}

/// Ends the writer's segment just before its torn frame.
///
/// The frame stays in the file, as evidence of the crash. The log continues in the next segment,
/// whose header states that this segment ends before the torn frame.
fn cut_torn_frame(
    shared: &LogShared,
    writer: &mut FrameWriter,
    prepared: Option<SegmentFile>,
) -> Result<(), LogOpenError> {
    let next = match prepared {
        Some(file) => file,
        None => shared.segment_pool.prepare(writer.sequence().saturating_add(1), 0)?,
    };
    writer.start_segment(shared, next)?;
    writer.retire_segments(shared);
    Ok(())
}
