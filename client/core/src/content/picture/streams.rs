//! Formats that are a sequence of blocks without offsets. Only the blocks that a decoder needs are
//! copied, so unknown metadata goes too. So does whatever follows the picture, such as the video of
//! a motion photo.
//!
//! Each function returns `None` for a damaged picture.

use super::{PictureReader, tiff::keep_rotation};

/// Decoders skip stray bytes between the segments of a JPEG. With more, it counts as damaged.
const JPEG_STRAY_BYTES_MAX: usize = 64;

const EXIF_PREFIX: &[u8] = b"Exif\0\0";

pub(super) fn clean_jpeg(file: &[u8]) -> Option<Vec<u8>> {
    const START_OF_SCAN: usize = 0xda;
    const END_OF_IMAGE: usize = 0xd9;
    let mut reader = PictureReader(file);
    let mut cleaned = reader.take(2)?.to_vec();
    let mut is_in_scan = false;
    let mut has_scan = false;
    loop {
        // A scan has 0xFF only before a zero, a restart marker or another 0xFF.
        let is_marker = |it: &[u8]| it[0] == 0xff && !matches!(it[1], 0 | 0xd0..=0xd7 | 0xff);
        let skipped = reader.0.windows(2).position(is_marker).unwrap_or(reader.0.len());
        let skipped = reader.take(skipped)?;
        if is_in_scan {
            cleaned.extend(skipped);
        } else if skipped.iter().filter(|it| **it != 0).count() > JPEG_STRAY_BYTES_MAX {
            return None;
        }
        // Decoders also show a picture that lacks its end.
        let marker = reader.number(2).map(|it| it & 0xff);
        let Some(marker) = marker.filter(|it| *it != END_OF_IMAGE) else {
            cleaned.extend(marker.map_or(&[][..], |_| b"\xff\xd9"));
            return has_scan.then_some(cleaned);
        };
        let length = reader.number(2)?.checked_sub(2)?;
        let data = reader.take(length)?;
        let kept = match marker {
            // The last two bytes are the size of a thumbnail.
            0xe0 if data.starts_with(b"JFIF\0") => data.get(..12).map(|it| [it, &[0, 0]].concat()),
            0xe1 => {
                let rotation = data.strip_prefix(EXIF_PREFIX).and_then(keep_rotation);
                rotation.map(|it| [EXIF_PREFIX, &it].concat())
            }
            0xe2 if data.starts_with(b"ICC_PROFILE\0") => Some(data.to_vec()),
            0xee if data.starts_with(b"Adobe") => Some(data.to_vec()),
            0xe0..=0xef | 0xfe => None,
            0xc0.. => Some(data.to_vec()),
            _ => return None,
        };
        if let Some(data) = kept {
            cleaned.extend([0xff, marker as u8]);
            cleaned.extend((data.len() as u16 + 2).to_be_bytes());
            cleaned.extend(data);
        }
        is_in_scan = marker == START_OF_SCAN;
        has_scan |= is_in_scan;
    }
}

/// The optional chunks that change how a PNG looks.
const PNG_KEPT_CHUNKS: &[u8] = b"tRNSgAMAcHRMsRGBiCCPcICPmDCVcLLIsBITbKGDpHYsacTLfcTLfdAT";

pub(super) fn clean_png(file: &[u8]) -> Option<Vec<u8>> {
    let mut reader = PictureReader(file);
    let mut cleaned = reader.take(8)?.to_vec();
    loop {
        let start = reader.0;
        let length = reader.number(4)?;
        let kind = reader.take(4)?;
        let data = reader.take(length)?;
        reader.take(4)?;
        if kind[0].is_ascii_uppercase() || PNG_KEPT_CHUNKS.chunks(4).any(|it| it == kind) {
            cleaned.extend(reader.read_since(start));
        } else if kind == b"eXIf"
            && let Some(rotation) = keep_rotation(data)
        {
            let chunk = [kind, &rotation].concat();
            cleaned.extend((rotation.len() as u32).to_be_bytes());
            cleaned.extend(&chunk);
            cleaned.extend(crc32(&chunk).to_be_bytes());
        }
        if kind == b"IEND" {
            return Some(cleaned);
        }
    }
}

/// Without a table, which would make the web package larger for the sake of 30 bytes.
fn crc32(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0xedb8_8320);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

pub(super) fn clean_webp(file: &[u8]) -> Option<Vec<u8>> {
    const HAS_EXIF: u8 = 8;
    const HAS_XMP: u8 = 4;
    let to_length = |bytes: &[u8]| Some(u32::from_le_bytes(*bytes.first_chunk()?) as usize);
    let mut reader = PictureReader(file.get(8..)?.get(..to_length(file.get(4..)?)?)?);
    let mut cleaned = [&file[..8], reader.take(4)?].concat();
    let mut flags_at = None;
    while !reader.0.is_empty() {
        let start = reader.0;
        let kind = reader.take(4)?;
        let length = to_length(reader.take(4)?)?;
        let data = reader.take(length)?;
        // Some writers leave out the padding of the last chunk.
        reader.take(length % 2);
        match kind {
            b"VP8X" if length > 0 => {
                let at = *flags_at.insert(cleaned.len() + 8);
                cleaned.extend(reader.read_since(start));
                cleaned[at] &= !(HAS_EXIF | HAS_XMP);
            }
            b"VP8 " | b"VP8L" | b"ALPH" | b"ANIM" | b"ANMF" | b"ICCP" => {
                cleaned.extend(reader.read_since(start));
            }
            b"EXIF" => {
                let rotation = keep_rotation(data.strip_prefix(EXIF_PREFIX).unwrap_or(data));
                if let Some((at, rotation)) = flags_at.zip(rotation) {
                    cleaned[at] |= HAS_EXIF;
                    cleaned.extend(kind);
                    cleaned.extend((rotation.len() as u32).to_le_bytes());
                    cleaned.extend(rotation);
                }
            }
            _ => {}
        }
    }
    let length = cleaned.len() as u32 - 8;
    cleaned[4..8].copy_from_slice(&length.to_le_bytes());
    Some(cleaned)
}

pub(super) fn clean_gif(file: &[u8]) -> Option<Vec<u8>> {
    let palette_bytes = |flags: u8| if flags & 0x80 == 0 { 0 } else { 6 << (flags & 7) };
    let mut reader = PictureReader(file);
    let flags = reader.take(13)?[10];
    reader.take(palette_bytes(flags))?;
    let mut cleaned = reader.read_since(file).to_vec();
    loop {
        let start = reader.0;
        let is_kept = match reader.number(1)? as u8 {
            b';' => {
                cleaned.push(b';');
                return Some(cleaned);
            }
            b',' => {
                let flags = reader.take(9)?[8];
                reader.take(palette_bytes(flags) + 1)?;
                true
            }
            b'!' => match reader.number(1)? {
                // The timing of a frame, and text that is drawn.
                0xf9 | 0x01 => true,
                // The number of loops, and the colour profile.
                0xff => {
                    matches!(reader.0.get(1..9)?, b"NETSCAPE" | b"ANIMEXTS" | b"ICCRGBG1")
                }
                _ => false,
            },
            _ => return None,
        };
        while let length @ 1.. = reader.number(1)? {
            reader.take(length)?;
        }
        if is_kept {
            cleaned.extend(reader.read_since(start));
        }
    }
}
