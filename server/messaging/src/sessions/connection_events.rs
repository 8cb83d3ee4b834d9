//! Reports the start and the end of each session to a chat process, which posts them to the back end.
//!
//! The events come from the log, so they have the order of the sessions, whichever process ends one.
//! Gateways cannot report these events. A gateway could not report its own death, and its clock
//! would not give the order of two sessions.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::{
    limits::CONNECTION_EVENTS_PER_REPORT_MAX,
    v1::{
        ConnectionChange, DeviceRef, ReportedEntriesRequest, WatchResponse, watch_response::Change,
    },
};
use switchboard_engine::GroupId;
use switchboard_raft::{AppliedEntry, Group};
use tonic::Status;

use super::{events::changes::events_of, report_feed::ReportKind};
use crate::{chats::ChatProcesses, limits::CONNECTION_EVENTS_MAX};

pub(crate) struct ConnectionEventReports {
    chats: Arc<ChatProcesses>,
    /// The address of the process that has confirmed the last report. The lock is held for one access.
    preferred: Mutex<String>,
}

impl ConnectionEventReports {
    pub(crate) fn new(chats: &Arc<ChatProcesses>) -> Self {
        Self { chats: chats.clone(), preferred: Mutex::default() }
    }
}

impl ReportKind for ConnectionEventReports {
    type Report = ConnectionChange;
    type Memory = EventTimes;

    const TASK_NAME: &'static str = "connection_events";
    const DROP_COUNTER: &'static str = "switchboard_store_dropped_connection_events_total";
    const DELAY: Duration = Duration::ZERO;
    const BATCH_MAX: usize = CONNECTION_EVENTS_PER_REPORT_MAX;
    const BACKLOG: usize = 4 * 1024;
    const STALL_MAX: Duration = Duration::MAX;
    const QUEUED_MAX: usize = CONNECTION_EVENTS_MAX;

    fn build_progress_request(group: GroupId) -> ReportedEntriesRequest {
        ReportedEntriesRequest { group, is_about_wake_ups: false }
    }

    fn find_reports(
        times: &mut EventTimes,
        replica: &Group,
        entry: &AppliedEntry,
    ) -> Vec<ConnectionChange> {
        let entry_at_ms = replica.shard().calendar().to_unix_ms(entry.stamp_ms);
        times.add_times(entry_at_ms, events_of(entry))
    }

    async fn is_taken_by(&self, address: &str) -> Result<bool, Status> {
        self.chats.report_connections(address, Vec::new()).await
    }

    async fn send(&self, mut addresses: Vec<String>, changes: Vec<ConnectionChange>) -> bool {
        let preferred = self.preferred.lock().clone();
        addresses.sort_by_key(|address| *address != preferred);
        for address in addresses {
            match self.chats.report_connections(&address, changes.clone()).await {
                Ok(true) => {
                    *self.preferred.lock() = address;
                    return true;
                }
                failure => tracing::debug!(address, ?failure, "events were not confirmed"),
            }
        }
        false
    }
}

/// Gives the events of one replica times that agree with their order.
#[derive(Default)]
pub(crate) struct EventTimes {
    /// The devices whose last event has a later time than its entry, with that time.
    postdated: HashMap<(Bytes, u32), u64>,
}

impl EventTimes {
    /// A `disconnected` gets a later time than its `connected`, and the next `connected` no earlier one.
    fn add_times(&mut self, entry_at_ms: u64, events: Vec<WatchResponse>) -> Vec<ConnectionChange> {
        self.postdated.retain(|_, at_ms| *at_ms >= entry_at_ms);
        let mut changes = Vec::new();
        for event in events {
            let connected = event.change() == Change::Claimed;
            let Some(session) = event.session else { continue };
            let Some(DeviceRef { user, device }) = session.device else { continue };
            // A slice would keep the whole entry in memory.
            let key = (Bytes::copy_from_slice(&user), device);
            let last_at_ms = self.postdated.get(&key).copied().unwrap_or(0);
            let earliest_ms = last_at_ms.max(session.connected_at_ms) + u64::from(!connected);
            let at_ms = if connected { earliest_ms } else { earliest_ms.max(entry_at_ms) };
            if at_ms > entry_at_ms {
                self.postdated.insert(key.clone(), at_ms);
            }
            let device = Some(DeviceRef { user: key.0, device });
            let epoch = session.epoch;
            changes.push(ConnectionChange { device, connected, at_ms, epoch, ..<_>::default() });
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::SessionInfo;

    use super::*;

    fn event(change: Change, epoch: u64, connected_at_ms: u64) -> WatchResponse {
        let device = Some(DeviceRef { user: "bob".into(), device: 1 });
        let session = SessionInfo { device, epoch, connected_at_ms, ..Default::default() };
        WatchResponse { version: 0, change: change.into(), session: Some(session) }
    }

    #[test]
    fn the_times_of_events_within_one_millisecond_agree_with_their_order() {
        let mut times = EventTimes::default();
        let changes = [
            times.add_times(50, vec![event(Change::Claimed, 1, 50)]),
            times
                .add_times(50, vec![event(Change::Released, 1, 50), event(Change::Claimed, 2, 50)]),
            times.add_times(51, vec![event(Change::Released, 2, 50)]),
            times.add_times(60, vec![event(Change::Claimed, 3, 60)]),
        ];
        let found = changes.iter().flatten().map(|it| (it.epoch, it.connected, it.at_ms));
        let expected =
            [(1, true, 50), (1, false, 51), (2, true, 51), (2, false, 52), (3, true, 60)];
        assert_eq!(Vec::from_iter(found), expected);
    }
}
