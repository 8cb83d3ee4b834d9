//! HEIC and AVIF (ISO/IEC 23008-12) consist of nested boxes with offsets, so their metadata is
//! overwritten in place. The rotation is a property of the picture, and not part of Exif.
//!
//! Each function returns `None` for a damaged picture.

use super::{
    PictureReader,
    boxes::{MediaBox, list_boxes},
};

/// The levels of boxes in a HEIC or AVIF picture that are searched for metadata.
const HEIF_DEPTH_MAX: usize = 8;

/// The offset of the TIFF header, the header, and then zeros for an empty directory.
const EMPTY_EXIF: &[u8] = b"\0\0\0\0MM\0*\0\0\0\x08";

pub(super) fn clean(file: &[u8]) -> Option<Vec<u8>> {
    let boxes = list_boxes(file, 0..file.len())?;
    let mut cleaned = file.to_vec();
    // Otherwise the picture itself is in a box that would count as metadata.
    boxes.iter().find(|it| matches!(it.kind, b"meta" | b"moov"))?;
    clean_boxes(file, &boxes, 0, &mut cleaned)?;
    Some(cleaned)
}

fn clean_boxes(
    file: &[u8],
    boxes: &[MediaBox<'_>],
    depth: usize,
    cleaned: &mut [u8],
) -> Option<()> {
    for MediaBox { kind, start, content } in boxes {
        let is_metadata = match *kind {
            b"meta" | b"moov" | b"trak" | b"iprp" | b"ipco" if depth < HEIF_DEPTH_MAX => {
                let has_items = *kind == b"meta";
                let version_bytes = if has_items { 4 } else { 0 };
                let children = list_boxes(file, content.start + version_bytes..content.end)?;
                if has_items {
                    clean_items(file, &children, cleaned)?;
                }
                clean_boxes(file, &children, depth + 1, cleaned)?;
                false
            }
            b"udta" | b"udes" | b"uuid" | b"xml " | b"crtt" | b"mdft" => true,
            b"ftyp" | b"mdat" | b"moof" => false,
            // Phones append the video of a motion photo in boxes of their own.
            _ => depth == 0,
        };
        if is_metadata {
            cleaned[start + 4..start + 8].copy_from_slice(b"free");
            cleaned[content.clone()].fill(0);
        }
    }
    Some(())
}

/// Returns the id and the kind of each item that is metadata, sorted by id.
fn list_metadata_items<'a>(file: &'a [u8], info: &MediaBox<'_>) -> Option<Vec<(usize, &'a [u8])>> {
    let count_bytes = if *file.get(info.content.start)? == 0 { 2 } else { 4 };
    let mut items = Vec::new();
    for entry in list_boxes(file, info.content.start + 4 + count_bytes..info.content.end)? {
        let mut reader = PictureReader(&file[entry.content]);
        let id_bytes = match reader.take(4)?[0] {
            2 => 2,
            3 => 4,
            _ => return None,
        };
        let id = reader.number(id_bytes)?;
        let kind = &reader.take(6)?[2..];
        if matches!(kind, b"Exif" | b"mime" | b"uri ") {
            items.insert(items.partition_point(|it: &(usize, _)| it.0 < id), (id, kind));
        }
    }
    Some(items)
}

/// Overwrites the items of one `meta` box that are Exif, XMP or data of a vendor.
fn clean_items(file: &[u8], boxes: &[MediaBox<'_>], cleaned: &mut [u8]) -> Option<()> {
    let find = |kind: &[u8]| boxes.iter().find(|it| it.kind == kind);
    let Some(info) = find(b"iinf") else { return Some(()) };
    let items = list_metadata_items(file, info)?;
    let mut reader = PictureReader(&file[find(b"iloc")?.content.clone()]);
    let version = reader.take(4)?[0];
    let sizes = reader.number(2)?;
    let [offset_bytes, length_bytes, base_bytes, index_bytes] =
        [12, 8, 4, 0].map(|shift| sizes >> shift & 15);
    let id_bytes = if version < 2 { 2 } else { 4 };
    // Extents may name the same bytes many times.
    let mut bytes_left = file.len();
    for _ in 0..reader.number(id_bytes)? {
        let id = reader.number(id_bytes)?;
        let method = if version > 0 { reader.number(2)? & 15 } else { 0 };
        reader.take(2)?;
        let base = reader.number(base_bytes)?;
        let item = items.binary_search_by_key(&id, |it| it.0).ok().map(|at| items[at].1);
        for extent in 0..reader.number(2)? {
            reader.take(if version > 0 { index_bytes } else { 0 })?;
            let offset = base.checked_add(reader.number(offset_bytes)?)?;
            let length = reader.number(length_bytes)?;
            bytes_left = bytes_left.checked_sub(if item.is_some() { length } else { 1 })?;
            let Some(kind) = item else { continue };
            let source = match method {
                0 => 0..file.len(),
                1 => find(b"idat")?.content.clone(),
                _ => return None,
            };
            // A length of 0 stands for all of the source, which has the picture too.
            let data = cleaned[source].get_mut(offset..)?.get_mut(..length);
            let data = data.filter(|it| !it.is_empty())?;
            data.fill(if kind == b"mime" { b' ' } else { 0 });
            if kind == b"Exif" && extent == 0 {
                data.iter_mut().zip(EMPTY_EXIF).for_each(|(byte, new)| *byte = *new);
            }
        }
    }
    Some(())
}
