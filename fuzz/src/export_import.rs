//! Imports files with correct CRCs and arbitrary content. An import must succeed completely or
//! change nothing. After an import, the shard must work normally.

use switchboard_engine::{
    DeviceId, Rules,
    internal::{Command, FORMAT_NEWEST, RaiseFormat, Shard},
};

use crate::{
    SeedInput,
    fuzz_replica::{
        FuzzReplica, ack, claim, enqueue, put_large_value, sample_shard, sample_value_writes,
    },
    sections,
};

const MAGIC: &[u8; 8] = b"SBEXPT01";

/// Returns the seed corpus: the exports of a shard with all kinds of data, of an empty shard, of a
/// shard with a large value, and of one whose devices share their records.
pub fn seeds() -> Vec<SeedInput> {
    let empty = FuzzReplica::new_initialized(Rules::default());
    let mut large = FuzzReplica::new_initialized(Rules::default());
    large.propose_one(put_large_value());
    let export = |replica: FuzzReplica| replica.export().expect("an export");
    let mut shared = sample_shard();
    shared.propose_one(Command::RaiseFormat(RaiseFormat { to: FORMAT_NEWEST }));
    vec![
        ("full", export(sample_shard())),
        ("empty", export(empty)),
        ("large", export(large)),
        ("shared", export(shared)),
    ]
}

/// Imports `data` into a shard that has a message already.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let export = sections::repair(MAGIC, data);
    let header = Shard::read_export_header(&mut &export[..]);
    let mut replica = FuzzReplica::new_initialized(Rules::default());
    let bob = DeviceId::new("bob", 1);
    replica.propose_one(Command::Enqueue(enqueue(&bob, 1, b"before")));
    let before = replica.shard.state_hash();

    if replica.import(&export).is_err() {
        assert_eq!(replica.shard.state_hash(), before, "a failed import changes nothing");
        let page = replica.shard.fetch(&bob, 0, 10, usize::MAX).expect("bodies are still there");
        assert_eq!(page.messages.len(), 1);
        replica.propose_one(Command::Enqueue(enqueue(&bob, 2, b"after")));
        return;
    }
    let header = header.expect("an imported export has a header");
    assert_eq!(replica.shard.applied(), header.at);
    let imported = replica.shard.state_hash();

    // All message bodies have been imported, so the state can be exported again.
    let again = replica.export().expect("an imported state can be exported");
    let other = FuzzReplica::new_initialized(Rules::default());
    other.import(&again).expect("and imported again");
    assert_eq!(other.shard.state_hash(), imported, "the second import has the same state");
    assert_eq!(other.shard.body_bytes(), replica.shard.body_bytes());
    assert_eq!(other.export().map(|it| it.len()), Some(again.len()), "and the same bodies");
    let values = replica.read_sample_values().expect("imported values can be read");
    assert_eq!(other.read_sample_values(), Some(values));

    let mut replica = replica.reopen(true).expect("an import is durable");
    assert_eq!(replica.shard.state_hash(), imported, "the restart has the same state");
    apply_entries(&mut replica);
}

/// Applies entries of several kinds after an import.
fn apply_entries(replica: &mut FuzzReplica) {
    let last = replica.shard.applied().expect("an import has a last entry");
    if last.index >= switchboard_engine::internal::limits::LOG_INDEX_MAX - 4 {
        return;
    }
    let one = DeviceId::new("ann", 1);
    let all = DeviceId::new("ann", 0);
    replica.propose(&[Command::Enqueue(enqueue(&all, 77, b"new")), claim(&one, 9, b"")]);
    replica.propose(&[&[ack(&one, 0, u64::MAX, Vec::new())][..], &sample_value_writes()].concat());
    replica.now_ms = replica.now_ms.saturating_add(100 * 24 * 60 * 60 * 1000);
    replica.propose_one(Command::Tick);
    let at_end = replica.shard.state_hash();
    if replica.shard.checkpoint().is_ok() {
        assert_eq!(replica.shard.state_hash(), at_end, "a checkpoint changes nothing");
    }
}
