//! The nested boxes of HEIC, AVIF, MP4 and MOV files (ISO/IEC 14496-12).

use std::ops::Range;

use super::PictureReader;

/// The boxes within one box of a picture or a video.
const CHILD_BOXES_MAX: usize = 1 << 16;

/// A length of 32 bits and the kind.
pub(super) const HEADER_BYTES_MIN: usize = 8;
/// With a length of 64 bits after the kind.
pub(super) const HEADER_BYTES_MAX: usize = 16;

pub(super) struct MediaBox<'a> {
    pub(super) kind: &'a [u8],
    /// The offset of its header.
    pub(super) start: usize,
    pub(super) content: Range<usize>,
}

/// Reads the `header` of the box at `start`. The box may claim to reach beyond `parent_end`.
pub(super) fn read_box(header: &[u8], start: usize, parent_end: usize) -> Option<MediaBox<'_>> {
    let mut reader = PictureReader(header);
    let length = reader.number(4)?;
    let kind = reader.take(4)?;
    let end = match length {
        0 => parent_end,
        1 => start.checked_add(reader.number(8)?)?,
        _ => start.checked_add(length)?,
    };
    let content = start + reader.read_since(header).len()..end;
    (content.start <= end).then_some(MediaBox { kind, start, content })
}

/// `None` if a box is damaged. The content of each box lies within `range`.
pub(super) fn list_boxes(file: &[u8], mut range: Range<usize>) -> Option<Vec<MediaBox<'_>>> {
    let mut boxes = Vec::new();
    while boxes.len() <= CHILD_BOXES_MAX {
        let rest = file.get(range.clone())?;
        if rest.len() < HEADER_BYTES_MIN {
            return Some(boxes);
        }
        let next = read_box(rest, range.start, range.end)?;
        range.start = next.content.end;
        boxes.push(next);
    }
    None
}
