//! The connection of one device: its session, its messages and their acknowledgements.

use std::{
    fmt,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::{
    future::{Either, select},
    lock::Mutex,
};

use super::{
    Directory,
    backend::{AckTiming, ClaimKind, ClaimResult, ConnectionClaim, PageLimits},
    checks,
    connection_table::ConnectionSignal,
    error::{ConnectionEnd, DirectoryError},
    handed_out::HandedOutSeqs,
    mailbox_reader::{MailboxReader, MailboxSource},
    registered_gateway::RegisteredGateway,
    send_options::SendOptions,
    types::{Devices, Message, MessageReceiver, SendOutcome},
};
use crate::command::{Ack, DeviceId, PRIMARY_DEVICE, Session, TabRefusal};
use crate::shard::StoredMessage;

/// Tabs get numbers from here on, far above those that applications give their devices.
const TAB_NUMBER_MIN: u16 = 0x8000;

/// What a caller asks of [`Connection::open`].
pub(super) struct DeviceLogin<'a> {
    /// The primary device, if the connection is shared.
    pub(super) device: DeviceId,
    pub(super) is_shared: bool,
    /// The earlier tab that a shared connection tries to resume.
    pub(super) earlier_tab: Option<u16>,
    pub(super) issued_at: SystemTime,
    /// `None` keeps the stored token.
    pub(super) push_token: Option<&'a str>,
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
        if self.gateway.directory().check_process().is_err() {
            return;
        }
        self.gateway.table().remove(self.signal.id());
        self.gateway.backend.note_disconnect(self.signal.id(), &self.user);
        let is_replaced = self.signal.end_reason() == Some(ConnectionEnd::Replaced);
        if self.needs_release
            && !is_replaced
            && let Some(session) = self.signal.session()
        {
            drop(self.gateway.backend.release(session));
        }
    }
}

/// The session of a device at a [`Gateway`](super::Gateway). Dropping it releases the session in the
/// background. Several tasks can use it at once, for example through an `Arc`.
pub struct Connection {
    entry: TableEntry,
    session: Session,
    is_shared: bool,
    is_resumed: bool,
    /// True from the first call of `next` on.
    has_begun_reading: AtomicBool,
    /// Held while a call of `next` waits for its message.
    reader: Mutex<MailboxReader>,
    /// The lock is held to add or to look up a seq.
    handed_out: parking_lot::Mutex<HandedOutSeqs>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({:?}, epoch {})", self.session.device, self.session.epoch)
    }
}

impl Connection {
    pub(super) async fn open(
        gateway: &Arc<RegisteredGateway>,
        login: DeviceLogin<'_>,
    ) -> Result<Self, DirectoryError> {
        let push_token = login.push_token.map_or(Ok(""), checks::convert_push_token)?;
        gateway.directory().check_process()?;
        checks::check_user(&login.device.user)?;
        checks::check_sender(&login.device)?;
        let now_ms = gateway.directory().backend.now_ms();
        let issued_at_ms = checks::convert_login_time(login.issued_at, now_ms)?;
        let mut tab_to_resume = login.earlier_tab.filter(|number| *number > PRIMARY_DEVICE);
        loop {
            let target = match tab_to_resume {
                Some(number) => (ClaimKind::ResumedTab, number),
                None if login.is_shared => (ClaimKind::NewTab, draw_tab_number(login.earlier_tab)?),
                None => (ClaimKind::Exclusive, login.device.device),
            };
            match Self::claim(gateway, &login, target, issued_at_ms, push_token).await? {
                None => tab_to_resume = None,
                // If the lease was lost during the claim, the gateway registers again.
                Some(connection) if connection.end_reason() == Some(ConnectionEnd::LeaseLost) => {}
                Some(connection) => return Ok(connection),
            }
        }
    }

    /// Returns `None` if the tab needs another number, because this one is taken or cannot be resumed.
    async fn claim(
        gateway: &Arc<RegisteredGateway>,
        login: &DeviceLogin<'_>,
        (kind, number): (ClaimKind, u16),
        issued_at_ms: u64,
        push_token: &str,
    ) -> Result<Option<Self>, DirectoryError> {
        let device = login.device.clone();
        let signal = gateway.table().add()?;
        let claim = ConnectionClaim {
            device: DeviceId::new(device.user.clone(), number),
            kind,
            connection_id: signal.id(),
            issued_at_ms,
            push_token,
        };
        let user = device.user.clone();
        let entry = TableEntry { gateway: gateway.clone(), signal, user, needs_release: true };
        let session = match gateway.backend.claim(claim).await? {
            ClaimResult::Claimed(session) => session,
            ClaimResult::Revoked => return Err(DirectoryError::LoginRevoked { device }),
            ClaimResult::TooManyDevices | ClaimResult::NoTab(TabRefusal::TooManyDevices) => {
                return Err(DirectoryError::TooManyDevices { device });
            }
            ClaimResult::NoTab(TabRefusal::UserHasKeys) => {
                return Err(DirectoryError::UserHasKeys { user: device.user.into() });
            }
            ClaimResult::NoTab(TabRefusal::NumberTaken | TabRefusal::NotResumable) => {
                return Ok(None);
            }
        };
        let has_gap = entry.signal.establish(session.clone());
        let connection = Self {
            entry,
            is_shared: login.is_shared,
            is_resumed: login.earlier_tab == Some(session.device.device),
            session,
            has_begun_reading: AtomicBool::new(false),
            reader: Mutex::default(),
            handed_out: parking_lot::Mutex::default(),
        };
        if has_gap {
            connection.check_session().await?;
        }
        Ok(Some(connection))
    }

