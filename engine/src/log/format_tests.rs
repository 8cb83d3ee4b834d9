//! Tests of the format on disk: golden bytes of version 1, round trips, and arbitrary bytes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::durable_groups::DurableGroups;
use super::frame::FrameBuffer;
use super::frame::scanner::{FrameScanner, NextFrame};
use super::frame::{FrameBuilder, FrameHeader, FrameKind, HeaderProbe, LogPlace, crc_seed};
use super::group_state::GroupState;
use super::limits::BLOCK_BYTES;
use super::record::{PreparedRecord, RawRecord, Record};
use super::segment_header::{self, SegmentHeader};
use crate::fs::sim::SimFiles;
use crate::fs::{FileHandle, Files, OpenMode};
use crate::log::{EntryPayload, GroupId, LogId};

const DISK_ID: [u8; 16] = *b"0123456789abcdef";

fn encode_record(record: Record, life: u32) -> Vec<u8> {
    let prepared = PreparedRecord::new(record, 1024).unwrap();
    let mut out = prepared.encode_header(life).to_vec();
    out.extend_from_slice(&prepared.payload);
    out
}

/// One record of each kind, with its name.
fn sample_records() -> Vec<(&'static str, Record)> {
    let id = LogId::new(0x0102, 0x0304_0506);
    let bytes = Bytes::from_static(b"payload");
    let entry = |payload| Record::Entry { group: 7, log_id: id, payload };
    vec![
        ("entry blank", entry(EntryPayload::Blank)),
        ("entry commands", entry(EntryPayload::Commands(bytes.clone()))),
        ("entry membership", entry(EntryPayload::Membership(bytes.clone()))),
        ("vote", Record::Vote { group: 7, bytes }),
        ("committed", Record::Committed { group: 7, log_id: id }),
        ("truncate", Record::Truncate { group: 7, after: Some(id) }),
        ("truncate all", Record::Truncate { group: 7, after: None }),
        ("purge", Record::Purge { group: 7, upto: id }),
        ("checkpoint", Record::Checkpoint { group: 7, at: id }),
        ("drop", Record::Drop { group: 7 }),
    ]
}

fn full_group_state() -> GroupState {
    GroupState {
        life: 3,
        vote: Some(Bytes::from_static(b"vote")),
        committed: Some(LogId::new(4, 40)),
        purged: Some(LogId::new(2, 20)),
        checkpoint: Some(LogId::new(3, 30)),
        first: Some(21),
        last: Some(LogId::new(5, 50)),
    }
}

fn sample_frame() -> Vec<u8> {
    let mut out = FrameBuffer::default();
    let mut frame = FrameBuilder::new(&mut out, 0);
    for (_, record) in sample_records() {
        let bytes = encode_record(record, 2);
        frame.push(&bytes[..36], &bytes[36..]);
    }
    let place = LogPlace { segment: 9, offset: 0x8000 };
    let durable_until = LogPlace { segment: 9, offset: 0x7000 };
    frame.finish(FrameKind::Records, place, durable_until, 0xaabb_ccdd, crc_seed(&DISK_ID));
    out.bytes().to_vec()
}

fn encode_header_frame(groups: &[(GroupId, GroupState)]) -> Vec<u8> {
    let mut durable_groups = DurableGroups::default();
    for (group, state) in groups {
        durable_groups.insert(*group, state.clone());
    }
    let mut out = FrameBuffer::default();
    let mut frame = FrameBuilder::new(&mut out, 0);
    segment_header::encode(&mut frame, &DISK_ID, 64 << 20, durable_groups.states());
    let place = LogPlace { segment: 9, offset: 0 };
    let durable_until = LogPlace { segment: 8, offset: 0x3ff_f000 };
    frame.finish(FrameKind::SegmentHeader, place, durable_until, 0xaabb_ccdd, crc_seed(&DISK_ID));
    out.bytes().to_vec()
}

/// Formats `bytes` as hex, 32 bytes per line, omitting trailing zeros.
fn to_hex(bytes: &[u8]) -> String {
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let line =
        |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    bytes[..used].chunks(32).map(line).collect()
}

