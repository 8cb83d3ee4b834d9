//! Has the items of a call answered by the leaders of their shards, and holds them while a shard has
//! none. So a client sees a pause and no error during an election, a move or a split.
//!
//! ```text
//!  items ─▶ divide by leader ─▶ one attempt each ─┬─▶ outcomes
//!                                                 └─▶ unanswered items: one loop for each shard
//! ```
//! A shard that still has no leader after `HOLD_MAX` is *lost*. Its items then fail at once, so that
//! they do not delay those of other shards on the same connection.

mod call;
mod order;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use futures::{
    future::{BoxFuture, join_all},
    poll,
};
use parking_lot::Mutex;
use switchboard_raft::{NodeId, shard_of};
use switchboard_service::grpc::Patience;
use tokio::time::{Instant, sleep, timeout};

pub use self::call::{AttemptVerdict, Destination, LeaderCall, PendingOutcomes, Reach};
use self::order::{CallOrder, OrderTicket, Turn};
use super::{leaders::Leaders, replicas::Replicas};
use crate::limits::{HOLD_MAX, HOLD_PAUSE_MAX};

/// A forwarded request is repeated if its node is silent at two checks in a row, and has a successor.
const SUCCESSOR_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pauses between the attempts of one call.
#[derive(Clone, Copy)]
pub(crate) struct RetrySchedule {
    deadline: Instant,
    pause: Duration,
}

impl RetrySchedule {
    pub(crate) fn start() -> Self {
        Self::until(Instant::now() + HOLD_MAX)
    }

    fn until(deadline: Instant) -> Self {
        Self { deadline, pause: Duration::from_millis(1) }
    }

    /// Waits for the next attempt. Returns false if there is none.
    pub(crate) async fn wait(&mut self) -> bool {
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(HOLD_PAUSE_MAX);
        self.has_time_left()
    }

    fn has_time_left(&self) -> bool {
        Instant::now() < self.deadline
    }
}

/// Sends the calls of values, sessions and mailboxes to leaders.
pub struct CallHolder {
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    order: CallOrder,
    /// The lock is held to add a shard, or to check those that it has.
    lost_shards: Mutex<BTreeSet<u32>>,
}

/// The positions of some items in their call, ascending.
type Positions = Vec<usize>;

/// The shard of an item; `None` for the meta group.
type ItemShard = Option<u32>;

/// The nodes that answer for the shards at one moment. `None` stands for this node.
struct LeaderSnapshot<'a> {
    holder: &'a CallHolder,
    by_shard: Vec<Option<NodeId>>,
}

impl LeaderSnapshot<'_> {
    fn shard_count(&self) -> u32 {
        self.by_shard.len().max(1) as u32
    }

    fn shard_of(&self, destination: Destination<'_>) -> ItemShard {
        match destination {
            Destination::UserLeader(_) if self.by_shard.len() <= 1 => Some(0),
            Destination::UserLeader(user) => Some(shard_of(user, self.shard_count())),
            Destination::ShardLeader(shard) => Some(shard),
            Destination::MetaLeader => None,
        }
    }

    fn leader_of(&self, shard: ItemShard) -> Option<NodeId> {
        match shard {
            Some(shard) => self.by_shard.get(shard as usize).copied().flatten(),
            None => self.holder.leaders.remote_leader(self.holder.replicas.meta()),
        }
    }

    /// Divides items by their leaders. The items of a leader keep their order.
    fn divide<C: LeaderCall>(
        &self,
        call: &C,
        items: &[C::Item],
        positions: impl Iterator<Item = usize>,
    ) -> BTreeMap<Option<NodeId>, Positions> {
        group_positions(positions, |position| {
            self.leader_of(self.shard_of(call.destination(&items[position])))
        })
    }
}

fn group_positions<K: Ord>(
    positions: impl Iterator<Item = usize>,
    key_of: impl Fn(usize) -> K,
) -> BTreeMap<K, Positions> {
    let mut groups = BTreeMap::<K, Positions>::new();
    for position in positions {
        groups.entry(key_of(position)).or_default().push(position);
    }
    groups
}

