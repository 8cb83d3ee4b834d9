//! Runs steps for the executor of a shard.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_engine::{
    SortedSet, ValueKind,
    internal::{
        KeyRouting, ValueKey, ValueReply, WriteValue,
        steps::{PendingEffects, StepHalt, StepValues},
    },
};
use switchboard_node::{
    ClientNews, ClientSteps, DataSelection, KeyPlacement, PendingReceivers, StepCounts,
    ValueCallError, ValueView,
};
use switchboard_process::budget::{BudgetShare, Charge, ClientAccount};
use switchboard_raft::{
    executor::{AfterCommit, CommitCertainty, StepAnswer, StepBatch, StepRefusal, StepTime},
    limits::{SHORT_STEP_BYTES_MAX, STEP_REPLY_BYTES_MAX},
};
use tokio::runtime::Handle;

use super::{RespStep, encoding::encode_steps, reply_room::ReplyRoom};
use crate::{
    RespError, RespReply,
    keyspace::{INTERRUPTED, Keyspace, ValueSource},
    limits::{RESP_LARGE_BYTES, RESP_STEP_KEYS_MAX, RESP_STEP_READ_BYTES_MAX},
    lua::cores::note_read_bytes,
    notices::Notice,
    replies::ReplyWriter,
    results::{CONTENDED, MEMORY_FULL, RespResult, TOO_MANY_EXPIRED, expect_sorted_set},
};

/// A step that reads more runs on a thread of its own.
const RESP_INLINE_BYTES_MAX: usize = 256 << 10;
/// Each use of a key counts as a read of this many bytes.
const RESP_INLINE_USE_BYTES: usize = 256;

pub(crate) struct RespBatch {
    steps: Vec<Arc<RespStep>>,
    placement: KeyPlacement,
    /// What is reserved for the answer of another node.
    expected_reply_bytes: usize,
    /// The lock is held to add the results of one step.
    results: Mutex<BatchResults>,
    /// Set if the leader sends the publications.
    news: OnceLock<Arc<ClientNews>>,
    /// Created by the first step that has notices.
    publisher: OnceLock<Arc<StepPublisher>>,
    /// Set for the steps of another node.
    account: OnceLock<Arc<ClientAccount>>,
    /// The room of the large replies. The lock is held to add one.
    charges: Mutex<Vec<Charge>>,
}

struct BatchResults {
    counts: StepCounts,
    room: ReplyRoom,
    /// The time of the step that `counts` names as the longest.
    longest_run: Duration,
}

impl RespBatch {
    pub(crate) fn new(
        steps: Vec<Arc<RespStep>>,
        placement: KeyPlacement,
        room: ReplyRoom,
        expected_reply_bytes: usize,
    ) -> Self {
        Self {
            steps,
            placement,
            expected_reply_bytes,
            results: Mutex::new(BatchResults {
                counts: StepCounts::default(),
                room,
                longest_run: Duration::ZERO,
            }),
            news: OnceLock::new(),
            publisher: OnceLock::new(),
            account: OnceLock::new(),
            charges: Mutex::default(),
        }
    }

    /// The room that the replies have taken on their client's node.
    pub(crate) fn take_reply_charge(&self) -> Option<Charge> {
        self.results.lock().room.take_charge()
    }

    /// Returns false if the reply to a large read of one key has no room. The client's node then makes
    /// a plain read, which can wait.
    fn try_charge_reply(&self, step: &RespStep, bytes: usize) -> bool {
        let Some(account) = self.account.get() else { return true };
        let RespStep::Single(call) = step else { return true };
        if bytes < RESP_LARGE_BYTES || call.may_write() || call.keys().nth(1).is_some() {
            return true;
        }
        let mut charge = Charge::new(account, 0);
        let has_room = charge.try_grow(BudgetShare::Forwarded, bytes).is_ok();
        self.charges.lock().push(charge);
        has_room
    }
}

impl StepBatch for RespBatch {
    fn count(&self) -> usize {
        self.steps.len()
    }

