//! The calls of the [directory](super) for threads, from [`Store::directory`](crate::Store::directory).
//! They need no runtime, and run on the caller's thread. Concurrent calls share a sync.
//!
//! These types do not keep their store open: when it is closed, connections end and calls fail.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::{Duration, Instant, SystemTime},
};

use super::{
    ConnectionEnd, DeviceSession, DeviceStatus, Devices, DirectoryError, Message, MissedDeadline,
    Presence, SendOptions, SendOutcome, SenderRule,
};
use crate::{
    command::{AccessPolicy, DeviceId},
    store::expiry_arguments::TakeOptions,
    value::ExpiryReceipt,
};

/// See [`directory::Directory`](super::Directory).
#[derive(Clone, Debug)]
pub struct Directory(pub(in crate::store) super::Directory);

impl Directory {
    /// See [`Directory::gateway`](super::Directory::gateway).
    pub fn gateway(&self, name: &str) -> Result<Gateway, DirectoryError> {
        wait(self.0.gateway(name)).map(Gateway)
    }

    /// See [`Directory::send`](super::Directory::send).
    pub fn send(
        &self,
        from: impl Into<DeviceId>,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
    ) -> Result<SendOutcome, DirectoryError> {
        wait(self.0.send(from, id, to, body))
    }

    /// See [`Directory::send_with_ttl`](super::Directory::send_with_ttl).
    pub fn send_with_ttl(
        &self,
        from: impl Into<DeviceId>,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<SendOutcome, DirectoryError> {
        wait(self.0.send_with_ttl(from, id, to, body, ttl))
    }

    /// See [`Directory::send_with`](super::Directory::send_with).
    pub fn send_with(
        &self,
        from: impl Into<DeviceId>,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        options: SendOptions,
    ) -> Result<SendOutcome, DirectoryError> {
        wait(self.0.send_with(from, id, to, body, options))
    }

    /// See [`Directory::take_expired`](super::Directory::take_expired).
    pub fn take_expired(
        &self,
        options: TakeOptions,
    ) -> Result<Vec<MissedDeadline>, DirectoryError> {
        wait(self.0.take_expired(options))
    }

    /// See [`Directory::ack_expired`](super::Directory::ack_expired).
    pub fn ack_expired(
        &self,
        receipts: impl IntoIterator<Item: Into<ExpiryReceipt>>,
    ) -> Result<(), DirectoryError> {
        wait(self.0.ack_expired(receipts))
    }

    /// See [`Directory::locate`](super::Directory::locate).
    pub fn locate(&self, user: impl AsRef<[u8]>) -> Result<Vec<DeviceSession>, DirectoryError> {
        wait(self.0.locate(user))
    }

    /// See [`Directory::watch`](super::Directory::watch).
    pub fn watch(
        &self,
        users: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<PresenceWatch, DirectoryError> {
        wait(self.0.watch(users)).map(PresenceWatch)
    }

    /// See [`Directory::revoke`](super::Directory::revoke).
    pub fn revoke(&self, devices: impl Into<Devices>) -> Result<SystemTime, DirectoryError> {
        wait(self.0.revoke(devices))
    }

    /// See [`Directory::devices`](super::Directory::devices).
    pub fn devices(&self, user: impl AsRef<[u8]>) -> Result<Vec<DeviceStatus>, DirectoryError> {
        wait(self.0.devices(user))
    }

    /// See [`Directory::peek`](super::Directory::peek).
    pub fn peek(
        &self,
        device: impl Into<DeviceId>,
        after_seq: u64,
    ) -> Result<Vec<Message>, DirectoryError> {
        wait(self.0.peek(device, after_seq))
    }

    /// See [`Directory::purge`](super::Directory::purge).
    pub fn purge(&self, device: impl Into<DeviceId>) -> Result<u64, DirectoryError> {
        wait(self.0.purge(device))
    }

    /// See [`Directory::remove_device`](super::Directory::remove_device).
    pub fn remove_device(&self, device: impl Into<DeviceId>) -> Result<(), DirectoryError> {
        wait(self.0.remove_device(device))
    }

    /// See [`Directory::erase`](super::Directory::erase).
    pub fn erase(&self, user: impl AsRef<[u8]>) -> Result<(), DirectoryError> {
        wait(self.0.erase(user))
    }

    /// See [`Directory::set_policy`](super::Directory::set_policy).
    pub fn set_policy(
        &self,
        user: impl AsRef<[u8]>,
        policy: AccessPolicy,
    ) -> Result<(), DirectoryError> {
        wait(self.0.set_policy(user, policy))
    }

    /// See [`Directory::set_sender_rule`](super::Directory::set_sender_rule).
    pub fn set_sender_rule(
        &self,
        user: impl AsRef<[u8]>,
        sender: impl AsRef<[u8]>,
        rule: SenderRule,
    ) -> Result<(), DirectoryError> {
        wait(self.0.set_sender_rule(user, sender, rule))
    }
}

/// See [`directory::Gateway`](super::Gateway).
#[derive(Clone, Debug)]
pub struct Gateway(super::Gateway);

impl Gateway {
    /// See [`Gateway::name`](super::Gateway::name).
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// See [`Gateway::has_lease`](super::Gateway::has_lease).
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.0.has_lease()
    }

    /// See [`Gateway::connect`](super::Gateway::connect).
    pub fn connect(
        &self,
        device: impl Into<DeviceId>,
        issued_at: SystemTime,
    ) -> Result<Connection, DirectoryError> {
        wait(self.0.connect(device, issued_at)).map(Connection)
    }

    /// See [`Gateway::connect_with_push_token`](super::Gateway::connect_with_push_token).
    pub fn connect_with_push_token(
        &self,
        device: impl Into<DeviceId>,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Connection, DirectoryError> {
        wait(self.0.connect_with_push_token(device, issued_at, push_token)).map(Connection)
    }

    /// See [`Gateway::connect_shared`](super::Gateway::connect_shared).
    pub fn connect_shared(
        &self,
        user: impl AsRef<[u8]>,
        issued_at: SystemTime,
    ) -> Result<Connection, DirectoryError> {
        wait(self.0.connect_shared(user, issued_at)).map(Connection)
    }

    /// See [`Gateway::connect_shared_with_push_token`](super::Gateway::connect_shared_with_push_token).
    pub fn connect_shared_with_push_token(
        &self,
        user: impl AsRef<[u8]>,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Connection, DirectoryError> {
        wait(self.0.connect_shared_with_push_token(user, issued_at, push_token)).map(Connection)
    }

    /// See [`Gateway::resume_shared`](super::Gateway::resume_shared).
    pub fn resume_shared(
        &self,
        user: impl AsRef<[u8]>,
        tab: u16,
        issued_at: SystemTime,
    ) -> Result<Connection, DirectoryError> {
        wait(self.0.resume_shared(user, tab, issued_at)).map(Connection)
    }

    /// See [`Gateway::resume_shared_with_push_token`](super::Gateway::resume_shared_with_push_token).
    pub fn resume_shared_with_push_token(
        &self,
        user: impl AsRef<[u8]>,
        tab: u16,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Connection, DirectoryError> {
        wait(self.0.resume_shared_with_push_token(user, tab, issued_at, push_token)).map(Connection)
    }

    /// See [`Gateway::close`](super::Gateway::close).
    pub fn close(self) -> Result<(), DirectoryError> {
        wait(self.0.close())
    }
}

/// See [`directory::Connection`](super::Connection). One thread can wait for messages while others send
/// and acknowledge.
#[derive(Debug)]
pub struct Connection(super::Connection);

impl Connection {
    /// See [`Connection::device`](super::Connection::device).
    #[must_use]
    pub fn device(&self) -> &DeviceId {
        self.0.device()
    }

    /// See [`Connection::is_resumed`](super::Connection::is_resumed).
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.0.is_resumed()
    }

    /// See [`Connection::epoch`](super::Connection::epoch).
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.0.epoch()
    }

    /// See [`Connection::incarnation`](super::Connection::incarnation).
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.0.incarnation()
    }

    /// See [`Connection::send`](super::Connection::send).
    pub fn send(
        &self,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
    ) -> Result<SendOutcome, DirectoryError> {
        wait(self.0.send(id, to, body))
    }

    /// See [`Connection::send_with_ttl`](super::Connection::send_with_ttl).
    pub fn send_with_ttl(
        &self,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<SendOutcome, DirectoryError> {
        wait(self.0.send_with_ttl(id, to, body, ttl))
    }

    /// See [`Connection::send_with`](super::Connection::send_with).
    pub fn send_with(
        &self,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        options: SendOptions,
    ) -> Result<SendOutcome, DirectoryError> {
        wait(self.0.send_with(id, to, body, options))
    }

    /// See [`Connection::next`](super::Connection::next).
    pub fn next(&self) -> Result<Option<Message>, DirectoryError> {
        wait(self.0.next())
    }

    /// Like [`Self::next`], but fails with [`DirectoryError::TimedOut`] after `timeout`.
    pub fn next_timeout(&self, timeout: Duration) -> Result<Option<Message>, DirectoryError> {
        wait_at_most(self.0.next(), timeout)
    }

    /// See [`Connection::ack`](super::Connection::ack).
    pub fn ack(&self, message: &Message) -> Result<(), DirectoryError> {
        wait(self.0.ack(message))
    }

    /// See [`Connection::ack_up_to`](super::Connection::ack_up_to).
    pub fn ack_up_to(&self, seq: u64) -> Result<(), DirectoryError> {
        wait(self.0.ack_up_to(seq))
    }

    /// See [`Connection::end_reason`](super::Connection::end_reason).
    #[must_use]
    pub fn end_reason(&self) -> Option<ConnectionEnd> {
        self.0.end_reason()
    }

    /// See [`Connection::ended`](super::Connection::ended).
    pub fn ended(&self) -> ConnectionEnd {
        wait(self.0.ended())
    }

    /// See [`Connection::close`](super::Connection::close).
    pub fn close(self) -> Result<(), DirectoryError> {
        wait(self.0.close())
    }
}

/// See [`directory::PresenceWatch`](super::PresenceWatch).
#[derive(Debug)]
pub struct PresenceWatch(super::PresenceWatch);

impl PresenceWatch {
    /// See [`PresenceWatch::set_users`](super::PresenceWatch::set_users).
    pub fn set_users(
        &mut self,
        users: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<(), DirectoryError> {
        wait(self.0.set_users(users))
    }

    /// See [`PresenceWatch::next`](super::PresenceWatch::next).
    #[expect(clippy::should_implement_trait, reason = "a watch has no end, and can fail")]
    pub fn next(&mut self) -> Result<Presence, DirectoryError> {
        wait(self.0.next())
    }

    /// Like [`Self::next`], but fails with [`DirectoryError::TimedOut`] after `timeout`.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Presence, DirectoryError> {
        wait_at_most(self.0.next(), timeout)
    }
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn new_waker() -> Waker {
    Arc::new(ThreadWaker(thread::current())).into()
}

fn wait<T>(call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    let waker = new_waker();
    loop {
        match call.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => thread::park(),
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "a timeout changes no state")]
fn wait_at_most<T>(
    call: impl Future<Output = Result<T, DirectoryError>>,
    timeout: Duration,
) -> Result<T, DirectoryError> {
    let mut call = pin!(call);
    let waker = new_waker();
    let started = Instant::now();
    loop {
        if let Poll::Ready(result) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
            return result;
        }
        let time_left = timeout.checked_sub(started.elapsed()).ok_or(DirectoryError::TimedOut)?;
        thread::park_timeout(time_left);
    }
}