fn select_items<T: Clone>(items: &[T], positions: &[usize]) -> Vec<T> {
    positions.iter().map(|position| items[*position].clone()).collect()
}

impl CallHolder {
    pub(crate) fn new(replicas: &Arc<Replicas>, leaders: &Arc<Leaders>) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            leaders: leaders.clone(),
            order: CallOrder::default(),
            lost_shards: Mutex::default(),
        })
    }

    fn find_leaders(&self, reach: Reach) -> LeaderSnapshot<'_> {
        let by_shard = match reach {
            Reach::ThisNode => Vec::new(),
            Reach::ThisCell => self.leaders.remote_leaders_in_cell(),
            Reach::AllCells => self.leaders.remote_leaders(),
            Reach::AnyReplica => self.leaders.remote_leaders_of_absent_shards(true),
            Reach::AnyReplicaInCell => self.leaders.remote_leaders_of_absent_shards(false),
        };
        LeaderSnapshot { holder: self, by_shard }
    }

    /// Makes one attempt. Writes are queued before this returns.
    pub fn ask_once<'a, C: LeaderCall>(
        &self,
        call: &'a C,
        items: Vec<C::Item>,
        reach: Reach,
        waited: Duration,
    ) -> PendingOutcomes<'a, C::Outcome> {
        if items.is_empty() {
            return Box::pin(std::future::ready(Vec::new()));
        }
        if self.replicas.is_whole_store() {
            return call.ask(None, items, waited);
        }
        let leaders = self.find_leaders(reach);
        let leader_of = |item| leaders.leader_of(leaders.shard_of(call.destination(item)));
        let first_leader = leader_of(&items[0]);
        // This is the usual case, because clients that know the shard map divide their items.
        if leaders.by_shard.iter().all(|leader| *leader == first_leader)
            || items.iter().all(|item| leader_of(item) == first_leader)
        {
            return call.ask(first_leader, items, waited);
        }
        let parts = leaders.divide(call, &items, 0..items.len());
        let ask = |(leader, part): (&Option<NodeId>, &Positions)| {
            call.ask(*leader, select_items(&items, part), waited)
        };
        let answers = Vec::from_iter(parts.iter().map(ask));
        let mut outcomes = vec![C::no_leader(); items.len()];
        Box::pin(async move {
            for (part, answer) in parts.values().zip(join_all(answers).await) {
                for (position, outcome) in part.iter().zip(answer) {
                    outcomes[*position] = outcome;
                }
            }
            outcomes
        })
    }

    /// Repeats each item until it is answered, for as long as `patience` allows. The call takes its
    /// place among the ordered ones at its first poll.
    pub fn ask<'a, C: LeaderCall>(
        &'a self,
        call: &'a C,
        items: impl Into<Cow<'a, [C::Item]>>,
        patience: Patience,
    ) -> PendingOutcomes<'a, C::Outcome> {
        let items = items.into();
        let hold_max = patience.hold_max.map_or(HOLD_MAX, |hold_max| hold_max.min(HOLD_MAX));
        // A node without a cluster may wait for an operator.
        if hold_max.is_zero() || self.replicas.shard_count().is_none() {
            return self.ask_once(call, items.into_owned(), Reach::AllCells, patience.waited);
        }
        Box::pin(async move {
            let held = HeldCall {
                holder: self,
                call,
                outcomes: Mutex::new(vec![None; items.len()]),
                items,
                arrived_at: Instant::now(),
                waited_before: patience.waited,
                hold_max,
            };
            held.run().await;
            let outcomes = held.outcomes.into_inner().into_iter();
            outcomes.map(|outcome| outcome.unwrap_or_else(C::no_leader)).collect()
        })
    }

    pub fn mark_shard_lost(&self, shard: u32) {
        self.lost_shards.lock().insert(shard);
    }

    /// Forgets the lost shards that have a leader again, and returns the others.
    pub fn update_lost_shards(&self) -> BTreeSet<u32> {
        let mut lost = self.lost_shards.lock();
        let has_stalled =
            |shard| self.replicas.shard_replica(shard).is_some_and(|it| it.has_stalled());
        lost.retain(|shard| !self.leaders.serves_shard(*shard) || has_stalled(*shard));
        lost.clone()
    }
}

