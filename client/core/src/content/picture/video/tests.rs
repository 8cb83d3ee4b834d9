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
    flagged_table(kind, &[&[0], numbers].concat())
}

/// The first number holds the version and the flags.
fn flagged_table(kind: &[u8], numbers: &[u32]) -> Vec<u8> {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    boxed(kind, &[&bytes])
}

fn track(handler: &[u8], tables: &[Vec<u8>]) -> Vec<u8> {
    let information = boxed(b"minf", &[&boxed(b"stbl", &[&tables.concat()])]);
    let media = boxed(b"mdia", &[&boxed(b"hdlr", &[&[0; 8], handler]), &information]);
    boxed(b"trak", &[&media, &boxed(b"udta", &[PLACE])])
}

fn sample_offset(index: u32) -> u32 {
    SAMPLES_OFFSET + index * SAMPLE_BYTES
}

/// The tables of two chunks with `count` samples of `size` bytes each.
fn chunk_tables(offsets: [u32; 2], count: u32, size: u32) -> Vec<u8> {
    let offsets = table(b"stco", &[2, offsets[0], offsets[1]]);
    [offsets, table(b"stsc", &[1, 1, count, 1]), table(b"stsz", &[size, 2 * count])].concat()
}

/// The second and the fifth sample are frames.
fn video(other_sample: &[u8], in_movie: &[u8], end: &[u8]) -> Vec<u8> {
    let samples = boxed(b"mdat", &[other_sample, FRAME, other_sample, other_sample, FRAME]);
    let first = SAMPLES_OFFSET + other_sample.len() as u32;
    let second = first + SAMPLE_BYTES + 2 * other_sample.len() as u32;
    let frames = track(b"vide", &[chunk_tables([first, second], 1, SAMPLE_BYTES)]);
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
    for kind in [b"udta", b"meta", b"uuid", b"free", b"hoov"] {
        let place = boxed(kind, &[PLACE]);
        assert_loses_only_its_location(&video(PLACE, &place, &place));
    }
    let long_header = [b"\0\0\0\x01uuid\0\0\0\0\0\0\0\x22", PLACE].concat();
    let header = flagged_table(b"tfhd", &[0x10, 1, 0]);
    let fragment = boxed(b"moof", &[&boxed(b"traf", &[&header, &boxed(b"udta", &[PLACE])])]);
    for end in
        [&boxed(b"sefd", &[PLACE]), &boxed(b"wide", &[PLACE]), &long_header, &fragment, PLACE]
    {
        assert_loses_only_its_location(&video(PLACE, b"", end));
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
fn an_earlier_header_between_the_frames_goes_whatever_its_name() {
    for kind in [b"hoov", b"moov", b"free", b"\0\0\0\0"] {
        let earlier = boxed(kind, &[&boxed(b"udta", &[PLACE])]);
        assert_loses_only_its_location(&video(&earlier, b"", &boxed(b"mdat", &[&earlier])));
        assert_loses_only_its_location(&video(&earlier[13..], b"", b""));
    }
}

#[test]
fn fragments_keep_their_frames_and_lose_what_lies_around_them() {
    let defaults = boxed(b"mvex", &[&table(b"trex", &[1, 1, 0, SAMPLE_BYTES, 0])]);
    let start = video(PLACE, &defaults, &boxed(b"mdat", &[PLACE, FRAME, FRAME, PLACE]));
    let absolute = start.len() as u32 - 3 * SAMPLE_BYTES;
    let relative = (3 * SAMPLE_BYTES).wrapping_neg();
    let fragment = |header: &[u32], run: &[u32]| {
        boxed(b"traf", &[&flagged_table(b"tfhd", header), &flagged_table(b"trun", run)])
    };
    let first = fragment(&[0, 1], &[1, 1, relative]);
    for tracks in [
        fragment(&[0x1b, 1, 0, absolute, 1, 0, SAMPLE_BYTES / 2], &[0, 4]),
        fragment(&[0, 1], &[0xf05, 2, relative, 0, 0, 30, 0, 0, 0, 6, 0, 0]),
        [first.clone(), fragment(&[0, 1], &[0, 1])].concat(),
        [first, fragment(&[0x2_0000, 1], &[1, 1, relative + SAMPLE_BYTES])].concat(),
    ] {
        assert_loses_only_its_location(&[start.clone(), boxed(b"moof", &[&tracks])].concat());
    }
}

/// Two chunks of `count` samples each. `fields` are the offsets and values of description bytes.
fn sound(format: &[u8], version: u8, count: u32, fields: &[(usize, u8)]) -> Vec<u8> {
    let mut description = boxed(format, &[&[0; 64]]);
    description[17] = version;
    for (offset, value) in fields {
        description[*offset] = *value;
    }
    let descriptions = boxed(b"stsd", &[&1_u64.to_be_bytes(), &description]);
    let chunks = chunk_tables([8, 8 + 2 * SAMPLE_BYTES], count, 1);
    let movie = boxed(b"moov", &[&track(b"soun", &[descriptions, chunks])]);
    [boxed(b"mdat", &[FRAME, PLACE, FRAME, PLACE]), movie].concat()
}

#[test]
fn quicktime_sound_stays_whole_although_its_table_gives_one_byte_per_sample() {
    assert_loses_only_its_location(&sound(b"sowt", 0, 3, &[(25, 3), (27, 16)]));
    assert_loses_only_its_location(&sound(b"ulaw", 0, 9, &[(25, 2), (27, 16)]));
    assert_loses_only_its_location(&sound(b"MAC3", 1, 54, &[(39, 6), (47, 2)]));
    assert_loses_only_its_location(&sound(b"lpcm", 2, 3, &[(67, 6), (71, 1)]));
}

#[test]
fn a_video_is_refused_if_cleaning_would_miss_a_location_or_destroy_frames() {
    let whole = video(PLACE, b"", b"");
    let mut frames_in_unknown_box = whole.clone();
    frames_in_unknown_box[20] = b'M';
    let nested = (0..VIDEO_DEPTH_MAX).fold(Vec::new(), |inner, _| boxed(b"mdia", &[&inner]));
    for file in [
        whole[..whole.len() - 1].to_vec(),
        frames_in_unknown_box,
        video(PLACE, &nested, b""),
        video(PLACE, &boxed(b"gps ", &[]), b""),
        video(PLACE, &track(b"vide", &[]), b""),
        video(PLACE, &boxed(b"saio", &[]), b""),
        sound(b"MAC3", 0, 6, &[]),
        sound(b"in24", 1, 3, &[]),
        video(PLACE, &location_tracks()[0], &boxed(b"moof", &[])),
        video(PLACE, b"", &boxed(b"wide", &[]).repeat(VIDEO_BOXES_MAX)),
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
