//! Rules, takes and acks in an embedded store.
//!
//! Only log entries make notices, and an idle store writes none. So a take that finds nothing commits a
//! tick, if a value of its namespace is due. A waiting take looks again after each
//! [`TAKE_CHECK_INTERVAL`]. That one look finds new notices, ended leases, sooner expiries and the steps
//! of a manual clock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, FutureExt as _, Shared, WeakShared, ready};
use parking_lot::{Mutex, RecursiveRwLock};

use super::{
    CommitMode, StoreError, ValueError,
    committer::Committer,
    process::{CallStyle, OwnerProcess, unblock},
    refused_error,
};
use crate::{
    command::{AckNotices, Command, CommandStatus, Reply, SetExpiryRule, ShardRange},
    format::FormatFeature,
    limits::TAKE_CHECK_INTERVAL,
    os::monotonic_time,
    shard::TakeRequest,
    time::Clock,
    value::{ExpiredValue, ExpiryReceipt},
};

type Pause = BoxFuture<'static, ()>;

/// It does not keep its store open. The future of a blocking call is ready at its first poll.
pub(super) struct EmbeddedExpiries {
    /// `None` once the store is closed. Closing takes the lock, and so waits for calls that are using the
    /// files.
    committer: RecursiveRwLock<Option<Arc<Committer>>>,
    /// Keeps new calls from the lock of `committer`.
    is_closing: AtomicBool,
    /// False once a handle of the store was closed.
    may_wait: AtomicBool,
    owner: OwnerProcess,
    /// Measures the leases.
    clock: Arc<dyn Clock>,
    /// When a waiting take has last begun a sweep, in real time.
    swept_at: Mutex<Duration>,
    /// All waiting async takes share one pause, and so one thread.
    pause: Mutex<Option<WeakShared<Pause>>>,
}

impl EmbeddedExpiries {
    pub(super) fn new(committer: Arc<Committer>, clock: Arc<dyn Clock>) -> Self {
        Self {
            owner: committer.owner,
            committer: RecursiveRwLock::new(Some(committer)),
            is_closing: AtomicBool::new(false),
            may_wait: AtomicBool::new(true),
            clock,
            swept_at: Mutex::default(),
            pause: Mutex::default(),
        }
    }

    /// Makes each take fail that waits, now or later.
    pub(super) fn end_waits(&self) {
        self.may_wait.store(false, Ordering::Relaxed);
    }