fn assert_golden(name: &str, golden: &str, bytes: &[u8]) {
    let found = to_hex(bytes);
    assert!(found == golden, "{name} differs from version 1, it is\n{found}");
}

#[test]
fn records_have_the_bytes_of_version_1() {
    let mut found = String::new();
    for (name, record) in sample_records() {
        let bytes = encode_record(record, 2);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        found += &format!("{name}: {hex}\n");
    }
    let golden = include_str!("golden/record-v1.hex");
    assert!(found == golden, "records differ from version 1, they are\n{found}");
}

#[test]
fn a_frame_has_the_bytes_of_version_1() {
    let frame = sample_frame();
    assert_eq!(frame.len() as u64, BLOCK_BYTES);
    assert_golden("a frame", include_str!("golden/frame-v1.hex"), &frame);
}

#[test]
fn a_segment_header_has_the_bytes_of_version_1() {
    let frame = encode_header_frame(&[(0, GroupState::empty()), (7, full_group_state())]);
    assert_golden("a segment header", include_str!("golden/segment-header-v1.hex"), &frame);
}

#[test]
fn a_newer_version_is_not_reported_as_damage() {
    let mut frame = sample_frame();
    frame[4] = 2;
    let crc = {
        let mut hasher = crc32fast::Hasher::new_with_initial(crc_seed(&DISK_ID));
        hasher.update(&frame[..60]);
        hasher.finalize()
    };
    frame[60..64].copy_from_slice(&crc.to_le_bytes());
    assert_eq!(FrameHeader::probe(&frame, 9, crc_seed(&DISK_ID)), HeaderProbe::NewerVersion(2));
}

#[test]
fn a_frame_of_another_disk_or_segment_is_not_valid() {
    let frame = sample_frame();
    let other = crc_seed(&[1; 16]);
    assert_eq!(FrameHeader::probe(&frame, 9, other), HeaderProbe::Torn);
    assert_eq!(
        FrameHeader::probe(&frame, 8, crc_seed(&DISK_ID)),
        HeaderProbe::Absent,
        "another segment"
    );
}

fn create_file_with(bytes: &[u8]) -> Arc<dyn FileHandle> {
    let disk = SimFiles::new(0);
    disk.create_dir_all(Path::new("/")).unwrap();
    let file = disk.open(Path::new("/f"), OpenMode::CreateNew).unwrap();
    file.write_at(bytes, 0).unwrap();
    file
}

fn any_log_id() -> impl Strategy<Value = LogId> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, index)| LogId::new(term, index))
}

fn any_payload() -> impl Strategy<Value = EntryPayload> {
    let bytes = vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    prop_oneof![
        Just(EntryPayload::Blank),
        bytes.clone().prop_map(EntryPayload::Commands),
        bytes.prop_map(EntryPayload::Membership),
    ]
}

fn any_record() -> impl Strategy<Value = Record> {
    let group = any::<GroupId>();
    prop_oneof![
        (group, any_log_id(), any_payload()).prop_map(|(group, log_id, payload)| Record::Entry {
            group,
            log_id,
            payload
        }),
        (any::<GroupId>(), vec(any::<u8>(), 0..256))
            .prop_map(|(group, vote)| Record::Vote { group, bytes: vote.into() }),
        (any::<GroupId>(), any_log_id())
            .prop_map(|(group, log_id)| Record::Committed { group, log_id }),
        (any::<GroupId>(), option::of(any_log_id()))
            .prop_map(|(group, after)| Record::Truncate { group, after }),
        (any::<GroupId>(), any_log_id()).prop_map(|(group, upto)| Record::Purge { group, upto }),
        (any::<GroupId>(), any_log_id()).prop_map(|(group, at)| Record::Checkpoint { group, at }),
        any::<GroupId>().prop_map(|group| Record::Drop { group }),
    ]
}

