//! Iterates over values in the order of their keys.

use std::{collections::VecDeque, fmt, iter::FusedIterator};

use super::{ValueError, Values};
use crate::{Value, ValueInfo, limits::ITERATOR_PAGE_MAX, state::ScanDirection, value::NameRange};

/// The values of a prefix or a range, in the byte order of their keys. `rev` reverses that order.
///
/// It holds no lock, so any thread may write meanwhile, also its own. It is no snapshot: it yields each
/// key that exists all the time, once, and no expired value. Whether it shows a later write is open,
/// because it reads up to 256 values ahead.
#[must_use = "an iterator reads nothing until it is used"]
pub struct ValueIter<'a> {
    values: Values<'a>,
    /// The names between the two pages. An error is yielded once, and `Ok(None)` stands for no names.
    unread: Result<Option<NameRange>, ValueError>,
    /// For each end, the records that were read ahead, the next one first.
    pages: [VecDeque<ValueInfo>; 2],
    /// Grows, so that the first value is quick to get.
    page_max: usize,
}

impl fmt::Debug for ValueIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ValueIter")
    }
}

impl<'a> ValueIter<'a> {
    pub(super) fn new(values: Values<'a>, range: Result<NameRange, ValueError>) -> Self {
        Self { values, unread: range.map(Some), pages: Default::default(), page_max: 1 }
    }

    fn read_page(&mut self, direction: ScanDirection) -> Result<(), ValueError> {
        let Some(mut range) = std::mem::replace(&mut self.unread, Ok(None))? else { return Ok(()) };
        let page = self.values.store.shard.scan_range(&range, direction, self.page_max);
        self.page_max = (self.page_max * 4).min(ITERATOR_PAGE_MAX);
        if let Some(last) = page.values.last().filter(|_| page.more) {
            match direction {
                ScanDirection::Forward => range.start_after(last.0.name()),
                ScanDirection::Backward => range.end = Some(last.0.key()),
            }
            self.unread = Ok(Some(range));
        }
        self.pages[direction as usize] = page.values.into();
        Ok(())
    }

    /// The next record, which may have expired.
    pub(super) fn next_info(&mut self, to: ScanDirection) -> Result<Option<ValueInfo>, ValueError> {
        let (own, other) = (to as usize, 1 - to as usize);
        if self.pages[own].is_empty() {
            self.read_page(to)?;
        }
        Ok(self.pages[own].pop_front().or_else(|| self.pages[other].pop_back()))
    }

    fn read_next(&mut self, direction: ScanDirection) -> Result<Option<Value>, ValueError> {
        while let Some(info) = self.next_info(direction)? {
            if let Some(value) = self.values.load_if_live(info)? {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }
}

impl Iterator for ValueIter<'_> {
    type Item = Result<Value, ValueError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next(ScanDirection::Forward).transpose()
    }
}

impl DoubleEndedIterator for ValueIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.read_next(ScanDirection::Backward).transpose()
    }
}

impl FusedIterator for ValueIter<'_> {}
