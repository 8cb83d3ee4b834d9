//! Each video has `PLACE` wherever a camera or an editor writes a location.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;

const PLACE: &[u8] = b"+12.3456+065.4321/";
const FRAME: &[u8] = b"a frame of a video";
/// Where the content of `mdat` begins.
const SAMPLES_OFFSET: u32 = 24;
const SAMPLE_BYTES: u32 = PLACE.len() as u32;

fn boxed(kind: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [&(content.len() as u32 + 8).to_be_bytes(), kind, &content].concat()
}

fn table(kind: &[u8], numbers: &[u32]) -> Vec<u8> {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    boxed(kind, &[&[0; 4], &bytes])
}

fn track(handler: &[u8], tables: &[Vec<u8>]) -> Vec<u8> {
    let information = boxed(b"minf", &[&boxed(b"stbl", &[&tables.concat()])]);
    let media = boxed(b"mdia", &[&boxed(b"hdlr", &[&[0; 8], handler]), &information]);
    boxed(b"trak", &[&media, &boxed(b"udta", &[PLACE])])
}

fn sample_offset(index: u32) -> u32 {
    SAMPLES_OFFSET + index * SAMPLE_BYTES
}

/// The second and the fifth sample are frames.
fn video(other_sample: &[u8], in_movie: &[u8], end: &[u8]) -> Vec<u8> {
    let samples = boxed(b"mdat", &[other_sample, FRAME, other_sample, other_sample, FRAME]);
    let frames = track(b"vide", &[table(b"stco", &[2, sample_offset(1), sample_offset(4)])]);
    let movie = boxed(b"moov", &[&frames, in_movie]);
    [&boxed(b"ftyp", &[b"mp42\0\0\0\0"]), &samples, &movie, end].concat()
}

/// Tracks with the other three samples, in both forms of the tables.
fn location_tracks() -> [Vec<u8>; 2] {
    let runs = table(b"stsc", &[2, 1, 1, 1, 2, 2, 1]);
    let offsets = table(b"stco", &[2, sample_offset(0), sample_offset(2)]);
    let wide_offsets = table(b"co64", &[2, 0, sample_offset(0), 0, sample_offset(2)]);
    let sizes = table(b"stsz", &[0, 3, SAMPLE_BYTES, SAMPLE_BYTES - 1, SAMPLE_BYTES + 1]);
    let common_size = table(b"stsz", &[SAMPLE_BYTES, 3]);
    [
        track(b"meta", &[runs.clone(), offsets, sizes]),
        track(b"sbtl", &[runs, wide_offsets, common_size]),
    ]
}

fn clean(mut file: Vec<u8>) -> Result<Vec<u8>, ContentError> {
    // Smaller than the kind of a box, so that each erasure spans chunks.
    const CHUNK_BYTES: usize = 3;
    let mut cleaner = VideoCleaner::new(file.len());
    while let Some(wanted) = cleaner.wanted() {
        cleaner.read(&file[wanted])?;
    }
    for (index, chunk) in file.chunks_mut(CHUNK_BYTES).enumerate() {
        cleaner.clean(index * CHUNK_BYTES, chunk);
    }
    Ok(file)
}

fn find_all(bytes: &[u8], part: &[u8]) -> Vec<usize> {
    (0..bytes.len()).filter(|at| bytes[*at..].starts_with(part)).collect()
}

fn assert_loses_only_its_location(file: &[u8]) {
    let cleaned = clean(file.to_vec()).unwrap();
    for coordinate in PLACE.chunks(9) {
        assert!(find_all(&cleaned, coordinate).is_empty(), "{}", cleaned.escape_ascii());
    }
    for kept in [FRAME, b"vide", b"moof"] {
        assert_eq!(find_all(&cleaned, kept), find_all(file, kept));
    }
    assert_eq!(clean(cleaned).map(|again| find_all(&again, FRAME)), Ok(find_all(file, FRAME)));
}

/// element-hq/element-x-android#6186, superseriousbusiness/gotosocial#2577
#[test]
fn a_location_goes_from_every_kind_of_box_and_from_the_end_of_the_file() {
    for kind in [b"udta", b"meta", b"uuid", b"free"] {
        let place = boxed(kind, &[PLACE]);
        assert_loses_only_its_location(&video(FRAME, &place, &place));
    }
    let long_header = [b"\0\0\0\x01uuid\0\0\0\0\0\0\0\x22", PLACE].concat();
    let fragment = boxed(b"moof", &[&boxed(b"traf", &[&boxed(b"udta", &[PLACE])])]);
    for end in [&boxed(b"sefd", &[PLACE]), &long_header, &fragment, PLACE] {
        assert_loses_only_its_location(&video(FRAME, b"", end));
    }
}

/// mifi/lossless-cut#2072
#[test]
fn a_track_of_locations_goes_with_its_samples() {
    for locations in location_tracks() {
        assert_loses_only_its_location(&video(PLACE, &locations, b""));
    }
}

#[test]
fn a_video_is_refused_if_cleaning_would_miss_a_location_or_destroy_frames() {
    let whole = video(FRAME, b"", b"");
    let mut frames_in_unknown_box = whole.clone();
    frames_in_unknown_box[20] = b'M';
    let nested = (0..VIDEO_DEPTH_MAX).fold(Vec::new(), |inner, _| boxed(b"mdia", &[&inner]));
    for file in [
        whole[..whole.len() - 1].to_vec(),
        frames_in_unknown_box,
        video(FRAME, &nested, b""),
        video(PLACE, &boxed(b"gps ", &[]), b""),
        video(PLACE, &track(b"meta", &[]), b""),
        video(PLACE, &location_tracks()[0], &boxed(b"moof", &[])),
        video(FRAME, b"", &boxed(b"wide", &[]).repeat(VIDEO_BOXES_MAX)),
    ] {
        assert_eq!(clean(file), Err(ContentError::UncleanableVideo));
    }
}

#[test]
fn the_samples_of_a_large_video_are_not_read_and_neither_is_a_huge_description() {
    let mut cleaner = VideoCleaner::new(1 << 31);
    cleaner.read(b"\x40\0\0\0mdat--------").unwrap();
    assert_eq!(cleaner.wanted(), Some(1 << 30..(1 << 30) + 16));
    assert_eq!(cleaner.read(b"\0\0\0\0moov--------"), Err(ContentError::UncleanableVideo));
}

#[test]
fn no_damage_causes_a_panic_or_a_loop() {
    let mut random = StdRng::seed_from_u64(1);
    for locations in location_tracks() {
        let file = video(PLACE, &locations, PLACE);
        let mut refusals = 0;
        for _ in 0..2_000 {
            let mut damaged = file.clone();
            for _ in 0..3 {
                let byte = [0, 1, 8, 0xff, random.random()][random.random_range(0..5)];
                damaged[random.random_range(0..file.len())] = byte;
            }
            refusals += usize::from(clean(damaged).is_err());
        }
        assert!((200..1_800).contains(&refusals), "{refusals}");
    }
}
