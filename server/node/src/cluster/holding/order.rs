//! Keeps the ordered calls of each shard in the order in which they have reached this node.
//!
//! Calls follow each other without a pause to a leader that has answered before. After a failure or
//! a change of the leader, the calls in flight have to end first. Then the oldest call tries alone,
//! and the others wait until it has an answer.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use switchboard_raft::NodeId;
use tokio::sync::{Notify, futures::Notified};

/// The number of shards, and one of them.
type NumberedShard = (u32, u32);

#[derive(Default)]
pub(super) struct CallOrder {
    next_ticket: AtomicU64,
    /// The lock is held for one step of one call.
    shards: Mutex<BTreeMap<NumberedShard, ShardOrder>>,
}

#[derive(Default)]
struct ShardOrder {
    /// The calls that have yet to be sent, or to be sent again, by their tickets.
    waiting: BTreeMap<u64, Arc<Notify>>,
    in_flight: usize,
    /// Where the calls in flight have gone. `None` is this node.
    leader: Option<NodeId>,
    /// True if `leader` has answered, and nothing has failed since.
    is_confirmed: bool,
    /// The highest ticket of a call that was answered.
    last_answered: Option<u64>,
}

impl ShardOrder {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight == 0
    }

    fn notify_oldest(&self) {
        if let Some(oldest) = self.waiting.values().next() {
            oldest.notify_one();
        }
    }
}

/// When a call may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Now,
    Later,
    /// Never, because a later call was answered. The client gets the last failure.
    Missed,
}

/// The place of a call among those of one shard. Dropping it gives the place up.
pub(super) struct OrderTicket<'a> {
    order: &'a CallOrder,
    shard: NumberedShard,
    number: u64,
    notify: Arc<Notify>,
    is_in_flight: bool,
    /// False while an attempt leaves some items of the call behind.
    sends_all: bool,
}

impl CallOrder {
    pub(super) fn enter(&self, shard: u32, shard_count: u32) -> OrderTicket<'_> {
        let shard = (shard_count, shard);
        let notify = Arc::new(Notify::new());
        let mut shards = self.shards.lock();
        let number = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        shards.entry(shard).or_default().waiting.insert(number, notify.clone());
        OrderTicket { order: self, shard, number, notify, is_in_flight: false, sends_all: true }
    }
}

impl OrderTicket<'_> {
    fn change<T>(&self, change: impl FnOnce(&mut ShardOrder) -> T) -> T {
        change(self.order.shards.lock().entry(self.shard).or_default())
    }

    /// After `Now`, the call counts as in flight to `leader`.
    pub(super) fn take_turn(&mut self, leader: Option<NodeId>) -> Turn {
        let mut shards = self.order.shards.lock();
        let (count, shard) = self.shard;
        // Calls from before a split wait under the shard's former number.
        let mut former = (1..=count.ilog2()).map(|splits| (count >> splits, shard >> splits));
        if former.any(|former| shards.get(&former).is_some_and(|it| !it.is_idle())) {
            return Turn::Later;
        }
        let order = shards.entry(self.shard).or_default();
        if order.last_answered > Some(self.number) {
            return Turn::Missed;
        }
        let is_oldest = order.waiting.keys().next() == Some(&self.number);
        let may_follow = order.is_confirmed && order.leader == leader;
        if !is_oldest || (order.in_flight > 0 && !may_follow) {
            return Turn::Later;
        }
        order.is_confirmed = may_follow;
        order.leader = leader;
        order.in_flight += 1;
        self.is_in_flight = true;
        Turn::Now
    }

    pub(super) fn set_sends_all(&mut self, sends_all: bool) {
        self.sends_all = sends_all;
    }

    /// Lets the next call follow.
    pub(super) fn mark_sent(&mut self) {
        if self.sends_all {
            self.change(|order| {
                order.waiting.remove(&self.number);
                order.notify_oldest();
            });
        }
    }

    /// A call that was not answered takes its old place again.
    pub(super) fn finish_attempt(&mut self, is_answered: bool) {
        self.is_in_flight = false;
        self.change(|order| {
            order.in_flight -= 1;
            if is_answered {
                order.is_confirmed |= order.in_flight == 0;
                order.last_answered = order.last_answered.max(Some(self.number));
            } else {
                order.is_confirmed = false;
                order.waiting.insert(self.number, self.notify.clone());
            }
            order.notify_oldest();
        });
    }

    /// Resolves when the turn of the call may have come.
    pub(super) fn notified(&self) -> Notified<'_> {
        self.notify.notified()
    }
}

impl Drop for OrderTicket<'_> {
    fn drop(&mut self) {
        self.change(|order| {
            order.in_flight -= usize::from(self.is_in_flight);
            order.waiting.remove(&self.number);
            order.notify_oldest();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Option<NodeId> = Some(1);
    const NEW: Option<NodeId> = Some(2);

    fn send(ticket: &mut OrderTicket<'_>, leader: Option<NodeId>) -> Turn {
        let turn = ticket.take_turn(leader);
        if turn == Turn::Now {
            ticket.mark_sent();
        }
        turn
    }

    /// Returns two calls of shard 0 that are in flight to the old leader.
    fn send_two(order: &CallOrder) -> [OrderTicket<'_>; 2] {
        let mut probe = order.enter(0, 1);
        assert_eq!(send(&mut probe, OLD), Turn::Now);
        probe.finish_attempt(true);
        [(); 2].map(|()| {
            let mut ticket = order.enter(0, 1);
            assert_eq!(send(&mut ticket, OLD), Turn::Now);
            ticket
        })
    }

    #[test]
    fn calls_reach_a_new_leader_in_their_order_and_the_first_tries_alone() {
        let order = CallOrder::default();
        let [mut first, mut second] = send_two(&order);
        let mut third = order.enter(0, 1);
        assert_eq!(send(&mut third, NEW), Turn::Later);
        second.finish_attempt(false);
        assert_eq!(send(&mut second, NEW), Turn::Later);
        first.finish_attempt(false);
        assert_eq!(send(&mut second, NEW), Turn::Later);

        assert_eq!(send(&mut first, NEW), Turn::Now);
        assert_eq!(send(&mut second, NEW), Turn::Later);
        first.finish_attempt(true);
        assert_eq!(send(&mut third, NEW), Turn::Later);
        assert_eq!(send(&mut second, NEW), Turn::Now);
        assert_eq!(send(&mut third, NEW), Turn::Now);
    }

    #[test]
    fn a_call_is_not_repeated_after_a_later_one_was_answered() {
        let order = CallOrder::default();
        let [mut first, mut second] = send_two(&order);
        first.finish_attempt(false);
        second.finish_attempt(true);
        assert_eq!(send(&mut first, OLD), Turn::Missed);
    }

    #[test]
    fn a_held_call_delays_the_halves_of_its_shard_and_no_other_shard() {
        let order = CallOrder::default();
        let held = order.enter(0, 2);
        assert_eq!(send(&mut order.enter(1, 2), OLD), Turn::Now);
        assert_eq!(send(&mut order.enter(2, 4), OLD), Turn::Now);
        let mut half = order.enter(1, 4);
        assert_eq!(send(&mut half, OLD), Turn::Later);
        drop(held);
        assert_eq!(send(&mut half, OLD), Turn::Now);
    }
}
