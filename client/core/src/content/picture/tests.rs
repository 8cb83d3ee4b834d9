//! Each sample has `SECRET` wherever its format can have metadata, and `PIXELS` as its picture.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;

const SECRET: &[u8] = b"52.52N 13.40E, 24 bytes.";
const PIXELS: &[u8] = b"pixels";
/// Exif with nothing but "turn by 90 degrees".
const ROTATION: &[u8] = b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x06\0\0\0\0\0\0";

/// Little-endian, with pixels, a description, a rotation and a directory with a latitude.
fn tiff() -> Vec<u8> {
    let entry = |tag: u16, kind: u16, count: u32, value: u32| {
        [&tag.to_le_bytes()[..], &kind.to_le_bytes(), &count.to_le_bytes(), &value.to_le_bytes()]
            .concat()
    };
    let first = [(0x10e, 2, 24, 80), (0x111, 4, 1, 128), (0x112, 3, 1, 6), (0x8825, 4, 1, 62)];
    let first = first.map(|(tag, kind, count, value)| entry(tag, kind, count, value)).concat();
    let location = [&[1, 0], &entry(2, 5, 3, 104)[..], &[0; 4]].concat();
    [b"II*\0\x08\0\0\0\x04\0", &first[..], &[0; 4], &location, SECRET, SECRET, PIXELS].concat()
}

fn segment(marker: u8, parts: &[&[u8]]) -> Vec<u8> {
    let data = parts.concat();
    [&[0xff, marker], &(data.len() as u16 + 2).to_be_bytes(), &data[..]].concat()
}

/// `metadata` stands before the first scan, between the scans, and after the end.
fn jpeg(exif: &[u8], metadata: &[u8]) -> Vec<u8> {
    let exif = segment(0xe1, &[b"Exif\0\0", exif]);
    let profile = segment(0xe2, &[b"ICC_PROFILE\0"]);
    let scan = [&segment(0xda, &[]), PIXELS, b"\xff\0\xff\xd1."].concat();
    [b"\xff\xd8", &exif[..], &profile, metadata, &scan, metadata, &scan, b"\xff\xd9", metadata]
        .concat()
}

fn png(exif: &[u8], metadata: &[&[u8; 4]]) -> Vec<u8> {
    let chunk = |kind: &[u8], data: &[u8], crc: u32| {
        [&(data.len() as u32).to_be_bytes(), kind, data, &crc.to_be_bytes()].concat()
    };
    let metadata: Vec<_> = metadata.iter().flat_map(|kind| chunk(*kind, SECRET, 0)).collect();
    let kept = [chunk(b"IHDR", b"", 1), chunk(b"tRNS", b"", 2), chunk(b"IDAT", PIXELS, 3)].concat();
    let exif = chunk(b"eXIf", exif, 0xd667_4b69);
    let end = chunk(b"IEND", b"", 4);
    [b"\x89PNG\r\n\x1a\n", &exif[..], &kept, &metadata, &end, &metadata].concat()
}

fn webp(flags: u8, metadata: &[(&[u8; 4], &[u8])]) -> Vec<u8> {
    let chunk = |(kind, data): &(&[u8; 4], &[u8])| {
        [&kind[..], &(data.len() as u32).to_le_bytes(), data, &[0][..data.len() % 2]].concat()
    };
    let kept = [(b"VP8X", &[flags][..]), (b"VP8 ", PIXELS)];
    let chunks: Vec<_> = kept.iter().chain(metadata).flat_map(chunk).collect();
    chunk(&(b"RIFF", &[b"WEBP", &chunks[..]].concat()))
}

fn gif(metadata: &[u8]) -> Vec<u8> {
    let start = b"GIF89a\x01\0\x01\0\x80\0\0rgbRGB!\xff\x0bNETSCAPE2.0\x03\x01\0\0\0";
    [start, metadata, b",\0\0\0\0\x01\0\x01\0\0\x02\x06", PIXELS, b"\0;", metadata].concat()
}

/// Exif lies in `mdat`, and XMP in `idat`.
fn heif() -> Vec<u8> {
    let boxed = |kind: &[u8], parts: &[&[u8]]| {
        let data = parts.concat();
        [&(data.len() as u32 + 8).to_be_bytes(), kind, &data].concat()
    };
    let item = |id, kind: &[u8]| boxed(b"infe", &[&[2, 0, 0, 0, 0, id, 0, 0], kind, b"\0"]);
    let place =
        |id, method, at, length| [0, id, 0, method, 0, 0, 0, 1, 0, 0, 0, at, 0, 0, 0, length];
    let places = [place(1, 0, 24, 6), place(2, 0, 30, 24), place(3, 1, 0, 24)].concat();
    let meta = [
        boxed(
            b"iinf",
            &[b"\0\0\0\0\0\x03", &item(3, b"mime"), &item(1, b"hvc1"), &item(2, b"Exif")],
        ),
        boxed(b"iloc", &[b"\x01\0\0\0\x44\0\0\x03", &places]),
        boxed(
            b"iprp",
            &[&boxed(b"ipco", &[&boxed(b"irot", &[b"\x01"]), &boxed(b"udes", &[SECRET])])],
        ),
        boxed(b"idat", &[SECRET]),
    ];
    let start = [boxed(b"ftyp", &[b"heic\0\0\0\0"]), boxed(b"mdat", &[PIXELS, SECRET])].concat();
    [start, boxed(b"meta", &[&[0; 4], &meta.concat()]), boxed(b"mpvd", &[SECRET])].concat()
}

