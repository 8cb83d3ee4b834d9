//! A picture or a video that a device cleans before it sends it.

use switchboard_core::picture::{VideoCleaner, remove_metadata};

use crate::SeedInput;

const CHUNK_BYTES: usize = 509;

/// Cleans the input as a picture and as a video, and checks the results.
pub fn run(data: &[u8]) {
    if let Ok(picture) = remove_metadata(data.to_vec()) {
        assert!(picture.len() <= 2 * data.len(), "the picture has grown");
    }
    let mut cleaner = VideoCleaner::new(data.len());
    let mut bytes_read = 0;
    while let Some(wanted) = cleaner.wanted() {
        bytes_read += wanted.len();
        assert!(bytes_read <= 2 * data.len(), "{bytes_read} bytes were read");
        if cleaner.read(&data[wanted]).is_err() {
            return;
        }
    }
    let mut whole = data.to_vec();
    cleaner.clean(0, &mut whole);
    assert!(data.iter().zip(&whole).all(|(old, new)| old == new || b"free\0".contains(new)));
    let mut chunked = data.to_vec();
    for (index, chunk) in chunked.chunks_mut(CHUNK_BYTES).enumerate() {
        cleaner.clean(index * CHUNK_BYTES, chunk);
    }
    assert_eq!(chunked, whole);
}

/// A video with a location in its tags and in its subtitles, and the beginnings of pictures.
#[must_use]
pub fn seeds() -> Vec<SeedInput> {
    vec![
        ("mp4", include_bytes!("../../client/core/tests/located.mp4").to_vec()),
        (
            "jpeg",
            b"\xff\xd8\xff\xe1\0\x12Exif\0\0MM\0*\0\0\0\x08\0\0\xff\xda\0\x02.\xff\xd9".to_vec(),
        ),
        ("heic", b"\0\0\0\x0cftypheic\0\0\0\x14meta\0\0\0\0\0\0\0\x08udta".to_vec()),
    ]
}
