//! Encodings of the dedup window.
//!
//! Exports and the state hash contain the whole window. A checkpoint contains only an index of the
//! window. The ids are in separate id files, so that a checkpoint writes only new ids.

use bytes::{BufMut, Bytes, BytesMut};

use super::{DedupEntry, DedupWindow, IdQueue, MessageIdHash, TimeSlice};
use crate::budget::count_record;
use crate::codec::{ByteReader, DecodeError, put_count, put_varint};

/// Appends the whole window. Ids are ascending by seq.
pub(crate) fn encode_dedup(out: &mut BytesMut, window: &DedupWindow) {
    // Growing the buffer would copy megabytes without a pause.
    let entries: u64 = window.slices.iter().map(|slice| 1 + slice.ids).sum();
    out.reserve(size_of::<DedupEntry>() * (1 + entries as usize));
    out.put_u64_le(window.last_evicted_ms);
    let mut ids = window.ids.iter_from(window.first_ordinal);
    for slice in &window.slices {
        out.put_u64_le(slice.opened_ms);
        out.put_u64_le(slice.last_ms);
        let count = usize::try_from(slice.ids).unwrap_or(usize::MAX);
        put_count(out, count);
        for (MessageIdHash(first, second), seq) in ids.by_ref().take(count) {
            count_record();
            out.put_u64_le(*first);
            out.put_u64_le(*second);
            out.put_u64_le(*seq);
        }
    }
}

/// Decodes what [`encode_dedup`] appended. The first id gets the ordinal 0.
pub(crate) fn decode_dedup(bytes: Bytes) -> Result<DedupWindow, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let mut window = DedupWindow { last_evicted_ms: reader.u64()?, ..DedupWindow::default() };
    let mut last = 0;
    while reader.remaining() > 0 {
        let opened_ms = reader.u64()?;
        let last_ms = reader.u64()?;
        let count = reader.count(24)?;
        for _ in 0..count {
            count_record();
            let id = MessageIdHash(reader.u64()?, reader.u64()?);
            let seq = reader.u64()?;
            if seq <= last {
                return Err(DecodeError::Range {
                    what: "seq of a message id",
                    at: reader.offset(),
                });
            }
            last = seq;
            window.ids.push((id, seq));
        }
        window.slices.push_back(TimeSlice { opened_ms, last_ms, ids: count as u64 });
    }
    Ok(window)
}

/// The dedup window as a checkpoint stores it: the ids are replaced by references to id files.
#[derive(Debug, Default)]
pub(crate) struct DedupIndex {
    /// The window, whose ids are not loaded yet.
    pub(crate) window: DedupWindow,
    /// Numbers of the id files, in the order of their ids.
    pub(crate) files: Vec<u64>,
}

pub(crate) fn encode_dedup_index(out: &mut BytesMut, window: &DedupWindow, files: &[u64]) {
    out.put_u64_le(window.last_evicted_ms);
    out.put_u64_le(window.first_ordinal);
    put_count(out, window.slices.len());
    for slice in &window.slices {
        out.put_u64_le(slice.opened_ms);
        out.put_u64_le(slice.last_ms);
        out.put_u64_le(slice.ids);
    }
    put_count(out, files.len());
    for number in files {
        out.put_u64_le(*number);
    }
}

pub(crate) fn decode_dedup_index(bytes: Bytes) -> Result<DedupIndex, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let mut index = DedupIndex::default();
    index.window.last_evicted_ms = reader.u64()?;
    index.window.first_ordinal = reader.u64()?;
    let mut end = Some(index.window.first_ordinal);
    for _ in 0..reader.count(24)? {
        let opened_ms = reader.u64()?;
        let last_ms = reader.u64()?;
        let ids = reader.u64()?;
        end = end.and_then(|end| end.checked_add(ids));
        index.window.slices.push_back(TimeSlice { opened_ms, last_ms, ids });
    }
    for _ in 0..reader.count(8)? {
        index.files.push(reader.u64()?);
    }
    reader.expect_end()?;
    // With this limit, later ordinals cannot overflow: a shard never records 2^62 more ids.
    match end {
        Some(end) if end < 1 << 62 => Ok(index),
        _ => Err(DecodeError::Range { what: "ordinal of a message id", at: reader.offset() }),
    }
}

/// Appends ids in the encoding of id files. Each seq is stored as a delta from the previous seq.
pub(crate) fn encode_ids<'a>(out: &mut BytesMut, ids: impl Iterator<Item = &'a DedupEntry>) {
    let mut last = 0;
    for (MessageIdHash(first, second), seq) in ids {
        count_record();
        out.put_u64_le(*first);
        out.put_u64_le(*second);
        put_varint(out, seq.saturating_sub(last));
        last = *seq;
    }
}

/// Decodes ids until the end of the bytes, and calls `on_id` with each.
pub(crate) fn decode_ids(
    bytes: Bytes,
    mut on_id: impl FnMut(DedupEntry),
) -> Result<(), DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let mut last = 0_u64;
    while reader.remaining() > 0 {
        let id = MessageIdHash(reader.u64()?, reader.u64()?);
        let range = DecodeError::Range { what: "seq of a message id", at: reader.offset() };
        let seq = last.checked_add(reader.varint()?).filter(|seq| *seq > last).ok_or(range)?;
        last = seq;
        on_id((id, seq));
    }
    Ok(())
}

impl DedupWindow {
    /// Fills the window with the ids that were read from its id files. `first` is the ordinal of
    /// the first id. Returns false if the ids do not cover exactly the slices of the window.
    pub(crate) fn load_ids(
        &mut self,
        first: u64,
        ids: impl IntoIterator<Item = DedupEntry>,
    ) -> bool {
        let expected = self.slices.iter().map(|slice| slice.ids).sum::<u64>();
        let Some(skip) = self.first_ordinal.checked_sub(first) else { return false };
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        self.ids = IdQueue::starting_at(self.first_ordinal);
        ids.into_iter().skip(skip).for_each(|entry| self.ids.push(entry));
        self.ids.next_ordinal() - self.first_ordinal == expected
    }
}
