//! Durable queues built on the embedded stores `redb` and `fjall`.
//!
//! The key of a message is its user and its sequence number. A second table lists the messages that
//! expire, ordered by the time of expiry. Each call is one durable transaction. The queues assign
//! no sequence numbers, detect no duplicates and check no sessions, so the comparison is biased in
//! their favour.

#[cfg(feature = "peers")]
mod stores;

use std::path::Path;

use anyhow::Result;

#[cfg(feature = "peers")]
pub(crate) use self::stores::{FjallQueue, RedbQueue};
use crate::workload::UserName;

/// The queues of this build. There are none without the feature `peers`.
pub const PEER_QUEUES: &[PeerQueue] = &[
    #[cfg(feature = "peers")]
    PeerQueue { name: "redb", open: |dir| Ok(Box::new(RedbQueue::open(dir)?)) },
    #[cfg(feature = "peers")]
    PeerQueue { name: "fjall", open: |dir| Ok(Box::new(FjallQueue::open(dir)?)) },
];

/// A kind of queue.
#[derive(Clone, Copy, Debug)]
pub struct PeerQueue {
    /// The name of the store in reports.
    pub name: &'static str,
    /// Opens the queue in a directory, or creates it.
    pub open: fn(&Path) -> Result<Box<dyn DurableQueue>>,
}

/// A message to be stored.
#[derive(Clone, Copy, Debug)]
pub struct NewMessage<'a> {
    /// The recipient.
    pub to: UserName,
    /// The sequence number in the mailbox, chosen by the caller.
    pub seq: u64,
    /// The time of expiry; 0 if the message does not expire.
    pub expires_at_ms: u64,
    /// The body.
    pub body: &'a [u8],
}

/// A message in a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingMessage {
    /// The recipient.
    pub user: UserName,
    /// The sequence number.
    pub seq: u64,
    /// The time of expiry, or 0.
    pub expires_at_ms: u64,
}

/// A store of mailboxes whose changes are durable when a call returns.
pub trait DurableQueue {
    /// Opens the queue in a directory, or creates it.
    fn open(dir: &Path) -> Result<Self>
    where
        Self: Sized;
    /// Stores messages.
    fn enqueue(&self, messages: &[NewMessage<'_>]) -> Result<()>;
    /// Appends all messages of a user to `messages`, and returns the total size of their bodies.
    fn fetch(&self, user: &UserName, messages: &mut Vec<WaitingMessage>) -> Result<usize>;
    /// Removes messages.
    fn ack(&self, messages: &[WaitingMessage]) -> Result<()>;
    /// Removes expired messages and returns their number.
    fn remove_expired(&self, now_ms: u64) -> Result<usize>;
}
