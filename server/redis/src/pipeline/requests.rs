//! Joins queued steps into requests for their leaders, and puts the answers into the queue.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use switchboard_engine::internal::limits::SHARDS_MAX;
use switchboard_node::{KeyPlacement, NodeValues, PendingSteps};
use switchboard_raft::executor::{StepStop, StepTickets};
use tokio::time::Instant;

use super::{
    queue::{CommandQueue, QueuedStep},
    reply_account::ReplyAccount,
    slow_work::SlowWorkSlot,
};
use crate::{
    limits::{HOLD_MAX, RESP_QUEUE_ENTRIES_KEPT, RESP_REQUEST_BYTES_MAX},
    server::{RespServer, StepOrder},
    step::{RespStep, batch::RespBatch, reply_room::ReplyRoom},
};

/// A connection sends nothing while this many of its requests wait for their answers.
const RESP_REQUESTS_IN_FLIGHT_MAX: usize = 32;
/// Maximum age at which a step is repeated. Later, its stored reply may have expired.
const RESP_REPEAT_AGE_MAX: Duration =
    Duration::from_millis(switchboard_engine::internal::limits::VALUE_REPLY_LIFE_MS / 2);

/// Steps of one shard that will have consecutive tickets.
struct RequestDraft {
    positions: Vec<usize>,
    size: usize,
    /// `None` if the steps have no tickets yet.
    first_ticket: Option<u64>,
    is_repeat: bool,
    /// True for reads that no write precedes. Their replies must not wait for the commit of a later one.
    takes_only_reads: bool,
}

impl RequestDraft {
    fn new(first: &QueuedStep, is_idle: bool, room: usize) -> Self {
        Self {
            positions: Vec::with_capacity(room.min(RESP_QUEUE_ENTRIES_KEPT)),
            size: 0,
            first_ticket: first.ticket.as_ref().map(|(ticket, _)| *ticket),
            is_repeat: first.is_repeat,
            takes_only_reads: is_idle && !first.step.may_write(),
        }
    }

    fn can_take(&self, next: &QueuedStep) -> bool {
        let next_ticket = self.first_ticket.map(|first| first + self.positions.len() as u64);
        next_ticket == next.ticket.as_ref().map(|(ticket, _)| *ticket)
            && self.is_repeat == next.is_repeat
            && self.size + next.size <= RESP_REQUEST_BYTES_MAX
            && !(self.takes_only_reads && next.step.may_write())
    }
}

struct SentRequest {
    shard: u32,
    positions: Vec<usize>,
    last_ticket: u64,
    batch: Arc<RespBatch>,
    answer: PendingSteps,
}

#[derive(Default)]
pub(super) struct SentRequests {
    in_flight: VecDeque<SentRequest>,
    /// By which the requests in flight were divided among the shards.
    placement: KeyPlacement,
    /// True if the next step waits only because the requests in flight are for another shard.
    waits_for_other_shard: bool,
    forecast: SplitForecast,
    /// `None` if the replies take no room.
    pub(super) replies: Option<ReplyAccount>,
}

impl SentRequests {
    pub(super) fn new(replies: Option<ReplyAccount>) -> Self {
        Self { replies, ..Self::default() }
    }

