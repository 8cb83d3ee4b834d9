//! A range of names in byte order.

use super::ValueKey;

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

    /// Makes `name` the last one.
    pub(crate) fn end_after(&mut self, name: &[u8]) {
        self.end = Some(ValueKey::join(&[name, &[0]]));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.start.name() <= name && self.end.as_ref().is_none_or(|end| name < end.name())
    }

    /// Whether the range ends at `bound` or before it. `None` is above all names.
    pub(crate) fn ends_by(&self, bound: Option<&ValueKey>) -> bool {
        bound.is_none_or(|bound| self.end.as_ref().is_some_and(|end| end <= bound))
    }
}
