//! The session directory and the offline queue: where devices are connected, and what waits for them.
//!
//! The calls are the same in an embedded, a replicated and a remote store. [`blocking`] has them
//! without futures.
//!
//! ```
//! use std::time::SystemTime;
//! use switchboard_engine::{Directory, DirectoryError};
//!
//! async fn greet(directory: &Directory, issued_at: SystemTime) -> Result<(), DirectoryError> {
//!     let gateway = directory.gateway("edge-1").await?;
//!     let alice = gateway.connect(("alice", 1), issued_at).await?;
//!     let bob = gateway.connect(("bob", 1), issued_at).await?;
//!     alice.send(0x5f0c_93a1, "bob", "hello").await?;
//!     while let Some(message) = bob.next().await? {
//!         // Pass the message on, and wait until the device has confirmed it.
//!         bob.ack(&message).await?;
//!     }
//!     Ok(())
//! }
//! ```

#[allow(missing_docs, reason = "only for the crates of this workspace")]
pub(crate) mod backend;
pub mod blocking;
#[allow(missing_docs, reason = "only for the crates of this workspace")]
mod changed_users;
mod checks;
pub(crate) mod connection;
#[allow(missing_docs, reason = "only for the crates of this workspace")]
mod connection_table;
mod error;
#[allow(missing_docs, reason = "only for the crates of this workspace")]
mod fetched_pages;
mod gateway;
mod handed_out;
mod mailbox_reader;
pub(super) mod missed_deadline;
mod presence;
mod registered_gateway;
mod send_options;
mod types;
#[allow(missing_docs, reason = "only for the crates of this workspace")]
mod watch_index;

use std::{
    any::Any,
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;

use self::backend::{DirectoryBackend, EnqueueResult, PageLimits, PageRequest};
pub use self::{
    connection::Connection,
    error::{ConnectionEnd, DirectoryError},
    gateway::Gateway,
    missed_deadline::MissedDeadline,
    presence::{Presence, PresenceWatch},
    send_options::SendOptions,
    types::{DeviceSession, DeviceStatus, Devices, Message, SendOutcome, SenderRule},
};
#[doc(inline)]
pub use crate::{command::AccessPolicy, value::DEADLINE_NAMESPACE};
use crate::{
    command::{DeviceId, Enqueue, MessageKind},
    limits::{DIRECTORY_PAGE_BYTES, DIRECTORY_PAGE_MESSAGES},
};

/// The sender that stands for the back end itself. No policy keeps its messages out, and it has no
/// mailbox.
pub const SYSTEM_USER: &str = "switchboard:system";

/// The sessions and mailboxes of a store, for async programs. [`AsyncStore`](crate::AsyncStore), the
/// replicated store and a client of the SDK convert to it, so code that takes it works with all three.
///
/// Clones share the store, and keep it open. Concurrent calls share their commits. In a cluster, a call
/// is repeated through an election, for about 10 s.
#[derive(Clone)]
pub struct Directory {
    backend: Arc<dyn DirectoryBackend>,
    _store: Option<Arc<dyn Any + Send + Sync>>,
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Directory")
    }
}

impl Directory {
    /// Each call makes this check before it takes a lock.
    fn check_process(&self) -> Result<(), DirectoryError> {
        if self.backend.is_forked() { Err(DirectoryError::Forked) } else { Ok(()) }
    }

    /// Registers a gateway, which ends the sessions of an earlier one with this name. Give each
    /// process its own name, and the same one after a restart.
    pub async fn gateway(&self, name: &str) -> Result<Gateway, DirectoryError> {
        Gateway::open(self.clone(), name).await
    }

    /// Sends without a connection, as a back end does: in the name of a device, or of
    /// `(SYSTEM_USER, 1)`. See [`Connection::send`].
    pub async fn send(
        &self,
        from: impl Into<DeviceId>,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
    ) -> Result<SendOutcome, DirectoryError> {
        self.send_with(from, id, to, body, SendOptions::new()).await
    }

