//! TIFF is a format of pictures, and also the form of Exif in all others. It has offsets, so its
//! metadata is overwritten in place.

use std::ops::Range;

const ENTRY_BYTES: usize = 12;
const ROTATION_TAG: usize = 0x112;
const TEXT_TYPE: usize = 2;

/// A tag with its value.
struct TiffEntry {
    tag: usize,
    kind: usize,
    value: Range<usize>,
}

struct TiffReader<'a>(&'a [u8]);

impl TiffReader<'_> {
    fn number(&self, at: usize, length: usize) -> Option<usize> {
        let bytes = self.0.get(at..)?.get(..length)?.iter();
        let add = |sum, byte: &u8| sum << 8 | usize::from(*byte);
        Some(if self.0[0] == b'I' { bytes.rfold(0, add) } else { bytes.fold(0, add) })
    }

    /// The place of the entries of the directory at `at`. The offset of the next directory follows.
    fn entries(&self, at: usize) -> Option<Range<usize>> {
        let end = at.checked_add(2 + ENTRY_BYTES * self.number(at, 2)?)?;
        (end <= self.0.len()).then_some(at + 2..end)
    }

    fn entry(&self, at: usize) -> Option<TiffEntry> {
        let tag = self.number(at, 2)?;
        let kind = self.number(at + 2, 2)?;
        let item_bytes = [0, 1, 1, 2, 4, 8, 1, 1, 2, 4, 8, 4, 8, 4].get(kind).unwrap_or(&1);
        let length = self.number(at + 4, 4)?.checked_mul(*item_bytes)?;
        let start = if length <= 4 { at + 8 } else { self.number(at + 8, 4)? };
        Some(TiffEntry { tag, kind, value: start..start.checked_add(length)? })
    }
}

/// Returns Exif that has only the rotation of `exif`. `None` if the picture is upright.
pub(super) fn keep_rotation(exif: &[u8]) -> Option<Vec<u8>> {
    let reader = TiffReader(exif);
    let places = reader.entries(reader.number(4, 4)?)?.step_by(ENTRY_BYTES);
    let entry = places.filter_map(|at| reader.entry(at)).find(|it| it.tag == ROTATION_TAG)?;
    let rotation = reader.number(entry.value.start, entry.value.len().min(4))?;
    let start = b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0";
    (2..=8).contains(&rotation).then(|| [start, &[rotation as u8][..], &[0; 6]].concat())
}

/// `None` for a damaged picture.
pub(super) fn clean(file: &[u8]) -> Option<Vec<u8>> {
    let reader = TiffReader(file);
    let mut cleaned = file.to_vec();
    // Offsets may form a loop, or name the same bytes many times.
    let mut bytes_left = 2 * file.len();
    // With each directory: whether all of it is metadata.
    let mut directories = vec![(reader.number(4, 4)?, false)];
    while let Some((start, is_metadata)) = directories.pop() {
        if start == 0 {
            continue;
        }
        let entries = reader.entries(start)?;
        bytes_left = bytes_left.checked_sub(entries.len() + 2)?;
        for at in entries.clone().step_by(ENTRY_BYTES) {
            let TiffEntry { tag, kind, value } = reader.entry(at)?;
            match tag {
                // The directories of Exif and of the location.
                0x8769 | 0x8825 => directories.push((reader.number(value.start, 4)?, true)),
                // The directories of further sizes of the picture.
                0x14a => {
                    bytes_left = bytes_left.checked_sub(value.len())?;
                    for at in value.step_by(4) {
                        directories.push((reader.number(at, 4)?, false));
                    }
                }
                // The layout of the pixels, and the colour profile.
                ..700 | 32_995..=32_998 | 34_675 if !is_metadata && kind != TEXT_TYPE => {}
                _ => {
                    bytes_left = bytes_left.checked_sub(value.len())?;
                    cleaned.get_mut(value)?.fill(0);
                }
            }
        }
        if is_metadata {
            cleaned[start..entries.end].fill(0);
        } else {
            directories.push((reader.number(entries.end, 4)?, false));
        }
    }
    Some(cleaned)
}
