//! What a [`Directory`] needs of a store: embedded, replicated or remote. It is for the
//! crates of this project, and may change.
//!
//! The arguments have been checked. A backend repeats a call as long as that is useful.

use std::{any::Any, pin::Pin, sync::Arc};

use bytes::Bytes;

use super::{
    Directory,
    error::DirectoryError,
    missed_deadline::MissedDeadline,
    types::{DeviceSession, DeviceStatus, SenderRule},
};
pub use super::{
    changed_users::{ChangedUsers, UserMark},
    connection_table::{ConnectionSignal, ConnectionTable, LocalGateways, SessionChange},
    fetched_pages::{FetchedPage, FetchedPages},
    missed_deadline::{check_take, missed_deadline},
    types::{device_session, device_status},
    watch_index::{WatchIndex, WatchedUser},
};
use crate::{
    command::{AccessPolicy, Ack, DeviceId, Enqueue, MessageDeadline, Session, TabRefusal},
    shard::TakeRequest,
    value::ExpiryReceipt,
};

/// The reason that a purge of the directory leaves in logs.
pub const PURGE_REASON: &str = "Directory::purge";

pub type DirectoryFuture<'a, T> =
    Pin<Box<dyn Future<Output = Result<T, DirectoryError>> + Send + 'a>>;

#[derive(Debug)]
pub enum EnqueueResult {
    Stored { full_mailboxes: Vec<u16>, expires_at_ms: u64 },
    Repeat,
    MailboxFull,
    NotAllowed,
    UnknownDevice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimKind {
    Exclusive,
    NewTab,
    ResumedTab,
}

pub struct ConnectionClaim<'a> {
    /// For a shared connection, this has the number of the tab.
    pub device: DeviceId,
    pub kind: ClaimKind,
    pub connection_id: u64,
    pub issued_at_ms: u64,
    /// That of a [`Claim`](crate::command::Claim).
    pub push_token: &'a str,
}

#[derive(Debug)]
pub enum ClaimResult {
    Claimed(Session),
    Revoked,
    TooManyDevices,
    NoTab(TabRefusal),
}

#[derive(Debug)]
pub struct PageRequest {
    pub device: DeviceId,
    pub after_seq: u64,
    /// The page has to include all changes up to this position.
    pub position: u64,
    pub limits: PageLimits,
}

/// A page has at least one message, if any waits.
#[derive(Clone, Copy, Debug)]
pub struct PageLimits {
    pub messages_max: usize,
    pub bytes_max: usize,
}

/// When an acknowledgement is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckTiming {
    AtOnce,
    /// A cluster may wait a few milliseconds, to share the commit of its next write.
    WithNextWrite,
}

pub trait DirectoryBackend: Send + Sync {
    /// The time in Unix milliseconds, as far as this process knows it.
    fn now_ms(&self) -> u64;
    /// True in a forked child of an embedded store's process, where any lock may be held permanently.
    fn is_forked(&self) -> bool {
        false
    }
    fn gateways(&self) -> &LocalGateways;
    /// Registers a gateway, and tells `table` about its sessions until that is closed.
    fn register(
        self: Arc<Self>,
        table: Arc<ConnectionTable>,
    ) -> DirectoryFuture<'static, Box<dyn GatewayBackend>>;
    /// The messages of one device to one user are stored in the order in which their futures are first
    /// polled, even if a future is dropped later.
    fn enqueue(
        &self,
        message: Enqueue,
        is_from_user: bool,
        deadline: Option<Box<MessageDeadline>>,
    ) -> DirectoryFuture<'_, EnqueueResult>;
    /// Reads a page into `pages`. The future may stay unpolled for long, and must not hold up other
    /// calls meanwhile.
    fn fetch(
        self: Arc<Self>,
        request: PageRequest,
        pages: Arc<FetchedPages>,
    ) -> DirectoryFuture<'static, FetchedPage>;
    /// Returns false if the device has no session with the ack's epoch.
    fn ack(&self, ack: Ack, timing: AckTiming) -> DirectoryFuture<'_, bool>;
    /// Waits as `request` says, and returns an empty list at the end of the wait.
    fn take_expired(&self, request: TakeRequest) -> DirectoryFuture<'_, Vec<MissedDeadline>>;
    /// Takes 1 to 1,000 receipts, of any shards.
    fn ack_expired(&self, receipts: Vec<ExpiryReceipt>) -> DirectoryFuture<'_, ()>;
    fn locate(&self, user: Bytes) -> DirectoryFuture<'_, Vec<DeviceSession>>;
    fn presence(&self) -> &dyn PresenceBackend;
    /// Returns the Unix time of the revocation, once the revoked sessions have ended.
    fn revoke(&self, devices: DeviceId) -> DirectoryFuture<'_, u64>;
    fn devices(self: Arc<Self>, user: Bytes) -> DirectoryFuture<'static, Vec<DeviceStatus>>;
    /// Returns the number of removed messages.
    fn purge(&self, device: DeviceId) -> DirectoryFuture<'_, u64>;
    /// Removes a device with its session and its mailbox.
    fn unregister(&self, device: DeviceId) -> DirectoryFuture<'_, ()>;
    fn erase(&self, user: Bytes) -> DirectoryFuture<'_, ()>;
    fn set_policy(&self, user: Bytes, policy: AccessPolicy) -> DirectoryFuture<'_, ()>;
    fn set_sender_rule(
        &self,
        user: Bytes,
        sender: Bytes,
        rule: SenderRule,
    ) -> DirectoryFuture<'_, ()>;
}

/// What the watches of a directory share.
pub trait PresenceBackend {
    /// Marks each user in `changes` once its sessions are known as of this call or later, and again
    /// whenever they may have changed. Returns the number of the subscription.
    fn subscribe(
        &self,
        users: &[Bytes],
        changes: &Arc<ChangedUsers>,
    ) -> Result<u64, DirectoryError>;
    /// Takes each user with the number of its subscription.
    fn unsubscribe(&self, users: &[(Bytes, u64)]);
    /// The sessions of a user that was marked as changed.
    fn read_sessions(&self, user: &Bytes) -> Result<Vec<DeviceSession>, DirectoryError>;
    /// Fails once the store is closed. Closing marks all users.
    fn check_open(&self) -> Result<(), DirectoryError>;
}

pub trait GatewayBackend: Send + Sync {
    fn has_lease(&self) -> bool;
    /// If the future fails or is dropped, its session is released in the background.
    fn claim(&self, claim: ConnectionClaim<'_>) -> DirectoryFuture<'_, ClaimResult>;
    /// Begins at once, and goes on if the future is dropped.
    fn release(&self, session: Session) -> DirectoryFuture<'static, ()>;
    /// Like [`Self::release`], for a caller that waits for the result.
    fn release_and_wait(&self, session: Session) -> DirectoryFuture<'static, ()> {
        self.release(session)
    }
    /// Called when a connection has left the table, even if its claim was never answered.
    fn note_disconnect(&self, _connection_id: u64, _user: &[u8]) {}
    /// Ends all sessions, after the gateway's table was closed.
    fn deregister(&self) -> DirectoryFuture<'_, ()>;
}

pub fn open_directory(backend: Arc<dyn DirectoryBackend>) -> Directory {
    Directory { backend, _store: None }
}

/// Keeps `store` alive as long as the directory, its clones or their connections.
#[must_use]
pub fn keep_store_alive(directory: Directory, store: Arc<dyn Any + Send + Sync>) -> Directory {
    Directory { _store: Some(store), ..directory }
}
