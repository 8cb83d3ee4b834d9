//! Brings the steps of Redis clients to the executor of their shard, here or on another node.
//!
//! This crate knows no command. The Redis port supplies the steps, and the function that decodes them.

use std::{
    collections::BTreeSet,
    future::ready,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use switchboard_api::v1::{
    self, forwarded_answer::Answer, forwarded_call::Call, run_steps_response::Stop,
};
use switchboard_engine::internal::{FormatFeature, KeyRouting, MetaState, steps::OriginId};
use switchboard_raft::{
    Group, NodeId,
    executor::{StepAnswer, StepBatch, StepRefusal, StepRequest, StepStop, StepTickets},
    limits::{SHORT_STEP_BYTES_MAX, STEP_BYTES_MAX},
    shard_of,
};
use switchboard_service::budget::ClientAccount;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{
    memory::ValueMemory,
    traffic::{AnsweredCalls, TrafficHistory},
};
use crate::{
    cluster::{client_news::ClientNews, leaders::Leaders, peers::PeerNodes, replicas::Replicas},
    errors,
    limits::ACTIVITY_SECONDS,
};

/// The steps that a split would harm are remembered for once to twice this time.
const SPLIT_LOSS_PERIOD: Duration = Duration::from_secs(24 * 3_600);

/// How the keys without a user are spread over the shards.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyPlacement {
    pub shards: u32,
    pub routing: KeyRouting,
    /// True if a step on keys that [can be joined](Self::can_join) writes atomically or not at all.
    pub has_large_steps: bool,
}

impl KeyPlacement {
    pub(super) fn of(meta: &MetaState) -> Self {
        Self {
            shards: meta.shards(),
            routing: meta.key_routing(),
            has_large_steps: meta.supports(FormatFeature::LargeSteps),
        }
    }

    /// Maximum length of a step, and of its reads and writes in the log.
    pub fn step_bytes_max(self) -> usize {
        if self.has_large_steps { STEP_BYTES_MAX } else { SHORT_STEP_BYTES_MAX }
    }

    pub fn shard_of(self, key: &[u8]) -> u32 {
        if self.shards > 1 { shard_of(self.routing.of_key(key), self.shards) } else { 0 }
    }

    /// True if one step can use all these keys. With several shards, the answer does not depend on
    /// their number.
    pub fn can_join<'a>(self, keys: impl IntoIterator<Item = &'a [u8]>) -> bool {
        if self.shards == 1 {
            return true;
        }
        let mut tags = keys.into_iter().map(|key| self.routing.of_key(key));
        let first = tags.next();
        tags.all(|tag| Some(tag) == first)
    }
}

/// What has happened in the runs of some steps.
#[derive(Clone, Copy, Default)]
pub struct StepCounts {
    pub hits: u32,
    pub misses: u32,
    pub memory_refusals: u32,
    /// The steps that several shards would run key by key, and those that they would refuse.
    pub would_divide: u32,
    pub would_refuse: u32,
    /// The size of the reply for whose lack of room the steps have stopped, or 0.
    pub lacking_reply_bytes: u32,
    /// The index of the step that has run longest. Only steps that can be slow are timed.
    pub longest_step: u32,
}

pub trait ClientSteps: StepBatch {
    /// A key of the first step.
    fn first_key(&self) -> &[u8];
    fn encode(&self) -> Bytes;
    fn counts(&self) -> StepCounts;
    fn may_write(&self, index: usize) -> bool;
    /// Lets the executor send the publications of the steps.
    fn publish_through(&self, news: &Arc<ClientNews>);
    /// Before the steps go to another node. Returns the room that their replies have here.
    fn reserve_replies(&self) -> Option<u32>;
    /// For the steps of another node, which has `bytes_max` of room. Large reads also take room of
    /// `account`. A step without room goes back to its client's node.
    fn limit_replies(&self, account: &Arc<ClientAccount>, bytes_max: Option<u32>);
    /// If the executor has sent some, waits until they have arrived, and adds their receivers.
    fn add_receivers<'a>(&'a self, answer: &'a mut StepAnswer) -> Option<BoxFuture<'a, ()>>;
}