    /// Ends all takes, and lets go of the store's files.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.committer.write().take();
    }

    fn with_committer<T>(
        &self,
        call: impl FnOnce(&Committer) -> Result<T, ValueError>,
    ) -> Result<T, ValueError> {
        if self.owner.is_forked() {
            return Err(ValueError::Forked);
        }
        if self.is_closing.load(Ordering::Relaxed) {
            return Err(ValueError::TakeEnded);
        }
        let committer = self.committer.read();
        let committer = committer.as_deref().ok_or(ValueError::TakeEnded)?;
        committer.check_usable()?;
        call(committer)
    }

    /// Sets a rule, or with `None` ends it.
    pub(super) async fn set_rule(
        &self,
        namespace: Bytes,
        lifetime: Option<Duration>,
        style: CallStyle,
    ) -> Result<(), ValueError> {
        let lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis() as u64);
        let rule = SetExpiryRule { namespace, lifetime_ms, range: ShardRange::ALL };
        self.commit(Command::SetExpiryRule(rule), style).await
    }

    /// While other callers are active, it commits small pieces, so that none of them waits long.
    pub(super) async fn ack(
        &self,
        namespace: Bytes,
        receipts: Vec<ExpiryReceipt>,
        style: CallStyle,
    ) -> Result<(), ValueError> {
        let piece_len = self.with_committer(|committer| Ok(committer.choose_ack_piece()))?;
        for piece in receipts.chunks(piece_len) {
            self.commit(ack_command(&namespace, piece), style).await?;
        }
        Ok(())
    }

    async fn commit(&self, command: Command, style: CallStyle) -> Result<(), ValueError> {
        let sets_rule = matches!(&command, Command::SetExpiryRule(rule) if rule.lifetime_ms > 0);
        let submitted = self.with_committer(|committer| {
            if committer.mode == CommitMode::ReadOnly {
                return Err(ValueError::ReadOnly);
            }
            // An older format has nothing to delete, and must not rise for that.
            if !sets_rule && !committer.shard.supports(FormatFeature::KeptExpiries) {
                return Ok(None);
            }
            let commands = committer.add_ticks_to_ack(command);
            Ok(Some(match style {
                CallStyle::Blocking => Either::Left(ready(Ok(committer.commit(commands)))),
                CallStyle::Async => Either::Right(committer.submit(commands)),
            }))
        })?;
        let Some(result) = submitted else { return Ok(()) };
        let replies = result.await.unwrap_or(Err(StoreError::Closed))?;
        match replies.into_iter().next().ok_or(StoreError::Closed)? {
            Reply::Done(CommandStatus::Ok) => Ok(()),
            Reply::Done(CommandStatus::TooLarge) => Err(ValueError::TooManyRules),
            reply => Err(refused_error(&reply).into()),
        }
    }

    pub(super) async fn take(
        self: &Arc<Self>,
        request: TakeRequest,
        style: CallStyle,
    ) -> Result<Vec<ExpiredValue>, ValueError> {
        let end = monotonic_time() + request.wait;
        let mut may_sweep = true;
        loop {
            let expired = self.take_now(&request, style).await?;
            if !expired.is_empty() {
                return Ok(expired);
            }
            let is_due =
                |committer: &Committer| Ok(committer.has_expired_values(&request.namespace));
            if may_sweep && self.with_committer(is_due)? {
                self.run(style, 0, |committer| Ok(committer.free_expired_values()?)).await?;
                may_sweep = false;
                continue;
            }
            if monotonic_time() >= end {
                return Ok(Vec::new());
            }
            if !self.may_wait.load(Ordering::Relaxed) {
                return Err(ValueError::TakeEnded);
            }
            match style {
                CallStyle::Blocking => sleep_until_next_check(),
                CallStyle::Async => self.join_pause().await,
            }
            may_sweep = self.claim_sweep();
        }
    }

    async fn take_now(
        self: &Arc<Self>,
        request: &TakeRequest,
        style: CallStyle,
    ) -> Result<Vec<ExpiredValue>, ValueError> {
        let now = self.clock.monotonic();
        let mut leased =
            self.with_committer(|committer| Ok(committer.shard.lease_notices(request, now)?))?;
        let load_style = if leased.needs_disk() { style } else { CallStyle::Blocking };
        let bytes = leased.bytes();
        let load = move |committer: &Committer| {
            let expired = leased.load(&committer.shard).map_err(StoreError::from)?;
            Ok((leased, expired))
        };
        let (leased, expired) = self.run(load_style, bytes, load).await?;
        leased.hand_out();
        Ok(expired)
    }

    /// Runs a job that may wait for the disk, and reads about `bytes` from files.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        style: CallStyle,
        bytes: usize,
        job: impl FnOnce(&Committer) -> Result<T, ValueError> + Send + 'static,
    ) -> Result<T, ValueError> {
        if style == CallStyle::Blocking {
            return self.with_committer(job);
        }
        let pool = self.with_committer(|committer| Ok(committer.shard.read_pool().clone()))?;
        let expiries = self.clone();
        pool.spawn(bytes, move || expiries.with_committer(job)).await
    }

    /// True for one waiting take in each interval, so that more workers cause no more syncs.
    fn claim_sweep(&self) -> bool {
        let now = monotonic_time();
        let mut swept_at = self.swept_at.lock();
        let is_due = now >= *swept_at + TAKE_CHECK_INTERVAL;
        if is_due {
            *swept_at = now;
        }
        is_due
    }

    fn join_pause(&self) -> Shared<Pause> {
        let mut current = self.pause.lock();
        let running = current.as_ref().and_then(WeakShared::upgrade);
        if let Some(pause) = running.filter(|pause| pause.peek().is_none()) {
            return pause;
        }
        let pause = unblock(sleep_until_next_check).boxed().shared();
        *current = pause.downgrade();
        pause
    }
}

/// The command that deletes notices of one shard.
#[must_use]
pub fn ack_command(namespace: &[u8], receipts: &[ExpiryReceipt]) -> Command {
    let ids = receipts.iter().map(|receipt| receipt.0).collect();
    Command::AckNotices(AckNotices { namespace: Bytes::copy_from_slice(namespace), ids })
}

#[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
fn sleep_until_next_check() {
    std::thread::sleep(TAKE_CHECK_INTERVAL);
}
