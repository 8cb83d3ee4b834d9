//! Tells a connection when to stop reading a request, and when to go on.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    Charge, ClientAccount, ClientTransfer, PerShare, REQUEST_SHARE, TransferDirection,
    pressure::WaitingCall,
    request_share::{RequestGrant, RequestLane, RequestShare},
};
use crate::limits::{BUDGET_FREE_BYTES, BUDGET_PACE_BYTES_MIN, BUDGET_SMALL_BYTES};

/// A request without room is read for this many bytes more before it waits. Otherwise one whose client
/// has stalled would wait in the queue, where its pace cannot be measured.
const PROBE_BYTES: usize = 8 << 10;

const _: () = assert!(PROBE_BYTES as u64 > BUDGET_PACE_BYTES_MIN);

#[derive(Clone, Copy, PartialEq, Eq)]
enum FinalTurn {
    NotTaken,
    Arriving,
    /// The request has arrived, and keeps the turn until its memory is free.
    Running,
}

/// The room of the requests of one connection, which arrive one after the other. The connection
/// counts their bytes for the total by itself.
pub struct IncomingRequest {
    room: Charge,
    /// The bytes of the request that has begun to arrive.
    arriving_bytes: usize,
    /// The bytes of the large requests before it, which have not been answered.
    running_bytes: usize,
    /// The start of the request, plus the time that it has waited for room.
    began_at: Option<Instant>,
    ticket: Option<u64>,
    probe_bytes: usize,
    /// Since when the request waits for memory. `None` while it does not wait.
    wait: Option<(WaitingCall, Instant)>,
    final_turn: FinalTurn,
    transfer: Option<ClientTransfer>,
}

impl IncomingRequest {
    #[must_use]
    pub fn new(account: &Arc<ClientAccount>) -> Self {
        Self {
            room: Charge::new(account, 0),
            arriving_bytes: 0,
            running_bytes: 0,
            began_at: None,
            ticket: None,
            probe_bytes: PROBE_BYTES,
            wait: None,
            final_turn: FinalTurn::NotTaken,
            transfer: None,
        }
    }

    fn share(&self) -> &RequestShare {
        &self.room.account().budget.requests
    }

    /// True while the node does not read for lack of room.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Returns how many bytes the connection may read now. `expected_bytes` is the size that the
    /// request has announced so far. It only selects the lane.
    ///
    /// If earlier requests are running, the task may not be woken: their answers have to do that.
    pub fn poll_room(&mut self, context: &Context<'_>, expected_bytes: usize) -> Poll<usize> {
        if self.final_turn == FinalTurn::Running {
            return Poll::Pending;
        }
        if self.arriving_bytes <= BUDGET_FREE_BYTES {
            return self.poll_free_room();
        }
        let Some(bytes) = self.find_room(context, expected_bytes) else {
            self.transfer = None;
            return Poll::Pending;
        };
        if self.transfer.is_none() {
            self.transfer = self.begin_transfer(TransferDirection::Incoming);
        }
        Poll::Ready(bytes)
    }

    fn poll_free_room(&self) -> Poll<usize> {
        if self.share().is_open(RequestLane::Slow) && !self.is_oversized() {
            Poll::Ready(self.room.account().budget.free_buffer_bytes())
        } else if self.running_bytes == 0 {
            Poll::Ready((BUDGET_FREE_BYTES - self.arriving_bytes).max(PROBE_BYTES))
        } else {
            Poll::Pending
        }
    }

    fn is_oversized(&self) -> bool {
        self.room.request_bytes() > self.share().client_bytes_max()
    }

