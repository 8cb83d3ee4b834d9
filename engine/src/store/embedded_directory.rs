//! The directory of an embedded store.
//!
//! Its gateways live and die with the process, so they need no lease. All their sessions have the
//! gateway id [`EMBEDDED_GATEWAY_ID`], and a session counts only while its connection is open. Opening
//! the store removes the sessions of earlier runs. If that fails, the first gateway does it.
//!
//! | a call that is | commits | reads from memory | reads from the disk |
//! |---|---|---|---|
//! | blocking | on its own thread | on its own thread | on its own thread |
//! | async | on the commit thread | on its own thread | on the read pool |

mod ack_batch;
mod gateway;
mod messages;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{Either, ready},
    lock::Mutex,
};
use parking_lot::RecursiveRwLock;

use self::{
    ack_batch::{OpenAckBatch, commit_ack},
    gateway::EmbeddedGateway,
    messages::{ack_notices, commit_message, take_notices},
};
use super::{
    CommitMode, StoreError,
    committer::Committer,
    directory::{
        DeviceSession, DeviceStatus, Directory, DirectoryError, MissedDeadline, SenderRule,
        backend::{
            AckTiming, ChangedUsers, ConnectionTable, DirectoryBackend, DirectoryFuture,
            EnqueueResult, FetchedPage, FetchedPages, GatewayBackend, LocalGateways, PURGE_REASON,
            PageLimits, PageRequest, PresenceBackend, device_session, device_status,
            open_directory,
        },
    },
    embedded_expiries::EmbeddedExpiries,
    process::{CallStyle, OwnerProcess},
    refused_error,
    session_listeners::SessionListeners,
};
use crate::{
    command::{
        AccessChange, AccessCommand, AccessMark, AccessPolicy, Ack, Command, CommandStatus,
        DeviceId, Enqueue, Erase, MessageDeadline, Purge, Release, Reply, Revoke, Session, Sweep,
        Unregister,
    },
    limits::{EMBEDDED_GATEWAY_ID, SENDER_RULES_MAX, SWEEP_SESSIONS_MAX},
    shard::{PageBounds, Shard, TakeRequest},
    time::Clock,
    value::ExpiryReceipt,
};

const MEMORY_FULL_MESSAGE: &str = "its memory is full until data is read, deleted or has expired";

const INCARNATION: u64 = 1;

#[derive(Clone)]
pub(super) struct EmbeddedDirectory {
    style: CallStyle,
    shared: Arc<SharedDirectory>,
    owner: OwnerProcess,
    listeners: Arc<SessionListeners>,
    clock: Arc<dyn Clock>,
    expiries: Arc<EmbeddedExpiries>,
}

/// What the blocking and the async directories of a store share.
struct SharedDirectory {
    /// `None` once the store is closed. Closing takes the lock, and so waits for calls that are using
    /// the files.
    committer: RecursiveRwLock<Option<Arc<Committer>>>,
    /// Keeps new calls from the lock of `committer`. Overlapping calls could otherwise hold it forever.
    is_closing: AtomicBool,
    /// True once the sessions of earlier runs are removed. The lock is held during the removal.
    is_swept: Mutex<bool>,
    ack_batch: OpenAckBatch,
}

impl EmbeddedDirectory {
    pub(super) fn new(
        committer: Arc<Committer>,
        clock: Arc<dyn Clock>,
        expiries: Arc<EmbeddedExpiries>,
    ) -> Self {
        let listeners = committer.listeners.clone();
        let owner = committer.owner;
        let shared = Arc::new(SharedDirectory {
            committer: RecursiveRwLock::new(Some(committer)),
            is_closing: AtomicBool::new(false),
            is_swept: Mutex::new(false),
            ack_batch: OpenAckBatch::default(),
        });
        Self { style: CallStyle::Blocking, shared, owner, listeners, clock, expiries }
    }

    pub(super) fn to_directory(&self, style: CallStyle) -> Directory {
        open_directory(Arc::new(Self { style, ..self.clone() }))
    }

    /// Removes the sessions of earlier runs, which a snapshot would show as connected. A failure does
    /// not keep the store from opening.
    pub(super) fn sweep_at_open(&self) {
        let _ = self.sweep_earlier_runs().now_or_never();
    }

    /// Ends all connections, and lets go of the store's files.
    pub(super) fn close(&self) {
        self.shared.is_closing.store(true, Ordering::Relaxed);
        self.shared.committer.write().take();
        self.listeners.close_all();
    }

