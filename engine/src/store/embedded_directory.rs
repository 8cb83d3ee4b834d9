//! The directory of an embedded store.
//!
//! Its gateways live and die with the process, so they need no lease. All their sessions have the
//! gateway id [`EMBEDDED_GATEWAY_ID`], and a session counts only while its connection is open. The first
//! gateway of a run removes the sessions of earlier runs.

mod gateway;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{future::ready, lock::Mutex};
use parking_lot::RwLock;

use self::gateway::EmbeddedGateway;
use super::{
    CommitMode, StoreError,
    committer::Committer,
    directory::{
        DeviceSession, DeviceStatus, DirectoryError, SenderRule,
        backend::{
            ChangedUsers, ConnectionTable, DirectoryBackend, DirectoryFuture, EnqueueResult,
            FetchedPage, FetchedPages, GatewayBackend, LocalGateways, PageLimits, PageRequest,
            PresenceBackend,
        },
    },
    formats::find_format_raise,
    process::{OwnerProcess, unblock},
    refused_error,
    session_listeners::SessionListeners,
};
use crate::{
    AccessChange, AccessCommand, AccessMark, AccessPolicy, Ack, Clock, Command, CommandStatus,
    DeviceId, Enqueue, EnqueueFromUser, Erase, Release, Reply, Revoke, Session, Sweep, Unregister,
    limits::{EMBEDDED_GATEWAY_ID, SENDER_RULES_MAX, SWEEP_SESSIONS_MAX},
};

const INCARNATION: u64 = 1;

pub(super) struct EmbeddedDirectory {
    /// `None` once the store is closed. Closing takes the lock, and so waits for calls that are using
    /// the files.
    committer: RwLock<Option<Arc<Committer>>>,
    owner: OwnerProcess,
    listeners: Arc<SessionListeners>,
    clock: Arc<dyn Clock>,
    /// True once the sessions of earlier runs are removed. The lock is held during the removal.
    is_swept: Mutex<bool>,
}

impl EmbeddedDirectory {
    pub(super) fn new(committer: Arc<Committer>, clock: Arc<dyn Clock>) -> Arc<Self> {
        let listeners = committer.listeners.clone();
        let owner = committer.owner;
        let committer = RwLock::new(Some(committer));
        Arc::new(Self { committer, owner, listeners, clock, is_swept: Mutex::new(false) })
    }

    /// Ends all connections, and lets go of the store's files.
    pub(super) fn close(&self) {
        self.committer.write().take();
        self.listeners.gateways.close_all();
        // The watches then notice the end.
        self.listeners.mark_all_users();
    }

    fn with_committer<T>(
        &self,
        call: impl FnOnce(&Committer) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        if self.is_forked() {
            return Err(DirectoryError::Forked);
        }
        // Recursive, because a commit on this thread can wake a task that makes the next call.
        let committer = self.committer.read_recursive();
        call(committer.as_deref().ok_or(DirectoryError::Closed)?)
    }