    fn mailbox_source(&self) -> MailboxSource<'_> {
        MailboxSource {
            backend: &self.directory().backend,
            pages: &self.entry.gateway.table().pages,
            device: self.device(),
            signal: &self.entry.signal,
        }
    }

    fn directory(&self) -> &Directory {
        self.entry.gateway.directory()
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

    /// The connected device. A shared connection has a temporary number, which no message can address.
    #[must_use]
    pub fn device(&self) -> &DeviceId {
        &self.session.device
    }

    /// True if [`Gateway::resume_shared`](super::Gateway::resume_shared) has found its tab. Otherwise the
    /// page may have missed messages.
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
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
        self.send_with(id, to, body, SendOptions::new()).await
    }

    /// Like [`Self::send`], for a message that expires after `ttl`.
    pub async fn send_with_ttl(
        &self,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<SendOutcome, DirectoryError> {
        self.send_with(id, to, body, SendOptions::new().ttl(ttl)).await
    }

    /// Like [`Self::send`], with a ttl or a deadline.
    pub async fn send_with(
        &self,
        id: u128,
        to: impl Into<Devices>,
        body: impl AsRef<[u8]>,
        options: SendOptions,
    ) -> Result<SendOutcome, DirectoryError> {
        self.check_open()?;
        let mut sender = self.device().clone();
        if self.is_shared {
            // A message that is sent again after a reconnect has to count as a repeat.
            sender.device = PRIMARY_DEVICE;
        }
        self.directory().send_with(sender, id, to, body, options).await
    }

    /// Waits for the next message, beginning with all that no earlier connection has acknowledged.
    /// Returns `None` once the connection has ended. Nothing is lost if the future is dropped.
    pub async fn next(&self) -> Result<Option<Message>, DirectoryError> {
        self.has_begun_reading.store(true, Ordering::Relaxed);
        let read = async {
            let mut reader = self.reader.lock().await;
            let stored = reader.read(self.mailbox_source()).await?;
            self.handed_out.lock().add(stored.seq);
            Ok(self.hand_out(stored))
        };
        self.read_unless_ended(pin!(read)).await
    }

    fn hand_out(&self, stored: StoredMessage) -> Message {
        let connection_id = self.entry.signal.id();
        let user = self.device().user.clone();
        Message { stored, receiver: Some(MessageReceiver { connection_id, user }) }
    }

    async fn read_unless_ended<T>(
        &self,
        read: impl Future<Output = Result<T, DirectoryError>> + Unpin,
    ) -> Result<Option<T>, DirectoryError> {
        self.directory().check_process()?;
        if self.end_reason().is_some() {
            return Ok(None);
        }
        let Either::Left((result, _)) = select(read, pin!(self.ended())).await else {
            return Ok(None);
        };
        // A fetch that was in flight at a revocation can have later messages.
        if self.end_reason().is_some() {
            return Ok(None);
        }
        result.map(Some)
    }

    /// Removes this message alone from the mailbox. Call it when the device has confirmed the message:
    /// the socket of a sleeping phone only buffers it.
    ///
    /// A repeated call is harmless. A message from an earlier connection is ignored: if it still waits,
    /// this connection hands it out again.
    ///
    /// # Errors
    /// [`DirectoryError::ConnectionEnded`] if the message is left to the device's next connection, and
    /// [`DirectoryError::NotHandedOut`] if no connection of this user has handed it out.
    pub async fn ack(&self, message: &Message) -> Result<(), DirectoryError> {
        let seq = message.seq();
        match &message.receiver {
            Some(receiver) if receiver.connection_id == self.entry.signal.id() => {}
            Some(receiver) if receiver.user == self.device().user => return self.check_open(),
            _ => return Err(DirectoryError::NotHandedOut { device: self.device().clone(), seq }),
        }
        self.ack_seqs(0, vec![seq], AckTiming::AtOnce).await?;
        self.handed_out.lock().note_ack(seq);
        Ok(())
    }

    /// Removes the message with this seq, and all before it.
    ///
    /// Before the first [`Self::next`], pass the last seq that the device has got from an earlier
    /// connection, such as a `Last-Event-ID`. A seq that is not in the mailbox is then ignored. After
    /// the first `next`, a seq that this connection has not handed out is ignored.
    pub async fn ack_up_to(&self, seq: u64) -> Result<(), DirectoryError> {
        self.check_open()?;
        if !self.has_begun_reading.load(Ordering::Relaxed) {
            return self.ack_earlier_messages(seq).await;
        }
        if !self.handed_out.lock().is_open(seq) {
            return Ok(());
        }
        self.ack_seqs(seq, Vec::new(), AckTiming::AtOnce).await?;
        self.handed_out.lock().note_ack_up_to(seq);
        Ok(())
    }

    async fn ack_earlier_messages(&self, seq: u64) -> Result<(), DirectoryError> {
        let Some(after_seq) = seq.checked_sub(1) else { return Ok(()) };
        let one_message = PageLimits { messages_max: 1, bytes_max: 1 };
        let source = self.mailbox_source();
        // The gateway may drop the page before this task runs again.
        let next = loop {
            let mut page = source.fetch(after_seq, self.session.epoch, one_message).await?;
            if page.is_finished() {
                return Ok(());
            } else if let Some(first) = page.take_first() {
                break first;
            }
        };
        if next.seq != seq {
            return Ok(());
        }
        // A late push must not bring these messages back.
        self.entry.signal.note_mail(seq);
        self.ack_seqs(seq, Vec::new(), AckTiming::AtOnce).await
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
        self.entry.gateway.backend.release_and_wait(self.session.clone()).await
    }
}