    pub(super) fn waits_for_other_shard(&self) -> bool {
        self.waits_for_other_shard && !self.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn placement(&self) -> KeyPlacement {
        self.placement
    }

    /// Sends steps until one has to wait for those before it.
    pub(super) fn send(
        &mut self,
        queue: &mut CommandQueue,
        values: &Arc<NodeValues>,
        order: StepOrder,
    ) {
        self.waits_for_other_shard = false;
        if queue.next_step().is_none() {
            return;
        }
        let placement = values.key_placement();
        if placement != self.placement && !self.is_empty() {
            return;
        }
        self.placement = placement;
        if self.is_empty() {
            self.forecast.note_all_answered();
        }
        let lost_shards = values.holder().update_lost_shards();
        let mut drafts = BTreeMap::<u32, RequestDraft>::new();
        let unsent = queue.count_unsent();
        let mut last_shard = self.in_flight.back().map(|request| request.shard);
        while let Some((position, queued)) = queue.next_step()
            && self.in_flight.len() < RESP_REQUESTS_IN_FLIGHT_MAX
            && !queued.needs_fallback(placement)
        {
            let shard = placement.shard_of(queued.step.first_key());
            let is_too_old = queued.is_repeat
                && queued.first_sent_at.is_some_and(|at| at.elapsed() > RESP_REPEAT_AGE_MAX);
            if is_too_old || lost_shards.contains(&shard) {
                queue.give_up(position);
                continue;
            }
            // Only a shard can keep the order of steps that are on their way together.
            if order == StepOrder::Connection && *last_shard.get_or_insert(shard) != shard {
                self.waits_for_other_shard = true;
                break;
            }
            let draft = drafts
                .entry(shard)
                .or_insert_with(|| RequestDraft::new(queued, self.is_empty(), unsent));
            if draft.positions.is_empty() || draft.can_take(queued) {
                draft.positions.push(position);
                draft.size += queued.size;
                if placement.shards == 1 && order == StepOrder::Connection {
                    self.forecast.note_step(&queued.step, placement);
                }
                queue.mark_next_sent();
            } else if let Some(full) = drafts.remove(&shard) {
                self.send_draft(shard, full, queue, values);
            }
        }
        self.forecast.report(values);
        for (shard, draft) in drafts {
            self.send_draft(shard, draft, queue, values);
        }
    }

    fn send_draft(
        &mut self,
        shard: u32,
        draft: RequestDraft,
        queue: &mut CommandQueue,
        values: &Arc<NodeValues>,
    ) {
        let RequestDraft { positions, first_ticket, is_repeat, .. } = draft;
        let mut new_range = None;
        let first = first_ticket.unwrap_or_else(|| {
            new_range.insert(Arc::new(values.tickets().take(positions.len()))).first
        });
        let now = Instant::now();
        let mut steps = Vec::with_capacity(positions.len());
        for (ticket, position) in (first..).zip(&positions) {
            let Some(queued) = queue.step_at(*position) else { continue };
            if let Some(range) = &new_range {
                queued.ticket = Some((ticket, range.clone()));
            }
            queued.first_sent_at.get_or_insert(now);
            steps.push(queued.step.clone());
        }
        let previous = self.in_flight.iter().rfind(|request| request.shard == shard);
        let after = previous.map_or(0, |request| request.last_ticket);
        let tickets = StepTickets { after, is_repeat, ..values.tickets().describe(first) };
        let has_first_step = positions.first() == Some(&queue.first_position());
        let (room, expected_bytes) = match &mut self.replies {
            Some(replies) => (replies.open_room(has_first_step), replies.expected_bytes()),
            None => (ReplyRoom::unlimited(), 0),
        };
        let batch = Arc::new(RespBatch::new(steps, self.placement, room, expected_bytes));
        let answer = values.send_steps(batch.clone(), tickets, self.placement.routing);
        let last_ticket = first + positions.len() as u64 - 1;
        self.in_flight.push_back(SentRequest { shard, positions, last_ticket, batch, answer });
    }

    /// Takes the answer to the oldest request. Returns why some of its steps have no reply.
    pub(super) fn poll_answer(
        &mut self,
        queue: &mut CommandQueue,
        server: &RespServer,
        slow_work: &mut SlowWorkSlot,
        context: &mut Context<'_>,
    ) -> Poll<Option<StepStop>> {
        let Some(oldest) = self.in_flight.front_mut() else { return Poll::Ready(None) };
        let answer = ready!(oldest.answer.poll_unpin(context));
        let Some(SentRequest { shard, positions, batch, .. }) = self.in_flight.pop_front() else {
            return Poll::Ready(None);
        };
        let mut positions = positions.into_iter();
        let Some((answer, counts)) = answer else {
            positions.for_each(|position| note_missing_executor(queue, position));
            return Poll::Ready(Some(StepStop::Unfit));
        };
        server.totals.count_reads(counts.hits, counts.misses);
        // The steps of a request are answered together, so its time goes to the one that ran longest.
        let longest = counts.longest_step as usize;
        if (longest < answer.replies.len() || answer.stop != Some(StepStop::SendAgain))
            && let Some(&position) = positions.as_slice().get(longest)
            && let Some(sent_at) = queue.step_at(position).and_then(|it| it.first_sent_at)
        {
            slow_work.note(server, queue, position, sent_at);
        }
        let is_unfit = answer.stop == Some(StepStop::Unfit);
        let lacking_bytes = if is_unfit { counts.lacking_reply_bytes as usize } else { 0 };
        if let Some(replies) = &mut self.replies {
            let bytes = answer.replies.iter().map(Bytes::len).sum();
            replies.note_answer(bytes, lacking_bytes);
            if bytes > replies.charge.account().budget().free_buffer_bytes()
                && let Some(charge) = batch.take_reply_charge()
            {
                replies.charge.merge(charge);
            }
        }
        for (reply, position) in answer.replies.into_iter().zip(&mut positions) {
            queue.answer(position, reply);
        }
        let Some(&next) = positions.as_slice().first() else { return Poll::Ready(None) };
        let mut stop = answer.stop.unwrap_or(StepStop::OutcomeUnknown);
        if lacking_bytes > 0
            && let Some(queued) = queue.step_at(next)
        {
            queued.lacking_reply_bytes = lacking_bytes;
            stop = StepStop::SendAgain;
        }
        for position in positions {
            let Some(queued) = queue.step_at(position) else { continue };
            queued.is_repeat |= stop == StepStop::OutcomeUnknown;
            match stop {
                StepStop::SendAgain if queued.is_repeat => {}
                StepStop::SendAgain => queued.first_sent_at = None,
                StepStop::Unfit => queued.is_unfit = position == next,
                _ if queued.first_sent_at.is_some_and(|at| at.elapsed() < HOLD_MAX) => {}
                StepStop::Unavailable | StepStop::OutcomeUnknown => {
                    server.store.values.holder().mark_shard_lost(shard);
                    queue.give_up(position);
                }
            }
        }
        Poll::Ready(Some(stop))
    }
}

fn note_missing_executor(queue: &mut CommandQueue, position: usize) {
    match queue.step_at(position) {
        Some(queued) if !queued.is_repeat => queued.is_unfit = true,
        _ => queue.give_up(position),
    }
}

/// Counts the steps of a connection that would wait for a commit if the store had several shards.
#[derive(Default)]
struct SplitForecast {
    /// The shard of the previous step among very many, if that step is a write in flight.
    write_shard: Option<u32>,
    unreported: u32,
    second_ends_at: Option<Instant>,
    in_second: u32,
}

impl SplitForecast {
    fn note_all_answered(&mut self) {
        self.write_shard = None;
    }

    fn note_step(&mut self, step: &RespStep, placement: KeyPlacement) {
        let shard = KeyPlacement { shards: SHARDS_MAX, ..placement }.shard_of(step.first_key());
        if self.write_shard.is_some_and(|previous| previous != shard) {
            self.unreported += 1;
        }
        self.write_shard = step.may_write().then_some(shard);
    }

    fn report(&mut self, values: &NodeValues) {
        let count = std::mem::take(&mut self.unreported);
        if count == 0 {
            return;
        }
        let now = Instant::now();
        if self.second_ends_at.is_none_or(|end| end <= now) {
            self.second_ends_at = Some(now + Duration::from_secs(1));
            self.in_second = 0;
        }
        self.in_second += count;
        values.note_steps_behind_writes(count, self.in_second);
    }
}
