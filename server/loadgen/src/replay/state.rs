//! The state that all tasks of a replay share.

use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use switchboard_device::{Device, DeviceStats};
use tokio::sync::watch;

use super::corpus::Corpus;
use super::record::ReplayRecord;
use crate::checker::MessageCounts;

/// The state of a user that other tasks need.
#[derive(Debug)]
pub(super) struct ReplayUser {
    pub(super) device: Device,
    /// Whether the user is in an online period and may write. Unaffected by connection failures.
    pub(super) is_present: watch::Sender<bool>,
    pub(super) is_connected: watch::Sender<bool>,
}

/// A replay in progress.
#[derive(Debug)]
pub(super) struct Replay {
    pub(super) corpus: Corpus,
    /// The names of the users on the wire.
    pub(super) user_names: Vec<Bytes>,
    pub(super) users: Vec<ReplayUser>,
    pub(super) user_indices: HashMap<Bytes, usize>,
    /// One lock for the events of all devices, so that all events have one order. It is held for
    /// microseconds only.
    pub(super) record: Mutex<ReplayRecord>,
    pub(super) started: Instant,
    /// Why the replay ends early.
    pub(super) abort_reason: watch::Sender<Option<String>>,
    /// Why the last connection failed or ended. It is part of the error if not all devices can
    /// connect.
    pub(super) last_connection_error: Mutex<String>,
}

impl Replay {
    pub(super) fn record(&self) -> MutexGuard<'_, ReplayRecord> {
        self.record.lock()
    }

    /// Microseconds since the start of the replay.
    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    pub(super) fn user_index(&self, name: &Bytes) -> Option<usize> {
        self.user_indices.get(name).copied()
    }

    /// Ends the replay early. Only the first reason is kept.
    pub(super) fn abort(&self, reason: String) {
        self.abort_reason.send_if_modified(|abort_reason| {
            let is_first = abort_reason.is_none();
            abort_reason.get_or_insert(reason);
            is_first
        });
    }

    pub(super) fn set_last_connection_error(&self, reason: String) {
        *self.last_connection_error.lock() = reason;
    }

    /// Sums up the statistics of all devices. `connects` does not include the first connection of
    /// each device.
    pub(super) fn device_stats(&self) -> DeviceStats {
        let mut sum = DeviceStats::default();
        for stats in self.users.iter().map(|user| user.device.stats()) {
            sum.connects += stats.connects.saturating_sub(1);
            sum.repeats_dropped += stats.repeats_dropped;
            sum.receipt_repeats += stats.receipt_repeats;
            sum.duplicates_answered += stats.duplicates_answered;
            sum.resends += stats.resends;
        }
        sum
    }

    pub(super) fn status(&self, draining_us: u64) -> ReplayStatus {
        let stats = self.device_stats();
        let record = self.record();
        ReplayStatus {
            messages: record.checker().messages(),
            counts: record.checker().counts(),
            users_online: record.users_online(),
            repeats: stats.repeats_dropped + stats.duplicates_answered,
            reconnects: stats.connects,
            draining_us,
        }
    }
}

/// The state of a replay at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplayStatus {
    /// Messages of the corpus.
    pub(super) messages: u64,
    pub(super) counts: MessageCounts,
    pub(super) users_online: usize,
    pub(super) repeats: u64,
    pub(super) reconnects: u64,
    /// Time since the final message was submitted; 0 while messages remain to be submitted.
    pub(super) draining_us: u64,
}

impl std::fmt::Display for ReplayStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ReplayStatus { messages, counts, users_online, repeats, reconnects, draining_us } =
            self;
        write!(f, "{}/{messages} delivered, ", counts.receipts_delivered)?;
        if *draining_us > 0 {
            f.write_str("draining, ")?;
        }
        write!(f, "{} sent, {} read, ", counts.accepted, counts.receipts_read)?;
        write!(f, "{users_online} users online, {reconnects} reconnects, {repeats} repeats")
    }
}