    fn find_room(&mut self, context: &Context<'_>, expected_bytes: usize) -> Option<usize> {
        if self.final_turn == FinalTurn::Arriving {
            return Some(BUDGET_SMALL_BYTES);
        }
        let lane = self.choose_lane(expected_bytes);
        if !self.share().is_open(lane) {
            if self.probe_bytes > 0 {
                return Some(self.probe_bytes);
            }
            let ticket = self.ticket.unwrap_or_else(|| self.share().take_ticket());
            self.ticket = Some(ticket);
            let Some(grant) = self.share().ask(ticket, lane, context.waker()) else {
                self.begin_wait();
                return None;
            };
            self.end_wait();
            if grant == RequestGrant::FinalTurn {
                self.final_turn = FinalTurn::Arriving;
                self.room.set_request_bytes(0);
            }
        }
        self.probe_bytes = PROBE_BYTES;
        Some(BUDGET_SMALL_BYTES)
    }

    fn choose_lane(&self, expected_bytes: usize) -> RequestLane {
        if self.is_oversized() {
            return RequestLane::Oversized;
        }
        let until = self.wait.as_ref().map_or_else(Instant::now, |(_, since)| *since);
        let client_time = self.began_at.map_or(Duration::ZERO, |began_at| until - began_at);
        RequestLane::choose(expected_bytes.max(self.arriving_bytes), client_time)
    }

    fn begin_wait(&mut self) {
        if self.wait.is_none() {
            let mut call = WaitingCall::begin(self.room.account());
            call.wait_for(REQUEST_SHARE);
            self.wait = Some((call, Instant::now()));
        }
    }

    fn end_wait(&mut self) {
        if let Some((_, since)) = self.wait.take() {
            self.began_at = self.began_at.map(|began_at| began_at + since.elapsed());
        }
    }

    pub fn note_read(&mut self, bytes: usize) {
        self.room.account().note_moved(TransferDirection::Incoming, bytes);
        if self.arriving_bytes > BUDGET_FREE_BYTES {
            self.probe_bytes = self.probe_bytes.saturating_sub(bytes);
        }
    }

    /// The first bytes of the arriving request take no room, so small requests never wait.
    pub fn set_bytes(&mut self, arriving_bytes: usize, running_bytes: usize) {
        if arriving_bytes > 0 {
            self.began_at.get_or_insert_with(Instant::now);
        }
        if arriving_bytes <= BUDGET_FREE_BYTES {
            // The connection may have dropped a request that has turned out to be too large.
            self.end_arrival();
        }
        self.arriving_bytes = arriving_bytes;
        self.running_bytes = running_bytes;
        if self.final_turn == FinalTurn::Running && running_bytes == 0 {
            self.final_turn = FinalTurn::NotTaken;
            self.share().return_final_turn();
        }
        if self.final_turn == FinalTurn::NotTaken {
            let bytes = arriving_bytes.saturating_sub(BUDGET_FREE_BYTES) + running_bytes;
            self.room.set_request_bytes(bytes);
        }
    }

    /// Call this when a request has arrived, and then [`Self::set_bytes`].
    pub fn finish(&mut self) {
        self.end_arrival();
        self.began_at = None;
    }

    fn end_arrival(&mut self) {
        self.pause();
        self.ticket = None;
        self.probe_bytes = PROBE_BYTES;
        if self.final_turn == FinalTurn::Arriving {
            self.final_turn = FinalTurn::Running;
        }
    }

    /// Call this when the connection stops reading for another reason than the lack of room.
    pub fn pause(&mut self) {
        self.transfer = None;
        if let Some(ticket) = self.ticket
            && self.is_waiting()
        {
            self.share().leave_queue(ticket);
            self.end_wait();
        }
    }

    /// Returns a transfer if other requests may have to wait for those of this connection.
    #[must_use]
    pub fn begin_transfer(&self, direction: TransferDirection) -> Option<ClientTransfer> {
        if self.final_turn == FinalTurn::NotTaken {
            return self.room.begin_transfer(direction);
        }
        let mut shares = PerShare::<bool>::default();
        shares[REQUEST_SHARE] = true;
        Some(ClientTransfer::begin(self.room.account(), direction, shares))
    }
}

impl Drop for IncomingRequest {
    fn drop(&mut self) {
        self.set_bytes(0, 0);
    }
}
