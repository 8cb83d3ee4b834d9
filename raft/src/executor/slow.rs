//! Runs a step on a thread of its own, so that it holds up neither heartbeats nor other keys.
//!
//! The step first reserves its keys, and waits until their pending effects are applied. Then the thread
//! needs only the applied state.
//!
//! If the step changes a value that expires meanwhile, `active_request.rs` runs the step again. An
//! expired value must not come back. Under a rule that keeps expired values, so it does for any value
//! that a writing step has read.

use std::{
    collections::HashSet,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::BytesMut;
use futures::{
    FutureExt as _,
    future::{BoxFuture, MaybeDone, maybe_done},
};
use switchboard_engine::internal::{
    Shard, ValueKey,
    steps::{PendingEffects, PendingRounds, StepContext, StepHalt, StepValues},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    StepBatch, StepRefusal,
    clock::{StepClock, StepTime},
    held_keys::{HeldKeys, KeyHold},
};
use crate::{
    limits::{LARGE_STEPS_MAX, SLOW_STEPS_MAX},
    tasks,
};

/// The replies to neighbouring steps share a buffer of this size.
const REPLY_BUFFER_BYTES: usize = 8 << 10;

/// What one run of a step has made.
#[derive(Default)]
pub(super) struct StepOutput {
    pub(super) effects: PendingEffects,
    pub(super) time: StepTime,
    pub(super) reply: BytesMut,
}

impl StepOutput {
    pub(super) fn refuse(&mut self, steps: &dyn StepBatch, refusal: &StepRefusal) {
        self.effects.discard_writes();
        self.time.is_read = false;
        self.reply.clear();
        steps.refuse(refusal, &mut self.reply);
    }
}

/// Runs a step once. A panic fails only that step.
pub(super) fn run_step(
    steps: &dyn StepBatch,
    index: usize,
    values: &mut StepValues<'_>,
    time: &mut StepTime,
    reply: &mut BytesMut,
) -> Option<StepHalt> {
    reply.clear();
    if reply.capacity() < REPLY_BUFFER_BYTES / 4 {
        *reply = BytesMut::with_capacity(REPLY_BUFFER_BYTES);
    }
    if catch_unwind(AssertUnwindSafe(|| steps.run(index, values, time, reply))).is_err() {
        values.effects().discard_writes();
        reply.clear();
        steps.refuse(&StepRefusal::Panicked, reply);
    }
    values.take_halt()
}

type SlowResult = (StepOutput, Option<StepHalt>);

/// What the slow steps of a shard share.
pub(super) struct SlowLane {
    shard: Arc<Shard>,
    /// No other step writes these keys.
    pub(super) reserved: HeldKeys,
    threads: Arc<Semaphore>,
    script_threads: Arc<Semaphore>,
}

impl SlowLane {
    pub(super) fn new(shard: Arc<Shard>) -> Self {
        let threads = Arc::new(Semaphore::new(LARGE_STEPS_MAX));
        let script_threads = Arc::new(Semaphore::new(SLOW_STEPS_MAX));
        Self { shard, reserved: HeldKeys::default(), threads, script_threads }
    }
}

/// The keys of one step. Each turn of the executor lists those of the waiting steps.
pub(super) type SharedKeys = Arc<HashSet<ValueKey>>;

/// Its end wakes the executor, for the steps that wait for its keys or its thread.
struct Reservation {
    _hold: KeyHold,
    executor: Waker,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.executor.wake_by_ref();
    }
}

enum StepThread {
    Own(OwnedSemaphorePermit),
    /// A step that waits for the disk must not take a thread from those that only compute.
    ReadPool {
        bytes: usize,
    },
}

pub(super) struct SlowStep {
    steps: Arc<dyn StepBatch>,
    index: usize,
    pub(super) keys: SharedKeys,
    reservation: Option<Reservation>,
    /// What the step will read from the disk, if anything. It is measured once.
    disk_bytes: Option<Option<usize>>,
    run: Option<MaybeDone<BoxFuture<'static, SlowResult>>>,
}