/// The inverse of [`ClientSteps::encode`]. `None` if this build cannot run the steps.
pub type StepDecoder = fn(Bytes, KeyPlacement) -> Option<Arc<dyn ClientSteps>>;

/// Resolves to `None` if the leader has no executor for the steps.
pub type PendingSteps = BoxFuture<'static, Option<(StepAnswer, StepCounts)>>;

/// Counts for [`v1::SplitLoss`], in the current and in the previous period.
pub(super) struct SplitLossHistory {
    current_since: Instant,
    periods: [v1::SplitLoss; 2],
}

impl SplitLossHistory {
    pub(super) fn new() -> Self {
        Self { current_since: Instant::now(), periods: Default::default() }
    }

    fn recent_periods(&mut self) -> &mut [v1::SplitLoss; 2] {
        while self.current_since.elapsed() > SPLIT_LOSS_PERIOD {
            self.current_since += SPLIT_LOSS_PERIOD;
            self.periods = [v1::SplitLoss::default(), self.periods[0]];
        }
        &mut self.periods
    }
}

/// Sends steps to the leader of their shard, and runs those of the shards that this node leads.
pub(crate) struct StepRouter {
    pub(super) replicas: Arc<Replicas>,
    pub(super) peers: Arc<PeerNodes>,
    pub(super) leaders: Arc<Leaders>,
    pub(super) client_news: Arc<ClientNews>,
    pub(super) memory: Arc<ValueMemory>,
    pub(super) traffic: Arc<TrafficHistory>,
    /// Pays for the large replies to the steps of other nodes.
    pub(super) forwarded_steps: Arc<ClientAccount>,
    pub(super) decoder: OnceLock<StepDecoder>,
    pub(super) split_loss: Mutex<SplitLossHistory>,
}

impl StepRouter {
    fn shard_of(&self, routing_key: &[u8]) -> u32 {
        shard_of(routing_key, self.replicas.shard_count().unwrap_or(1))
    }

    pub(super) fn send_steps(
        self: &Arc<Self>,
        steps: Arc<dyn ClientSteps>,
        tickets: StepTickets,
        routing: KeyRouting,
    ) -> PendingSteps {
        let routing_key = routing.of_key(steps.first_key());
        let group = self.replicas.shard_for(routing_key);
        let router = self.clone();
        let sent = steps.clone();
        let sent_at = Instant::now();
        let count = move |answer: Option<(StepAnswer, StepCounts)>| {
            answer.inspect(|(answer, counts)| router.count_steps(&*sent, answer, *counts, sent_at))
        };
        let shard = self.shard_of(routing_key);
        if let Some(node) = self.leaders.remote_shard_leader(shard, group.as_deref()) {
            let answer = self.forward_steps(node, routing_key, &*steps, tickets);
            return Box::pin(answer.map(count));
        }
        let Some(group) = group else {
            return Box::pin(ready(Some(without_replies(StepStop::Unavailable))));
        };
        steps.publish_through(&self.client_news);
        // A single node has no elections.
        let is_only_attempt = self.replicas.is_whole_store() && !tickets.is_repeat;
        let answer = self.run_steps(&group, steps, StepTickets { is_only_attempt, ..tickets });
        Box::pin(answer.map(Some).map(count))
    }

    fn count_steps(
        &self,
        steps: &dyn ClientSteps,
        answer: &StepAnswer,
        StepCounts { hits, misses, .. }: StepCounts,
        sent_at: Instant,
    ) {
        if answer.stop == Some(StepStop::Unavailable) {
            // Without a replica, this node would learn of a new leader only by its next poll.
            self.leaders.invalidate();
        }
        let answered = answer.replies.len().min(steps.count());
        let writes = (0..answered).filter(|index| steps.may_write(*index)).count() as u32;
        let calls = AnsweredCalls { reads: answered as u32 - writes, writes, hits, misses };
        self.replicas.raft().log().budget().note_client();
        self.traffic.count_calls(calls, sent_at.elapsed());
    }