/// A call from its first attempt until its last.
struct HeldCall<'a, C: LeaderCall> {
    holder: &'a CallHolder,
    call: &'a C,
    items: Cow<'a, [C::Item]>,
    /// The lock is held to record the outcomes of one attempt.
    outcomes: Mutex<Vec<Option<C::Outcome>>>,
    arrived_at: Instant,
    /// How long the client had waited when the call arrived.
    waited_before: Duration,
    hold_max: Duration,
}

/// The items of a call that belong to one shard, and are not answered yet.
struct ShardPart<'a> {
    shard: ItemShard,
    positions: Positions,
    /// `Some` if the call is ordered.
    ticket: Option<OrderTicket<'a>>,
}

impl<'a, C: LeaderCall> HeldCall<'a, C> {
    async fn run(&self) {
        let leaders = self.holder.find_leaders(Reach::AllCells);
        let lost = self.holder.update_lost_shards();
        let by_shard = group_positions(0..self.items.len(), |position| {
            leaders.shard_of(self.call.destination(&self.items[position]))
        });
        let mut by_leader = BTreeMap::<_, Vec<ShardPart<'a>>>::new();
        let mut work = Vec::<BoxFuture<'_, ()>>::new();
        for (shard, positions) in by_shard {
            if shard.is_some_and(|shard| lost.contains(&shard)) {
                continue;
            }
            let ticket = match shard {
                Some(shard) if self.call.is_ordered() => {
                    Some(self.holder.order.enter(shard, leaders.shard_count()))
                }
                _ => None,
            };
            let mut part = ShardPart { shard, positions, ticket };
            let leader = leaders.leader_of(shard);
            if part.take_turn(leader) == Turn::Now {
                by_leader.entry(leader).or_default().push(part);
            } else {
                work.push(Box::pin(self.hold(part, false)));
            }
        }
        for (leader, parts) in by_leader {
            // The outcome of a part of an attempt is unknown if another part was carried out.
            if self.call.is_repeatable() {
                work.push(self.start(leader, parts));
            } else {
                work.extend(parts.into_iter().map(|part| self.start(leader, vec![part])));
            }
        }
        join_all(work).await;
    }

