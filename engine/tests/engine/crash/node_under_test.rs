//! A node as Raft uses it: one log for several groups, some of them with a shard.
//!
//! Groups 0 to 3 have a log only, with random votes, truncations, purges and drops. Groups 4 and 5
//! have a shard each. Their entries have rising terms, and their last entries may be truncated
//! before they are committed. Committed entries are applied, saved by checkpoints, and purged
//! later. Many appends are in flight at a time.
//!
//! After a crash, the log must contain a prefix of the appends, including all acknowledged ones.
//! Each shard, once it has applied the committed entries, must have the state hash of a shard that
//! never crashed.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use switchboard_engine::internal::fs::Files;
use switchboard_engine::internal::fs::sim::{Random, SimFiles};
use switchboard_engine::internal::log::{Log, PinnedEntry, Record};
use switchboard_engine::{
    CheckpointError, GroupId, LogId, Rules,
    internal::{Command, EntryPayload, Init, Shard, ShardOptions},
};

use super::command_generator::{CommandGenerator, CommandSet, all_devices, random_pause_ms};
use super::crash_trigger::CrashTrigger;
use super::notice_commands::{compare_notices, generate_notice_commands};
use super::reference_shard::{ReferenceShard, any_disk, any_log_options, encode_payload};
use super::runner::{RunFailure, SystemUnderTest};
use crate::log::model::{LogModel, random_records};

/// The groups with a shard.
const SHARDS: [GroupId; 2] = [4, 5];
const DIR: &str = "/node";
const START_MS: u64 = 1_700_000_000_000;

/// A group that has a shard, and the shard's expected state.
struct ShardGroup {
    shard: Option<Shard>,
    /// A shard on a disk that never fails. It has applied all committed entries.
    reference: ReferenceShard,
    committed: u64,
    term: u64,
    /// Whether `Command::Init` has been proposed.
    is_initialized: bool,
}

pub(crate) struct NodeUnderTest {
    disk: SimFiles,
    crash_trigger: CrashTrigger,
    random: Random,
    now_ms: u64,
    commands: CommandGenerator,
    log: Option<Log>,
    groups: BTreeMap<GroupId, ShardGroup>,
    /// Model of the log after all acknowledged appends.
    durable: LogModel,
    /// Appends that are not acknowledged yet, in order.
    pending: VecDeque<Vec<Record>>,
    /// Model of the log after all appends, including the pending ones.
    appended: LogModel,
    /// Number of acknowledged appends that are still in `pending`.
    acknowledged: Arc<AtomicUsize>,
    /// All `Committed` records ever appended. A crash may lose any of them.
    commit_records: Vec<Record>,
    /// Entries that a reader has pinned, and their payloads. A purge must not change them.
    pinned: Vec<(PinnedEntry, EntryPayload)>,
    /// Whether pinned entries are released while the process works. If not, the log cannot recycle
    /// their segments, and must create new segments. The next process then finds segments that it
    /// can recycle.
    releases_pinned: bool,
}

impl SystemUnderTest for NodeUnderTest {
    fn new(seed: u64) -> Self {
        let group = |id| {
            let reference = ReferenceShard::new(id);
            (
                id,
                ShardGroup { shard: None, reference, committed: 0, term: 1, is_initialized: false },
            )
        };
        Self {
            disk: any_disk(seed),
            crash_trigger: CrashTrigger::new(),
            random: Random::new(seed ^ 0x0d0e),
            now_ms: START_MS,
            commands: CommandGenerator::default(),
            log: None,
            groups: SHARDS.into_iter().map(group).collect(),
            durable: LogModel::default(),
            pending: VecDeque::new(),
            appended: LogModel::default(),
            acknowledged: Arc::default(),
            commit_records: Vec::new(),
            pinned: Vec::new(),
            releases_pinned: true,
        }
    }

    fn disk(&self) -> &SimFiles {
        &self.disk
    }

    fn crash_trigger(&self) -> &CrashTrigger {
        &self.crash_trigger
    }

    fn close(&mut self) {
        self.pinned.clear();
        self.groups.values_mut().for_each(|group| group.shard = None);
        self.log = None;
    }