    fn run_steps(
        self: &Arc<Self>,
        group: &Group,
        steps: Arc<dyn ClientSteps>,
        tickets: StepTickets,
    ) -> impl Future<Output = (StepAnswer, StepCounts)> + use<> {
        let memory_bytes_max = self.replicas.memory_shares().value_bytes_max(group.id());
        let request = StepRequest { steps: steps.clone(), tickets, memory_bytes_max };
        let router = self.clone();
        let answer = group.run_steps(request);
        async move {
            let mut answer = answer.await;
            if let Some(sent) = steps.add_receivers(&mut answer) {
                sent.await;
            }
            if tickets.is_only_attempt && answer.stop == Some(StepStop::OutcomeUnknown) {
                let mut reply = BytesMut::new();
                steps.refuse(&StepRefusal::ReplyIsLost, &mut reply);
                answer.replies.resize(steps.count(), reply.freeze());
            }
            let counts = steps.counts();
            router.note_steps(counts, answer.commit_time);
            (answer, counts)
        }
    }

    fn note_steps(&self, counts: StepCounts, commit_time: Option<Duration>) {
        self.memory.count_refusals(counts.memory_refusals.into());
        if counts.would_divide + counts.would_refuse > 0 {
            let mut history = self.split_loss.lock();
            let [current, _] = history.recent_periods();
            current.divided_count += u64::from(counts.would_divide);
            current.refused_count += u64::from(counts.would_refuse);
        }
        if let Some(time) = commit_time {
            self.replicas.record_commit(time);
        }
    }

    /// What a split would cost the steps that this node has executed lately.
    pub(crate) fn recent_split_loss(&self) -> v1::SplitLoss {
        let write_us = self.traffic.sum_of_last(ACTIVITY_SECONDS).write_p50_us;
        v1::SplitLoss { write_us, ..add_split_losses(*self.split_loss.lock().recent_periods()) }
    }

    pub(super) fn note_steps_behind_writes(&self, count: u32, in_second: u32) {
        let mut history = self.split_loss.lock();
        let [current, _] = history.recent_periods();
        current.behind_write_count += u64::from(count);
        current.behind_write_per_second_max = current.behind_write_per_second_max.max(in_second);
    }

    pub(super) async fn collect_split_loss(&self) -> v1::SplitLoss {
        let nodes =
            self.replicas.read_meta(|meta| Vec::from_iter(meta.nodes().map(|node| node.node_id)));
        let others = nodes.into_iter().filter(|node| *node != self.replicas.node_id());
        let calls = others.map(|node| self.peers.forward(node, v1::SplitLossRequest {}));
        let answers = futures::future::join_all(calls).await;
        add_split_losses(answers.into_iter().flatten().chain([self.recent_split_loss()]))
    }

    fn forward_steps(
        &self,
        node: NodeId,
        routing_key: &[u8],
        steps: &dyn ClientSteps,
        tickets: StepTickets,
    ) -> impl Future<Output = Option<(StepAnswer, StepCounts)>> + use<> {
        let request = v1::RunStepsRequest {
            routing_key: Bytes::copy_from_slice(routing_key),
            origin: Bytes::copy_from_slice(&tickets.origin),
            first_ticket: tickets.first,
            after_ticket: tickets.after,
            answered_below: tickets.answered_below,
            is_repeat: tickets.is_repeat,
            leader_publishes: true,
            steps: steps.encode(),
            reply_bytes_max: steps.reserve_replies(),
        };
        let bytes = request.steps.len();
        let large_bytes = if bytes > SHORT_STEP_BYTES_MAX { bytes } else { 0 };
        self.peers.forward_sized(node, Call::RunSteps(request), large_bytes).map(decode_answer)
    }