    fn with_committer<T>(
        &self,
        call: impl FnOnce(&Committer) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        if self.is_forked() {
            return Err(DirectoryError::Forked);
        }
        if self.shared.is_closing.load(Ordering::Relaxed) {
            return Err(DirectoryError::Closed);
        }
        // Recursive, because a commit on this thread can wake a task that makes the next call.
        let committer = self.shared.committer.read();
        match committer.as_deref() {
            Some(committer) if !committer.shard.is_poisoned() => call(committer),
            _ => Err(DirectoryError::Closed),
        }
    }

    /// Commits or queues commands at once, and returns the reply to the last one.
    fn submit(&self, commands: Vec<Command>) -> DirectoryFuture<'static, Reply> {
        self.submit_as(self.style, commands)
    }

    fn submit_as(
        &self,
        style: CallStyle,
        commands: Vec<Command>,
    ) -> DirectoryFuture<'static, Reply> {
        let submitted = self.with_committer(|committer| {
            if committer.mode == CommitMode::ReadOnly {
                return Err(DirectoryError::ReadOnly);
            }
            if !committer.has_memory_for(&commands) {
                return Err(DirectoryError::Unavailable {
                    message: MEMORY_FULL_MESSAGE.to_owned(),
                });
            }
            let count = commands.len();
            let result = match style {
                CallStyle::Blocking => Either::Left(ready(committer.commit_if_room(commands))),
                CallStyle::Async => {
                    let queued = committer.submit(commands);
                    Either::Right(queued.map(|result| result.unwrap_or(Err(StoreError::Closed))))
                }
            };
            Ok((count, result))
        });
        Box::pin(async move {
            let (count, result) = submitted?;
            let mut replies = result.await?;
            // Replies are missing if the disk became full between two entries.
            let last = if replies.len() == count { replies.pop() } else { None };
            Ok(last.ok_or(StoreError::Refused { status: CommandStatus::Overloaded })?)
        })
    }

    /// Runs a read that may wait for the disk or for a tick. An async caller first tries `try_read`,
    /// which must not wait. `measure` returns the bytes that `read` takes from files.
    fn read<T: Send + 'static>(
        self: Arc<Self>,
        try_read: impl FnOnce(&Committer) -> Result<Option<T>, DirectoryError>,
        measure: impl FnOnce(&Shard) -> usize,
        read: impl FnOnce(&Committer) -> Result<T, DirectoryError> + Send + 'static,
    ) -> DirectoryFuture<'static, T> {
        if self.style == CallStyle::Blocking {
            return Box::pin(ready(self.with_committer(read)));
        }
        if let Some(result) = self.with_committer(try_read).transpose() {
            return Box::pin(ready(result));
        }
        match self.with_committer(|it| Ok((it.shard.read_pool().clone(), measure(&it.shard)))) {
            Ok((pool, bytes)) => Box::pin(pool.spawn(bytes, move || self.with_committer(read))),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    /// Commits or queues the releases at once.
    fn release_all(
        &self,
        sessions: impl IntoIterator<Item = Session>,
    ) -> DirectoryFuture<'static, ()> {
        let releases: Vec<Command> = sessions.into_iter().map(build_release).collect();
        if releases.is_empty() {
            return Box::pin(ready(Ok(())));
        }
        let released = self.submit(releases);
        Box::pin(async move { released.await.map(drop) })
    }

    /// The gateways that have sessions, each with its incarnation.
    fn list_session_gateways(&self) -> Result<BTreeSet<(u32, u64)>, DirectoryError> {
        self.with_committer(|committer| match committer.mode {
            CommitMode::ReadOnly => Err(DirectoryError::ReadOnly),
            _ => Ok(committer.shard.session_gateways()),
        })
    }

    async fn sweep_earlier_runs(&self) -> Result<(), DirectoryError> {
        let mut is_swept = self.shared.is_swept.lock().await;
        let gateways = self.list_session_gateways()?;
        if !*is_swept && gateways.contains(&(EMBEDDED_GATEWAY_ID, INCARNATION)) {
            self.sweep(EMBEDDED_GATEWAY_ID, INCARNATION).await?;
        }
        *is_swept = true;
        Ok(())
    }

    /// Releases up to 0.8.0 let a program store sessions without a connection. Those have the
    /// incarnation 0, and their devices would otherwise look connected permanently.
    async fn sweep_sessions_without_connection(&self) -> Result<(), DirectoryError> {
        for (gateway_id, incarnation) in self.list_session_gateways()? {
            if incarnation == 0 {
                self.sweep(gateway_id, incarnation).await?;
            }
        }
        Ok(())
    }

    async fn sweep(&self, gateway_id: u32, up_to_incarnation: u64) -> Result<(), DirectoryError> {
        let mut next_cursor = Some(0);
        while let Some(cursor) = next_cursor {
            let sweep =
                Sweep { gateway_id, up_to_incarnation, cursor, sessions_max: SWEEP_SESSIONS_MAX };
            next_cursor = match self.submit(vec![Command::Sweep(sweep)]).await? {
                Reply::Swept(swept) if swept.status == CommandStatus::Ok => swept.next_cursor,
                reply => return Err(refused_error(&reply).into()),
            };
        }
        Ok(())
    }

    fn change_access(&self, user: Bytes, mut change: AccessChange) -> DirectoryFuture<'_, ()> {
        change.users_max = SENDER_RULES_MAX;
        let command = Command::Access(user.clone(), AccessCommand::Change(change));
        Box::pin(async move {
            match self.submit(vec![command]).await? {
                Reply::Done(CommandStatus::Ok) => Ok(()),
                Reply::Done(CommandStatus::TooLarge) => {
                    Err(DirectoryError::TooManyRules { user: user.into() })
                }
                reply => Err(refused_error(&reply).into()),
            }
        })
    }
}