    fn open(&mut self) -> Result<(), RunFailure> {
        let files: Arc<dyn Files> = Arc::new(self.disk.clone());
        let opened = Log::open(files.clone(), Path::new(DIR), any_log_options(&mut self.random));
        if self.disk.is_down() {
            return Err(RunFailure::Crashed);
        }
        let log = opened
            .map_err(|error| RunFailure::wrong_data(format!("cannot open the log: {error}")))?;
        self.compare_log(&log)?;
        for id in SHARDS {
            let options = ShardOptions::default();
            let opened = Shard::open(log.clone(), files.clone(), Path::new(DIR), id, options);
            if self.disk.is_down() {
                return Err(RunFailure::Crashed);
            }
            let shard = opened.map_err(|error| {
                RunFailure::wrong_data(format!("cannot open group {id}: {error}"))
            })?;
            self.catch_up(&log, id, &shard)?;
            self.groups.entry(id).and_modify(|group| group.shard = Some(shard));
        }
        self.log = Some(log);
        self.releases_pinned = self.random.one_in(2);
        self.crash_trigger.begin_work();
        Ok(())
    }

    fn act(&mut self) -> Result<(), RunFailure> {
        self.now_ms += random_pause_ms(&mut self.random);
        let id = SHARDS[self.random.below(SHARDS.len() as u64) as usize];
        match self.random.below(32) {
            0..7 => self.propose(id),
            7..13 => self.commit(id)?,
            13..16 => {
                let records = random_records(&self.appended, &mut self.random);
                self.append(records);
            }
            16 => self.elect(id),
            17 => self.checkpoint(id)?,
            18 | 19 => self.purge(id),
            20 => self.pin_or_release(id)?,
            21 => self.log().step_silence(),
            _ => {
                self.log().step();
            }
        }
        self.take_acknowledged()?;
        self.check_pinned()?;
        if self.disk.is_down() {
            return Err(RunFailure::Crashed);
        }
        if self.log().stats().closed {
            return Err(RunFailure::wrong_data("the log closed without a crash"));
        }
        Ok(())
    }
}

impl NodeUnderTest {
    fn log(&self) -> &Log {
        self.log.as_ref().expect("opened before it is used")
    }

    fn group(&mut self, id: GroupId) -> &mut ShardGroup {
        self.groups.get_mut(&id).expect("one of the groups with a shard")
    }

    /// Checks that the log contains all acknowledged appends, followed by a possibly empty prefix
    /// of the pending ones.
    fn compare_log(&mut self, log: &Log) -> Result<(), RunFailure> {
        let mut differences = Vec::new();
        while let Some(difference) = self.durable.find_difference(log, &self.commit_records) {
            differences.push(difference);
            let Some(records) = self.pending.pop_front() else {
                let what = format!("the log matches no state that it has had: {differences:#?}");
                return Err(RunFailure::wrong_data(what));
            };
            self.durable.apply(&records);
        }
        self.pending.clear();
        self.acknowledged.store(0, Ordering::Relaxed);
        self.appended = self.durable.clone();
        Ok(())
    }

    /// Applies the committed entries that a newly opened shard lacks, and compares it with the
    /// reference.
    fn catch_up(&mut self, log: &Log, id: GroupId, shard: &Shard) -> Result<(), RunFailure> {
        let ShardGroup { reference, committed, .. } = &self.groups[&id];
        let next = shard.applied().map_or(1, |at| at.index + 1);
        if next > committed + 1 {
            return Err(RunFailure::wrong_data(format!(
                "group {id} has applied more than was committed"
            )));
        }
        for index in next..=*committed {
            let read = log.read(id, index..index + 1, usize::MAX);
            let read =
                read.map_err(|error| RunFailure::wrong_data(format!("group {id}: {error}")))?;
            let Some((at, payload)) = read.first() else {
                return Err(RunFailure::wrong_data(format!("group {id} has no entry {index}")));
            };
            let applied = shard.apply(*at, payload);
            applied
                .map_err(|error| RunFailure::wrong_data(format!("group {id}, {index}: {error}")))?;
        }
        if *committed > 0 && shard.state_hash() != reference.state_hash() {
            let found = shard.state_hash();
            let expected = reference.state_hash();
            let what = format!("the state of group {id} is {found:?} instead of {expected:?}");
            return Err(RunFailure::wrong_data(what));
        }
        compare_notices(shard, &reference.shard)?;
        for device in all_devices() {
            let found = shard.fetch(&device, 0, 1_024, usize::MAX);
            let found =
                found.map_err(|error| RunFailure::wrong_data(format!("{device:?}: {error}")))?;
            let expected = reference.shard.fetch(&device, 0, 1_024, usize::MAX);
            if found != expected.expect("the reference shard is readable") {
                return Err(RunFailure::wrong_data(format!(
                    "{device:?} of group {id} gets {found:#?}"
                )));
            }
        }
        Ok(())
    }

