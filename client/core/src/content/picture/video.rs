//! Removes the location from MP4 and MOV files. They have offsets and may not fit into memory, so
//! their metadata is overwritten in place, chunk by chunk.
//!
//! | what is overwritten | who keeps a location there |
//! |---|---|
//! | `udta`, `meta` and `uuid` boxes | phones, and programs that write XMP |
//! | tracks other than picture, sound and time code, with their samples | action cameras, drones |
//! | unused boxes, unknown ones at the top level, and what follows the video | editors, vendors |
//! | all bytes of `mdat` that are no sample of a remaining track | recorders that write fragments |
//!
//! To survive a crash, a recorder writes an early `moov` and continues in fragments. At the end it
//! extends `mdat` over them and appends the final `moov`. GStreamer renames the early one to
//! `hoov`, but no standard requires that, so a copy is not recognized by its name.
//!
//! Functions return `None` for a video that cannot be cleaned.

mod samples;

use std::{mem, ops::Range};

use self::samples::SampleMap;
use super::{
    ContentError, PictureReader,
    boxes::{HEADER_BYTES_MAX, MediaBox, list_boxes, read_box},
};
use crate::limits::{VIDEO_BOXES_MAX, VIDEO_DEPTH_MAX};

/// The largest description of a video's tracks that is read into memory to be cleaned.
const VIDEO_HEADER_BYTES_MAX: usize = 64 << 20;

/// The places in a video that are overwritten: two hours with one for each frame.
const VIDEO_ERASURES_MAX: usize = 1 << 18;

/// The kind of a box that players skip.
const FREE: &[u8] = b"free";

/// Bytes of the file that become `prefix`, followed by zeros.
#[derive(Debug)]
struct Erasure {
    range: Range<usize>,
    prefix: &'static [u8],
}

/// Finds the metadata of a video, and then removes it from any part of the file.
///
/// Pass the bytes of each [`Self::wanted`] range to [`Self::read`], and then call [`Self::clean`].
#[derive(Debug, Default)]
pub struct VideoCleaner {
    file_bytes: usize,
    /// Begins at a box of the top level.
    wanted: Range<usize>,
    boxes_read: usize,
    erasures: Vec<Erasure>,
    samples: SampleMap,
    /// The end of the last box with samples.
    samples_end: usize,
    has_movie: bool,
    has_fragments: bool,
    has_erased_track: bool,
}

impl VideoCleaner {
    /// For a file of this size.
    #[must_use]
    pub fn new(file_bytes: usize) -> Self {
        Self { file_bytes, wanted: 0..file_bytes.min(HEADER_BYTES_MAX), ..Self::default() }
    }

    /// The part of the file to read next. `None` when all metadata is found.
    #[must_use]
    pub fn wanted(&self) -> Option<Range<usize>> {
        (!self.wanted.is_empty()).then(|| self.wanted.clone())
    }

    /// Takes the bytes of the wanted part.
    ///
    /// # Errors
    /// When the video is damaged, exceeds a bound, or has a location that cannot be removed.
    pub fn read(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        let is_read = bytes.len() == self.wanted.len() && self.read_top_box(bytes).is_some();
        // Otherwise samples lie in a box that was taken for metadata.
        let keeps_samples = self.has_movie && self.samples.last_chunk_offset <= self.samples_end;
        // The samples of all fragments are kept, whatever their track.
        let misses_samples = self.has_fragments && self.has_erased_track;
        if !is_read || misses_samples || (self.wanted.is_empty() && !keeps_samples) {
            return Err(ContentError::UncleanableVideo);
        }
        if self.wanted.is_empty() {
            self.erase_gaps().ok_or(ContentError::UncleanableVideo)?;
        }
        Ok(())
    }

    /// Removes the metadata from the bytes that begin at `offset` of the file.
    pub fn clean(&self, offset: usize, bytes: &mut [u8]) {
        for Erasure { range, prefix } in &self.erasures {
            for at in range.start.max(offset)..range.end.min(offset + bytes.len()) {
                bytes[at - offset] = prefix.get(at - range.start).copied().unwrap_or(0);
            }
        }
    }

