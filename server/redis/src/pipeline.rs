//! Keeps the commands of one connection in their order, while many of them are on their way.
//!
//! Steps go to their leader in requests, and each request names the one before it. If a request is not
//! answered in full, the leader refuses the later ones too. The pipeline then *rewinds*: it waits for
//! all answers, and sends the rest again with the same tickets. If a reply has had no room, the pipeline
//! first waits for that room.

mod queue;
mod reply_account;
mod requests;
mod slow_work;

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, future::BoxFuture};
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_engine::internal::parse_integer;
use switchboard_node::limits::HOLD_PAUSE_MAX;
use switchboard_process::budget::{Charge, ClientAccount};
use switchboard_raft::executor::StepStop;
use tokio::time::{Instant, Sleep, sleep};

pub(crate) use self::slow_work::SlowWork;
use self::{
    queue::{CommandQueue, EntrySize, QueueEntry},
    reply_account::ReplyAccount,
    requests::SentRequests,
    slow_work::SlowWorkSlot,
};
use crate::{
    RespReply,
    notices::{Notice, NoticeKind},
    replies::{ReplyWriter, encode_error, split_array},
    server::{RespServer, StepOrder},
    step::{RespStep, Transaction, reply_room::ReplyRoom},
};

/// Runs at least the first of some steps that no executor can take. The last argument is true if a
/// read may ask to wait for room.
pub(crate) type RunFallback =
    fn(Arc<RespServer>, StepOrder, Vec<Arc<RespStep>>, bool) -> BoxFuture<'static, FallbackAnswer>;

pub(crate) enum FallbackAnswer {
    /// The replies to the first steps.
    Replies(Vec<Bytes>),
    /// The first step is a read whose reply needs this much room.
    LacksRoom(usize),
}