/// Each picture, and the result if that is shorter.
fn samples() -> [(Vec<u8>, Option<Vec<u8>>); 6] {
    let segments = [0xe1, 0xe2, 0xe4, 0xed, 0xfe].map(|it| segment(it, &[SECRET])).concat();
    let extensions = [b"!\xfe\x18", SECRET, b"\0!\xff\x0bXMP DataXMP\x18", SECRET, b"\0"].concat();
    [
        (jpeg(&tiff(), &segments), Some(jpeg(ROTATION, b""))),
        (png(&tiff(), &[b"tEXt", b"iTXt", b"zTXt", b"caBX"]), Some(png(ROTATION, &[]))),
        (
            webp(0x1c, &[(b"EXIF", &tiff()), (b"XMP ", SECRET)]),
            Some(webp(0x18, &[(b"EXIF", ROTATION)])),
        ),
        (gif(&extensions), Some(gif(b""))),
        (heif(), None),
        (tiff(), None),
    ]
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|it| it == part)
}

#[test]
fn each_format_loses_its_metadata_and_keeps_its_pixels_and_rotation() {
    for (picture, expected) in samples() {
        let cleaned = remove_metadata(picture.clone()).unwrap();
        assert_eq!(find(&cleaned, &SECRET[12..]), None, "{}", cleaned.escape_ascii());
        assert_eq!(remove_metadata(cleaned.clone()).as_ref(), Ok(&cleaned));
        match expected {
            Some(expected) => assert_eq!(cleaned, expected),
            None => assert_eq!(find(&cleaned, PIXELS), find(&picture, PIXELS)),
        }
    }
    assert_eq!(tiff::keep_rotation(&remove_metadata(tiff()).unwrap()).unwrap(), ROTATION);
    assert!(find(&remove_metadata(heif()).unwrap(), b"irot\x01").is_some());
}

#[test]
fn a_damaged_picture_is_refused_only_if_it_may_have_a_location() {
    let cut = jpeg(&tiff(), b"")[..100].to_vec();
    assert_eq!(remove_metadata(cut), Err(ContentError::UncleanablePicture));
    let junk = b"\x89PNG\r\n\x1a\n and no more".to_vec();
    assert_eq!(remove_metadata(junk.clone()), Ok(junk));
    let [mut without_end, mut expected] = [jpeg(&tiff(), b""), jpeg(ROTATION, b"")];
    without_end.truncate(without_end.len() - 2);
    expected.truncate(expected.len() - 2);
    assert_eq!(remove_metadata(without_end), Ok(expected));
}

#[test]
fn no_damage_causes_a_panic_or_a_loop() {
    let mut random = StdRng::seed_from_u64(1);
    for (picture, _) in samples() {
        for round in 0..3_000 {
            let mut damaged = picture.clone();
            for _ in 0..3 {
                let byte = [0, 1, 8, 0xff, random.random()][random.random_range(0..5)];
                damaged[random.random_range(0..picture.len())] = byte;
            }
            damaged.truncate(round);
            let cleaned = remove_metadata(damaged).unwrap_or_default();
            assert!(cleaned.len() <= picture.len());
        }
    }
}

#[test]
fn the_name_or_the_type_makes_a_picture_or_a_video_and_the_content_gives_its_format() {
    use MediaKind::{Other, Picture, Unsupported, Video};
    let unknown = "application/octet-stream";
    for (name, media_type, content, expected) in [
        ("IMG_1.HEIC", unknown, heif(), Picture),
        ("wrong.png", "image/png", jpeg(b"", b""), Picture),
        ("pasted", "image/gif", gif(b""), Picture),
        ("scan.tif", unknown, tiff(), Picture),
        ("raw.dng", "image/tiff", tiff(), Unsupported),
        ("raw.CR3", unknown, b"\0\0\0\x18ftypcrx ".to_vec(), Unsupported),
        ("film.mjpeg", unknown, jpeg(b"", b""), Unsupported),
        ("IMG_3", unknown, jpeg(b"", b""), Unsupported),
        ("clip.bin", unknown, b"\0\0\0\x18ftypmp42".to_vec(), Unsupported),
        ("song.m4a", unknown, b"\0\0\0\x18ftypM4A ".to_vec(), Other),
        ("notes", unknown, b"Convert AVI files".to_vec(), Other),
        ("text.jpg", "image/jpeg", b"text".to_vec(), Unsupported),
        ("IMG_2.MOV", unknown, b"\0\0\0\x08wide".to_vec(), Video),
        ("shared", "video/mp4", b"\0\0\0\x18ftypmp42".to_vec(), Video),
        ("film.mkv", unknown, b"\x1a\x45\xdf\xa3".to_vec(), Unsupported),
        ("voice.webm", "audio/webm", b"\x1a\x45\xdf\xa3".to_vec(), Other),
    ] {
        assert_eq!(classify(name, media_type, &content, 1), Ok(expected), "{name}");
        let is_too_large = classify(name, media_type, &content, 1 << 30).is_err();
        assert_eq!(is_too_large, expected == Picture, "{name}");
    }
}