    fn append(&mut self, records: Vec<Record>) {
        self.appended.apply(&records);
        let is_commit = |record: &&Record| matches!(record, Record::Committed { .. });
        self.commit_records.extend(records.iter().filter(is_commit).cloned());
        if !records.is_empty() && records.iter().all(|record| is_commit(&record)) {
            // An append of only `Committed` records may be lost even if later appends survive, so
            // it is not tracked in `pending`.
            self.log().append(records, Box::new(|_| {}));
            return;
        }
        self.pending.push_back(records.clone());
        let acknowledged = self.acknowledged.clone();
        let count = move |result: Result<(), _>| {
            if result.is_ok() {
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
        };
        self.log().append(records, Box::new(count));
    }

    /// Moves acknowledged appends from `pending` to `durable`.
    fn take_acknowledged(&mut self) -> Result<(), RunFailure> {
        for _ in 0..self.acknowledged.swap(0, Ordering::Relaxed) {
            let records = self.pending.pop_front();
            let records = records
                .ok_or_else(|| RunFailure::wrong_data("more acknowledgements than appends"))?;
            self.durable.apply(&records);
        }
        Ok(())
    }

    /// Appends one or two entries to a group.
    fn propose(&mut self, id: GroupId) {
        let last = self.appended.state(id).last.map_or(0, |last| last.index);
        let mut records = Vec::new();
        for nth in 1..=1 + self.random.below(2) {
            let commands =
                if std::mem::replace(&mut self.group(id).is_initialized, true) && last + nth > 1 {
                    let shard = &self.groups[&id].reference.shard;
                    // The other shard stays in its old format.
                    if id == SHARDS[1] && self.random.one_in(2) {
                        generate_notice_commands(shard, CommandSet::Shard, &mut self.random)
                    } else {
                        self.commands.generate(shard, CommandSet::Shard, &mut self.random)
                    }
                } else {
                    let rules = Rules::default();
                    vec![Command::Init(Init { generation: 0, dedup_key: [7; 16], rules })]
                };
            let payload = encode_payload(self.now_ms, &commands);
            let log_id = LogId::new(self.group(id).term, last + nth);
            records.push(Record::Entry { group: id, log_id, payload });
        }
        self.append(records);
    }

    /// Commits and applies some of the durable entries.
    fn commit(&mut self, id: GroupId) -> Result<(), RunFailure> {
        let from = self.group(id).committed;
        // A pending append may replace a durable entry. Such an entry cannot be committed.
        let last = self.appended.state(id).last.map_or(0, |last| last.index);
        let is_durable = |index: &u64| {
            let durable = self.durable.log_id_at(id, *index);
            durable.is_some() && durable == self.appended.log_id_at(id, *index)
        };
        let durable = (from + 1..=last).take_while(is_durable).last().unwrap_or(from);
        let to = from + self.random.below(durable - from + 1);
        for index in from + 1..=to {
            let read = self.log().read(id, index..index + 1, usize::MAX);
            let read = match read {
                Ok(read) => read,
                Err(_) if self.disk.is_down() => return Err(RunFailure::Crashed),
                Err(error) => return Err(RunFailure::wrong_data(format!("group {id}: {error}"))),
            };
            let Some((at, payload)) = read.first() else {
                return Err(RunFailure::wrong_data(format!("entry {index} of group {id} is gone")));
            };
            let ShardGroup { shard, reference, committed, .. } = self.group(id);
            *committed = index;
            let expected = reference.apply(*at, payload);
            let applied = shard.as_ref().expect("opened before it is used").apply(*at, payload);
            let replies =
                applied.map_err(|e| RunFailure::wrong_data(format!("group {id}: {e}")))?;
            if replies != expected {
                let what = format!("group {id}, {at}: {replies:?} instead of {expected:?}");
                return Err(RunFailure::wrong_data(what));
            }
            if index == to {
                let record = Record::Committed { group: id, log_id: *at };
                self.append(vec![record]);
            }
        }
        Ok(())
    }

    /// Votes in a new term, and sometimes truncates uncommitted entries, as a new leader does.
    fn elect(&mut self, id: GroupId) {
        let ShardGroup { term, committed, .. } = self.group(id);
        *term += 1;
        let term = *term;
        let committed = *committed;
        let vote = Bytes::copy_from_slice(&term.to_le_bytes());
        self.append(vec![Record::Vote { group: id, bytes: vote }]);
        let last = self.appended.state(id).last.map_or(0, |last| last.index);
        if last > committed && self.random.one_in(2) {
            let keep = committed + self.random.below(last - committed);
            let after = self.log().log_id_at(id, keep);
            self.append(vec![Record::Truncate { group: id, after }]);
        }
    }

    fn checkpoint(&mut self, id: GroupId) -> Result<(), RunFailure> {
        let shard = self.groups[&id].shard.as_ref().expect("opened before it is used");
        let Some(at) = shard.applied() else { return Ok(()) };
        if shard.checkpoint_meta().is_some_and(|done| done.at >= at) {
            return Ok(());
        }
        // The checkpoint record is appended after all pending records, which become durable with
        // it.
        let record = vec![Record::Checkpoint { group: id, at }];
        self.appended.apply(&record);
        self.pending.push_back(record);
        match shard.checkpoint() {
            Ok(_) => {
                self.take_acknowledged()?;
                let record = self.pending.pop_front();
                let record = record
                    .ok_or_else(|| RunFailure::wrong_data("more acknowledgements than appends"))?;
                self.durable.apply(&record);
                Ok(())
            }
            Err(_) if self.disk.is_down() => Err(RunFailure::Crashed),
            Err(CheckpointError::Empty) => Err(RunFailure::wrong_data("nothing was applied")),
            Err(error) => Err(RunFailure::wrong_data(format!("group {id}: {error}"))),
        }
    }

    /// Purges up to a random entry at or before the checkpoint.
    fn purge(&mut self, id: GroupId) {
        let shard = self.groups[&id].shard.as_ref().expect("opened before it is used");
        let Some(checkpoint) = shard.checkpoint_meta() else { return };
        let state = self.appended.state(id);
        let Some(first) = state.first.filter(|first| *first <= checkpoint.at.index) else { return };
        let index = first + self.random.below(checkpoint.at.index - first + 1);
        if let Some(upto) = self.log().log_id_at(id, index) {
            self.append(vec![Record::Purge { group: id, upto }]);
        }
    }

    /// Pins an entry, or releases all pinned ones once there are several.
    fn pin_or_release(&mut self, id: GroupId) -> Result<(), RunFailure> {
        if self.pinned.len() > 3 {
            if !self.releases_pinned {
                return Ok(());
            }
            self.pinned.clear();
        }
        let Some(first) = self.appended.state(id).first else { return Ok(()) };
        let read = self.log().read(id, first..first + 1, usize::MAX);
        let pinned = self.log().pin_entry(id, first);
        match (pinned, read.as_deref()) {
            (Ok(pinned), Ok([(_, payload)])) => self.pinned.push((pinned, payload.clone())),
            _ if self.disk.is_down() => return Err(RunFailure::Crashed),
            (pinned, read) => {
                return Err(RunFailure::wrong_data(format!(
                    "entry {first} is lost: {pinned:?}, {read:?}"
                )));
            }
        }
        Ok(())
    }

    fn check_pinned(&mut self) -> Result<(), RunFailure> {
        if self.disk.is_down() {
            return Ok(());
        }
        for (pinned, expected) in &self.pinned {
            let found = pinned.payload();
            if found.as_ref().ok() != Some(expected) {
                return Err(RunFailure::wrong_data(format!(
                    "pinned entry {pinned:?} has changed: {found:?}"
                )));
            }
        }
        Ok(())
    }
}