enum PipelinePhase {
    Sending,
    /// Waits for the answers to all requests. `is_failure` asks for a pause after that.
    Rewinding {
        is_failure: bool,
    },
    Pausing(Pin<Box<Sleep>>),
    WaitingForRoom(BoxFuture<'static, Charge>),
    Fallback(BoxFuture<'static, (FallbackAnswer, ReplyRoom)>),
}

pub(crate) struct CommandPipeline {
    server: Arc<RespServer>,
    order: StepOrder,
    run_fallback: RunFallback,
    queue: CommandQueue,
    requests: SentRequests,
    phase: PipelinePhase,
    last_pause: Duration,
    /// Set while the first entry runs on this node, as a task or in the fallback.
    local_work_began_at: Option<Instant>,
    slow_work: SlowWorkSlot,
}

impl CommandPipeline {
    pub(crate) fn new(
        server: Arc<RespServer>,
        order: StepOrder,
        run_fallback: RunFallback,
        account: Option<&Arc<ClientAccount>>,
    ) -> Self {
        Self {
            server,
            order,
            run_fallback,
            queue: CommandQueue::default(),
            requests: SentRequests::new(account.map(ReplyAccount::new)),
            phase: PipelinePhase::Sending,
            last_pause: Duration::ZERO,
            local_work_began_at: None,
            slow_work: SlowWorkSlot::default(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn has_room(&self) -> bool {
        self.queue.has_room()
    }

    /// True while the steps go to their shards one after the other.
    pub(crate) fn is_taking_turns(&self) -> bool {
        self.requests.waits_for_other_shard()
    }

    pub(crate) fn push_reply(&mut self, reply: Bytes) {
        self.queue.push(reply.len(), QueueEntry::Reply(reply));
    }

    pub(crate) fn push_step(&mut self, step: RespStep) {
        self.queue.push_step(step);
    }

    /// The publication leaves after all earlier commands have their replies.
    pub(crate) fn push_publication(&mut self, publication: Notice) {
        let size = publication.subject.len() + publication.text.len();
        self.queue.push(size, QueueEntry::Publication(Box::new(publication)));
    }

    /// For a connection that takes no replies now. Moves the answers that have arrived into the queue,
    /// where their bytes count. Sends nothing, and leaves the room that it waits for to others.
    pub(crate) fn collect_answers(&mut self, context: &mut Context<'_>) {
        while !self.requests.is_empty() && self.poll_answer(context).is_ready() {}
        if self.is_waiting_for_room() {
            self.phase = PipelinePhase::Sending;
        }
    }

    pub(crate) fn is_waiting_for_room(&self) -> bool {
        matches!(self.phase, PipelinePhase::WaitingForRoom(_))
    }

    /// True if the next reply waits only for the connection to take it.
    pub(crate) fn has_finished_reply(&mut self) -> bool {
        matches!(self.queue.front_mut(), Some(QueueEntry::StepReply(_) | QueueEntry::Reply(_)))
    }

    /// The commands and replies in the queue.
    pub(crate) fn size(&self) -> EntrySize {
        self.queue.size()
    }

    /// The room of the replies that have arrived. The caller shrinks it as they leave.
    pub(crate) fn reply_charge(&mut self) -> Option<&mut Charge> {
        self.requests.replies.as_mut().map(|replies| &mut replies.charge)
    }

    /// Frees the memory that an idle pipeline keeps for later commands.
    pub(crate) fn shrink(&mut self) {
        self.queue.shrink();
    }

    /// True if the first command has begun on this node, where it may run in several parts.
    pub(crate) fn is_within_command(&mut self) -> bool {
        matches!(self.phase, PipelinePhase::Fallback(_))
            || matches!(self.queue.front_mut(), Some(QueueEntry::Task(_) | QueueEntry::Notices(..)))
    }

    /// The task runs after all earlier commands, and before all later ones.
    pub(crate) fn push_task(&mut self, task: BoxFuture<'static, Bytes>) {
        self.queue.push_task(task);
    }

    /// Sends what can be sent, and returns the next reply. `None` if the pipeline is empty.
    pub(crate) fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            let Some(entry) = self.queue.front_mut() else { return Poll::Ready(None) };
            let reply = match entry {
                QueueEntry::Step(_) => {
                    ready!(self.poll_steps(context));
                    continue;
                }
                QueueEntry::Notices(step, reply) => {
                    let task = follow_notices(self.server.clone(), step.clone(), reply.clone());
                    *entry = QueueEntry::Task(task.boxed());
                    continue;
                }
                QueueEntry::Publication(publication) => {
                    let server = self.server.clone();
                    let publication = publication.clone();
                    *entry = QueueEntry::Task(
                        async move { server.answer_publish(&publication).await }.boxed(),
                    );
                    continue;
                }
                QueueEntry::StepReply(reply) | QueueEntry::Reply(reply) => std::mem::take(reply),
                QueueEntry::Task(task) => {
                    self.local_work_began_at.get_or_insert_with(Instant::now);
                    let reply = ready!(task.poll_unpin(context));
                    self.end_local_work();
                    reply
                }
            };
            self.queue.pop_front();
            return Poll::Ready(Some(reply));
        }
    }

    /// Set if the reply that [`Self::poll_reply`] has just returned was slow.
    pub(crate) fn take_slow_work(&mut self) -> Option<SlowWork> {
        self.slow_work.take_if_answered(&self.queue)
    }

    fn end_local_work(&mut self) {
        if let Some(began_at) = self.local_work_began_at.take() {
            let position = self.queue.first_position();
            self.slow_work.note(&self.server, &mut self.queue, position, began_at);
        }
    }

    /// Called while the first entry is a step. Returns `Ready` after any progress.
    fn poll_steps(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.phase {
            PipelinePhase::Sending => match self.wait_for_lacking_room() {
                Some(room) => self.phase = PipelinePhase::WaitingForRoom(room),
                None => return self.send(context),
            },
            PipelinePhase::WaitingForRoom(room) => {
                let charge = ready!(room.poll_unpin(context));
                return self.send_with_room(charge, context);
            }
            PipelinePhase::Rewinding { .. } if !self.requests.is_empty() => {
                return self.poll_answer(context);
            }
            PipelinePhase::Rewinding { is_failure: true } => {
                self.last_pause =
                    (2 * self.last_pause).clamp(Duration::from_millis(1), HOLD_PAUSE_MAX);
                self.phase = PipelinePhase::Pausing(Box::pin(sleep(self.last_pause)));
            }
            PipelinePhase::Rewinding { is_failure: false } => self.rewind(),
            PipelinePhase::Pausing(pause) => {
                ready!(pause.poll_unpin(context));
                self.rewind();
            }
            PipelinePhase::Fallback(run) => {
                let (answer, room) = ready!(run.poll_unpin(context));
                self.phase = PipelinePhase::Sending;
                self.end_local_work();
                match answer {
                    FallbackAnswer::Replies(replies) => self.finish_fallback(replies, room),
                    FallbackAnswer::LacksRoom(bytes) => self.set_lacking_bytes(0, bytes),
                }
            }
        }
        Poll::Ready(())
    }

    fn send(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.requests.is_empty() && self.server.store.replicas.check_serving().is_err() {
            self.hold_first_steps();
            return Poll::Ready(());
        }
        self.requests.send(&mut self.queue, &self.server.store.values, self.order);
        if !self.requests.is_empty() {
            return self.poll_answer(context);
        }
        self.start_fallback();
        Poll::Ready(())
    }

    /// Until the cluster serves, this node does not know which keys one step can use.
    fn hold_first_steps(&mut self) {
        let server = self.server.clone();
        let count = self.queue.first_steps().count();
        let held = async move {
            let replies = match server.hold_during_rise().await {
                Ok(()) => Vec::new(),
                Err(error) => vec![encode_error(error); count],
            };
            (FallbackAnswer::Replies(replies), ReplyRoom::unlimited())
        };
        self.phase = PipelinePhase::Fallback(held.boxed());
    }

    /// `None` unless the first step has to wait before it is sent again.
    fn wait_for_lacking_room(&mut self) -> Option<BoxFuture<'static, Charge>> {
        let first = self.queue.step_at(self.queue.first_position())?;
        if first.lacking_reply_bytes == 0 || !self.requests.is_empty() {
            return None;
        }
        Some(self.requests.replies.as_ref()?.wait_for_room(first.lacking_reply_bytes))
    }

    fn send_with_room(&mut self, room: Charge, context: &mut Context<'_>) -> Poll<()> {
        self.phase = PipelinePhase::Sending;
        self.set_lacking_bytes(0, 0);
        self.set_reserved(Some(room));
        let progress = self.send(context);
        self.set_reserved(None);
        progress
    }

    /// `index` counts from the front of the queue.
    fn set_lacking_bytes(&mut self, index: usize, bytes: usize) {
        if let Some(queued) = self.queue.step_at(self.queue.first_position() + index) {
            queued.lacking_reply_bytes = bytes;
        }
    }

    fn set_reserved(&mut self, room: Option<Charge>) {
        if let Some(replies) = &mut self.requests.replies {
            replies.set_reserved(room);
        }
    }

    /// A read whose reply has no room runs again later. A write has taken effect, so its reply stays.
    fn finish_fallback(&mut self, mut replies: Vec<Bytes>, mut room: ReplyRoom) {
        let has_only_reads =
            self.queue.first_steps().take(replies.len()).all(|queued| !queued.step.may_write());
        let lacking = (0..replies.len()).find(|index| !room.admit(*index, replies[*index].len()));
        if let Some(index) = lacking
            && has_only_reads
        {
            self.set_lacking_bytes(index, replies[index].len());
            replies.truncate(index);
        }
        if let Some((all, taken)) = self.reply_charge().zip(room.take_charge()) {
            all.merge(taken);
        }
        self.queue.answer_first_steps(replies);
    }

    fn rewind(&mut self) {
        self.queue.rewind();
        self.phase = PipelinePhase::Sending;
    }

    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Self { requests, queue, server, slow_work, .. } = self;
        match ready!(requests.poll_answer(queue, server, slow_work, context)) {
            None => self.last_pause = Duration::ZERO,
            Some(stop) => {
                let is_failure = matches!(stop, StepStop::Unavailable | StepStop::OutcomeUnknown)
                    || matches!(self.phase, PipelinePhase::Rewinding { is_failure: true });
                self.phase = PipelinePhase::Rewinding { is_failure };
            }
        }
        Poll::Ready(())
    }

    fn start_fallback(&mut self) {
        let placement = self.requests.placement();
        let unfit = self.queue.first_steps().take_while(|queued| queued.needs_fallback(placement));
        let steps =
            Vec::from_iter(unfit.take(ITEMS_PER_BATCH_MAX).map(|queued| queued.step.clone()));
        if !steps.is_empty() {
            let replies = self.requests.replies.as_mut();
            let mut room = replies.map_or_else(ReplyRoom::unlimited, |it| it.open_room(true));
            let run = (self.run_fallback)(self.server.clone(), self.order, steps, room.may_wait());
            let run = async move { (room.lend_to(run).await, room) };
            self.phase = PipelinePhase::Fallback(run.boxed());
            self.local_work_began_at = Some(Instant::now());
        }
    }
}

/// Acts on the notices that stand before the reply to a step, and returns the reply without them.
/// Publications are among them only if no leader has sent them.
async fn follow_notices(server: Arc<RespServer>, step: Arc<RespStep>, mut reply: Bytes) -> Bytes {
    let (publications, mut notices): (Vec<_>, Vec<_>) =
        Notice::take_all(&mut reply).into_iter().partition(Notice::is_publication);
    if !publications.is_empty() {
        let counts = server.publish(&publications).await;
        notices.extend(publications.iter().zip(counts).map(|(it, count)| it.to_receivers(count)));
    }
    let mut receivers = BTreeMap::new();
    for Notice { kind, subject, text } in notices {
        if kind == NoticeKind::Refusal {
            server.stats.count_in_script(&subject, &text);
        } else {
            receivers.insert((kind, subject), parse_integer(&text).unwrap_or(0));
        }
    }

    // A `PUBLISH` in a transaction has answered 0, because its receivers were unknown.
    let mut out = BytesMut::new();
    let items = match &*step {
        RespStep::Single(_) => vec![reply],
        RespStep::Transaction(Transaction { calls, .. }) if reply.starts_with(b"*") => {
            ReplyWriter::resp2(&mut out).put_array_head(calls.len());
            split_array(reply, calls.len()).collect()
        }
        RespStep::Transaction(_) => return reply,
    };
    for (call, item) in step.calls().iter().zip(items) {
        let channel = call.to_publication().map(|it| (it.receivers_kind(), it.subject));
        match channel.and_then(|channel| receivers.get(&channel)) {
            Some(count) => ReplyWriter::resp2(&mut out).put(&RespReply::Integer(*count)),
            None => out.extend_from_slice(&item),
        }
    }
    out.freeze()
}
