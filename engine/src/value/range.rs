//! A range of names in byte order.

use super::ValueKey;
use crate::limits::{SHORT_KEY_BYTES_MAX, VALUE_KEY_BYTES_MAX};

/// From `start` up to, but without, `end`.
#[derive(Clone)]
pub(crate) struct NameRange {
    pub(crate) start: ValueKey,
    /// `None`: there is no end.
    pub(crate) end: Option<ValueKey>,
}

impl NameRange {
    pub(crate) fn all() -> Self {
        Self::with_prefix(&[])
    }

    pub(crate) fn with_prefix(prefix: &[u8]) -> Self {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|at| ValueKey::join(&[&prefix[..at], &[prefix[at] + 1]]));
        Self { start: ValueKey::join(&[prefix]), end }
    }

    /// The names that have `prefix` and are above `after`.
    pub(crate) fn of_page(prefix: &ValueKey, after: Option<&ValueKey>) -> Self {
        let mut range = Self::with_prefix(prefix.name());
        after.into_iter().for_each(|after| range.start_after(after.name()));
        range
    }

    /// Leaves out the names up to and including `name`.
    pub(crate) fn start_after(&mut self, name: &[u8]) {
        if self.start.name() <= name {
            self.start = ValueKey::join(&[name, &[0]]);
        }
    }

    /// Leaves out the names up to and including all that have `prefix`.
    pub(crate) fn start_after_prefix(&mut self, prefix: &[u8]) {
        match Self::with_prefix(prefix).end {
            Some(end) => self.start = end,
            None => self.end = Some(self.start.clone()),
        }
    }

    /// The longest prefix of keys that is common to a range within one scope.
    pub(crate) fn common_key_prefix(&self) -> &[u8] {
        let (_, _, start) = self.start.parts();
        let end = self.end.as_ref().and_then(|end| end.name().strip_prefix(self.start.scope()));
        let pairs = start.iter().zip(end.unwrap_or_default()).take(VALUE_KEY_BYTES_MAX);
        &start[..pairs.take_while(|(one, other)| one == other).count()]
    }

    /// A key just below a range within one scope. `None` if there is none. Only a long key can lie
    /// between it and the range. A short start gives a short key, which older nodes take too.
    pub(crate) fn key_before_start(&self) -> Option<Vec<u8>> {
        let (_, _, start) = self.start.parts();
        let (last, head) = start.split_last()?;
        let mut key = head.to_vec();
        if let Some(lower) = last.checked_sub(1) {
            key.push(lower);
            key.resize(key.len().clamp(SHORT_KEY_BYTES_MAX, VALUE_KEY_BYTES_MAX), u8::MAX);
        }
        Some(key)
    }

    /// Makes `name` the last one.
    pub(crate) fn end_after(&mut self, name: &[u8]) {
        self.end = Some(ValueKey::join(&[name, &[0]]));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.start.name() <= name && !self.ends_before(name)
    }

    pub(crate) fn ends_before(&self, name: &[u8]) -> bool {
        self.end.as_ref().is_some_and(|end| end.name() <= name)
    }

    /// Whether the range ends at `bound` or before it. `None` is above all names.
    pub(crate) fn ends_by(&self, bound: Option<&ValueKey>) -> bool {
        bound.is_none_or(|bound| self.end.as_ref().is_some_and(|end| end <= bound))
    }
}
