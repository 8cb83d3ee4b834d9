//! One take: finds the shards that have notices, leases some of these, or waits.
//!
//! A take first surveys all shards, which leases nothing. Then it leases at one leader after the
//! other, up to its own bounds. So it never leases a notice that it does not return.
//!
//! The waiting takes of a namespace stand in a queue, and only the first repeats the survey. So the
//! cost of waiting does not grow with the number of workers.
//!
//! Rejected: waiting at the leaders. A forwarded call cannot be cancelled, so each take that ends
//! would leave calls behind at all other leaders. Elections and splits would have to move them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::{self, lease_expired_response::ShardState};
use switchboard_engine::internal::TakeRequest;
use switchboard_service::{Shutdown, grpc::Caller};
use tokio::{
    sync::{OwnedMutexGuard, Semaphore, SemaphorePermit},
    time::{Instant, sleep_until, timeout_at},
};
use tonic::{Code, Status};

use super::leases::NoticeLeases;
use crate::{
    cluster::{
        holding::Reach,
        replicas::Replicas,
        watch_limits::{StreamPermit, WatchLimits},
    },
    errors,
    limits::{HOLD_MAX, TAKE_SURVEY_INTERVAL, WAITING_TAKES_MAX},
};

/// Its holder is the first in the queue of a namespace. Waiters get the lock in their order.
type SurveyTurn = tokio::sync::Mutex<()>;

pub(super) struct NoticeTakes {
    replicas: Arc<Replicas>,
    leases: Arc<NoticeLeases>,
    watch_limits: Arc<WatchLimits>,
    shutdown: Shutdown,
    waiting_slots: Semaphore,
    /// By namespace. The lock is held to find or add a queue.
    queues: Mutex<BTreeMap<Bytes, Weak<SurveyTurn>>>,
}

enum TakeAttempt {
    Taken(Vec<v1::ExpiredValue>),
    AllShardsEmpty,
    /// This shard has not answered, and the others have no notice.
    Silent {
        shard: u32,
    },
}

/// The place of a take in the queue of its namespace.
struct WaitingTake<'a> {
    queue: Arc<SurveyTurn>,
    turn: Option<OwnedMutexGuard<()>>,
    _slot: SemaphorePermit<'a>,
    _memory: StreamPermit,
}

impl WaitingTake<'_> {
    /// Returns when the take should ask the shards again. After `deadline`, it needs no turn.
    async fn wait_for_next_attempt(&mut self, deadline: Instant) {
        let now = Instant::now();
        if now >= deadline {
            return sleep_until(now + TAKE_SURVEY_INTERVAL).await;
        }
        if self.turn.is_none() {
            self.turn = self.queue.clone().try_lock_owned().ok();
        }
        if self.turn.is_some() {
            return sleep_until(deadline.min(now + TAKE_SURVEY_INTERVAL)).await;
        }
        // The take before this one may have left notices, so no pause follows.
        self.turn = timeout_at(deadline, self.queue.clone().lock_owned()).await.ok();
    }
}

impl NoticeTakes {
    pub(super) fn new(
        replicas: &Arc<Replicas>,
        leases: &Arc<NoticeLeases>,
        watch_limits: &Arc<WatchLimits>,
        shutdown: &Shutdown,
    ) -> Self {
        Self {
            replicas: replicas.clone(),
            leases: leases.clone(),
            watch_limits: watch_limits.clone(),
            shutdown: shutdown.clone(),
            waiting_slots: Semaphore::new(WAITING_TAKES_MAX),
            queues: Mutex::default(),
        }
    }

    /// The answer is empty only if every shard has said so. A silent shard is waited for like the
    /// leader of any other call.
    pub(super) async fn take(
        &self,
        request: &TakeRequest,
        caller: Option<&Caller>,
    ) -> Result<Vec<v1::ExpiredValue>, Status> {
        let deadline = Instant::now() + request.wait;
        let hold_max = caller.and_then(|it| it.patience.hold_max).unwrap_or(HOLD_MAX).min(HOLD_MAX);
        let mut held_until = None;
        let mut waiting = None;
        loop {
            let attempt = self.attempt(request).await?;
            let now = Instant::now();
            match attempt {
                TakeAttempt::Taken(expired) => return Ok(expired),
                TakeAttempt::AllShardsEmpty if now >= deadline => return Ok(Vec::new()),
                TakeAttempt::AllShardsEmpty => held_until = None,
                TakeAttempt::Silent { shard } => {
                    if now >= deadline.max(*held_until.get_or_insert(now + hold_max)) {
                        return Err(errors::notices_unreachable(shard));
                    }
                }
            }
            let waiting = match &mut waiting {
                Some(waiting) => waiting,
                None => waiting.insert(self.join_queue(&request.namespace, caller)?),
            };
            tokio::select! {
                biased;
                () = self.shutdown.triggered() => return Err(errors::shutting_down()),
                () = waiting.wait_for_next_attempt(deadline) => {}
            }
        }
    }

    fn join_queue(
        &self,
        namespace: &[u8],
        caller: Option<&Caller>,
    ) -> Result<WaitingTake<'_>, Status> {
        let is_full = |_| errors::too_many_streams("waiting takes at this node", WAITING_TAKES_MAX);
        let slot = self.waiting_slots.try_acquire().map_err(is_full)?;
        let memory = self.watch_limits.admit_watch(caller, 0)?;
        let mut queues = self.queues.lock();
        let queue = queues.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            queues.retain(|_, queue| queue.strong_count() > 0);
            let queue = Arc::default();
            queues.insert(Bytes::copy_from_slice(namespace), Arc::downgrade(&queue));
            queue
        });
        Ok(WaitingTake { queue, turn: None, _slot: slot, _memory: memory })
    }

    async fn attempt(&self, take: &TakeRequest) -> Result<TakeAttempt, Status> {
        let shard_count = self.replicas.shard_count().ok_or_else(errors::not_initialized)?;
        let mut request = v1::LeaseExpiredRequest {
            shards: (0..shard_count).collect(),
            shard_count,
            namespace: take.namespace.clone(),
            is_waiting: !take.wait.is_zero(),
            ..Default::default()
        };
        let states = self.leases.survey(&request, Reach::AllCells).await;
        let list_shards = |wanted| {
            let shards = (0..).zip(&states);
            Vec::from_iter(shards.filter(|(_, state)| **state == wanted).map(|(shard, _)| shard))
        };
        let lacking = list_shards(ShardState::ShardLacksRule);
        let silent = list_shards(ShardState::ShardSilent);
        if !lacking.is_empty() {
            let is_partial = lacking.len() + silent.len() < states.len();
            let shard = if is_partial { lacking.first().copied() } else { None };
            return Err(errors::no_expiry_rule(&take.namespace, shard));
        }
        request.shards = list_shards(ShardState::ShardReady);
        if let Some(&shard) = request.shards.first() {
            // Each shard is the first equally often, so a backlog in one does not delay the others.
            let first = rand::random_range(..request.shards.len());
            request.shards.rotate_left(first);
            request.max = take.max as u32;
            request.lease_ms = take.lease.as_millis() as u64;
            match self.leases.lease(request, Reach::AllCells).await {
                Ok(expired) if expired.is_empty() => {}
                Ok(expired) => return Ok(TakeAttempt::Taken(expired)),
                Err(error) if error.code() == Code::Unavailable => {
                    return Ok(TakeAttempt::Silent { shard });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(match silent.first() {
            Some(&shard) => TakeAttempt::Silent { shard },
            None => TakeAttempt::AllShardsEmpty,
        })
    }
}