impl SlowStep {
    /// `attempt` has the keys that the step has used so far.
    pub(super) fn new(steps: Arc<dyn StepBatch>, index: usize, attempt: &PendingEffects) -> Self {
        let mut keys = HashSet::from_iter(steps.list_keys(index));
        keys.extend(attempt.keys().cloned());
        Self { steps, index, keys: Arc::new(keys), reservation: None, disk_bytes: None, run: None }
    }

    fn list_keys(&self) -> Vec<ValueKey> {
        self.keys.iter().cloned().collect()
    }

    pub(super) fn has_reserved(&self) -> bool {
        self.reservation.is_some()
    }

    pub(super) fn has_started(&self) -> bool {
        self.run.is_some()
    }

    /// Keys are granted in the order of arrival: `awaited` has those that earlier steps wait for.
    pub(super) fn reserve_if_free(
        &mut self,
        lane: &SlowLane,
        awaited: &[SharedKeys],
        task: &Context<'_>,
    ) {
        let is_free = || {
            lane.reserved.find(self.keys.iter()).is_none()
                && awaited.iter().all(|earlier| earlier.is_disjoint(&self.keys))
        };
        if !self.has_reserved() && is_free() {
            let _hold = lane.reserved.hold(self.list_keys());
            self.reservation = Some(Reservation { _hold, executor: task.waker().clone() });
        }
    }

    /// The executor has to call this again whenever a round has ended.
    pub(super) fn poll(
        &mut self,
        lane: &SlowLane,
        rounds: &PendingRounds,
        context: StepContext,
        clock: &mut StepClock,
        task: &mut Context<'_>,
    ) -> Poll<&mut SlowResult> {
        if self.run.is_none()
            && self.reservation.is_some()
            && !self.keys.iter().any(|key| rounds.has_written(key))
        {
            self.run = self.start(lane, context, clock).map(maybe_done);
        }
        let Some(run) = &mut self.run else { return Poll::Pending };
        ready!(run.poll_unpin(task));
        Pin::new(run).output_mut().map_or(Poll::Pending, Poll::Ready)
    }

    /// `None` if all threads are taken.
    fn start(
        &mut self,
        lane: &SlowLane,
        context: StepContext,
        clock: &mut StepClock,
    ) -> Option<BoxFuture<'static, SlowResult>> {
        let thread = self.choose_thread(lane)?;
        let shard = lane.shard.clone();
        let steps = self.steps.clone();
        let index = self.index;
        let keys = self.list_keys();
        let context = StepContext { may_block: true, ..context };
        let time = clock.offer();
        clock.tick();
        let run = move || {
            let mut output = StepOutput { time, ..StepOutput::default() };
            let no_rounds = PendingRounds::default();
            let mut values =
                StepValues::new(&shard, &no_rounds, &mut output.effects, context, None);
            values.pin(keys);
            let halt = run_step(&*steps, index, &mut values, &mut output.time, &mut output.reply);
            (output, halt)
        };
        Some(match thread {
            StepThread::Own(permit) => Box::pin(tasks::run_or_panic(run).inspect(|_| drop(permit))),
            StepThread::ReadPool { bytes } => {
                Box::pin(tasks::run_client_read(lane.shard.clone(), bytes, run))
            }
        })
    }

    /// `None` if all threads are taken. A script stays out of the pool, because it may run for seconds.
    fn choose_thread(&mut self, lane: &SlowLane) -> Option<StepThread> {
        if self.steps.has_script(self.index) {
            return lane.script_threads.clone().try_acquire_owned().ok().map(StepThread::Own);
        }
        let measure = || lane.shard.measure_values_on_disk(self.keys.iter());
        match *self.disk_bytes.get_or_insert_with(measure) {
            Some(bytes) => Some(StepThread::ReadPool { bytes }),
            None => lane.threads.clone().try_acquire_owned().ok().map(StepThread::Own),
        }
    }
}
