//! Accepts records from callers: checks them, adds them to the index, and queues them.

use smallvec::SmallVec;

use super::append_queue::{AppendCallback, AppendQueue, QueuedAppend, QueuedRecord};
use super::error::AppendError;
use super::frame::{FRAME_HEADER_BYTES, frame_bytes};
use super::group_state::GroupState;
use super::index::LogIndex;
use super::limits::{frame_bytes_max, groups_max, payload_bytes_max};
use super::record::{GroupChange, PreparedRecord, Record};
use super::segment_pool::NextSegmentStatus;
use super::shared::LogShared;
use crate::log::GroupId;

/// Decides whether the log has room for an append. The last two arguments are the bytes of its records,
/// and whether there are entries among them.
pub(super) type RoomCheck = fn(&LogShared, &AppendQueue, u64, bool) -> Result<(), AppendError>;

/// Queues `records`. Returns `None` if they have to be written first; the caller must then wake or
/// run the writer. Returns `callback` and its argument if the result is known at once: the append
/// is refused, or has only lazy (`Committed`) records.
pub(super) fn append(
    shared: &LogShared,
    records: Vec<Record>,
    callback: AppendCallback,
) -> Option<(AppendCallback, Result<(), AppendError>)> {
    append_checked(shared, records, callback, check_room)
}

/// Like [`append`], with a choice of the check for room.
pub(super) fn append_checked(
    shared: &LogShared,
    records: Vec<Record>,
    callback: AppendCallback,
    check_room: RoomCheck,
) -> Option<(AppendCallback, Result<(), AppendError>)> {
    let payload_max = payload_bytes_max(shared.options.segment_bytes);
    let mut prepared: SmallVec<[PreparedRecord; 2]> = SmallVec::with_capacity(records.len());
    for record in records {
        match PreparedRecord::new(record, payload_max) {
            Ok(record) => prepared.push(record),
            Err(error) => return Some((callback, Err(error))),
        }
    }
    let all_lazy = !prepared.is_empty() && prepared.iter().all(PreparedRecord::is_lazy);
    let mut index = shared.index.write();
    let mut queue = shared.queue.lock();
    if let Err(error) = check_append(shared, &index, &queue, &prepared, check_room) {
        return Some((callback, Err(error)));
    }
    if all_lazy {
        for record in prepared {
            queue.push_lazy(add_to_index(&mut index, record));
        }
        return Some((callback, Ok(())));
    }
    let records: Vec<_> =
        prepared.into_iter().map(|record| add_to_index(&mut index, record)).collect();
    drop(index);
    for record in &records {
        if matches!(record.change, GroupChange::Committed(_) | GroupChange::Drop) {
            // The group's lazy record is obsolete: this record is newer, or drops the group.
            queue.remove_lazy(record.group);
        }
    }
    push_in_frames(&mut queue, records, callback, frame_bytes_max(shared.options.segment_bytes));
    drop(queue);
    None
}

/// Checks all records before any of them is appended. So either all records are appended or none.
fn check_append(
    shared: &LogShared,
    index: &LogIndex,
    queue: &AppendQueue,
    records: &[PreparedRecord],
    check_room: RoomCheck,
) -> Result<(), AppendError> {
    if let Some(closed) = &queue.closed {
        return Err(closed.clone());
    }
    let has_entries =
        records.iter().any(|record| matches!(record.change, GroupChange::Entry { .. }));
    let bytes = records.iter().map(PreparedRecord::encoded_len).sum();
    check_room(shared, queue, bytes, has_entries)?;
    check_order(index, records, groups_max(shared.options.segment_bytes))
}

pub(super) fn check_room(
    shared: &LogShared,
    queue: &AppendQueue,
    bytes: u64,
    has_entries: bool,
) -> Result<(), AppendError> {
    let queued_bytes = queue.queued_bytes().saturating_add(bytes);
    let bytes_max = shared.options.queue_bytes_max;
    if queued_bytes > bytes_max as u64 {
        return Err(AppendError::QueueFull {
            bytes: usize::try_from(queue.queued_bytes()).unwrap_or(usize::MAX),
            bytes_max,
        });
    }
    if has_entries && queue.next_segment != NextSegmentStatus::Ready {
        // An eighth of the segment is reserved for other records, such as the purges that free
        // space. If the disk has no space for another segment, entries that would use this reserve
        // are refused. If they were accepted, they would wait in the queue and block a later purge.
        let left_for_entries = queue.active_bytes_left.saturating_sub(queue.active_bytes / 8);
        if frame_bytes(queued_bytes) > left_for_entries
            && let Err((needed_bytes, free_bytes)) = shared.segment_pool.check_space()
        {
            return Err(AppendError::DiskFull { needed_bytes, free_bytes });
        }
    }
    Ok(())
}

/// Applies the records to copies of the group states, to find entries that are out of order.
fn check_order(
    index: &LogIndex,
    records: &[PreparedRecord],
    groups_max: usize,
) -> Result<(), AppendError> {
    let mut states: SmallVec<[(GroupId, GroupState); 4]> = SmallVec::new();
    let mut group_count = index.group_count();
    for PreparedRecord { group, change, .. } in records {
        let position = match states.iter().position(|(id, _)| id == group) {
            Some(position) => position,
            None => {
                let state = index.group(*group).map(|group| group.state.clone());
                if state.is_none() {
                    group_count += 1;
                }
                states.push((*group, state.unwrap_or_else(GroupState::empty)));
                states.len() - 1
            }
        };
        let Some((_, state)) = states.get_mut(position) else { continue };
        if group_count > groups_max {
            return Err(AppendError::TooManyGroups { group: *group, groups_max });
        }
        if let GroupChange::Entry { id, .. } = change
            && !state.accepts(*id)
        {
            return Err(AppendError::OutOfOrder { group: *group, id: *id, last: state.last });
        }
        state.apply(change);
    }
    Ok(())
}

/// Makes a record visible to readers, and encodes it for the queue.
fn add_to_index(index: &mut LogIndex, record: PreparedRecord) -> QueuedRecord {
    let life = index.life(record.group);
    let header = record.encode_header(life);
    let payload = match &record.change {
        GroupChange::Entry { kind, .. } => Some(kind.with_bytes(record.payload.clone())),
        _ => None,
    };
    let entry_number = index.append(record.group, &record.change, payload);
    let PreparedRecord { group, change, payload, .. } = record;
    QueuedRecord { group, life, change, header, payload, entry_number }
}

/// Queues the records as one append, or as several if they do not fit into one frame. The last
/// append carries the callback.
fn push_in_frames(
    queue: &mut AppendQueue,
    records: Vec<QueuedRecord>,
    callback: AppendCallback,
    frame_bytes_max: u64,
) {
    let records_bytes_max = frame_bytes_max - FRAME_HEADER_BYTES as u64;
    let mut frame = Vec::new();
    let mut bytes = 0;
    for record in records {
        if bytes > 0 && bytes + record.encoded_len() > records_bytes_max {
            let records = std::mem::take(&mut frame);
            queue.push(QueuedAppend { records, callback: None, is_flush: false });
            bytes = 0;
        }
        bytes += record.encoded_len();
        frame.push(record);
    }
    queue.push(QueuedAppend { records: frame, callback: Some(callback), is_flush: false });
}
