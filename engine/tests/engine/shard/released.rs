//! In each format of a release, `apply` gives the replies and the state that this release gave.
//! Otherwise replicas would diverge, when one replays an old entry that another has in a checkpoint.
//!
//! `scripts/released-data` has recorded the runs with release 0.8.0. Each line of a run has a group, the
//! bytes of an entry, a digest of its replies, and the low half of the state hash after it. If this test
//! fails, the change needs a new format.
//!
//! Two rules need tables that are too large to record: `recorded_runs.rs` fills that of revocations,
//! and a unit test of `MetaState` that of gateways.

mod reply_digest;

use std::{fs, path::Path};

use switchboard_engine::{
    GroupId, LogId, Session,
    internal::{EnqueueReply, EntryPayload, Reply, log::Record},
};

use super::{golden::from_hex, support::TestReplica};

const FORMAT_LAST_RELEASED: u32 = 10;

/// Copies a shard to the group that takes it over.
fn copy_to_successor(predecessor: &TestReplica, group: GroupId) -> TestReplica {
    let mut export = Vec::new();
    predecessor.shard.export(&mut export).unwrap();
    let successor = TestReplica::of_group(2, group);
    successor.shard.import_predecessor(predecessor.shard.group(), None, &mut &export[..]).unwrap();
    let upto = successor.shard.applied().unwrap();
    successor.log.append_wait(vec![Record::Purge { group, upto }]).unwrap();
    successor
}

fn replay(run: &Path) {
    let text = fs::read_to_string(run).unwrap();
    let lines = Vec::from_iter(text.lines().map(|line| Vec::from_iter(line.split(' '))));
    let mut replica = TestReplica::of_group(1, lines[0][0].parse().unwrap());
    for (number, fields) in (1..).zip(&lines) {
        let [group, entry, digest, hash] = fields[..] else { panic!("invalid line {number}") };
        let group = group.parse().unwrap();
        if group != replica.shard.group() {
            replica = copy_to_successor(&replica, group);
        }
        let entry = EntryPayload::Commands(from_hex(entry).into());
        let replies = replica.append(LogId::new(1, number), &entry);
        let place = format!("entry {number} of {}", run.display());
        let found_digest = format!("{:x}", reply_digest::digest_replies(&replies));
        assert_eq!(found_digest, digest, "the replies to {place} have changed: {replies:#?}");
        let found_hash = format!("{:x}", replica.shard.state_hash().1 as u64);
        assert_eq!(found_hash, hash, "the state after {place} has changed");
        if number == lines.len() as u64 / 2 {
            replica.shard.checkpoint().unwrap();
            replica = replica.reopen();
        }
    }
}

#[test]
fn old_entries_give_the_replies_and_hashes_of_the_release_in_every_format() {
    let root = crate::unpack("shard/released/runs.tar.gz");
    for format in 1..=FORMAT_LAST_RELEASED {
        for run in fs::read_dir(root.path().join(format!("format-{format}"))).unwrap() {
            replay(&run.unwrap().path());
        }
    }
}