impl DirectoryBackend for EmbeddedDirectory {
    fn now_ms(&self) -> u64 {
        self.clock.unix_ms()
    }

    fn is_forked(&self) -> bool {
        self.owner.is_forked()
    }

    fn gateways(&self) -> &LocalGateways {
        &self.listeners.gateways
    }

    fn register(
        self: Arc<Self>,
        table: Arc<ConnectionTable>,
    ) -> DirectoryFuture<'static, Box<dyn GatewayBackend>> {
        Box::pin(async move {
            self.listeners.start_listening();
            self.sweep_earlier_runs().await?;
            self.sweep_sessions_without_connection().await?;
            Ok(Box::new(EmbeddedGateway { directory: self, table }) as Box<dyn GatewayBackend>)
        })
    }

    fn enqueue(
        &self,
        message: Enqueue,
        is_from_user: bool,
        deadline: Option<Box<MessageDeadline>>,
    ) -> DirectoryFuture<'_, EnqueueResult> {
        Box::pin(commit_message(self, message, is_from_user, deadline))
    }

    fn fetch(
        self: Arc<Self>,
        request: PageRequest,
        pages: Arc<FetchedPages>,
    ) -> DirectoryFuture<'static, FetchedPage> {
        let PageRequest { device, after_seq, limits, .. } = request;
        let PageLimits { messages_max, bytes_max } = limits;
        let bounds = PageBounds { after_seq, messages_max, bytes_max, now_ms: 0 };
        let read = {
            let device = device.clone();
            let pages = pages.clone();
            move |committer: &Committer| {
                Ok(pages.hold(committer.fetch(&device, after_seq, messages_max, bytes_max)?))
            }
        };
        let try_read = |committer: &Committer| {
            let page = committer.try_fetch(&device, after_seq, messages_max, bytes_max)?;
            Ok(page.map(|page| pages.hold(page)))
        };
        self.read(try_read, |shard| shard.measure_page(&device, bounds), read)
    }

    fn ack(&self, ack: Ack, _: AckTiming) -> DirectoryFuture<'_, bool> {
        if self.style == CallStyle::Async {
            return Box::pin(commit_ack(self, ack));
        }
        Box::pin(async move {
            match self.submit(vec![Command::Ack(ack)]).await? {
                Reply::Acked(acked) => Ok(acked.status == CommandStatus::Ok),
                reply => Err(refused_error(&reply).into()),
            }
        })
    }

    fn take_expired(&self, request: TakeRequest) -> DirectoryFuture<'_, Vec<MissedDeadline>> {
        Box::pin(take_notices(self, request))
    }

    fn ack_expired(&self, receipts: Vec<ExpiryReceipt>) -> DirectoryFuture<'_, ()> {
        Box::pin(ack_notices(self, receipts))
    }

    fn locate(&self, user: Bytes) -> DirectoryFuture<'_, Vec<DeviceSession>> {
        Box::pin(ready(self.read_sessions(&user)))
    }

    fn presence(&self) -> &dyn PresenceBackend {
        self
    }

    fn revoke(&self, devices: DeviceId) -> DirectoryFuture<'_, u64> {
        Box::pin(async move {
            match self.submit(vec![Command::Revoke(Revoke { device: devices })]).await? {
                Reply::Revoked(revoked) if revoked.status == CommandStatus::Ok => {
                    self.release_all(revoked.sessions).await?;
                    Ok(revoked.revoked_at_ms)
                }
                reply => Err(refused_error(&reply).into()),
            }
        })
    }

    fn devices(self: Arc<Self>, user: Bytes) -> DirectoryFuture<'static, Vec<DeviceStatus>> {
        let read = {
            let user = user.clone();
            move |committer: &Committer| {
                let devices = list_devices(&committer.shard, &user);
                let now_ms = committer.prepare_mailbox_read(&devices)?;
                Ok(describe_devices(committer, devices, now_ms))
            }
        };
        let try_read = |committer: &Committer| {
            let devices = list_devices(&committer.shard, &user);
            let now_ms = committer.try_prepare_mailbox_read(&devices);
            Ok(now_ms.map(|now_ms| describe_devices(committer, devices, now_ms)))
        };
        self.read(try_read, |_| 0, read)
    }

    fn purge(&self, device: DeviceId) -> DirectoryFuture<'_, u64> {
        let purge = Purge { device, reason: PURGE_REASON.into() };
        Box::pin(async move {
            match self.submit(vec![Command::Purge(purge)]).await? {
                Reply::Purged(purged) if purged.status == CommandStatus::Ok => Ok(purged.messages),
                reply => Err(refused_error(&reply).into()),
            }
        })
    }

    fn unregister(&self, device: DeviceId) -> DirectoryFuture<'_, ()> {
        Box::pin(async move {
            match self.submit(vec![Command::Unregister(Unregister { device })]).await? {
                Reply::Unregistered(removed) if removed.status == CommandStatus::Ok => Ok(()),
                reply => Err(refused_error(&reply).into()),
            }
        })
    }

    fn erase(&self, user: Bytes) -> DirectoryFuture<'_, ()> {
        Box::pin(async move {
            match self.submit(vec![Command::Erase(Erase { user })]).await? {
                Reply::Erased(erased) if erased.status == CommandStatus::Ok => {
                    self.release_all(erased.sessions).await
                }
                reply => Err(refused_error(&reply).into()),
            }
        })
    }

    fn set_policy(&self, user: Bytes, policy: AccessPolicy) -> DirectoryFuture<'_, ()> {
        self.change_access(user, AccessChange { policy: Some(policy), ..AccessChange::default() })
    }

    fn set_sender_rule(
        &self,
        user: Bytes,
        sender: Bytes,
        rule: SenderRule,
    ) -> DirectoryFuture<'_, ()> {
        let marks = vec![
            (sender.clone(), AccessMark::Allowed, rule == SenderRule::Allowed),
            (sender.clone(), AccessMark::Blocked, rule == SenderRule::Blocked),
            (sender, AccessMark::Forbidden, rule == SenderRule::Forbidden),
        ];
        self.change_access(user, AccessChange { marks, ..AccessChange::default() })
    }
}

