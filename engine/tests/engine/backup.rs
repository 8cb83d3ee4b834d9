//! Tests of the backup format: backups round-trip, and damaged or incomplete ones are refused.

use std::io::Read;

use switchboard_engine::{
    GroupId, LogId,
    internal::backup::{BackupError, BackupReader, BackupWriter, Manifest, Part},
};

fn sample_backup() -> Vec<u8> {
    let mut bytes = Vec::new();
    let manifest = Manifest {
        cluster_id: *b"0123456789abcdef",
        shards: 2,
        created_at_ms: 1_700_000_000_000,
        made_by: "1.0".to_owned(),
    };
    let mut writer = BackupWriter::new(&mut bytes, &manifest).expect("writes to memory succeed");
    for (group, parts) in [(1, vec!["one", "two"]), (2, vec![]), (0, vec!["meta"])] {
        writer
            .begin_part(&Part { group, at: LogId::new(3, 7), generation: 1 })
            .expect("writes to memory succeed");
        parts
            .iter()
            .for_each(|part| writer.write_part(part.as_bytes()).expect("writes to memory succeed"));
        writer.end_part().expect("writes to memory succeed");
    }
    writer.finish().expect("writes to memory succeed");
    bytes
}

fn read_backup(mut bytes: &[u8]) -> Result<Vec<(GroupId, Vec<u8>)>, BackupError> {
    let mut reader = BackupReader::new(&mut bytes)?;
    let mut parts = Vec::new();
    while let Some(mut part) = reader.next_part()? {
        let mut content = Vec::new();
        let whole = part.read_to_end(&mut content);
        let group = part.part().group;
        part.finish()?;
        whole.expect("`finish` returns an earlier error");
        parts.push((group, content));
    }
    Ok(parts)
}

#[test]
fn a_backup_reads_back() {
    let parts = read_backup(&sample_backup()).expect("an undamaged backup");
    assert_eq!(parts, [(1, b"onetwo".to_vec()), (2, Vec::new()), (0, b"meta".to_vec())]);
}

#[test]
fn every_truncation_and_every_flipped_bit_is_detected() {
    let whole = sample_backup();
    for end in 0..whole.len() {
        assert!(read_backup(&whole[..end]).is_err(), "cut at {end}");
    }
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(read_backup(&flipped).is_err(), "bit {bit}");
    }
}

#[test]
fn a_later_format_version_is_refused() {
    let mut later = sample_backup();
    later[8] = 2;
    let error = read_backup(&later).expect_err("refused").to_string();
    assert!(error.contains("format version 2 of a backup"), "{error}");
}

#[test]
fn missing_repeated_or_foreign_groups_are_refused() {
    let manifest =
        Manifest { cluster_id: [1; 16], shards: 1, created_at_ms: 0, made_by: String::new() };
    for groups in [vec![0], vec![1], vec![0, 0], vec![1, 1, 0], vec![2, 0]] {
        let mut bytes = Vec::new();
        let mut writer =
            BackupWriter::new(&mut bytes, &manifest).expect("writes to memory succeed");
        for group in &groups {
            let part = Part { group: *group, at: LogId::new(1, 1), generation: 0 };
            writer.begin_part(&part).expect("writes to memory succeed");
            writer.end_part().expect("writes to memory succeed");
        }
        writer.finish().expect("writes to memory succeed");
        assert!(matches!(read_backup(&bytes), Err(BackupError::Order { .. })), "{groups:?}");
    }
}

#[test]
fn format_version_1_is_stable() {
    let hex: String = sample_backup().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, include_str!("backup/version_1.hex").trim());
}