    fn read_top_box(&mut self, bytes: &[u8]) -> Option<()> {
        let start = self.wanted.start;
        let rest = self.file_bytes - start;
        // Players also show a video whose samples are cut off.
        let found =
            read_box(bytes, 0, rest).filter(|it| it.content.end <= rest || it.kind == b"mdat");
        let Some(found) = found else {
            // Some cameras append data that is no box. After a fragment, it may be further ones.
            self.wanted = 0..0;
            return self.erase(start, rest, &[]).filter(|()| !self.has_fragments);
        };
        let length = found.content.end.min(rest);
        let end = start + length;
        match found.kind {
            b"moov" | b"moof" if length > bytes.len() => {
                self.wanted = start..end;
                return (length <= VIDEO_HEADER_BYTES_MAX).then_some(());
            }
            b"moov" | b"moof" => {
                self.has_movie |= found.kind == b"moov";
                self.has_fragments |= found.kind == b"moof";
                self.read_children(bytes, &found, 0)?;
            }
            b"mdat" => {
                let content_start = start + found.content.start;
                self.samples.add_part(self.samples_end, content_start - self.samples_end)?;
                self.samples_end = start.saturating_add(found.content.end);
            }
            b"ftyp" | b"styp" | b"sidx" | b"ssix" | b"mfra" => {}
            b"wide" if found.content.is_empty() => {}
            _ => self.erase_box(&found)?,
        }
        self.wanted = end..self.file_bytes.min(end + HEADER_BYTES_MAX);
        self.boxes_read += 1;
        (self.boxes_read <= VIDEO_BOXES_MAX).then_some(())
    }

    fn read_children(&mut self, bytes: &[u8], parent: &MediaBox<'_>, depth: usize) -> Option<()> {
        if depth == VIDEO_DEPTH_MAX {
            return None;
        }
        let mut previous_end = self.wanted.start;
        for child in &list_boxes(bytes, parent.content.clone())? {
            let content = &bytes[child.content.clone()];
            match child.kind {
                b"trak" if !is_played(content)? => {
                    self.has_erased_track = true;
                    self.erase_box(child)?;
                }
                b"trak" => {
                    self.samples.add_track(content)?;
                    self.read_children(bytes, child, depth + 1)?;
                }
                b"traf" => {
                    previous_end =
                        self.samples.add_fragment(content, self.wanted.start, previous_end)?;
                    self.read_children(bytes, child, depth + 1)?;
                }
                b"mdia" | b"minf" | b"stbl" | b"mvex" => {
                    self.read_children(bytes, child, depth + 1)?;
                }
                b"trex" => self.samples.add_defaults(content)?,
                b"udta" | b"meta" | b"meco" | b"uuid" | b"free" | b"skip" | b"moov" | b"hoov" => {
                    self.erase_box(child)?
                }
                // A compressed description, and a dashcam's list of locations between the samples.
                b"cmov" | b"gps " => return None,
                // Encrypted samples may need data that lies between them.
                b"saio" => return None,
                _ => {}
            }
        }
        Some(())
    }

    fn erase_gaps(&mut self) -> Option<()> {
        let end = self.samples_end.min(self.file_bytes);
        for gap in mem::take(&mut self.samples).into_gaps(end) {
            self.erase(gap.start, gap.len(), &[])?;
        }
        Some(())
    }

    /// The offsets of `found` count from the start of the wanted part.
    fn erase_box(&mut self, found: &MediaBox<'_>) -> Option<()> {
        let base = self.wanted.start;
        self.erase(base + found.start + 4, FREE.len(), FREE)?;
        self.erase(base + found.content.start, found.content.len(), &[])
    }

    fn erase(&mut self, start: usize, length: usize, prefix: &'static [u8]) -> Option<()> {
        self.erasures.push(Erasure { range: start..start.checked_add(length)?, prefix });
        (self.erasures.len() <= VIDEO_ERASURES_MAX).then_some(())
    }
}

/// The content of the first box of a kind within the content of `parent`.
fn find_box<'a>(parent: &'a [u8], kind: &[u8]) -> Option<&'a [u8]> {
    let children = list_boxes(parent, 0..parent.len())?;
    parent.get(children.iter().find(|child| child.kind == kind)?.content.clone())
}

/// The kind of media in a track.
fn find_handler(track: &[u8]) -> Option<&[u8]> {
    find_box(find_box(track, b"mdia")?, b"hdlr")?.get(8..12)
}

/// Subtitles do not count, because drones and dashcams write their location into them.
fn is_played(track: &[u8]) -> Option<bool> {
    Some(matches!(find_handler(track)?, b"vide" | b"auxv" | b"soun" | b"tmcd"))
}

#[cfg(test)]
mod tests;
