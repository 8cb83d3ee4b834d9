//! A gateway and its connections. Each connection reads the mailbox of one device, page by page.

use std::{
    collections::VecDeque,
    fmt,
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::{
    future::{Either, select},
    lock::Mutex,
};

use super::{
    Directory,
    backend::{ClaimResult, DirectoryBackend, DirectoryFuture, GatewayBackend},
    checks,
    connection_table::{ConnectionSignal, ConnectionTable},
    error::{ConnectionEnd, DirectoryError},
    types::{Devices, Message, SendOutcome},
};
use crate::{DeviceId, Page, Session, StoredMessage};

/// Holds the connections of devices. It is registered until it is closed, or until all its clones and
/// connections are dropped. If its process dies, its devices count as offline: in a cluster, after the
/// lease of 10 s.
///
/// The lease is renewed in the background. If that fails for about 7 s, all connections end with
/// [`LeaseLost`](ConnectionEnd::LeaseLost), and the gateway registers again.
#[derive(Clone)]
pub struct Gateway(Arc<RegisteredGateway>);

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gateway({:?})", self.name())
    }
}

impl Gateway {
    pub(super) async fn open(directory: Directory, name: &str) -> Result<Self, DirectoryError> {
        directory.check_process()?;
        let open = OpenTable { table: directory.backend.gateways().add(name)?, directory };
        let backend = open.directory.backend.clone().register(open.table.clone()).await?;
        Ok(Self(Arc::new(RegisteredGateway { backend, open })))
    }

    /// The name that was given to [`Directory::gateway`].
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.open.table.name()
    }

    /// False while the gateway registers again, and after it was closed. Report it to your load
    /// balancer.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        !self.0.open.table.is_closed() && self.0.backend.has_lease()
    }

    /// Records that a device, such as `("alice", 1)`, is connected here, and ends its older connection
    /// at any gateway. The caller has checked the device's login.
    ///
    /// `issued_at` is the time at which that login was issued, such as the `iat` of a token. With the
    /// present time in its place, no revocation would keep the device out.
    ///
    /// # Errors
    /// [`DirectoryError::LoginRevoked`], or [`DirectoryError::InvalidLoginTime`] after 30 days.
    pub async fn connect(
        &self,
        device: impl Into<DeviceId>,
        issued_at: SystemTime,
    ) -> Result<Connection, DirectoryError> {
        Connection::open(&self.0, device.into(), issued_at, "").await
    }

    /// Like [`Self::connect`], and stores the token with which a cluster's chat processes wake the
    /// device while it is offline. An empty token removes the stored one; `connect` keeps it.
    ///
    /// # Errors
    /// Also [`DirectoryError::InvalidPushToken`].
    pub async fn connect_with_push_token(
        &self,
        device: impl Into<DeviceId>,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Connection, DirectoryError> {
        let push_token = checks::convert_push_token(push_token)?;
        Connection::open(&self.0, device.into(), issued_at, push_token).await
    }

    /// Ends all connections, also those made through clones. Their devices count as offline at once.
    /// If a cluster does not answer within 3 s, they do so when the lease has ended.
    pub async fn close(self) -> Result<(), DirectoryError> {
        self.0.open.directory.check_process()?;
        self.0.open.table.close();
        self.0.backend.deregister().await
    }
}

/// A gateway's table in its directory. Dropping it closes the table.
struct OpenTable {
    table: Arc<ConnectionTable>,
    directory: Directory,
}

impl Drop for OpenTable {
    fn drop(&mut self) {
        if self.directory.check_process().is_ok() {
            self.table.close();
        }
    }
}

/// What the clones of a gateway and its connections share.
struct RegisteredGateway {
    backend: Box<dyn GatewayBackend>,
    open: OpenTable,
}

/// A place in the gateway's table. Dropping it releases its session.
struct TableEntry {
    gateway: Arc<RegisteredGateway>,
    signal: Arc<ConnectionSignal>,
    user: Bytes,
    /// False once the session is being released.
    needs_release: bool,
}

impl Drop for TableEntry {
    fn drop(&mut self) {
        if self.gateway.open.directory.check_process().is_err() {
            return;
        }
        self.gateway.open.table.remove(self.signal.id());
        self.gateway.backend.note_disconnect(&self.user);
        let is_replaced = self.signal.end_reason() == Some(ConnectionEnd::Replaced);
        if self.needs_release
            && !is_replaced
            && let Some(session) = self.signal.session()
        {
            drop(self.gateway.backend.release(session));
        }
    }
}