/// The calls of a [`Connection`] for a caller that keeps its own window of unacknowledged messages.
///
/// One task makes all calls, with one waker. The end of the connection interrupts no wait, so that task
/// also has to call [`Self::poll_end`].
pub trait WindowedConnection {
    /// Like [`Connection::ended`], and needs no memory.
    fn poll_end(&self, context: &Context<'_>) -> Poll<ConnectionEnd>;

    /// Waits until [`Self::next_page`] may have messages.
    fn wait_for_mail(&self) -> impl Future<Output = Result<(), DirectoryError>> + Send;

    /// Makes at most one fetch, and returns all its messages.
    /// Acknowledge them by their seqs. If the future is dropped, the next call returns that fetch.
    fn next_page(
        &self,
        limits: PageLimits,
    ) -> impl Future<Output = Result<Vec<Message>, DirectoryError>> + Send;

    /// Removes all messages up to `up_to_seq`, and those with the at most 1,024 `seqs`. The caller has
    /// checked that this connection has handed them out.
    fn ack_seqs(
        &self,
        up_to_seq: u64,
        seqs: Vec<u64>,
        timing: AckTiming,
    ) -> impl Future<Output = Result<(), DirectoryError>> + Send;
}

impl WindowedConnection for Connection {
    fn poll_end(&self, context: &Context<'_>) -> Poll<ConnectionEnd> {
        if self.directory().check_process().is_err() {
            return Poll::Ready(ConnectionEnd::Closed);
        }
        self.entry.signal.poll_end(context)
    }

    async fn wait_for_mail(&self) -> Result<(), DirectoryError> {
        self.reader.lock().await.wait_for_mail(&self.entry.signal).await
    }

    async fn next_page(&self, limits: PageLimits) -> Result<Vec<Message>, DirectoryError> {
        self.check_open()?;
        let page = self.reader.lock().await.read_page(self.mailbox_source(), limits).await;
        // A fetch that was in flight at a revocation can have later messages.
        self.check_open()?;
        Ok(page?.into_iter().map(|stored| self.hand_out(stored)).collect())
    }

    async fn ack_seqs(
        &self,
        up_to_seq: u64,
        seqs: Vec<u64>,
        timing: AckTiming,
    ) -> Result<(), DirectoryError> {
        self.check_open()?;
        let ack = Ack { device: self.device().clone(), epoch: self.session.epoch, up_to_seq, seqs };
        if self.directory().backend.ack(ack, timing).await? {
            return Ok(());
        }
        // The news of the end is still on its way. If a look-up finds no reason, it is `Released`.
        if self.check_session().await.is_err() || self.end_reason().is_none() {
            self.entry.signal.end(self.session.epoch, ConnectionEnd::Released);
        }
        self.check_open()
    }
}

/// A new tab never gets the number that could not be resumed. Otherwise a page that has missed this answer
/// would resume the new tab, and not learn of its gap.
fn draw_tab_number(earlier_tab: Option<u16>) -> Result<u16, DirectoryError> {
    let random = getrandom::u32().map_err(|error| DirectoryError::Unavailable {
        message: format!("no random number: {error}"),
    })?;
    let number = TAB_NUMBER_MIN | random as u16;
    Ok(if Some(number) == earlier_tab { number ^ 1 } else { number })
}
