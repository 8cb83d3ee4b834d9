//! Numbers the steps that this process sends, and knows which of them it may still repeat.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use switchboard_engine::steps::OriginId;
use switchboard_raft::executor::StepTickets;

pub struct TicketBook {
    origin: OriginId,
    /// The lock is held to add, find or remove one range.
    open: Arc<Mutex<OpenRanges>>,
}

struct OpenRanges {
    next_ticket: u64,
    first_tickets: BTreeSet<u64>,
}

/// Consecutive tickets. The shards keep their stored replies until this is dropped.
pub struct TicketRange {
    pub first: u64,
    open: Arc<Mutex<OpenRanges>>,
}

impl TicketBook {
    /// `origin` must be random.
    pub(super) fn new(origin: OriginId) -> Self {
        let open = OpenRanges { next_ticket: 1, first_tickets: BTreeSet::new() };
        Self { origin, open: Arc::new(Mutex::new(open)) }
    }

    pub fn take(&self, count: usize) -> TicketRange {
        let mut open = self.open.lock();
        let first = open.next_ticket;
        open.next_ticket += count as u64;
        open.first_tickets.insert(first);
        TicketRange { first, open: self.open.clone() }
    }

    /// For a request that begins with the ticket `first`, and follows no other.
    pub fn describe(&self, first: u64) -> StepTickets {
        let answered_below = self.open.lock().first_tickets.first().copied().unwrap_or(first);
        StepTickets { origin: self.origin, first, answered_below, ..StepTickets::default() }
    }
}

impl Drop for TicketRange {
    fn drop(&mut self) {
        self.open.lock().first_tickets.remove(&self.first);
    }
}
