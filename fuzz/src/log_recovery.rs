//! Writes a log, changes its files, and opens it again.
//!
//! The input selects the appends and then the changes. It also selects whether all CRCs are
//! corrected afterwards, so that the changes look like valid data. Three rules must hold:
//! - After any change, the log is refused or returns only entries that are in its files. It never
//!   panics.
//! - If the CRCs are not corrected, the log either fails to open, or contains a prefix of the
//!   appends. A single changed byte can lose only the last append, because each frame confirms that
//!   all previous frames are durable.
//! - A log that opens works: another entry can be appended and survives a power cut.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use switchboard_engine::{
    GroupId, LogId, LogOpenError,
    internal::{
        EntryPayload,
        fs::{Files, sim::SimFiles},
        log::{GroupState, Log, Record, inspect},
    },
};

use crate::{
    SeedInput, frames,
    frames::{BLOCK_BYTES, StoredEntry},
    fuzz_replica::{DIR, create_file, log_options},
    input::FuzzInput,
};

const GROUPS: u8 = 3;
const APPENDS_MAX: u8 = 48;
const FILE_CHANGES_MAX: u8 = 4;

/// The state and the entries of each group.
type LogContents = BTreeMap<GroupId, (GroupState, Vec<(LogId, EntryPayload)>)>;

/// Returns the seed corpus: appends of every kind over several segments, with and without changes
/// to the files.
pub fn seeds() -> Vec<SeedInput> {
    let appends: Vec<u8> =
        (0..40_u8).flat_map(|n| [n, n % 3, 1 + n % 3, 40 * (n % 4), n]).collect();
    let with = |count: u8, end: &[u8]| [&[count], &appends[..], end].concat();
    vec![
        ("intact", with(40, &[0])),
        ("flipped", with(40, &[1, 0, 0, 1, 70, 0, 255, 0])),
        ("repaired", with(40, &[1, 0, 0, 1, 96, 0, 1, 1])),
        ("cut", with(30, &[1, 2, 0, 3, 9, 0, 1, 0])),
        ("forged", with(20, &[1, 5, 0, 80, 0, 1, 1, 1])),
    ]
}

/// Checks one log.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let files = SimFiles::new(1);
    let mut history = append_records(&files, &mut input);
    files.kill();
    let damage = change_files(&files, &mut input);
    let stored: BTreeSet<StoredEntry> =
        read_segments(&files).values().flat_map(|bytes| frames::list_entries(bytes)).collect();

    let report = inspect::inspect(&files, Path::new(DIR)).expect("a working disk");
    let Ok(log) = open(&files) else {
        assert!(report.refused.is_some(), "an inspection reports the same error as opening");
        return;
    };
    assert_eq!(report.refused, None, "an inspection reports the same error as opening");
    let Some(found) = read_contents(&log) else { return };
    for (group, (_, entries)) in &found {
        for (log_id, payload) in entries {
            let (kind, bytes) = split_payload(payload);
            let entry = (*group, log_id.term, log_id.index, kind, bytes.to_vec());
            assert!(stored.contains(&entry), "{log_id} of group {group} is in no file");
        }
    }
    match damage {
        Damage::None => {
            assert_eq!(Some(&found), history.last(), "an unchanged log has all entries")
        }
        Damage::OneByte => {
            history.drain(..history.len().saturating_sub(2));
            assert!(history.contains(&found), "one byte loses the last append at most");
        }
        Damage::Detectable => {
            assert!(history.contains(&found), "the log has never had this content: {found:?}")
        }
        Damage::Repaired => {}
    }
    append_and_reopen(&files, log, found);
}

fn open(files: &SimFiles) -> Result<Log, LogOpenError> {
    Log::open(Arc::new(files.clone()), Path::new(DIR), log_options())
}