    fn list_keys(&self, index: usize) -> Vec<ValueKey> {
        self.steps[index].list_names()
    }

    fn run(
        &self,
        index: usize,
        values: &mut StepValues<'_>,
        time: &mut StepTime,
        reply: &mut BytesMut,
    ) {
        let step = &*self.steps[index];
        // Any other step moves to a thread before it gets slow.
        let began_at = (step.has_script() || values.context().may_block).then(Instant::now);
        let mut source =
            ShardSource { values, time, step, placement: self.placement, used_bytes: 0 };
        // The executor passes a step with a longer reply back to the client's node.
        let mut keyspace = Keyspace::new(&mut source, STEP_REPLY_BYTES_MAX);
        let is_accepted = step.run(&mut keyspace, reply);
        let publications = keyspace.notices.iter().filter(|notice| notice.is_publication());
        let channels = Vec::from_iter(publications.map(|notice| notice.subject.clone()));
        let Keyspace { hits, misses, .. } = keyspace;
        if is_accepted && is_too_large(values.effects(), self.placement) {
            values.halt(StepHalt::Unfit);
        }
        if !channels.is_empty()
            && let Some(news) = self.news.get()
        {
            announce_before_commit(news, &channels, values);
        }
        if values.is_halted() {
            return;
        }
        let BatchResults { counts, room, longest_run } = &mut *self.results.lock();
        if let Some(time) = began_at.map(|at| at.elapsed()).filter(|time| time > longest_run) {
            *longest_run = time;
            counts.longest_step = index as u32;
        }
        let has_room = room.admit(index, reply.len());
        counts.lacking_reply_bytes = if has_room { 0 } else { reply.len() as u32 };
        if !has_room || !self.try_charge_reply(step, reply.len()) {
            return values.halt(StepHalt::Unfit);
        }
        if !is_accepted {
            return values.effects().discard_writes();
        }
        counts.hits += hits;
        counts.misses += misses;
        count_split_loss(step, values.effects(), counts);
    }

    fn has_script(&self, index: usize) -> bool {
        self.steps[index].has_script()
    }

    fn take_after_commit(&self, index: usize, reply: &mut BytesMut) -> Option<AfterCommit> {
        let news = self.news.get()?;
        if !Notice::is_next(reply) {
            return None;
        }
        self.publisher.get_or_init(|| StepPublisher::new(news.clone())).take_from(index, reply)
    }

    fn refuse(&self, refusal: &StepRefusal, reply: &mut BytesMut) {
        let error = match refusal {
            StepRefusal::MemoryFull => {
                self.results.lock().counts.memory_refusals += 1;
                MEMORY_FULL
            }
            StepRefusal::TooManyExpired => TOO_MANY_EXPIRED,
            StepRefusal::DiskFull => ValueCallError::Overloaded.into(),
            StepRefusal::Unreadable(error) => {
                RespError::new(format!("ERR cannot read a value: {error}"))
            }
            StepRefusal::AwaitsStandIn => {
                RespError::fixed("TRYAGAIN this replica cannot read the value; another one may")
            }
            StepRefusal::Contended => CONTENDED,
            StepRefusal::Panicked => RespError::fixed("ERR internal error: nothing was written"),
            StepRefusal::ReadIsOutdated => RespError::fixed(
                "TRYAGAIN the reply was lost in a failover, and the value has changed",
            ),
            StepRefusal::ReplyIsLost => ValueCallError::OutcomeUnknown.into(),
        };
        ReplyWriter::resp2(reply).put(&RespReply::Error(error));
    }
}

impl ClientSteps for RespBatch {
    fn may_write(&self, index: usize) -> bool {
        self.steps[index].may_write()
    }

    fn first_key(&self) -> &[u8] {
        self.steps.first().map_or(&[], |step| step.first_key())
    }

    fn encode(&self) -> Bytes {
        encode_steps(&self.steps)
    }