    /// Like [`Self::send`], for a message that expires after `ttl`, and at most after 30 days.
    pub async fn send_with_ttl(
        &self,
        from: impl Into<DeviceId>,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<SendOutcome, DirectoryError> {
        self.send_with(from, id, to, body, SendOptions::new().ttl(ttl)).await
    }

    /// Like [`Self::send`], with a ttl or a deadline.
    pub async fn send_with(
        &self,
        from: impl Into<DeviceId>,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        options: SendOptions,
    ) -> Result<SendOutcome, DirectoryError> {
        let body = checks::copy_body(body.as_ref())?;
        self.enqueue(from.into(), id, to.into(), body, options).await
    }

    async fn enqueue(
        &self,
        sender: DeviceId,
        id: u128,
        recipient: Devices,
        body: Bytes,
        options: SendOptions,
    ) -> Result<SendOutcome, DirectoryError> {
        checks::check_sender(&sender)?;
        checks::check_user(recipient.user())?;
        let DeviceId { user: to_user, device: to_device } = recipient.clone().into_id();
        let message = Enqueue {
            to_user,
            to_device,
            message_id: id.to_be_bytes(),
            from: sender.clone(),
            ttl_ms: options.check_ttl_ms()?,
            kind: MessageKind::Content,
            body,
        };
        let is_from_user = sender.user != SYSTEM_USER;
        match self.backend.enqueue(message, is_from_user, options.into_deadline()?).await? {
            EnqueueResult::Stored { full_mailboxes, expires_at_ms } => {
                let expires_at = Some(types::to_system_time(expires_at_ms));
                Ok(SendOutcome { is_repeat: false, full_mailboxes, expires_at })
            }
            EnqueueResult::Repeat => Ok(SendOutcome { is_repeat: true, ..SendOutcome::default() }),
            EnqueueResult::MailboxFull => Err(DirectoryError::MailboxFull { recipient }),
            EnqueueResult::NotAllowed => Err(DirectoryError::NotAllowed { sender, recipient }),
            EnqueueResult::UnknownDevice => Err(DirectoryError::UnknownDevice { recipient }),
        }
    }

    /// The connected devices of a user, by ascending number. Sees every call that has returned.
    pub async fn locate(
        &self,
        user: impl AsRef<[u8]>,
    ) -> Result<Vec<DeviceSession>, DirectoryError> {
        self.backend.locate(checks::copy_user(user.as_ref())?).await
    }

    /// Follows who is online, among up to 1,024 users. Watches are cheap: those of one client share a
    /// stream and their look-ups.
    pub async fn watch(
        &self,
        users: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<PresenceWatch, DirectoryError> {
        let mut watch = PresenceWatch::without_users(self.clone());
        watch.set_users(users).await?;
        Ok(watch)
    }

    /// Ends the connections of a user or a device, and refuses all logins that were issued up to the
    /// returned time. Waiting messages stay. In a cluster, it needs the role `operator`.
    pub async fn revoke(&self, devices: impl Into<Devices>) -> Result<SystemTime, DirectoryError> {
        let devices = devices.into();
        checks::check_user(devices.user())?;
        self.backend.revoke(devices.into_id()).await.map(types::to_system_time)
    }

    /// The devices of a user, by ascending number. Device 1 exists without a login, and counts as
    /// connected while the user has a shared connection. Sees every call that has returned.
    pub async fn devices(
        &self,
        user: impl AsRef<[u8]>,
    ) -> Result<Vec<DeviceStatus>, DirectoryError> {
        let user = checks::copy_user(user.as_ref())?;
        self.backend.clone().devices(user).await
    }

    /// Reads the waiting messages of a device that follow `after_seq`, oldest first. It needs no
    /// connection and removes nothing, so it also works in a read-only store. In a cluster, it needs the
    /// role `gateway` or `operator`.
    ///
    /// One call returns at most 256 messages and 256 KiB of bodies. Begin with 0, and continue with the
    /// last [`Message::seq`] until the result is empty.
    pub async fn peek(
        &self,
        device: impl Into<DeviceId>,
        after_seq: u64,
    ) -> Result<Vec<Message>, DirectoryError> {
        let device = checks::check_device(device.into())?;
        let limits =
            PageLimits { messages_max: DIRECTORY_PAGE_MESSAGES, bytes_max: DIRECTORY_PAGE_BYTES };
        let request = PageRequest { device, after_seq, position: 0, limits };
        let mut page = self.backend.clone().fetch(request, Arc::default()).await?;
        let messages = page.take_all().unwrap_or_default();
        Ok(messages.into_iter().map(|stored| Message { stored, receiver: None }).collect())
    }

    /// Removes all waiting messages of a device, and returns their number. Those of device 1 are also
    /// removed from the user's tabs. In a cluster, it needs the role `operator`.
    ///
    /// The device stays connected, and may still get messages that its connection has read ahead.
    pub async fn purge(&self, device: impl Into<DeviceId>) -> Result<u64, DirectoryError> {
        self.backend.purge(checks::check_device(device.into())?).await
    }

    /// Revokes the logins of a device, and removes the device with its messages. That makes room for
    /// another device. Device 1 only loses its messages, because it always exists. Removing an unknown
    /// device is no error. In a cluster, it needs the role `operator`.
    pub async fn remove_device(&self, device: impl Into<DeviceId>) -> Result<(), DirectoryError> {
        let device = checks::check_device(device.into())?;
        self.backend.revoke(device.clone()).await?;
        self.backend.unregister(device).await
    }

    /// Revokes a user's logins, and removes the user's devices, messages, rules and values. In a
    /// cluster, it needs the role `operator`.
    pub async fn erase(&self, user: impl AsRef<[u8]>) -> Result<(), DirectoryError> {
        self.backend.erase(checks::copy_user(user.as_ref())?).await
    }

    /// Sets who may write to a user. In a cluster, it needs the role `operator`.
    pub async fn set_policy(
        &self,
        user: impl AsRef<[u8]>,
        policy: AccessPolicy,
    ) -> Result<(), DirectoryError> {
        self.backend.set_policy(checks::copy_user(user.as_ref())?, policy).await
    }

    /// Sets how a user treats one sender. In a cluster, it needs the role `operator`.
    pub async fn set_sender_rule(
        &self,
        user: impl AsRef<[u8]>,
        sender: impl AsRef<[u8]>,
        rule: SenderRule,
    ) -> Result<(), DirectoryError> {
        let user = checks::copy_user(user.as_ref())?;
        let sender = checks::copy_user(sender.as_ref())?;
        if user == sender {
            return Err(DirectoryError::RuleForOneself { user: Devices::from(user) });
        }
        self.backend.set_sender_rule(user, sender, rule).await
    }
}
