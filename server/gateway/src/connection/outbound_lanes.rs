//! The sends and receipts of one connection, with queues, bounds and overload control for each
//! cell.
//!
//! Invariants:
//! - All pending sends to one user are in the same queue, even while that user's shard moves. This
//!   keeps their order.
//! - Nothing is sent to a cell that is cut off. *Delivered* receipts wait here. Sends and *read*
//!   receipts are *handed back*: the device is told to repeat them later. If the device has not set
//!   `Hello.parks_sends`, they wait here too, because a refusal would pause all of its
//!   conversations.

use std::{
    iter::once,
    sync::Arc,
    time::{Duration, Instant},
};

use switchboard_api::device::v1::Send;
use switchboard_sdk::Lane;

use super::{
    receipt_queue::ReceiptQueue,
    send_queue::{SendQueue, SendReplies},
};
use crate::{
    cell_health::CellDirectory,
    limits::{CELL_RECEIPT_BATCHES_MAX, CELL_RECEIPTS_WAITING_MAX, CUT_OFF_RETRY_AFTER},
};

#[derive(Debug)]
pub(super) struct OutboundLane {
    lane: Lane,
    pub(super) sends: SendQueue,
    pub(super) receipts: ReceiptQueue,
    /// `Some` while the cell is cut off, with the time of the next check.
    check_at: Option<Instant>,
}

impl OutboundLane {
    fn new(lane: Lane, seed: u64) -> Self {
        let sent_max = if lane == Lane::HOME { usize::MAX } else { CELL_RECEIPT_BATCHES_MAX };
        let receipts = ReceiptQueue::new(seed, sent_max);
        Self { lane, sends: SendQueue::new(seed), receipts, check_at: None }
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.check_at.is_some()
    }

    fn is_empty(&self) -> bool {
        self.sends.is_empty() && self.receipts.is_empty()
    }
}

#[derive(Debug)]
pub(super) struct OutboundLanes {
    home: OutboundLane,
    others: Vec<OutboundLane>,
    /// `None` in a single cluster.
    cells: Option<Arc<dyn CellDirectory>>,
    /// See `Hello.parks_sends`.
    pub(super) device_parks_sends: bool,
    seed: u64,
}

impl OutboundLanes {
    pub(super) fn new(seed: u64) -> Self {
        let home = OutboundLane::new(Lane::HOME, seed);
        Self { home, others: Vec::new(), cells: None, device_parks_sends: false, seed }
    }

    pub(super) fn use_cells(&mut self, cells: &Arc<impl CellDirectory + 'static>) {
        self.cells.get_or_insert_with(|| cells.clone());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.iter().all(OutboundLane::is_empty)
    }

    fn iter(&self) -> impl Iterator<Item = &OutboundLane> {
        once(&self.home).chain(&self.others)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut OutboundLane> {
        once(&mut self.home).chain(&mut self.others)
    }

    fn open(&mut self, lane: Lane) -> &mut OutboundLane {
        if lane == Lane::HOME {
            return &mut self.home;
        }
        match self.others.iter().position(|it| it.lane == lane) {
            Some(index) => &mut self.others[index],
            None => self.others.push_mut(OutboundLane::new(lane, self.seed)),
        }
    }

    fn lane_of(&self, to: &[u8], copy_to: Option<&[u8]>) -> Lane {
        self.cells.as_ref().map_or(Lane::HOME, |cells| cells.lane_of_message(to, copy_to))
    }

    fn hands_back(&self, lane: Lane) -> bool {
        self.device_parks_sends && self.cells.as_ref().is_some_and(|cells| cells.is_cut_off(lane))
    }

    pub(super) fn hands_back_reads_to(&self, user: &[u8]) -> bool {
        self.hands_back(self.lane_of(user, None))
    }

    pub(super) fn receipts_to(&mut self, user: &[u8]) -> &mut ReceiptQueue {
        &mut self.open(self.lane_of(user, None)).receipts
    }

    /// See [`SendQueue::push`]. A send that is handed back takes nothing from the user's budgets.
    pub(super) fn push_send(
        &mut self,
        sender: &[u8],
        send: Arc<Send>,
        rate_limit_pause: impl FnOnce(&Send) -> Option<Duration>,
        now: Instant,
        replies: &mut SendReplies,
    ) {
        let earlier =
            if self.cells.is_some() { self.iter().find(|it| it.sends.orders(&send)) } else { None };
        let lane = match earlier {
            Some(earlier) => earlier.lane,
            None => self.lane_of(&send.to_user, send.to_own_devices.then_some(sender)),
        };
        if self.hands_back(lane) {
            self.open(lane).sends.hand_back_new(&send, now, replies);
        } else {
            self.open(lane).sends.push(send, rate_limit_pause, now, replies);
        }
    }

    /// Looks up which cells are cut off, and drops empty lanes.
    pub(super) fn check_cells(&mut self, now: Instant) {
        let Some(cells) = &self.cells else { return };
        self.others.retain(|lane| !lane.is_empty());
        for lane in &mut self.others {
            lane.check_at = cells.is_cut_off(lane.lane).then(|| now + CUT_OFF_RETRY_AFTER);
        }
    }

    /// The number of acknowledged messages whose receipts wait for other cells. These messages do
    /// not count towards the limit that pauses delivery.
    pub(super) fn exempt_acks(&self) -> usize {
        let waiting: usize = self.others.iter().map(|it| it.receipts.delivered_receipts()).sum();
        waiting.min(CELL_RECEIPTS_WAITING_MAX)
    }

    pub(super) fn wake_at(&self, is_closed: bool) -> Option<Instant> {
        let due_at = |lane: &OutboundLane| {
            let send_at = if is_closed { None } else { lane.sends.wake_at() };
            send_at.into_iter().chain(lane.receipts.wake_at()).min()
        };
        self.iter().filter_map(|lane| lane.check_at.or_else(|| due_at(lane))).min()
    }
}
