//! The events of one replica that the back end may not have got yet. Does no I/O.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use switchboard_api::{
    limits::CONNECTION_EVENTS_PER_REPORT_MAX,
    v1::{
        ConnectionChange, DeviceRef, ReportedEntriesResponse, WatchResponse, watch_response::Change,
    },
};

use crate::limits::CONNECTION_EVENTS_MAX;

struct QueuedEvent {
    /// Counts the events of this queue.
    number: u64,
    /// The entry that has caused the event.
    index: u64,
    change: ConnectionChange,
}

pub(super) struct UnreportedEvents {
    events: VecDeque<QueuedEvent>,
    next_number: u64,
    /// This queue has had the events of all entries after this one.
    follows_after: u64,
    last_index: u64,
    /// The devices whose last event has a later time than its entry, with that time.
    postdated: HashMap<(Bytes, u32), u64>,
}

impl UnreportedEvents {
    pub(super) fn new(follows_after: u64) -> Self {
        Self {
            events: VecDeque::new(),
            next_number: 0,
            follows_after,
            last_index: follows_after,
            postdated: HashMap::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    /// Records that the events up to an entry may be missing.
    pub(super) fn skip_to(&mut self, index: u64) {
        self.follows_after = self.follows_after.max(index);
        self.last_index = self.last_index.max(index);
    }

    /// A `disconnected` gets a later time than its `connected`, and the next `connected` no earlier one.
    pub(super) fn add_entry(&mut self, index: u64, entry_at_ms: u64, events: Vec<WatchResponse>) {
        self.last_index = self.last_index.max(index);
        self.postdated.retain(|_, at_ms| *at_ms >= entry_at_ms);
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
            self.push(
                index,
                ConnectionChange { device, connected, at_ms, epoch, ..<_>::default() },
            );
        }
    }

    fn push(&mut self, index: u64, change: ConnectionChange) {
        if self.events.len() == CONNECTION_EVENTS_MAX {
            self.events.pop_front();
            metrics::counter!("switchboard_store_dropped_connection_events_total").increment(1);
        }
        self.events.push_back(QueuedEvent { number: self.next_number, index, change });
        self.next_number += 1;
    }

    /// The oldest events of the entries up to an index, and the number for [`Self::remove_before`].
    pub(super) fn next_batch(&self, up_to_index: u64) -> Option<(Vec<ConnectionChange>, u64)> {
        let events = self.events.iter().take_while(|event| event.index <= up_to_index);
        let events = Vec::from_iter(events.take(CONNECTION_EVENTS_PER_REPORT_MAX));
        let end = events.last()?.number + 1;
        Some((events.into_iter().map(|event| event.change.clone()).collect(), end))
    }

    pub(super) fn remove_before(&mut self, number: u64) {
        while self.events.pop_front_if(|event| event.number < number).is_some() {}
    }

    pub(super) fn progress(&self) -> ReportedEntriesResponse {
        let reported_up_to = self.events.front().map_or(self.last_index, |event| event.index - 1);
        ReportedEntriesResponse { follows_after: self.follows_after, reported_up_to }
    }

    pub(super) fn forget_reported(&mut self, leader: &ReportedEntriesResponse) {
        let is_reported = |index| leader.follows_after < index && index <= leader.reported_up_to;
        self.events.retain(|event| !is_reported(event.index));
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

    fn list(queue: &UnreportedEvents) -> Vec<(u64, bool, u64)> {
        let (changes, _) = queue.next_batch(u64::MAX).unwrap_or_default();
        changes.iter().map(|it| (it.epoch, it.connected, it.at_ms)).collect()
    }

    #[test]
    fn the_times_of_events_within_one_millisecond_agree_with_their_order() {
        let mut queue = UnreportedEvents::new(0);
        queue.add_entry(1, 50, vec![event(Change::Claimed, 1, 50)]);
        queue.add_entry(2, 50, vec![event(Change::Released, 1, 50), event(Change::Claimed, 2, 50)]);
        queue.add_entry(3, 51, vec![event(Change::Released, 2, 50)]);
        queue.add_entry(4, 60, vec![event(Change::Claimed, 3, 60)]);
        let expected =
            [(1, true, 50), (1, false, 51), (2, true, 51), (2, false, 52), (3, true, 60)];
        assert_eq!(list(&queue), expected);
    }

    #[test]
    fn a_follower_keeps_what_its_leader_has_not_reported_or_has_never_had() {
        let mut follower = UnreportedEvents::new(0);
        let mut leader = UnreportedEvents::new(1);
        follower.add_entry(1, 1, vec![event(Change::Claimed, 1, 1)]);
        for index in 2..=3 {
            follower.add_entry(index, index, vec![event(Change::Claimed, index, index)]);
            leader.add_entry(index, index, vec![event(Change::Claimed, index, index)]);
        }
        let (_, end) = leader.next_batch(2).unwrap();
        leader.remove_before(end);
        follower.forget_reported(&leader.progress());
        assert_eq!(list(&follower), [(1, true, 1), (3, true, 3)]);
    }
}
