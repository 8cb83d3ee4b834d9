//! Removes the location and other metadata from a picture or a video. The pixels are not encoded
//! again, and the rotation and the colour profile stay.
//!
//! The result depends only on the input, so an interrupted upload finds the same bytes again.

mod boxes;
mod heif;
mod streams;
#[cfg(test)]
mod tests;
mod tiff;
mod video;

pub use self::video::VideoCleaner;
use super::ContentError;

/// The largest picture whose metadata is removed. It is in memory twice for that.
const PICTURE_BYTES_MAX: u64 = 256 << 20;

/// [`classify`] needs this much of a file.
pub const SIGNATURE_BYTES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum PictureFormat {
    Jpeg,
    Png,
    WebP,
    Gif,
    /// HEIC and AVIF.
    Heif,
    Tiff,
}

fn detect_format(file: &[u8]) -> Option<PictureFormat> {
    Some(match file {
        [0xff, 0xd8, 0xff, ..] => PictureFormat::Jpeg,
        [0x89, b'P', b'N', b'G', ..] => PictureFormat::Png,
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => PictureFormat::WebP,
        [b'G', b'I', b'F', b'8', ..] => PictureFormat::Gif,
        [b'I', b'I', 42, 0, ..] | [b'M', b'M', 0, 42, ..] => PictureFormat::Tiff,
        [_, _, _, _, b'f', b't', b'y', b'p', brands @ ..] => {
            let is_heif = |it: &[u8]| matches!(it, b"mif1" | b"msf1" | b"heic" | b"avif" | b"avis");
            brands.chunks(4).take(12).any(is_heif).then_some(PictureFormat::Heif)?
        }
        _ => return None,
    })
}

/// True if the file begins like a picture, or like an MP4, MOV, WebM or AVI file.
fn has_media_signature(start: &[u8]) -> bool {
    // The length of the first box begins with a zero, which no text does.
    let has_box = matches!(start, [0, _, _, _, b'f', b't', b'y', b'p', ..]);
    let is_avi = start.starts_with(b"RIFF") && start.get(8..12) == Some(b"AVI ");
    let is_webm = start.starts_with(b"\x1a\x45\xdf\xa3");
    detect_format(start).is_some() || has_box || is_avi || is_webm
}

/// The media type that the extension of `name` stands for.
#[must_use]
pub fn guess_media_type(name: &str) -> &'static str {
    match name.rsplit_once('.').unwrap_or_default().1.to_ascii_lowercase().as_str() {
        "png" | "apng" => "image/png",
        "jpg" | "jpeg" | "jpe" | "jfif" => "image/jpeg",
        "gif" => "image/gif",
        "webp" => "image/webp",
        "avif" => "image/avif",
        "heic" => "image/heic",
        "heif" | "hif" => "image/heif",
        "tif" | "tiff" => "image/tiff",
        "mp3" => "audio/mpeg",
        "ogg" | "opus" => "audio/ogg",
        "m4a" => "audio/mp4",
        "mp4" | "m4v" => "video/mp4",
        "mov" => "video/quicktime",
        "webm" => "video/webm",
        "pdf" => "application/pdf",
        "txt" => "text/plain",
        _ => "application/octet-stream",
    }
}

/// Extensions that [`guess_media_type`] does not know.
const OTHER_VIDEOS: &str = "3gp 3g2 qt lrv insv 360 mkv avi mts m2ts mpg mpeg wmv flv ogv";
const OTHER_PICTURES: &str = "jxl jp2 psd dng cr2 cr3 nef arw raf orf rw2 pef srw";
const OTHER_SOUNDS: &str = "m4b m4r mka weba";

/// How a file loses its metadata. The web client knows the variants by their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediaKind {
    /// By [`remove_metadata`].
    Picture,
    /// By a [`VideoCleaner`].
    Video,
    /// A picture or a video in another format, or under the name of another kind of file. It keeps
    /// its metadata.
    Unsupported,
    /// Neither a picture nor a video.
    Other,
}