/// Appends records chosen by the input. Returns the content of the log after each append.
fn append_records(files: &SimFiles, input: &mut FuzzInput<'_>) -> Vec<LogContents> {
    let log = open(files).expect("an empty disk");
    let mut history = vec![read_contents(&log).expect("an intact log")];
    for _ in 0..input.below(APPENDS_MAX) {
        let kind = input.below(16);
        let group = GroupId::from(input.below(GROUPS));
        if kind == 15 {
            log.step_silence();
            continue;
        }
        let appended = log.append_wait(choose_records(&log, kind, group, input));
        let now = read_contents(&log).expect("an intact log");
        if appended.is_ok() {
            history.push(now);
        } else {
            assert_eq!(history.last(), Some(&now), "a refused append changes nothing");
        }
    }
    history
}

fn choose_records(log: &Log, kind: u8, group: GroupId, input: &mut FuzzInput<'_>) -> Vec<Record> {
    let state = log.group_state(group);
    let last = state.last.unwrap_or_default();
    let term = last.term + u64::from(input.u8() % 3 == 2);
    let back = u64::from(input.u8() / 16);
    let at = LogId::new(last.term, last.index.saturating_sub(back));
    match kind {
        0..=8 => {
            let count = u64::from(input.u8() % 3);
            let entry = |n: u64| {
                let len = usize::from(input.u8()) * 8;
                let log_id = LogId::new(term, last.index + 1 + n);
                // Every payload differs, so that one entry is never taken for another.
                let text = format!("{group} {log_id} {len} ").repeat(1 + len / 16);
                let payload = match input.u8() % 8 {
                    0 => EntryPayload::Blank,
                    1 => EntryPayload::Membership(Bytes::from(text)),
                    _ => EntryPayload::Commands(Bytes::from(text)),
                };
                Record::Entry { group, log_id, payload }
            };
            (0..=count).map(entry).collect()
        }
        9 => vec![Record::Vote { group, bytes: Bytes::copy_from_slice(input.take(5)) }],
        // The log delays a `Record::Committed` that is appended alone, so a checkpoint record is
        // appended with it.
        10 => vec![Record::Committed { group, log_id: at }, Record::Checkpoint { group, at }],
        11 => vec![Record::Truncate { group, after: (back < 15).then_some(at) }],
        12 => vec![Record::Purge { group, upto: at }],
        13 if back > 8 => vec![Record::Drop { group }],
        _ => vec![Record::Checkpoint { group, at }],
    }
}

/// Reads the content of a log, except the committed index, which may be written late. `None` if an
/// entry cannot be read.
fn read_contents(log: &Log) -> Option<LogContents> {
    let mut contents = LogContents::new();
    for group in log.groups() {
        let state = GroupState { committed: None, ..log.group_state(group) };
        let mut entries = Vec::new();
        if let Some(mut next) = state.first
            && let Some(last) = state.last
        {
            while next <= last.index {
                let read = log.read(group, next..last.index.saturating_add(1), 1 << 20).ok()?;
                next = read.last().expect("entries up to the last").0.index.checked_add(1)?;
                // The payloads are copied, because the originals would keep their segment file
                // memory-mapped.
                entries
                    .extend(read.iter().map(|(log_id, payload)| (*log_id, copy_payload(payload))));
            }
        }
        contents.insert(group, (state, entries));
    }
    Some(contents)
}

fn copy_payload(payload: &EntryPayload) -> EntryPayload {
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    match payload {
        EntryPayload::Blank => EntryPayload::Blank,
        EntryPayload::Commands(bytes) => EntryPayload::Commands(copy(bytes)),
        EntryPayload::Membership(bytes) => EntryPayload::Membership(copy(bytes)),
    }
}

fn split_payload(payload: &EntryPayload) -> (u8, &[u8]) {
    match payload {
        EntryPayload::Blank => (0, &[]),
        EntryPayload::Commands(bytes) => (1, bytes),
        EntryPayload::Membership(bytes) => (2, bytes),
    }
}

/// How the files were changed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Damage {
    None,
    OneByte,
    /// The files were changed in any way, and the CRCs do not match.
    Detectable,
    /// The files were changed in any way, and the CRCs were corrected afterwards.
    Repaired,
}

