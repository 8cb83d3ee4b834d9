//! The memory that the state of a shard takes, by kind of data.
//!
//! Each table keeps its own count as it changes, so reading the count visits no record. Holes that later
//! records can fill do not count, so the count falls with the first removal.
//!
//! Arrays count by their capacity, which depends on a replica's history. So `apply` must never read
//! these sums: a leader admits commands by them, before the log.

use std::{iter::Sum, ops::Add};

/// Formats a size in the largest unit in which the number is at least 1.
pub fn format_bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}

/// Bytes of memory, by the kind of data that takes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateMemory {
    /// Values, and the remembered replies to their writes.
    pub values: u64,
    /// Waiting messages without their bodies, and the ledgers of their senders.
    pub messages: u64,
    /// Users, with their devices and sessions.
    pub users: u64,
    /// Public keys, signed lists of devices, and push tokens.
    pub keys: u64,
    /// Access lists, recipients, debts, reports and revocations.
    pub lists: u64,
    /// The ids by which repeated messages are recognised.
    pub message_ids: u64,
    /// The marks by which repeated calls are recognised.
    pub marks: u64,
}

impl StateMemory {
    /// The bytes of each kind, with the name of its field.
    #[must_use]
    pub fn by_kind(self) -> [(&'static str, u64); 7] {
        let Self { values, messages, users, keys, lists, message_ids, marks } = self;
        [
            ("values", values),
            ("messages", messages),
            ("users", users),
            ("keys", keys),
            ("lists", lists),
            ("message_ids", message_ids),
            ("marks", marks),
        ]
    }

    /// What counts against the memory limit.
    #[must_use]
    pub fn total(self) -> u64 {
        self.by_kind().iter().map(|(_, bytes)| bytes).sum()
    }

    /// The *records*: all that a block, a revocation, an erasure or the removal of a device can add to.
    #[must_use]
    pub fn record_bytes(self) -> u64 {
        self.keys + self.lists + self.marks
    }

    /// The item of [`Self::by_kind`] with most bytes.
    #[must_use]
    pub fn largest_kind(self) -> (&'static str, u64) {
        self.by_kind().into_iter().max_by_key(|(_, bytes)| *bytes).unwrap_or_default()
    }

    /// Half of each kind: what a shard keeps after a split.
    #[must_use]
    pub fn halved(self) -> Self {
        self.combine(self, |bytes, _| bytes / 2)
    }

    fn combine(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            values: combine(self.values, other.values),
            messages: combine(self.messages, other.messages),
            users: combine(self.users, other.users),
            keys: combine(self.keys, other.keys),
            lists: combine(self.lists, other.lists),
            message_ids: combine(self.message_ids, other.message_ids),
            marks: combine(self.marks, other.marks),
        }
    }
}

impl Add for StateMemory {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }
}

impl Sum for StateMemory {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}

/// The entries that a node of a `BTreeMap` has room for.
const TREE_NODE_ENTRIES: usize = 11;

/// What an entry of a large `BTreeMap` takes. Its nodes are a little more than half full.
pub(super) const fn tree_entry_bytes<T>() -> u64 {
    size_of::<T>() as u64 * 7 / 4
}

/// What a `BTreeMap` takes that may be small.
pub(super) fn tree_bytes<T>(entries: usize) -> u64 {
    let root_bytes = if entries > 0 { (TREE_NODE_ENTRIES + 1) * size_of::<T>() } else { 0 };
    (entries as u64 * tree_entry_bytes::<T>()).max(root_bytes as u64)
}

/// What the allocator takes for a name or a short array.
pub(super) fn allocation_bytes(len: usize) -> u64 {
    len.next_multiple_of(16) as u64
}