impl PresenceBackend for EmbeddedDirectory {
    fn subscribe(
        &self,
        users: &[Bytes],
        changes: &Arc<ChangedUsers>,
    ) -> Result<u64, DirectoryError> {
        self.with_committer(|_| self.listeners.subscribe(users, changes))
    }

    fn unsubscribe(&self, users: &[(Bytes, u64)]) {
        self.listeners.unsubscribe(users);
    }

    fn read_sessions(&self, user: &Bytes) -> Result<Vec<DeviceSession>, DirectoryError> {
        let with_name = |session: Session| {
            let gateway = self.listeners.find_gateway_name(&session)?;
            Some(device_session(session, gateway))
        };
        let sessions =
            self.with_committer(|committer| Ok(committer.shard.locate(user).sessions))?;
        Ok(sessions.into_iter().filter_map(with_name).collect())
    }

    fn check_open(&self) -> Result<(), DirectoryError> {
        self.with_committer(|_| Ok(()))
    }
}

fn build_release(Session { device, epoch, .. }: Session) -> Command {
    Command::Release(Release { device, epoch })
}

fn list_devices(shard: &Shard, user: &Bytes) -> Vec<DeviceId> {
    let numbers = shard.locate(user).devices;
    numbers.into_iter().map(|number| DeviceId::new(user.clone(), number)).collect()
}

fn describe_devices(
    committer: &Committer,
    devices: Vec<DeviceId>,
    now_ms: u64,
) -> Vec<DeviceStatus> {
    let Committer { shard, listeners, .. } = committer;
    let mut statuses = Vec::new();
    for device in devices {
        let sessions = shard.sessions_for(&device);
        let is_connected = sessions.iter().any(|it| listeners.find_gateway_name(it).is_some());
        let messages = shard.stat_at(&device, now_ms).messages;
        let last_seen_ms = shard.last_seen_ms(&device);
        statuses.push(device_status(device, is_connected, last_seen_ms, messages));
    }
    statuses
}