    /// The other end of [`Self::forward_steps`].
    pub(crate) async fn answer_steps(
        self: &Arc<Self>,
        request: v1::RunStepsRequest,
    ) -> Result<v1::RunStepsResponse, Status> {
        let group = self.replicas.replica_for_user(&request.routing_key)?;
        if !group.is_leader() {
            return Err(errors::no_leader(self.shard_of(&request.routing_key)));
        }
        self.replicas.check_serving()?;
        let placement = self.replicas.read_meta(KeyPlacement::of);
        let decode = *self.decoder.get().ok_or_else(errors::unknown_peer_call)?;
        let steps = decode_steps(decode, request.steps, placement).await?;
        steps.limit_replies(&self.forwarded_steps, request.reply_bytes_max);
        if request.leader_publishes {
            steps.publish_through(&self.client_news);
        }
        let tickets = StepTickets {
            origin: request.origin[..]
                .try_into()
                .map_err(|error| errors::invalid_peer_message(&error))?,
            first: request.first_ticket,
            after: request.after_ticket,
            answered_below: request.answered_below,
            is_repeat: request.is_repeat,
            is_only_attempt: false,
        };
        let (answer, StepCounts { hits, misses, lacking_reply_bytes, longest_step, .. }) =
            self.run_steps(&group, steps, tickets).await;
        let stop = match answer.stop {
            None => Stop::NoStop,
            Some(StepStop::SendAgain) => Stop::SendAgain,
            Some(StepStop::Unfit) => Stop::Unfit,
            Some(StepStop::Unavailable) => Stop::Unavailable,
            Some(StepStop::OutcomeUnknown) => Stop::OutcomeUnknown,
        };
        let replies = answer.replies;
        Ok(v1::RunStepsResponse {
            replies,
            stop: stop.into(),
            hits,
            misses,
            lacking_reply_bytes,
            longest_step,
        })
    }
}

/// A large step is decoded on a thread, so that it delays no heartbeat. Other steps do not yield, which
/// keeps them in the order of their arrival.
async fn decode_steps(
    decode: StepDecoder,
    bytes: Bytes,
    placement: KeyPlacement,
) -> Result<Arc<dyn ClientSteps>, Status> {
    let steps = if bytes.len() > SHORT_STEP_BYTES_MAX {
        tokio::task::spawn_blocking(move || decode(bytes, placement)).await.unwrap_or_default()
    } else {
        decode(bytes, placement)
    };
    steps.ok_or_else(errors::unknown_peer_call)
}

fn add_split_losses(losses: impl IntoIterator<Item = v1::SplitLoss>) -> v1::SplitLoss {
    let mut sum = v1::SplitLoss::default();
    for loss in losses {
        sum.divided_count += loss.divided_count;
        sum.refused_count += loss.refused_count;
        sum.behind_write_count += loss.behind_write_count;
        sum.behind_write_per_second_max =
            sum.behind_write_per_second_max.max(loss.behind_write_per_second_max);
        sum.write_us = sum.write_us.max(loss.write_us);
    }
    sum
}

fn without_replies(stop: StepStop) -> (StepAnswer, StepCounts) {
    (stop.into(), StepCounts::default())
}

fn decode_answer(answer: Result<Answer, Status>) -> Option<(StepAnswer, StepCounts)> {
    let response = match answer {
        Ok(Answer::RunSteps(response)) => response,
        Err(status) if errors::is_unknown_peer_call(&status) => return None,
        // A time to retry promises that the request had no effect.
        Err(status)
            if status.code() == Code::Unavailable && status.get_details_retry_info().is_some() =>
        {
            return Some(without_replies(StepStop::Unavailable));
        }
        _ => return Some(without_replies(StepStop::OutcomeUnknown)),
    };
    let stop = match response.stop() {
        Stop::NoStop => None,
        Stop::SendAgain => Some(StepStop::SendAgain),
        Stop::Unfit => Some(StepStop::Unfit),
        Stop::Unavailable => Some(StepStop::Unavailable),
        Stop::OutcomeUnknown => Some(StepStop::OutcomeUnknown),
    };
    let v1::RunStepsResponse { replies, hits, misses, lacking_reply_bytes, longest_step, .. } =
        response;
    let counts =
        StepCounts { hits, misses, lacking_reply_bytes, longest_step, ..StepCounts::default() };
    Some((StepAnswer { replies, stop, commit_time: None }, counts))
}

/// Numbers the steps that this process sends, and knows which of them it may still repeat.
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
