//! The share of the budget for requests, and the queue of the connections that wait for it.
//!
//! Requests take room as their bytes arrive, so half-read ones can fill the share. Then the oldest
//! gets the *final turn*: it leaves the share, and is read to its end.
//!
//! Slow requests keep their room for long. So they cannot take all of it, and some is left for
//! requests that arrive fast.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
    task::Waker,
    time::Duration,
};

use parking_lot::Mutex;

use crate::limits::{BUDGET_FAST_REQUEST_TIME, BUDGET_SHORT_REQUEST_BYTES};

/// Decides how much of the share a request may use. The requests of a lane get room in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestLane {
    /// Its connection has all the room that one may have, so it needs the final turn.
    Oversized,
    Slow,
    Fast,
    FastAndShort,
}

const LANES: [RequestLane; 4] =
    [RequestLane::Oversized, RequestLane::Slow, RequestLane::Fast, RequestLane::FastAndShort];

impl RequestLane {
    /// `client_time` is how long the node has waited for the request's bytes so far.
    pub(crate) fn choose(expected_bytes: usize, client_time: Duration) -> Self {
        if client_time > BUDGET_FAST_REQUEST_TIME {
            Self::Slow
        } else if expected_bytes > BUDGET_SHORT_REQUEST_BYTES {
            Self::Fast
        } else {
            Self::FastAndShort
        }
    }
}

/// What a waiting request has got.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestGrant {
    Room,
    FinalTurn,
}

#[derive(Debug)]
pub(super) struct RequestShare {
    /// The room for slow requests.
    base_bytes: usize,
    used_bytes: AtomicUsize,
    /// The length of `queue`. Nothing takes the lock while this is 0.
    waiter_count: AtomicUsize,
    next_ticket: AtomicU64,
    /// The lock is held to add or remove one request, and to find the first ones.
    queue: Mutex<RequestQueue>,
}

/// It has at most one request of each connection.
#[derive(Debug, Default)]
struct RequestQueue {
    /// For each lane, by ticket.
    lanes: [BTreeMap<u64, Waker>; LANES.len()],
    is_final_turn_taken: bool,
}

impl RequestQueue {
    fn first_of(&self, lane: RequestLane) -> Option<(&u64, &Waker)> {
        self.lanes[lane as usize].first_key_value()
    }

    /// The request that may take the final turn now.
    fn next_for_final_turn(&self) -> Option<(&u64, &Waker)> {
        if self.is_final_turn_taken {
            return None;
        }
        LANES.iter().filter_map(|lane| self.first_of(*lane)).min_by_key(|(ticket, _)| **ticket)
    }

    fn remove(&mut self, ticket: u64) {
        for lane in &mut self.lanes {
            lane.remove(&ticket);
        }
    }
}

impl RequestShare {
    pub(super) fn new(base_bytes: usize) -> Self {
        Self {
            base_bytes,
            used_bytes: AtomicUsize::new(0),
            waiter_count: AtomicUsize::new(0),
            next_ticket: AtomicU64::new(0),
            queue: Mutex::default(),
        }
    }

    pub(super) fn bytes_max(&self, lane: RequestLane) -> usize {
        match lane {
            RequestLane::Oversized => 0,
            RequestLane::Slow => self.base_bytes,
            RequestLane::Fast => self.base_bytes + self.base_bytes / 4,
            RequestLane::FastAndShort => self.base_bytes + self.base_bytes / 2,
        }
    }

    /// What one connection may have of the share.
    pub(super) fn client_bytes_max(&self) -> usize {
        self.base_bytes / 2
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(SeqCst)
    }

    fn has_room(&self, lane: RequestLane) -> bool {
        self.used_bytes() < self.bytes_max(lane)
    }

    /// True if a request can read on without a place in the queue.
    pub(super) fn is_open(&self, lane: RequestLane) -> bool {
        self.waiter_count.load(SeqCst) == 0 && self.has_room(lane)
    }

    pub(super) fn add(&self, bytes: usize) {
        self.used_bytes.fetch_add(bytes, SeqCst);
    }

    pub(super) fn remove(&self, bytes: usize) {
        self.used_bytes.fetch_sub(bytes, SeqCst);
        if self.waiter_count.load(SeqCst) > 0 {
            self.change_queue(|_| {});
        }
    }

    /// A request keeps its ticket until it has arrived, so the oldest requests finish first.
    pub(super) fn take_ticket(&self) -> u64 {
        self.next_ticket.fetch_add(1, SeqCst)
    }

    /// Without a grant, the request stays in the queue, and `waker` is woken when it may have one.
    pub(super) fn ask(
        &self,
        ticket: u64,
        lane: RequestLane,
        waker: &Waker,
    ) -> Option<RequestGrant> {
        self.change_queue(|queue| {
            queue.remove(ticket);
            queue.lanes[lane as usize].insert(ticket, waker.clone());
            // From here on, bytes that are removed wake the queue.
            self.count_waiters(queue);
            let is_own = |first: Option<(&u64, _)>| first.is_some_and(|(it, _)| *it == ticket);
            let grant = if self.has_room(lane) && is_own(queue.first_of(lane)) {
                RequestGrant::Room
            } else if is_own(queue.next_for_final_turn()) {
                queue.is_final_turn_taken = true;
                RequestGrant::FinalTurn
            } else {
                return None;
            };
            queue.remove(ticket);
            Some(grant)
        })
    }

    pub(super) fn leave_queue(&self, ticket: u64) {
        self.change_queue(|queue| queue.remove(ticket));
    }

    pub(super) fn return_final_turn(&self) {
        self.change_queue(|queue| queue.is_final_turn_taken = false);
    }

    fn count_waiters(&self, queue: &RequestQueue) {
        self.waiter_count.store(queue.lanes.iter().map(BTreeMap::len).sum(), SeqCst);
    }

    /// Afterwards wakes the requests that can go on. Each of them wakes the next one.
    fn change_queue<T>(&self, change: impl FnOnce(&mut RequestQueue) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = change(&mut queue);
        self.count_waiters(&queue);
        let with_room = LANES.iter().filter(|lane| self.has_room(**lane));
        let ready = with_room.filter_map(|lane| queue.first_of(*lane));
        let ready = ready.chain(queue.next_for_final_turn());
        let wakers = Vec::from_iter(ready.map(|(_, waker)| waker.clone()));
        drop(queue);
        wakers.into_iter().for_each(Waker::wake);
        result
    }
}
