//! The runs of a deep mailbox, ordered by seq and by expiry. An operation finds its runs in logarithmic
//! time, and visits no others.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    ops::RangeInclusive,
};

use super::{UsageByKind, message_run::MessageRun};
use crate::{command::MessageKind, state::messaging::users::QueuedMessage};

/// What a run takes in both trees, with its share of spare capacity.
const RUN_BYTES: usize = 256;
/// The first nodes of both trees.
const ROOT_BYTES: usize = 832;

#[derive(Clone, Debug, Default)]
pub(crate) struct RunTree {
    /// No run is empty. Its key is above all seqs of earlier runs, and not above its own.
    runs: BTreeMap<u64, MessageRun>,
    /// The next expiry and the key of each run.
    expiries: BTreeSet<(u64, u64)>,
    usage: UsageByKind,
    /// All content has a higher seq. With this, dropping the oldest content skips a receipt only once.
    pub(super) content_after_seq: u64,
    /// `None` until the ledger of the senders of content has asked for changes.
    content_changes: Option<RunChanges>,
    receipt_changes: Option<RunChanges>,
}

/// Where a mailbox has changed since a ledger was compared with it. It is no part of the replicated state.
/// The default says that everything may have changed.
#[derive(Clone, Debug, Default)]
pub(super) struct RunChanges {
    /// The highest seq at the comparison.
    tail: u64,
    /// The key and the former last seq of each run up to `tail` that has lost messages.
    shortened: BTreeMap<u64, u64>,
}

impl RunChanges {
    fn note_removal(&mut self, key: u64, last_seq: u64) {
        if key <= self.tail {
            self.shortened.entry(key).or_insert(last_seq);
        }
    }

    pub(super) fn into_ranges(self) -> impl Iterator<Item = RangeInclusive<u64>> {
        let later = self.tail + 1..=u64::MAX;
        self.shortened.into_iter().map(|(key, last_seq)| key..=last_seq).chain([later])
    }
}

impl RunTree {
    pub(super) fn new(first: MessageRun) -> Self {
        let mut tree = Self { usage: first.usage(), ..Self::default() };
        tree.insert_run(0, first);
        tree
    }

    fn insert_run(&mut self, key: u64, run: MessageRun) {
        self.expiries.insert((run.next_expiry_ms(), key));
        self.runs.insert(key, run);
    }

    pub(super) fn usage(&self) -> UsageByKind {
        self.usage
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let message_bytes = self.usage.total().messages as usize * size_of::<QueuedMessage>();
        size_of::<Self>() + ROOT_BYTES + self.runs.len() * RUN_BYTES + message_bytes
    }

    pub(super) fn next_expiry_ms(&self) -> u64 {
        self.expiries.first().map_or(u64::MAX, |(at_ms, _)| *at_ms)
    }

    pub(super) fn last_run(&self) -> &[QueuedMessage] {
        self.runs.last_key_value().map_or(&[], |(_, run)| run.as_slice())
    }

    /// The only run that can hold `seq`.
    pub(super) fn run_at(&self, seq: u64) -> &[QueuedMessage] {
        self.runs.range(..=seq).next_back().map_or(&[], |(_, run)| run.as_slice())
    }

    /// The runs that follow [`Self::run_at`], with their keys.
    pub(super) fn runs_after(&self, seq: u64) -> btree_map::Range<'_, u64, MessageRun> {
        self.runs.range(seq.saturating_add(1)..)
    }

    pub(super) fn runs_mut(&mut self) -> btree_map::ValuesMut<'_, u64, MessageRun> {
        self.runs.values_mut()
    }

    /// The runs in which a message may have expired.
    pub(super) fn due_runs(&self, now_ms: u64) -> impl Iterator<Item = &[QueuedMessage]> {
        self.expiries.range(..=(now_ms, u64::MAX)).map(|(_, key)| self.run_at(*key))
    }

    pub(super) fn push(&mut self, message: QueuedMessage) {
        self.usage.add(&message);
        let Some(mut last) = self.runs.last_entry().filter(|last| !last.get().is_full()) else {
            let mut run = MessageRun::new(message);
            run.reserve(self.usage.total().messages as usize / 4);
            return self.insert_run(message.seq(), run);
        };
        if message.expires_at_ms() < last.get().next_expiry_ms() {
            self.expiries.remove(&(last.get().next_expiry_ms(), *last.key()));
            self.expiries.insert((message.expires_at_ms(), *last.key()));
        }
        last.get_mut().push(message);
    }

    pub(super) fn remove(&mut self, seqs: &RangeInclusive<u64>) {
        let mut highest = *seqs.end();
        while let Some(key) = self.shorten_run_at(highest, |run| run.remove(seqs))
            && key > *seqs.start()
        {
            highest = key - 1;
        }
    }

    pub(super) fn drop_expired(&mut self, now_ms: u64) {
        while let Some(&(at_ms, key)) = self.expiries.first()
            && at_ms <= now_ms
        {
            self.shorten_run_at(key, |run| run.drop_expired(now_ms));
        }
    }

    /// Lets `remove` take messages out of the run that can hold `seq`. Returns the key of that run.
    fn shorten_run_at(&mut self, seq: u64, remove: impl FnOnce(&mut MessageRun)) -> Option<u64> {
        let (&key, run) = self.runs.range_mut(..=seq).next_back()?;
        let last_seq = run.as_slice().last()?.seq();
        for changes in self.content_changes.iter_mut().chain(&mut self.receipt_changes) {
            changes.note_removal(key, last_seq);
        }
        let usage_before = run.usage();
        let expiry_before_ms = run.next_expiry_ms();
        remove(run);
        self.usage = self.usage.minus(usage_before.minus(run.usage()));
        if run.as_slice().is_empty() {
            self.expiries.remove(&(expiry_before_ms, key));
            self.runs.remove(&key);
        } else if run.next_expiry_ms() != expiry_before_ms {
            self.expiries.remove(&(expiry_before_ms, key));
            self.expiries.insert((run.next_expiry_ms(), key));
        }
        Some(key)
    }

    /// Returns the changes since the last call with this `kind`.
    pub(super) fn take_changes(&mut self, kind: MessageKind) -> RunChanges {
        let tail = self.last_run().last().map_or(0, QueuedMessage::seq);
        let changes = match kind {
            MessageKind::Content => &mut self.content_changes,
            MessageKind::Receipt => &mut self.receipt_changes,
        };
        changes.replace(RunChanges { tail, shortened: BTreeMap::new() }).unwrap_or_default()
    }

    /// Takes the run out if there is exactly one. The tree must then be dropped.
    pub(super) fn take_only_run(&mut self) -> Option<MessageRun> {
        if self.runs.len() == 1 { self.runs.pop_first().map(|(_, run)| run) } else { None }
    }
}