fn any_group_state() -> impl Strategy<Value = GroupState> {
    let vote = option::of(vec(any::<u8>(), 0..256).prop_map(Bytes::from));
    let ids = vec(option::of(any_log_id()), 4);
    (any::<u32>(), vote, ids, option::of(any::<u64>())).prop_map(|(life, vote, ids, first)| {
        let committed = ids[0];
        let purged = ids[1];
        let checkpoint = ids[2];
        let last = ids[3];
        GroupState { life, vote, committed, purged, checkpoint, first, last }
    })
}

proptest! {
    #[test]
    fn a_record_is_decoded_as_it_was_encoded(record in any_record(), life: u32) {
        let prepared = PreparedRecord::new(record.clone(), 1024).unwrap();
        let mut bytes = encode_record(record, life);
        bytes.extend_from_slice(b"rest");
        let (decoded, rest) = RawRecord::split_first(&bytes).unwrap();
        prop_assert_eq!(rest, b"rest");
        prop_assert_eq!((decoded.header.group, decoded.header.life), (prepared.group, life));
        prop_assert_eq!(decoded.payload, &prepared.payload[..]);
        prop_assert_eq!(decoded.decode_change().unwrap(), prepared.change);
    }

    #[test]
    fn a_flipped_bit_of_a_record_is_detected(record in any_record(), bit: prop::sample::Index) {
        let mut bytes = encode_record(record, 1);
        let bit = bit.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(RawRecord::split_first(&bytes).is_err());
    }

    #[test]
    fn arbitrary_bytes_are_decoded_or_refused(bytes in vec(any::<u8>(), 0..200)) {
        if let Ok((record, _)) = RawRecord::split_first(&bytes) {
            let _ = record.decode_change();
        }
        let _ = segment_header::decode(&bytes);
        let _ = FrameHeader::probe(&bytes, 0, 0);
    }

    #[test]
    fn a_segment_header_is_decoded_as_it_was_encoded(
        groups in prop::collection::btree_map(any::<GroupId>(), any_group_state(), 0..20),
    ) {
        let list: Vec<(GroupId, GroupState)> = groups.clone().into_iter().collect();
        let frame = encode_header_frame(&list);
        let HeaderProbe::Valid(header, _) = FrameHeader::probe(&frame, 9, crc_seed(&DISK_ID)) else {
            return Err(TestCaseError::fail("no header"));
        };
        prop_assert_eq!(header.record_count as usize, groups.len() + 1);
        prop_assert_eq!(header.frame_bytes(), frame.len() as u64);
        let records = &frame[64..64 + header.records_bytes as usize];
        let expected = SegmentHeader { disk_id: DISK_ID, segment_bytes: 64 << 20, groups };
        prop_assert_eq!(segment_header::decode(records).unwrap(), expected);
    }

    #[test]
    fn a_scan_of_arbitrary_bytes_behind_a_header_ends(
        noise in vec(any::<u8>(), 0..9000),
        at in 0_usize..9000,
    ) {
        let mut bytes = encode_header_frame(&[(7, full_group_state())]);
        bytes.extend_from_slice(&sample_frame());
        let at = at.min(bytes.len());
        bytes.splice(at..at, noise);
        let file = create_file_with(&bytes);
        let mut scanner = FrameScanner::new(&*file, 9, crc_seed(&DISK_ID), Vec::new()).unwrap();
        let mut valid_frames = 0;
        while matches!(scanner.next_frame().unwrap(), NextFrame::Valid(_)) {
            valid_frames += 1;
        }
        prop_assert!(valid_frames <= 1, "the second frame was written for another place");
        let _ = scanner.find_later_header().unwrap();
    }
}

#[test]
fn group_states_in_a_header_are_sorted() {
    let groups: BTreeMap<GroupId, GroupState> =
        (0..5).map(|group| (group, full_group_state())).collect();
    let list: Vec<_> = groups.clone().into_iter().rev().collect();
    let frame = encode_header_frame(&list);
    let sorted: Vec<_> = groups.into_iter().collect();
    assert_eq!(frame, encode_header_frame(&sorted));
}
