//! Scans one segment, and continues after damaged frames.

use std::path::Path;

use super::super::error::FileError;
use super::super::frame::scanner::{FrameScanner, NextFrame};
use super::super::frame::{
    FRAME_HEADER_BYTES, FrameHeader, FrameKind, HeaderProbe, LogPlace, crc_seed,
};
use super::super::limits::RECORD_HEADER_BYTES;
use super::super::record::{RawRecord, RecordKind, read_field};
use super::super::recovery::read_disk_id;
use super::super::segment::{file_name, list_sequences};
use super::{FrameReport, Problem, RecordReport, SegmentReport};
use crate::fs::{Files, OpenMode};

/// Reads the disk id from the disk id file, or else from the first valid segment header.
pub(super) fn find_disk_id(files: &dyn Files, dir: &Path) -> Result<Option<[u8; 16]>, FileError> {
    if let Ok(Some(id)) = read_disk_id(files, dir) {
        return Ok(Some(id));
    }
    let sequences = list_sequences(files, dir)?;
    Ok(sequences.into_iter().find_map(|sequence| disk_id_in_segment(files, dir, sequence)))
}

/// Reads the disk id in a segment header. The disk id seeds the CRC of the header, so a correct CRC
/// proves that the disk id is correct too.
fn disk_id_in_segment(files: &dyn Files, dir: &Path, sequence: u64) -> Option<[u8; 16]> {
    let file = files.open(&dir.join(file_name(sequence)), OpenMode::Read).ok()?;
    let mut bytes = [0; FRAME_HEADER_BYTES + RECORD_HEADER_BYTES + 16];
    file.read_at(&mut bytes, 0).ok()?;
    let disk_id = read_field(&bytes, FRAME_HEADER_BYTES + RECORD_HEADER_BYTES);
    let probe = FrameHeader::probe(&bytes, sequence, crc_seed(&disk_id));
    matches!(probe, HeaderProbe::Valid(..)).then_some(disk_id)
}

pub(super) fn scan_segment(
    files: &dyn Files,
    dir: &Path,
    sequence: u64,
    disk_id: Option<[u8; 16]>,
    mut visit: Option<&mut dyn FnMut(FrameReport)>,
) -> Result<SegmentReport, FileError> {
    let name = file_name(sequence);
    let path = dir.join(&name);
    let read_error = |e| FileError::new("read", &path, e);
    let file = files.open(&path, OpenMode::Read).map_err(read_error)?;
    let seed = crc_seed(&disk_id.unwrap_or_default());
    let mut scanner = FrameScanner::new(&*file, sequence, seed, Vec::new()).map_err(read_error)?;
    let mut report = SegmentReport {
        sequence,
        file: name,
        bytes: file.size().map_err(read_error)?,
        has_header: false,
        frames: 0,
        records: 0,
        used_bytes: 0,
        durable: LogPlace::default(),
        problems: Vec::new(),
    };
    loop {
        let offset = scanner.offset();
        let found = scanner.next_frame().map_err(read_error)?;
        if let NextFrame::Valid(header) = found {
            report.add_frame(&header, scanner.offset());
            if let Some(visit) = &mut visit {
                visit(build_frame_report(&header, scanner.records()));
            }
            continue;
        }
        let next = scanner.find_later_header().map_err(read_error)?;
        let damage = match found {
            NextFrame::Invalid(error) => Some(error.to_string()),
            // Without a later frame, this is the end of the segment.
            _ => next.map(|_| "there is no frame".to_owned()),
        };
        if let Some(what) = damage {
            let place = LogPlace { segment: sequence, offset };
            let was_durable = next.is_some_and(|(_, header)| header.durable_until > place);
            report.problems.push(Problem { offset, what, was_durable });
        }
        match next {
            Some((next_offset, _)) => scanner.skip_to(next_offset),
            None => return Ok(report),
        }
    }
}

impl SegmentReport {
    fn add_frame(&mut self, header: &FrameHeader, end: u64) {
        self.frames += 1;
        match header.kind {
            FrameKind::SegmentHeader => self.has_header = true,
            FrameKind::Records => self.records += u64::from(header.record_count),
        }
        self.used_bytes = end;
        self.durable = self.durable.max(header.durable_until);
    }
}

fn build_frame_report(header: &FrameHeader, mut records: &[u8]) -> FrameReport {
    let mut reports = Vec::new();
    let mut offset = header.place.offset.saturating_add(FRAME_HEADER_BYTES as u64);
    // The scanner has checked the records, so the loop ends only after the last one.
    while let Ok((record, rest)) = RawRecord::split_first_unchecked(records) {
        records = rest;
        reports.push(build_record_report(offset, &record));
        offset = offset.saturating_add(record.encoded_len());
    }
    FrameReport {
        place: header.place,
        is_header: header.kind == FrameKind::SegmentHeader,
        bytes: header.frame_bytes(),
        durable: header.durable_until,
        records: reports,
    }
}

fn build_record_report(offset: u64, record: &RawRecord<'_>) -> RecordReport {
    let header = record.header;
    let kind = RecordKind::from_byte(header.kind);
    let has_log_id = match kind {
        Some(RecordKind::Vote | RecordKind::Drop | RecordKind::Origin | RecordKind::GroupState) => {
            false
        }
        Some(RecordKind::Truncate) => header.detail != 0,
        _ => true,
    };
    RecordReport {
        offset,
        kind: kind.map_or("unknown", RecordKind::name),
        group: header.group,
        life: header.life,
        log_id: has_log_id.then_some(header.id),
        payload_bytes: header.payload_bytes,
    }
}