/// The session of a device at a [`Gateway`]. Dropping it releases the session in the
/// background. Several tasks can use it at once, for example through an `Arc`.
pub struct Connection {
    entry: TableEntry,
    session: Session,
    /// Held while a call of `next` waits for its message.
    reader: Mutex<MailboxReader>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({:?}, epoch {})", self.session.device, self.session.epoch)
    }
}

impl Connection {
    async fn open(
        gateway: &Arc<RegisteredGateway>,
        device: DeviceId,
        issued_at: SystemTime,
        push_token: &str,
    ) -> Result<Self, DirectoryError> {
        gateway.open.directory.check_process()?;
        checks::check_user(&device.user)?;
        checks::check_sender(&device)?;
        let now_ms = gateway.open.directory.backend.now_ms();
        let issued_at_ms = checks::convert_login_time(issued_at, now_ms)?;
        loop {
            let connection = Self::claim(gateway, device.clone(), issued_at_ms, push_token).await?;
            // The lease was lost during the claim, and the gateway registers again.
            if connection.end_reason() != Some(ConnectionEnd::LeaseLost) {
                return Ok(connection);
            }
        }
    }

    async fn claim(
        gateway: &Arc<RegisteredGateway>,
        device: DeviceId,
        issued_at_ms: u64,
        push_token: &str,
    ) -> Result<Self, DirectoryError> {
        let signal = gateway.open.table.add()?;
        let user = device.user.clone();
        let entry = TableEntry { gateway: gateway.clone(), signal, user, needs_release: true };
        let claim =
            gateway.backend.claim(device.clone(), entry.signal.id(), issued_at_ms, push_token);
        let session = match claim.await? {
            ClaimResult::Claimed(session) => session,
            ClaimResult::Revoked => return Err(DirectoryError::LoginRevoked { device }),
            ClaimResult::TooManyDevices => return Err(DirectoryError::TooManyDevices { device }),
        };
        let has_gap = entry.signal.establish(session.clone());
        let connection = Self { entry, session, reader: Mutex::default() };
        if has_gap {
            connection.check_session().await?;
        }
        Ok(connection)
    }

    fn directory(&self) -> &Directory {
        &self.entry.gateway.open.directory
    }

    /// Ends this connection unless the store still has its session.
    async fn check_session(&self) -> Result<(), DirectoryError> {
        let current = self.directory().backend.locate(self.device().user.clone()).await?;
        self.entry.signal.compare(current.iter().map(|session| (&session.device, session.epoch)));
        Ok(())
    }

    fn check_open(&self) -> Result<(), DirectoryError> {
        self.directory().check_process()?;
        let Some(reason) = self.end_reason() else { return Ok(()) };
        Err(DirectoryError::ConnectionEnded { device: self.device().clone(), reason })
    }

    /// The connected device.
    #[must_use]
    pub fn device(&self) -> &DeviceId {
        &self.session.device
    }

