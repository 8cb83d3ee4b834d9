//! The appends that wait to be written, in order.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::error::AppendError;
use super::frame::{FRAME_HEADER_BYTES, frame_bytes};
use super::limits::RECORD_HEADER_BYTES;
use super::record::GroupChange;
use super::segment_pool::NextSegmentStatus;
use crate::log::GroupId;

/// Called once with the result of an append, when its records are durable or the append has failed.
/// The callback may run on the writer's thread, so it must not block.
pub type AppendCallback = Box<dyn FnOnce(Result<(), AppendError>) + Send>;

/// An encoded record.
pub(super) struct QueuedRecord {
    pub(super) group: GroupId,
    pub(super) life: u32,
    pub(super) change: GroupChange,
    pub(super) header: [u8; RECORD_HEADER_BYTES],
    pub(super) payload: Bytes,
    /// The entry's serial number across all groups, assigned by `LogIndex`; 0 for other records.
    pub(super) entry_number: u64,
}

impl QueuedRecord {
    pub(super) fn encoded_len(&self) -> u64 {
        (RECORD_HEADER_BYTES + self.payload.len()) as u64
    }

    /// Whether `next` is the entry that directly follows this entry: same group, `life` and term,
    /// the next index, and no other entry appended in between.
    pub(super) fn is_followed_by(&self, next: &QueuedRecord) -> bool {
        let (GroupChange::Entry { id, .. }, GroupChange::Entry { id: next_id, .. }) =
            (&self.change, &next.change)
        else {
            return false;
        };
        (self.group, self.life, id.term) == (next.group, next.life, next_id.term)
            && id.index.checked_add(1) == Some(next_id.index)
            && self.entry_number + 1 == next.entry_number
    }
}

/// Records that are written in one frame and share a callback.
pub(super) struct QueuedAppend {
    pub(super) records: Vec<QueuedRecord>,
    pub(super) callback: Option<AppendCallback>,
    /// Requests a second frame, whose header confirms that the first one is durable.
    pub(super) is_flush: bool,
}

impl QueuedAppend {
    pub(super) fn encoded_len(&self) -> u64 {
        self.records.iter().map(QueuedRecord::encoded_len).sum()
    }

    pub(super) fn complete(self, result: Result<(), AppendError>) {
        if let Some(callback) = self.callback {
            callback(result);
        }
    }
}

/// The queue between callers and the writer, and other state that callers and the writer share.
#[derive(Default)]
pub(super) struct AppendQueue {
    appends: VecDeque<QueuedAppend>,
    /// Bytes of the records in `appends`.
    bytes: u64,
    /// The newest lazy (`Committed`) record of each group. A lazy record does not trigger a write;
    /// it is included in a later frame.
    lazy_records: BTreeMap<GroupId, QueuedRecord>,
    /// The size of the active segment, but at most that of the options.
    pub(super) active_bytes: u64,
    /// Unused bytes of the active segment.
    pub(super) active_bytes_left: u64,
    pub(super) next_segment: NextSegmentStatus,
    /// The reason why the log accepts no more appends. `None` while it accepts them.
    pub(super) closed: Option<AppendError>,
    /// Whether the last handle was dropped. The writer then stops when the queue is empty.
    pub(super) is_stopping: bool,
    /// Whether a later frame must still confirm that the last frame is durable.
    pub(super) has_unconfirmed_frame: bool,
    /// Number of non-empty frames written so far. The writer's thread watches this counter to
    /// detect that the log is idle.
    pub(super) frames_written: u64,
    /// Whether the writer's thread sleeps without a timeout.
    pub(super) is_writer_asleep: bool,
}

/// The appends for the next frame.
pub(super) enum NextBatch {
    Empty,
    /// The first append does not fit into the rest of the active segment.
    NoRoom,
    Appends(Vec<QueuedAppend>),
}

impl AppendQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    pub(super) fn queued_bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.appends.len()
    }

    pub(super) fn push(&mut self, append: QueuedAppend) {
        self.bytes += append.encoded_len();
        self.appends.push_back(append);
    }

    pub(super) fn push_lazy(&mut self, record: QueuedRecord) {
        self.lazy_records.insert(record.group, record);
    }

    pub(super) fn remove_lazy(&mut self, group: GroupId) {
        self.lazy_records.remove(&group);
    }

    /// The size of a frame with only the first append, or 0 if the queue is empty.
    pub(super) fn first_frame_bytes(&self) -> u64 {
        self.appends.front().map_or(0, |append| frame_bytes(append.encoded_len()))
    }

    /// Takes the appends that fit into a frame of at most `usual_bytes_max`, or a longer one alone.
    /// The frame must fit into the `bytes_left` of its segment. Lazy records are added only if no
    /// append is left in the queue, because a lazy record may refer to an entry that is still queued.
    pub(super) fn take_batch(&mut self, usual_bytes_max: u64, bytes_left: u64) -> NextBatch {
        if self.appends.is_empty() {
            return NextBatch::Empty;
        }
        let bytes_max = usual_bytes_max.max(self.first_frame_bytes()).min(bytes_left);
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(append) = self.appends.front() {
            let new_bytes = bytes + append.encoded_len();
            // An append without records needs no frame, so it always fits.
            if new_bytes > 0 && frame_bytes(new_bytes) > bytes_max {
                break;
            }
            bytes = new_bytes;
            batch.extend(self.appends.pop_front());
        }
        if batch.is_empty() {
            return NextBatch::NoRoom;
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        let left = bytes_max.saturating_sub(FRAME_HEADER_BYTES as u64 + bytes);
        batch.extend(self.take_lazy(left));
        NextBatch::Appends(batch)
    }

    /// Takes the lazy records if no append is queued and the records fit into `bytes_max`.
    pub(super) fn take_lazy(&mut self, bytes_max: u64) -> Option<QueuedAppend> {
        let bytes: u64 = self.lazy_records.values().map(QueuedRecord::encoded_len).sum();
        if !self.appends.is_empty() || self.lazy_records.is_empty() || bytes > bytes_max {
            return None;
        }
        let records = std::mem::take(&mut self.lazy_records).into_values().collect();
        Some(QueuedAppend { records, callback: None, is_flush: false })
    }

    /// Refuses all further appends with `reason`, and returns the queued appends.
    pub(super) fn close(&mut self, reason: AppendError) -> VecDeque<QueuedAppend> {
        self.closed.get_or_insert(reason);
        self.lazy_records.clear();
        self.bytes = 0;
        std::mem::take(&mut self.appends)
    }
}
