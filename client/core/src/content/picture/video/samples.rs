//! Finds the samples of a video in the tables of its tracks and fragments (ISO/IEC 14496-12).
//!
//! Functions return `None` if the place of a sample is unknown.

use std::ops::Range;

use super::{PictureReader, find_box, find_handler, list_boxes};

/// The chunks of picture and sound in a video: five hours with one for each frame and packet.
const VIDEO_CHUNKS_MAX: usize = 1 << 21;

/// The tracks of a video in fragments.
const VIDEO_TRACKS_MAX: usize = 256;

// The flags of `tfhd`.
const BASE_OFFSET: usize = 0x1;
const DESCRIPTION_INDEX: usize = 0x2;
const DEFAULT_DURATION: usize = 0x8;
const DEFAULT_SIZE: usize = 0x10;
const BASE_IS_FRAGMENT: usize = 0x2_0000;

// The flags of `trun`.
const DATA_OFFSET: usize = 0x1;
const FIRST_SAMPLE_FLAGS: usize = 0x4;
const SAMPLE_DURATION: usize = 0x100;
const SAMPLE_SIZE: usize = 0x200;
const SAMPLE_FLAGS: usize = 0x400;
const SAMPLE_TIME_OFFSET: usize = 0x800;

/// The parts of a file that are in use: samples, and everything outside the content of `mdat`.
#[derive(Debug, Default)]
pub(super) struct SampleMap {
    /// The start and the end of each part.
    used: Vec<(usize, usize)>,
    /// The id of each track, and the default size of its samples in fragments.
    default_sizes: Vec<(usize, usize)>,
    /// The highest offset in the tables of the tracks.
    pub(super) last_chunk_offset: usize,
}

impl SampleMap {
    /// Marks a part as used, and returns its end.
    pub(super) fn add_part(&mut self, start: usize, length: usize) -> Option<usize> {
        let end = start.checked_add(length)?;
        self.used.push((start, end));
        (self.used.len() <= VIDEO_CHUNKS_MAX).then_some(end)
    }

    /// The samples of a track lie in chunks. A *run* is a series of chunks with equally many.
    pub(super) fn add_track(&mut self, track: &[u8]) -> Option<()> {
        let tables = find_box(find_box(find_box(track, b"mdia")?, b"minf")?, b"stbl")?;
        let wide_offsets = find_box(tables, b"co64");
        let width = if wide_offsets.is_some() { 8 } else { 4 };
        let mut offsets = open_table(wide_offsets.or_else(|| find_box(tables, b"stco"))?, width)?;
        if offsets.0.is_empty() {
            return Some(());
        }
        let mut runs = open_table(find_box(tables, b"stsc")?, 12)?;
        let mut sizes = PictureReader(find_box(tables, b"stsz")?.get(4..)?);
        let common_size = sizes.number(4)?;
        let (packet_bytes, packet_samples) = if common_size > 0 && find_handler(track)? == b"soun" {
            measure_sound_packet(find_box(tables, b"stsd")?.get(8..)?, common_size)?
        } else {
            (common_size, 1)
        };
        let mut samples_left = sizes.number(4)?;
        let mut next_run = runs.number(4);
        let mut samples_per_chunk = 0;
        for chunk in 1..=offsets.0.len() / width {
            if next_run == Some(chunk) {
                samples_per_chunk = runs.number(4)?;
                runs.take(4)?;
                next_run = runs.number(4);
            }
            samples_left = samples_left.checked_sub(samples_per_chunk)?;
            let mut length =
                samples_per_chunk.div_ceil(packet_samples).checked_mul(packet_bytes)?;
            if common_size == 0 {
                for _ in 0..samples_per_chunk {
                    length = length.checked_add(sizes.number(4)?)?;
                }
            }
            let offset = offsets.number(width)?;
            self.last_chunk_offset = self.last_chunk_offset.max(offset);
            self.add_part(offset, length)?;
        }
        (samples_left == 0).then_some(())
    }

    /// Takes the content of `trex`.
    pub(super) fn add_defaults(&mut self, defaults: &[u8]) -> Option<()> {
        self.default_sizes.push((read_number(defaults, 4, 4)?, read_number(defaults, 16, 4)?));
        (self.default_sizes.len() <= VIDEO_TRACKS_MAX).then_some(())
    }