    /// The fencing token of the session: each later session of the device has a higher one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.session.epoch
    }

    /// The incarnation of the gateway in which the device has connected.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.session.incarnation
    }

    /// Stores a message for up to 30 days, if the recipient's policy allows it. Returns when the
    /// message is durable.
    ///
    /// The device chooses `id`, such as a UUID. Within ten minutes, the store keeps one message for
    /// each sending device, receiving user and id. So a device that has got no answer sends again with
    /// the same id, and separate messages to two devices of one user need two ids.
    ///
    /// Messages to one user arrive in the order in which the calls began, also if they are in flight
    /// together. A call that is dropped stores its message whole or not at all.
    pub async fn send(
        &self,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
    ) -> Result<SendOutcome, DirectoryError> {
        self.send_with_ttl(id, to, body, Duration::MAX).await
    }

    /// Like [`Self::send`], for a message that expires after `ttl`.
    pub async fn send_with_ttl(
        &self,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<SendOutcome, DirectoryError> {
        self.check_open()?;
        self.directory().send_with_ttl(self.device().clone(), id, to, body, ttl).await
    }

    /// Waits for the next message, beginning with all that no earlier connection has acknowledged.
    /// Returns `None` once the connection has ended. Nothing is lost if the future is dropped.
    pub async fn next(&self) -> Result<Option<Message>, DirectoryError> {
        self.directory().check_process()?;
        let signal = &self.entry.signal;
        let read = async {
            let mut reader = self.reader.lock().await;
            reader.read(&self.directory().backend, self.device(), signal).await
        };
        if self.end_reason().is_some() {
            return Ok(None);
        }
        let stored = match select(pin!(read), pin!(self.ended())).await {
            Either::Left((stored, _)) => stored,
            Either::Right(_) => return Ok(None),
        };
        // A fetch that was in flight at a revocation can have later messages.
        if self.end_reason().is_some() {
            return Ok(None);
        }
        Ok(Some(Message { stored: stored?, connection_id: signal.id() }))
    }

    /// Removes this message alone from the mailbox. Call it when the device has confirmed the message:
    /// the socket of a sleeping phone only buffers it.
    ///
    /// # Errors
    /// [`DirectoryError::ConnectionEnded`] if the message is left to the device's next connection.
    pub async fn ack(&self, message: &Message) -> Result<(), DirectoryError> {
        let seq = message.seq();
        if message.connection_id != self.entry.signal.id() {
            return Err(DirectoryError::NotHandedOut { device: self.device().clone(), seq });
        }
        self.ack_seq(seq).await
    }

    /// Like [`Self::ack`], for a caller that keeps only the seqs that this connection has handed out.
    #[doc(hidden)]
    pub async fn ack_seq(&self, seq: u64) -> Result<(), DirectoryError> {
        self.check_open()?;
        if self.directory().backend.ack(self.device().clone(), self.session.epoch, seq).await? {
            return Ok(());
        }
        // The news of the end is still on its way. If a look-up finds no reason, it is `Released`.
        if self.check_session().await.is_err() || self.end_reason().is_none() {
            self.entry.signal.end(self.session.epoch, ConnectionEnd::Released);
        }
        self.check_open()
    }

    /// Why the connection has ended. `None` while it holds the device's session.
    #[must_use]
    pub fn end_reason(&self) -> Option<ConnectionEnd> {
        if self.directory().check_process().is_err() {
            return Some(ConnectionEnd::Closed);
        }
        self.entry.signal.end_reason()
    }

    /// Waits until the connection has ended, without reading a message.
    pub async fn ended(&self) -> ConnectionEnd {
        match self.end_reason() {
            Some(reason) => reason,
            None => self.entry.signal.wait_for_end().await,
        }
    }

    /// Like dropping the connection, but returns when the store has released the session.
    pub async fn close(mut self) -> Result<(), DirectoryError> {
        self.entry.needs_release = false;
        self.entry.gateway.backend.release(self.session.clone()).await
    }
}

/// Reads the mailbox of one connection, page by page.
///
/// All progress is kept in these fields, so the future of [`Self::read`] can be dropped at any await.
#[derive(Default)]
struct MailboxReader {
    /// The seq of the last message that was handed out.
    last_seq: u64,
    page: VecDeque<StoredMessage>,
    fetch: Option<DirectoryFuture<'static, Page>>,
}

impl MailboxReader {
    /// Waits for the next message, also through an outage of the store.
    async fn read(
        &mut self,
        backend: &Arc<dyn DirectoryBackend>,
        device: &DeviceId,
        signal: &ConnectionSignal,
    ) -> Result<StoredMessage, DirectoryError> {
        // The clocks may differ, so only the store decides whether a message has expired.
        if self.page.front().is_some_and(|message| message.expires_at_ms <= backend.now_ms()) {
            self.page.clear();
            signal.note_mail(0);
        }
        loop {
            if let Some(message) = self.take_message() {
                return Ok(message);
            }
            let fetch = match &mut self.fetch {
                Some(fetch) => fetch,
                None => {
                    let position = signal.take_mail_mark().await;
                    let fetch = backend.clone().fetch(device.clone(), self.last_seq, position);
                    self.fetch.insert(fetch)
                }
            };
            let fetched = fetch.await;
            self.fetch = None;
            if !matches!(fetched, Ok(Page { more: false, .. })) {
                signal.note_mail(0);
            }
            match fetched {
                Ok(page) => self.page = page.messages.into(),
                Err(DirectoryError::Unavailable { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn take_message(&mut self) -> Option<StoredMessage> {
        let message = self.page.pop_front()?;
        if self.page.is_empty() {
            // An idle connection keeps no buffer.
            self.page = VecDeque::new();
        }
        self.last_seq = message.seq;
        Some(message)
    }
}
