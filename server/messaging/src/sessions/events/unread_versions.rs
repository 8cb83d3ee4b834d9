//! Tells a reader of the event log which events concern it.
//!
//! The events stay in the log, so a reader that is slow costs no memory, and delays no other.

use std::{collections::VecDeque, ops::RangeInclusive};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::UNREAD_RANGES_MAX;

/// The versions that one reader has yet to read.
#[derive(Default)]
pub(super) struct UnreadVersions {
    /// Ascending. A range may include events of others. Locked after the log.
    ranges: Mutex<VecDeque<RangeInclusive<u64>>>,
    added: Notify,
}

impl UnreadVersions {
    /// `versions` must not be older than any that were added before.
    pub(super) fn add(&self, versions: RangeInclusive<u64>) {
        let mut ranges = self.ranges.lock();
        let is_full = ranges.len() >= UNREAD_RANGES_MAX;
        match ranges.back_mut() {
            Some(last) if is_full => *last = *last.start()..=*versions.end(),
            _ => ranges.push_back(versions),
        }
        drop(ranges);
        self.added.notify_one();
    }

    pub(super) fn pop(&self) -> Option<RangeInclusive<u64>> {
        self.ranges.lock().pop_front()
    }

    /// Puts back the rest of the range that was popped last.
    pub(super) fn put_back(&self, versions: RangeInclusive<u64>) {
        self.ranges.lock().push_front(versions);
    }

    pub(super) fn clear(&self) {
        self.ranges.lock().clear();
    }

    pub(super) async fn wait(&self) {
        while self.ranges.lock().is_empty() {
            self.added.notified().await;
        }
    }
}