    /// Takes the content of a `traf` in the `moof` at `fragment_start`, and returns the end of its
    /// samples. By default they begin at `previous_end`, where those of the preceding `traf` end.
    pub(super) fn add_fragment(
        &mut self,
        track: &[u8],
        fragment_start: usize,
        previous_end: usize,
    ) -> Option<usize> {
        let mut header = PictureReader(find_box(track, b"tfhd")?);
        let flags = header.number(4)?;
        let track_id = header.number(4)?;
        let base = if flags & BASE_OFFSET != 0 {
            header.number(8)?
        } else if flags & BASE_IS_FRAGMENT != 0 {
            fragment_start
        } else {
            previous_end
        };
        skip_fields(&mut header, flags & (DESCRIPTION_INDEX | DEFAULT_DURATION))?;
        let default_size = if flags & DEFAULT_SIZE != 0 {
            header.number(4)?
        } else {
            self.default_sizes.iter().find(|(id, _)| *id == track_id)?.1
        };
        let mut offset = base;
        for child in list_boxes(track, 0..track.len())?.iter().filter(|it| it.kind == b"trun") {
            let mut run = PictureReader(track.get(child.content.clone())?);
            let flags = run.number(4)?;
            let count = run.number(4)?;
            if flags & DATA_OFFSET != 0 {
                offset = base.checked_add_signed(run.number(4)? as i32 as isize)?;
            }
            skip_fields(&mut run, flags & FIRST_SAMPLE_FLAGS)?;
            let mut length: usize = 0;
            if flags & SAMPLE_SIZE == 0 {
                length = default_size.checked_mul(count)?;
            } else {
                for _ in 0..count {
                    skip_fields(&mut run, flags & SAMPLE_DURATION)?;
                    length = length.checked_add(run.number(4)?)?;
                    skip_fields(&mut run, flags & (SAMPLE_FLAGS | SAMPLE_TIME_OFFSET))?;
                }
            }
            offset = self.add_part(offset, length)?;
        }
        Some(offset)
    }

    /// The unused parts of the file before `end`.
    pub(super) fn into_gaps(mut self, end: usize) -> impl Iterator<Item = Range<usize>> {
        self.used.push((end, usize::MAX));
        self.used.sort_unstable_by_key(|(start, _)| *start);
        let mut used_end = 0;
        self.used.into_iter().filter_map(move |(start, end)| {
            let gap = used_end..start;
            used_end = used_end.max(end);
            (!gap.is_empty()).then_some(gap)
        })
    }
}

/// The bytes and the samples in a packet of sound. QuickTime may give 1 as the `common_size` of
/// samples. The true size then follows from the sound `description`, which has three versions.
fn measure_sound_packet(description: &[u8], common_size: usize) -> Option<(usize, usize)> {
    let field = |offset, length| read_number(description, offset, length);
    let version = field(16, 2)?;
    let channels = field(24, 2)?;
    let sample_bytes = field(26, 2)?.div_ceil(8);
    let (bytes, samples) = match (version, description.get(4..8)?) {
        (0, b"raw " | b"twos" | b"sowt" | b"NONE") => (common_size.max(channels * sample_bytes), 1),
        (0 | 1, b"ulaw" | b"alaw") => (common_size.max(channels), 1),
        _ if common_size > 1 => (common_size, 1),
        (0 | 1, b"ima4") => (34 * channels, 64),
        (1, _) => (field(44, 4)?, field(36, 4)?),
        (2, _) => (field(64, 4)?, field(68, 4)?),
        _ => return None,
    };
    (bytes > 0 && samples > 0).then_some((bytes, samples))
}

fn read_number(bytes: &[u8], offset: usize, length: usize) -> Option<usize> {
    PictureReader(bytes.get(offset..)?).number(length)
}

/// Each bit of `flags` stands for a field of four bytes.
fn skip_fields(reader: &mut PictureReader<'_>, flags: usize) -> Option<()> {
    reader.take(4 * flags.count_ones() as usize).map(|_| ())
}

/// The entries of a table, which follow its version and their number.
fn open_table(table: &[u8], entry_bytes: usize) -> Option<PictureReader<'_>> {
    let mut reader = PictureReader(table.get(4..)?);
    let count = reader.number(4)?;
    reader.take(count.checked_mul(entry_bytes)?).map(PictureReader)
}