/// Classifies a file that begins with `start`. It is cleaned only if its name or type says that it
/// is a picture or a video. The content gives the format, because extensions are often wrong.
///
/// # Errors
/// When it is a picture, and its size `bytes` is too large for the memory.
pub fn classify(
    name: &str,
    media_type: &str,
    start: &[u8],
    bytes: u64,
) -> Result<MediaKind, ContentError> {
    let guessed = guess_media_type(name);
    let extension = name.rsplit_once('.').unwrap_or_default().1;
    let is_named = |prefix: &str, others: &str| {
        guessed.starts_with(prefix)
            || media_type.starts_with(prefix)
            || others.split(' ').any(|other| other.eq_ignore_ascii_case(extension))
    };
    let is_named_picture = is_named("image/", OTHER_PICTURES);
    let is_named_video = is_named("video/", OTHER_VIDEOS);
    // Older MOV files have no `ftyp`.
    let has_boxes =
        matches!(start.get(4..8), Some(b"ftyp" | b"moov" | b"mdat" | b"wide" | b"free" | b"skip"));
    if !is_named_picture && !is_named_video {
        let is_media = has_media_signature(start) && !is_named("audio/", OTHER_SOUNDS);
        return Ok(if is_media { MediaKind::Unsupported } else { MediaKind::Other });
    }
    Ok(match detect_format(start) {
        // The raw files of cameras begin like a TIFF, and cannot be read without their metadata.
        Some(PictureFormat::Tiff) if guessed != "image/tiff" => MediaKind::Unsupported,
        Some(_) if is_named_picture && bytes > PICTURE_BYTES_MAX => {
            return Err(ContentError::UncleanablePicture);
        }
        Some(_) if is_named_picture => MediaKind::Picture,
        None if is_named_video && has_boxes => MediaKind::Video,
        // A voice note is often a WebM file.
        _ if media_type.starts_with("audio/") => MediaKind::Other,
        _ => MediaKind::Unsupported,
    })
}

/// Returns the picture without its metadata. Any other file stays as it is.
///
/// # Errors
/// When the picture is damaged, and has signs of Exif or XMP.
pub fn remove_metadata(file: Vec<u8>) -> Result<Vec<u8>, ContentError> {
    let cleaned = match detect_format(&file) {
        Some(PictureFormat::Jpeg) => streams::clean_jpeg(&file),
        Some(PictureFormat::Png) => streams::clean_png(&file),
        Some(PictureFormat::WebP) => streams::clean_webp(&file),
        Some(PictureFormat::Gif) => streams::clean_gif(&file),
        Some(PictureFormat::Heif) => heif::clean(&file),
        Some(PictureFormat::Tiff) => tiff::clean(&file),
        None => return Ok(file),
    };
    let signs: [&[u8]; 4] = [b"Exif\0", b"MM\0*\0", b"II*\0", b"xmpmeta"];
    let has_sign = |sign: &&[u8]| file.windows(sign.len()).any(|it| it == *sign);
    match cleaned {
        Some(cleaned) => Ok(cleaned),
        None if signs.iter().any(has_sign) => Err(ContentError::UncleanablePicture),
        None => Ok(file),
    }
}

/// The unread part of a picture.
struct PictureReader<'a>(&'a [u8]);

impl<'a> PictureReader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    /// Reads a big-endian number of `length` bytes.
    fn number(&mut self, length: usize) -> Option<usize> {
        let add = |sum: usize, byte: &u8| Some(sum.checked_mul(256)? | usize::from(*byte));
        self.take(length)?.iter().try_fold(0, add)
    }

    /// The bytes that were read since this reader had `earlier`.
    fn read_since(&self, earlier: &'a [u8]) -> &'a [u8] {
        &earlier[..earlier.len() - self.0.len()]
    }
}