    fn publish_through(&self, news: &Arc<ClientNews>) {
        self.news.get_or_init(|| news.clone());
    }

    fn reserve_replies(&self) -> Option<u32> {
        let room = &mut self.results.lock().room;
        room.try_grow_to(self.expected_reply_bytes);
        u32::try_from(room.bytes()).ok()
    }

    fn limit_replies(&self, account: &Arc<ClientAccount>, bytes_max: Option<u32>) {
        self.account.get_or_init(|| account.clone());
        if let Some(bytes_max) = bytes_max {
            self.results.lock().room = ReplyRoom::fixed(bytes_max as usize);
        }
    }

    fn add_receivers<'a>(&'a self, answer: &'a mut StepAnswer) -> Option<BoxFuture<'a, ()>> {
        Some(Box::pin(self.publisher.get()?.add_receivers(answer)))
    }

    fn counts(&self) -> StepCounts {
        self.results.lock().counts
    }
}

fn is_too_large(effects: &PendingEffects, placement: KeyPlacement) -> bool {
    let bytes = effects.encoded_len();
    bytes > SHORT_STEP_BYTES_MAX
        && (bytes > placement.step_bytes_max() || effects.key_count() > RESP_STEP_KEYS_MAX)
}

/// Counts a step that is atomic only as long as there is one shard.
fn count_split_loss(step: &RespStep, effects: &PendingEffects, counts: &mut StepCounts) {
    let after_split =
        KeyPlacement { shards: 2, routing: KeyRouting::HashTag, ..KeyPlacement::default() };
    let mut keys = effects.keys();
    let first = keys.next();
    if keys.all(|key| Some(key) == first) {
        return;
    }
    let used = effects.keys().map(ValueKey::key).chain(step.keys()).chain([step.first_key()]);
    if after_split.can_join(used) {
        return;
    }
    let would_run = match step {
        RespStep::Single(call) => call.is_divisible(),
        RespStep::Transaction(transaction) => {
            let mut calls = transaction.calls.iter();
            transaction.watched.is_empty()
                && calls.all(|call| call.is_divisible() || after_split.can_join(call.keys()))
        }
    };
    if would_run {
        counts.would_divide += 1;
    } else {
        counts.would_refuse += 1;
    }
}

struct ShardSource<'a, 'b> {
    values: &'a mut StepValues<'b>,
    time: &'a mut StepTime,
    step: &'a RespStep,
    placement: KeyPlacement,
    /// A measure of the work so far.
    used_bytes: usize,
}

impl ShardSource<'_, '_> {
    /// Halts a step that needs another shard, or has become too large.
    fn admit(&mut self, key: &ValueKey) -> RespResult<()> {
        let is_in_shard = self.placement.shards == 1
            || self.placement.can_join([self.step.first_key(), key.key()]);
        let has_read_too_much = self.used_bytes > RESP_STEP_READ_BYTES_MAX;
        if !is_in_shard || has_read_too_much || is_too_large(self.values.effects(), self.placement)
        {
            self.values.halt(StepHalt::Unfit);
        }
        self.charge(RESP_INLINE_USE_BYTES)
    }
}

impl ValueSource for ShardSource<'_, '_> {
    fn read(&mut self, key: &ValueKey, selection: &DataSelection) -> RespResult<Option<ValueView>> {
        self.admit(key)?;
        let Some(info) = self.values.find(key) else { return Ok(None) };
        let now_ms = self.values.context().now_ms;
        let mut view = ValueView::without_data(&info, now_ms);
        if info.kind() != ValueKind::String {
            self.charge(if *selection == DataSelection::All { info.size() } else { 0 })?;
            view = ValueView::of_fields(&info, now_ms, selection);
        } else if *selection != DataSelection::Nothing {
            view.data = self.values.read_string(info).ok_or(INTERRUPTED)?;
        }
        self.used_bytes += view.data.len();
        if self.may_block() {
            note_read_bytes(view.data.len());
        }
        Ok(Some(view))
    }