    /// Queues commands at once, and returns the reply to the last one.
    fn submit(&self, mut commands: Vec<Command>) -> DirectoryFuture<'static, Reply> {
        let queued = self.with_committer(|committer| {
            if committer.mode == CommitMode::ReadOnly {
                return Err(DirectoryError::ReadOnly);
            }
            if let Some(raise) = find_format_raise(committer.shard.format(), &commands) {
                commands.insert(0, raise);
            }
            Ok((commands.len(), committer.submit(commands)))
        });
        Box::pin(async move {
            let (count, result) = queued?;
            let mut replies = result.recv().await.unwrap_or(Err(StoreError::Closed))?;
            // Replies are missing if the disk became full between two entries.
            let last = if replies.len() == count { replies.pop() } else { None };
            Ok(last.ok_or(StoreError::Refused { status: CommandStatus::Overloaded })?)
        })
    }

    /// Queues the releases at once.
    fn release_all(
        &self,
        sessions: impl IntoIterator<Item = Session>,
    ) -> DirectoryFuture<'static, ()> {
        let release = |Session { device, epoch, .. }| Command::Release(Release { device, epoch });
        let releases: Vec<Command> = sessions.into_iter().map(release).collect();
        if releases.is_empty() {
            return Box::pin(ready(Ok(())));
        }
        let released = self.submit(releases);
        Box::pin(async move { released.await.map(drop) })
    }

    async fn sweep_earlier_runs(&self) -> Result<(), DirectoryError> {
        let mut is_swept = self.is_swept.lock().await;
        let sessions = self.with_committer(|committer| match committer.mode {
            CommitMode::ReadOnly => Err(DirectoryError::ReadOnly),
            _ => Ok(committer.shard.stats().sessions),
        })?;
        let mut next_cursor = (!*is_swept && sessions > 0).then_some(0);
        while let Some(cursor) = next_cursor {
            let sweep = Sweep {
                gateway_id: EMBEDDED_GATEWAY_ID,
                up_to_incarnation: INCARNATION,
                cursor,
                sessions_max: SWEEP_SESSIONS_MAX,
            };
            next_cursor = match self.submit(vec![Command::Sweep(sweep)]).await? {
                Reply::Swept(swept) if swept.status == CommandStatus::Ok => swept.next_cursor,
                reply => return Err(refused_error(&reply).into()),
            };
        }
        *is_swept = true;
        Ok(())
    }

    fn describe_devices(
        &self,
        committer: &Committer,
        user: &Bytes,
    ) -> Result<Vec<DeviceStatus>, DirectoryError> {
        let mut devices = Vec::new();
        for number in committer.shard.locate(user).devices {
            let device = DeviceId::new(user.clone(), number);
            let sessions = committer.shard.sessions_for(&device);
            let gateway = sessions.iter().find_map(|it| self.listeners.find_gateway_name(it));
            let now_ms = committer.prepare_mailbox_read(&device)?;
            let messages = committer.shard.stat_at(&device, now_ms).messages;
            let last_seen_ms = committer.shard.last_seen_ms(&device);
            devices.push(DeviceStatus::new(device, gateway.is_some(), last_seen_ms, messages));
        }
        Ok(devices)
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
            Ok(Box::new(EmbeddedGateway { directory: self, table }) as Box<dyn GatewayBackend>)
        })
    }

    fn enqueue(&self, message: Enqueue, is_from_user: bool) -> DirectoryFuture<'_, EnqueueResult> {
        let command = if is_from_user {
            Command::EnqueueFromUser(EnqueueFromUser::new(AccessPolicy::Everybody, None, message))
        } else {
            Command::Enqueue(message)
        };
        Box::pin(async move {
            let enqueued = match self.submit(vec![command]).await? {
                Reply::Enqueued(enqueued) => enqueued,
                Reply::NotAllowed => return Ok(EnqueueResult::NotAllowed),
                reply => return Err(refused_error(&reply).into()),
            };
            let full = enqueued.stored.iter().filter(|it| it.status == CommandStatus::MailboxFull);
            let full_mailboxes = full.map(|mailbox| mailbox.device).collect();
            match enqueued.status {
                CommandStatus::Ok => Ok(EnqueueResult::Stored { full_mailboxes }),
                CommandStatus::Duplicate => Ok(EnqueueResult::Repeat),
                CommandStatus::MailboxFull => Ok(EnqueueResult::MailboxFull),
                CommandStatus::Invalid => Ok(EnqueueResult::UnknownDevice),
                status => Err(StoreError::Refused { status }.into()),
            }
        })
    }

    fn fetch(
        self: Arc<Self>,
        request: PageRequest,
        pages: Arc<FetchedPages>,
    ) -> DirectoryFuture<'static, FetchedPage> {
        let PageRequest { device, after_seq, limits, .. } = request;
        let PageLimits { messages_max, bytes_max } = limits;
        Box::pin(async move {
            let (pool, disk_bytes) = self.with_committer(|committer| {
                let shard = &committer.shard;
                let bytes = shard.measure_page_on_disk(&device, after_seq, messages_max, bytes_max);
                Ok((shard.read_pool().clone(), bytes))
            })?;
            let fetch = move || {
                self.with_committer(|it| {
                    Ok(pages.hold(it.fetch(&device, after_seq, messages_max, bytes_max)?))
                })
            };
            match disk_bytes {
                Some(bytes) => pool.run(bytes, fetch).await,
                // The fetch may have to commit an expiry.
                None => unblock(fetch).await,
            }
        })
    }

    fn ack(&self, ack: Ack) -> DirectoryFuture<'_, bool> {
        Box::pin(async move {
            match self.submit(vec![Command::Ack(ack)]).await? {
                Reply::Acked(acked) => Ok(acked.status == CommandStatus::Ok),
                reply => Err(refused_error(&reply).into()),
            }
        })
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
                reply => Err(explain_refused_revocation(&reply)),
            }
        })
    }

    fn devices(self: Arc<Self>, user: Bytes) -> DirectoryFuture<'static, Vec<DeviceStatus>> {
        // Reading a mailbox can commit a tick, which blocks.
        Box::pin(unblock(move || self.with_committer(|it| self.describe_devices(it, &user))))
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
                reply => Err(explain_refused_revocation(&reply)),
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
            Some(DeviceSession::new(session, gateway))
        };
        let sessions =
            self.with_committer(|committer| Ok(committer.shard.locate(user).sessions))?;
        Ok(sessions.into_iter().filter_map(with_name).collect())
    }

    fn check_open(&self) -> Result<(), DirectoryError> {
        self.with_committer(|_| Ok(()))
    }
}

fn explain_refused_revocation(reply: &Reply) -> DirectoryError {
    match refused_error(reply) {
        StoreError::Refused { status: CommandStatus::Overloaded } => {
            let message = "it has as many revocations as it can remember".to_owned();
            DirectoryError::Unavailable { message }
        }
        error => error.into(),
    }
}
