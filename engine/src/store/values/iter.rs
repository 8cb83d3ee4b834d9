//! Iterates over values in the order of their keys.

use std::{fmt, iter::FusedIterator, mem};

use super::{ValueError, Values};
use crate::{
    Value, ValueInfo, ValuePage, limits::ITERATOR_PAGE_MAX, state::ScanDirection, value::NameRange,
};

/// The values of a prefix or a range, in the byte order of their keys. `rev` reverses that order.
///
/// It holds no lock, so any thread may write meanwhile, also its own. It is no snapshot: it yields each
/// key that exists all the time, once, and no expired value. It reads up to 256 values ahead, so it may
/// miss a later write of a single value. But after a batch, it yields nothing older.
#[must_use = "an iterator reads nothing until it is used"]
pub struct ValueIter<'a> {
    values: Values<'a>,
    /// The names that were left before `ahead` was read. An error is yielded once, and `Ok(None)` stands
    /// for no names.
    rest: Result<Option<NameRange>, ValueError>,
    ahead: Option<ReadAhead>,
}

/// The records at one end of an iterator.
struct ReadAhead {
    page: ValuePage,
    /// How many records of the page were yielded.
    yielded: usize,
    direction: ScanDirection,
    /// The shard's count of batches before the records were read.
    batch_version: u64,
}

impl fmt::Debug for ValueIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ValueIter")
    }
}

impl<'a> ValueIter<'a> {
    pub(super) fn new(values: Values<'a>, range: Result<NameRange, ValueError>) -> Self {
        Self { values, rest: range.map(Some), ahead: None }
    }

    /// The next record, which may have expired.
    pub(super) fn next_info(&mut self, to: ScanDirection) -> Result<Option<ValueInfo>, ValueError> {
        if self.values.store.is_forked() {
            let rest = mem::replace(&mut self.rest, Ok(None))?;
            return rest.map_or(Ok(None), |_| Err(ValueError::Forked));
        }
        let batch_version = self.values.store.shard.value_batch_version();
        // Pages grow, so that the first value is quick to get.
        let mut page_max = 1;
        if let Some(ahead) = &mut self.ahead
            && ahead.direction == to
            && ahead.batch_version == batch_version
        {
            if let Some(info) = ahead.page.values.get(ahead.yielded) {
                ahead.yielded += 1;
                return Ok(Some(info.clone()));
            }
            if !ahead.page.more {
                self.rest = Ok(None);
            }
            page_max = (ahead.yielded * 4).min(ITERATOR_PAGE_MAX);
        }
        let Some(rest) = self.take_rest()? else { return Ok(None) };
        let page = self.values.store.shard.scan_range(&rest, to, page_max);
        let Some(first) = page.values.first().cloned() else { return Ok(None) };
        self.rest = Ok(Some(rest));
        self.ahead = Some(ReadAhead { page, yielded: 1, direction: to, batch_version });
        Ok(Some(first))
    }

    /// Lists the values without their bytes, so it reads no file.
    #[doc(hidden)]
    pub fn into_infos(mut self) -> Result<Vec<ValueInfo>, ValueError> {
        let mut infos = Vec::new();
        while let Some(info) = self.next_info(ScanDirection::Forward)? {
            infos.extend(self.values.keep_if_live(info));
        }
        Ok(infos)
    }

    /// Returns the names that were not yielded, and leaves the iterator at its end.
    fn take_rest(&mut self) -> Result<Option<NameRange>, ValueError> {
        let mut rest = mem::replace(&mut self.rest, Ok(None))?;
        if let Some((rest, ahead)) = rest.as_mut().zip(self.ahead.take()) {
            let last = &ahead.page.values[ahead.yielded - 1].0;
            match ahead.direction {
                ScanDirection::Forward => rest.start_after(last.name()),
                ScanDirection::Backward => rest.end = Some(last.key()),
            }
        }
        Ok(rest)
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
