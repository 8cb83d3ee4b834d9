//! Collects the strings of a hash, a set or a sorted set within a limit of memory.

use std::ops::Range;

use bytes::Bytes;

use super::{BAD_FORMAT, TOO_LARGE};
use crate::RespError;

/// What an element counts beside its length, so that empty ones also reach the limit.
const ELEMENT_OVERHEAD_BYTES: usize = 8;

/// The members of a set, or names and their values in turns.
pub(super) struct DumpElements {
    /// All elements in one allocation.
    data: Vec<u8>,
    ends: Vec<usize>,
    bytes_left: usize,
}

impl DumpElements {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { data: Vec::new(), ends: Vec::new(), bytes_left: bytes_max }
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn push(&mut self, element: &[u8]) -> Result<(), RespError> {
        let bytes = element.len() + ELEMENT_OVERHEAD_BYTES;
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(TOO_LARGE)?;
        self.data.extend_from_slice(element);
        self.ends.push(self.data.len());
        Ok(())
    }

    pub(super) fn push_number(&mut self, number: i64) -> Result<(), RespError> {
        self.push(number.to_string().as_bytes())
    }

    pub(super) fn into_members(mut self) -> Result<Vec<Bytes>, RespError> {
        self.check_items(1)?;
        let data = Bytes::from(std::mem::take(&mut self.data));
        Ok((0..self.len()).map(|index| data.slice(self.range(index))).collect())
    }

    pub(super) fn into_fields(mut self) -> Result<Vec<(Bytes, Bytes)>, RespError> {
        self.check_items(2)?;
        let data = Bytes::from(std::mem::take(&mut self.data));
        let element = |index| data.slice(self.range(index));
        Ok((0..self.len()).step_by(2).map(|index| (element(index), element(index + 1))).collect())
    }

    fn range(&self, index: usize) -> Range<usize> {
        index.checked_sub(1).map_or(0, |previous| self.ends[previous])..self.ends[index]
    }

    /// Fails unless there are items of `width` elements each, whose first elements all differ.
    fn check_items(&self, width: usize) -> Result<(), RespError> {
        let mut names: Vec<&[u8]> =
            (0..self.len()).step_by(width).map(|index| &self.data[self.range(index)]).collect();
        names.sort_unstable();
        let has_duplicate = names.windows(2).any(|pair| pair[0] == pair[1]);
        if names.is_empty() || has_duplicate || !self.len().is_multiple_of(width) {
            return Err(BAD_FORMAT);
        }
        Ok(())
    }
}