    fn read_sorted_set(&mut self, key: &ValueKey) -> RespResult<Option<SortedSet>> {
        self.admit(key)?;
        self.values.find(key).as_ref().map(expect_sorted_set).transpose()
    }

    fn charge(&mut self, bytes: usize) -> RespResult<()> {
        self.used_bytes += bytes;
        if self.used_bytes > RESP_INLINE_BYTES_MAX && !self.may_block() {
            self.ask_for_thread();
        }
        if self.values.is_halted() { Err(INTERRUPTED) } else { Ok(()) }
    }

    fn write(&mut self, write: &mut WriteValue) -> RespResult<ValueReply> {
        self.admit(&write.key)?;
        Ok(self.values.write(write))
    }

    fn date_ms(&self) -> u64 {
        let context = self.values.context();
        context.now_ms.saturating_sub_signed(context.date_offset_ms)
    }

    fn read_time_us(&mut self) -> u64 {
        self.time.read_unix_us()
    }

    fn mark_absence(&mut self, key: &ValueKey) -> u64 {
        self.values.mark_absence(key)
    }

    fn may_block(&self) -> bool {
        self.values.context().may_block
    }

    fn ask_for_thread(&mut self) {
        self.values.halt(StepHalt::NeedsThread);
    }
}

/// Holds back a step that publishes until the other nodes know its channels. Only a thread can
/// wait for them, so a step with a new channel runs again on one.
fn announce_before_commit(news: &Arc<ClientNews>, channels: &[Bytes], values: &mut StepValues<'_>) {
    let (group, term) = values.group_and_term();
    if news.has_announced_channels(group, term, channels) || values.is_halted() {
        return;
    }
    if values.context().may_block {
        Handle::current().block_on(news.announce_channels(group, term, channels));
    } else {
        values.halt(StepHalt::NeedsThread);
    }
}

/// Lets the leader send the publications of one batch after their commit, in the order of the steps.
struct StepPublisher {
    news: Arc<ClientNews>,
    /// The lock is held to add one, or to take all.
    sent: Mutex<Vec<SentPublications>>,
}

struct SentPublications {
    step_index: usize,
    publications: Vec<Notice>,
    receivers: PendingReceivers,
}

impl StepPublisher {
    fn new(news: Arc<ClientNews>) -> Arc<Self> {
        Arc::new(Self { news, sent: Mutex::default() })
    }

    /// Removes the publications from the reply to a step, so that its origin does not send them too.
    fn take_from(self: &Arc<Self>, step_index: usize, reply: &mut BytesMut) -> Option<AfterCommit> {
        let mut rest = reply.split().freeze();
        let (publications, others): (Vec<_>, Vec<_>) =
            Notice::take_all(&mut rest).into_iter().partition(Notice::is_publication);
        others.iter().for_each(|notice| notice.encode(reply));
        reply.extend_from_slice(&rest);
        if publications.is_empty() {
            return None;
        }
        let this = Arc::clone(self);
        Some(Box::new(move |certainty| match certainty {
            CommitCertainty::Unknown => this.news.note_lost_publications(),
            CommitCertainty::Committed => {
                let receivers = this.news.publish(publications.iter().map(Notice::to_news));
                this.sent.lock().push(SentPublications { step_index, publications, receivers });
            }
        }))
    }

    /// Waits until all nodes have the publications, and puts their receivers before the replies.
    async fn add_receivers(&self, answer: &mut StepAnswer) {
        let sent = std::mem::take(&mut *self.sent.lock());
        for SentPublications { step_index, publications, receivers } in sent {
            let counts = receivers.count().await;
            let Some(reply) = answer.replies.get_mut(step_index) else { continue };
            let mut notices = BytesMut::new();
            for (publication, count) in publications.iter().zip(counts) {
                publication.to_receivers(count).encode(&mut notices);
            }
            notices.extend_from_slice(reply);
            *reply = notices.freeze();
        }
    }
}