fn change_files(files: &SimFiles, input: &mut FuzzInput<'_>) -> Damage {
    let mut segments = read_segments(files);
    let before = segments.clone();
    let mut damage = Damage::None;
    for _ in 0..input.below(FILE_CHANGES_MAX) {
        let kind = input.below(7);
        damage = match (damage, kind) {
            (Damage::None, 0) => Damage::OneByte,
            _ => Damage::Detectable,
        };
        change_file(&mut segments, kind, input);
    }
    if damage == Damage::None {
        return damage;
    }
    if input.u8() % 2 == 1 {
        damage = Damage::Repaired;
        frames::repair(segments.values_mut(), &log_options().disk_id.unwrap_or_default());
    }
    for (path, bytes) in &before {
        if segments.get(path) != Some(bytes) {
            files.remove(path).expect("an existing file");
        }
    }
    for (path, bytes) in &segments {
        if before.get(path) != Some(bytes) {
            create_file(files, path, bytes);
        }
    }
    files.sync_dir(Path::new(DIR)).expect("a working disk");
    damage
}

/// Makes one change to one file.
fn change_file(segments: &mut BTreeMap<PathBuf, Vec<u8>>, kind: u8, input: &mut FuzzInput<'_>) {
    let count = u8::try_from(segments.len()).unwrap_or(u8::MAX);
    let which = usize::from(input.below(count));
    let Some((path, bytes)) = segments.iter_mut().nth(which) else { return };
    let path = path.clone();
    let blocks = u8::try_from(bytes.len() / BLOCK_BYTES).unwrap_or(u8::MAX);
    let block = usize::from(input.below(blocks)) * BLOCK_BYTES;
    let within = usize::from(input.u16()) % BLOCK_BYTES;
    match kind {
        0 | 6 => {
            if let Some(byte) = bytes.get_mut(block + within) {
                *byte ^= input.u8().max(1);
            }
        }
        1 => bytes.iter_mut().skip(block).take(BLOCK_BYTES).for_each(|byte| *byte = 0),
        2 => bytes.truncate(block + within),
        3 => drop(segments.remove(&path)),
        4 => {
            let from = usize::from(input.below(blocks)) * BLOCK_BYTES;
            let copy = bytes.get(from..from + BLOCK_BYTES).map(<[u8]>::to_vec);
            if let Some(copy) = copy
                && let Some(to) = bytes.get_mut(block..block + BLOCK_BYTES)
            {
                to.copy_from_slice(&copy);
            }
        }
        _ => overwrite(bytes, block + within, input),
    }
}

/// Overwrites a part of the file with bytes of the input.
fn overwrite(bytes: &mut [u8], at: usize, input: &mut FuzzInput<'_>) {
    let len = usize::from(input.u8());
    let new = input.take(len);
    if let Some(old) = bytes.get_mut(at..at + new.len()) {
        old.copy_from_slice(new);
    }
}

fn read_segments(files: &SimFiles) -> BTreeMap<PathBuf, Vec<u8>> {
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|suffix| suffix == "log");
    let paths = files.paths().into_iter().filter(is_segment);
    paths.map(|path| (path.clone(), files.content(&path).unwrap_or_default())).collect()
}

/// Appends an entry to every group, cuts the power and checks that all entries are still there.
fn append_and_reopen(files: &SimFiles, log: Log, mut found: LogContents) {
    for (group, (state, entries)) in &mut found {
        let last = state.last.unwrap_or_default();
        let Some(index) = last.index.checked_add(1) else { return };
        let log_id = LogId::new(last.term, index);
        let payload = EntryPayload::Commands(Bytes::from_static(b"one more"));
        let entry = Record::Entry { group: *group, log_id, payload: payload.clone() };
        log.append_wait(vec![entry]).expect("the log accepts appends");
        state.first.get_or_insert(index);
        state.last = Some(log_id);
        entries.push((log_id, payload));
    }
    drop(log);
    files.power_cut();
    let log = open(files).expect("the log opens again");
    assert_eq!(read_contents(&log), Some(found), "no entry is lost");
}
