//! Loads checkpoints with correct CRCs and arbitrary content. The engine must either refuse a
//! checkpoint, or be able to write its state and load it again.

use std::path::{Path, PathBuf};

use switchboard_engine::{
    DeviceId, LogId, ShardOpenError,
    internal::{EntryPayload, fs::sim::SimFiles},
};

use crate::{
    SeedInput,
    fuzz_replica::{DIR, FuzzReplica, GROUP, create_file, put_large_value, sample_shard},
    sections,
};

const MAGIC: &[u8; 8] = b"SBCKPT01";

fn is_checkpoint(path: &Path) -> bool {
    path.extension().is_some_and(|suffix| suffix == "ckpt")
}

/// Takes a sample checkpoint, and returns the path and content of each of its files. The log is not
/// included.
fn create_checkpoint_files() -> Vec<(PathBuf, Vec<u8>)> {
    let mut replica = sample_shard();
    replica.propose_one(put_large_value());
    replica.shard.checkpoint().expect("a checkpoint");
    let is_state = |path: &PathBuf| {
        let parts: Vec<_> = path.strip_prefix(DIR).into_iter().flat_map(Path::iter).collect();
        parts.len() > 1
    };
    let paths = replica.files.paths().into_iter().filter(is_state);
    let read = |path: PathBuf| {
        let bytes = replica.files.content(&path).unwrap_or_default();
        (path, bytes)
    };
    paths.map(read).collect()
}

/// Returns the seed corpus: a valid checkpoint.
pub fn seeds() -> Vec<SeedInput> {
    let files = create_checkpoint_files().into_iter();
    files.filter(|(path, _)| is_checkpoint(path)).map(|(_, bytes)| ("valid", bytes)).collect()
}

/// Loads `data` as a checkpoint, with the body and id files of the seed checkpoint.
fn load(data: &[u8]) -> Result<FuzzReplica, ShardOpenError> {
    thread_local! {
        static OTHER_FILES: Vec<(PathBuf, Vec<u8>)> = create_checkpoint_files()
            .into_iter()
            .filter(|(path, _)| !is_checkpoint(path))
            .collect();
    }
    let checkpoint = sections::repair(MAGIC, data);
    let index = sections::read_applied_index(&checkpoint).unwrap_or(0);
    let files = SimFiles::new(1);
    let name = format!("checkpoints/{GROUP}-{index:016x}.ckpt");
    create_file(&files, &Path::new(DIR).join(name), &checkpoint);
    OTHER_FILES.with(|others| {
        for (path, bytes) in others {
            create_file(&files, path, bytes);
        }
    });
    FuzzReplica::open(files)
}

/// Checks one checkpoint.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let Ok(replica) = load(data) else { return };

    call_read_methods(&replica);
    let (at, hash) = replica.shard.state_hash();
    assert_eq!(replica.shard.state_hash(), (at, hash), "a hash changes nothing");
    // Appends one more entry, because a checkpoint is written only if there is a new entry.
    let next = LogId::new(at.term, at.index.wrapping_add(1));
    if next.index == 0 || replica.append(next, &EntryPayload::Blank).is_none() {
        return;
    }
    let after_append = replica.shard.state_hash();
    assert_eq!(after_append, (next, hash), "a blank entry changes the log id only");
    // The new checkpoint fails if the state refers to wrong message bodies.
    if replica.shard.checkpoint().is_err() {
        return;
    }
    let replica = replica.reopen(true).expect("a new checkpoint loads");
    assert_eq!(replica.shard.state_hash(), after_append, "a new checkpoint has the same state");
    call_read_methods(&replica);
}

/// Calls all read methods. Damage must cause an error, never a panic.
fn call_read_methods(replica: &FuzzReplica) {
    let _ = (replica.export(), replica.read_sample_values());
    let _ = (replica.shard.stats(), replica.shard.next_due_ms(), replica.shard.rules());
    for number in 1..=2 {
        let device = DeviceId::new("ann", number);
        let _ = replica.shard.fetch(&device, 0, 1_024, usize::MAX);
        let _ = (replica.shard.stat(&device), replica.shard.push_token(&device));
    }
    let _ = replica.shard.locate(b"ann");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_copy_of_a_message_must_end_within_its_body_file() {
        let (_, valid) = seeds().remove(0);
        let crc_and_body_len = [0xcd, 0x3c, 0x71, 0x9d, 14, 0];
        let is_copy = |at: &usize| valid[*at..].starts_with(&crc_and_body_len);
        let copies: Vec<_> = (0..valid.len()).filter(is_copy).collect();
        assert_eq!(copies.len(), 2, "both devices have the message \"to all devices\"");
        for at in copies {
            let mut too_long = valid.clone();
            too_long[at + 5] = 0xff;
            assert!(matches!(load(&too_long), Err(ShardOpenError::Bodies(_))));
        }
    }
}