    /// Makes the first attempt for some shards of one leader, and holds what it leaves unanswered.
    fn start(&self, leader: Option<NodeId>, mut parts: Vec<ShardPart<'a>>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.attempt(leader, &mut parts, self.waited_before).await;
            parts.retain(|part| !part.positions.is_empty());
            join_all(parts.into_iter().map(|part| self.hold(part, true))).await;
        })
    }

    /// Repeats the items of one shard.
    async fn hold(&self, mut part: ShardPart<'a>, mut has_failed: bool) {
        let mut schedule = RetrySchedule::until(self.arrived_at + self.hold_max);
        while !part.positions.is_empty() {
            if has_failed {
                self.holder.leaders.invalidate();
                schedule.wait().await;
            }
            if !schedule.has_time_left() {
                if self.hold_max == HOLD_MAX
                    && let Some(shard) = part.shard
                {
                    self.holder.mark_shard_lost(shard);
                }
                return;
            }
            // A split may have divided the shard. Its halves then take turns.
            let leaders = self.holder.find_leaders(Reach::AllCells);
            let mut divided =
                leaders.divide(self.call, &self.items, part.positions.iter().copied());
            let Some((leader, positions)) = divided.pop_first() else { return };
            has_failed = false;
            match part.take_turn(leader) {
                Turn::Now => {}
                Turn::Later => {
                    part.wait_for_turn().await;
                    continue;
                }
                Turn::Missed => return,
            }
            part.positions = positions;
            let waited = (self.waited_before + self.arrived_at.elapsed()).max(WAITED_MIN);
            let is_whole = divided.is_empty();
            if let Some(ticket) = &mut part.ticket {
                ticket.set_sends_all(is_whole);
            }
            self.attempt(leader, std::slice::from_mut(&mut part), waited).await;
            has_failed = !part.positions.is_empty();
            part.positions.extend(divided.into_values().flatten());
            part.positions.sort_unstable();
        }
    }

    /// Asks `leader`, and leaves in `parts` the items that have to be repeated.
    async fn attempt(&self, leader: Option<NodeId>, parts: &mut [ShardPart<'a>], waited: Duration) {
        let mut positions = Vec::from_iter(parts.iter().flat_map(|part| &part.positions).copied());
        // A leader whose response is full leaves out the last items.
        positions.sort_unstable();
        let items = select_items(&self.items, &positions);
        let shards = Vec::from_iter(parts.iter().map(|part| part.shard));
        let mut answer = pin!(self.wait_for_answer(leader, &shards, items, waited));
        // The first poll queues the items. Only then may later calls follow.
        let first_poll = poll!(answer.as_mut());
        for ticket in parts.iter_mut().flat_map(|part| &mut part.ticket) {
            ticket.mark_sent();
        }
        let answer = match first_poll {
            Poll::Ready(answer) => answer,
            Poll::Pending => answer.await,
        };
        let mut answer = answer.into_iter();
        let mut outcomes = self.outcomes.lock();
        positions.retain(|position| {
            let outcome = answer.next().unwrap_or_else(C::outcome_unknown);
            self.record(&mut outcomes[*position], outcome)
        });
        for part in parts {
            part.positions.retain(|position| positions.binary_search(position).is_ok());
            if let Some(ticket) = &mut part.ticket {
                ticket.finish_attempt(part.positions.is_empty());
            }
        }
    }

    /// Returns whether the item has to be repeated.
    fn record(&self, recorded: &mut Option<C::Outcome>, outcome: C::Outcome) -> bool {
        let verdict = self.call.judge(&outcome);
        let is_unknown = |it: &C::Outcome| self.call.judge(it) == AttemptVerdict::Unknown;
        // A later refusal must not deny that an earlier attempt may have taken effect.
        if verdict == AttemptVerdict::Answered || !recorded.as_ref().is_some_and(is_unknown) {
            *recorded = Some(outcome);
        }
        match verdict {
            AttemptVerdict::Answered | AttemptVerdict::Refused => false,
            AttemptVerdict::NotExecuted => true,
            AttemptVerdict::Unknown => self.call.is_repeatable(),
        }
    }

    /// Returns no outcomes if a node that has been succeeded stays silent, like a frozen one.
    async fn wait_for_answer(
        &self,
        leader: Option<NodeId>,
        shards: &[ItemShard],
        items: Vec<C::Item>,
        waited: Duration,
    ) -> Vec<C::Outcome> {
        let mut answer = self.call.ask(leader, items, waited);
        // Later calls wait behind an ordered one.
        let may_give_up = self.call.is_repeatable() || self.call.is_ordered();
        let node = match leader {
            Some(node) if may_give_up => node,
            _ => return answer.await,
        };
        let mut was_succeeded = false;
        loop {
            if let Ok(outcomes) = timeout(SUCCESSOR_CHECK_INTERVAL, &mut answer).await {
                return outcomes;
            }
            let has_successor = |shard: &ItemShard| {
                let leader = shard.and_then(|shard| self.holder.leaders.leader_of(shard));
                leader.is_some_and(|leader| leader != node)
            };
            let is_succeeded = shards.iter().any(has_successor);
            if was_succeeded && is_succeeded {
                return Vec::new();
            }
            was_succeeded = is_succeeded;
        }
    }
}

/// A held call reports at least this wait, because a leader takes 0 for a call that was not held.
const WAITED_MIN: Duration = Duration::from_millis(1);

impl ShardPart<'_> {
    fn take_turn(&mut self, leader: Option<NodeId>) -> Turn {
        self.ticket.as_mut().map_or(Turn::Now, |ticket| ticket.take_turn(leader))
    }

    async fn wait_for_turn(&self) {
        if let Some(ticket) = &self.ticket {
            // The leader may change without a notification.
            let _ = timeout(HOLD_PAUSE_MAX, ticket.notified()).await;
        }
    }
}
