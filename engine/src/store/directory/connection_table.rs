//! Passes what happens to sessions in the store on to the connections of this process.
//!
//! A connection is in its table before its claim is sent, because news of a session can arrive before
//! the answer to the claim. The news is kept with its epoch, and counts once the epoch is known.
//!
//! A cluster *pushes* a small message with its news, which saves the fetch. Any push may be missing, late
//! or repeated, so only a message whose `prev_seq` shows no gap is handed out. Otherwise the connection
//! fetches.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use event_listener::Event;
use parking_lot::{Mutex, MutexGuard};

use super::{
    error::{ConnectionEnd, DirectoryError},
    fetched_pages::{FetchedPages, PushedPage},
};
use crate::{
    command::{CommandStatus, DeviceId, Reply, Session},
    limits::NAME_BYTES_MAX,
    shard::StoredMessage,
};

/// Unique in the process, so that the id in a message names one connection of one store.
static NEXT_CONNECTION_ID: AtomicU64 = AtomicU64::new(1);

/// An end with this epoch applies to any session.
const ANY_EPOCH: u64 = u64::MAX;

/// What has happened to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionChange {
    Message { seq: u64 },
    Replaced,
    Revoked,
    Released,
}

impl SessionChange {
    /// The changes that a reply reports, each with the sessions that it concerns.
    pub fn find_all(reply: &Reply) -> impl Iterator<Item = (Self, &[Session])> {
        let (reply, ended_tabs) = reply.split_ended_tabs();
        let release = (!ended_tabs.is_empty()).then_some((Self::Released, ended_tabs));
        Self::find(reply).into_iter().chain(release)
    }

    fn find(reply: &Reply) -> Option<(Self, &[Session])> {
        Some(match reply {
            Reply::Enqueued(reply) if reply.status == CommandStatus::Ok => {
                let seq = reply.stored.iter().map(|stored| stored.seq).max().unwrap_or(0);
                (Self::Message { seq }, &reply.sessions)
            }
            Reply::Claimed(reply) => (Self::Replaced, reply.replaced.as_slice()),
            Reply::Revoked(reply) => (Self::Revoked, &reply.sessions),
            Reply::Erased(reply) => (Self::Revoked, &reply.sessions),
            Reply::Unregistered(reply) => (Self::Revoked, reply.session.as_slice()),
            Reply::Released(reply) => (Self::Released, reply.session.as_slice()),
            _ => return None,
        })
    }
}

/// Waits until `check` returns a value. `changed` is notified after each change of what it reads.
pub(super) async fn wait_for<T>(changed: &Event, mut check: impl FnMut() -> Option<T>) -> T {
    let mut listener = None;
    loop {
        if let Some(value) = check() {
            return value;
        }
        match listener.take() {
            Some(listener) => listener.await,
            None => listener = Some(changed.listen()),
        }
    }
}

#[derive(Debug, Default)]
struct SessionNews {
    /// `None` until the claim is answered.
    session: Option<Session>,
    /// True if the mailbox may have messages that only a fetch can find.
    has_mail: bool,
    /// True if the message at `position` was announced after the last fetch began.
    has_announcement: bool,
    /// Boxed, because most connections are idle.
    pushed: Option<Box<PushedPage>>,
    /// The highest position in the shard's log that the connection has heard of.
    position: u64,
    /// True if news may have been lost before the claim was answered.
    has_gap: bool,
    /// The epoch up to which sessions have ended, and why.
    end: Option<(u64, ConnectionEnd)>,
    /// Only one task at a time reads a mailbox, so a message needs no list of listeners.
    reader: Option<Waker>,
}

/// Releases the lock first, because the reader takes it next.
fn wake_reader(mut news: MutexGuard<'_, SessionNews>) {
    let reader = news.reader.take();
    drop(news);
    if let Some(reader) = reader {
        reader.wake();
    }
}

impl SessionNews {
    fn register_reader(&mut self, context: &Context<'_>) {
        match &mut self.reader {
            Some(reader) => reader.clone_from(context.waker()),
            None => self.reader = Some(context.waker().clone()),
        }
    }

    fn announce(&mut self, seq: u64) {
        self.has_announcement = true;
        self.position = self.position.max(seq);
    }

    /// Forgets the news of the messages up to `last_seq`.
    fn note_handed_out(&mut self, last_seq: u64) {
        if self.position <= last_seq {
            self.has_announcement = false;
            self.pushed = None;
        }
    }

    fn end_reason(&self) -> Option<ConnectionEnd> {
        let own_epoch = self.session.as_ref().map_or(ANY_EPOCH, |session| session.epoch);
        let (ended_epoch, reason) = self.end?;
        (ended_epoch >= own_epoch).then_some(reason)
    }
}

/// How a connection gets its next messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextMessages {
    /// Never empty.
    Pushed(VecDeque<StoredMessage>),
    /// The fetch has to include this position.
    ToFetch { position: u64 },
}

/// The news for one connection.
#[derive(Debug)]
pub struct ConnectionSignal {
    id: u64,
    /// The lock is held to read or change a few fields.
    news: Mutex<SessionNews>,
    /// Notified when the session may have ended.
    ending: Event,
}

impl ConnectionSignal {
    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// `None` until the claim is answered.
    pub fn session(&self) -> Option<Session> {
        self.news.lock().session.clone()
    }

    /// Notes the answer to the claim. Returns true if the session may have ended unnoticed.
    pub(super) fn establish(&self, session: Session) -> bool {
        let mut news = self.news.lock();
        news.position = news.position.max(session.epoch);
        news.session = Some(session);
        news.has_mail = true;
        news.has_gap
    }

    pub fn note(&self, epoch: u64, change: SessionChange) {
        match change {
            SessionChange::Message { seq } => self.announce(seq),
            SessionChange::Replaced => self.end(epoch, ConnectionEnd::Replaced),
            SessionChange::Revoked => self.end(epoch, ConnectionEnd::Revoked),
            SessionChange::Released => self.end(epoch, ConnectionEnd::Released),
        }
    }

    /// Ends the connection unless its session is among `current`, which the store has returned after
    /// the claim. Each item is a device and the epoch of its session.
    pub fn compare<'a>(&self, mut current: impl Iterator<Item = (&'a DeviceId, u64)>) {
        let Some(own) = self.session() else { return };
        match current.find(|(device, _)| **device == own.device) {
            Some((_, epoch)) if epoch == own.epoch => {}
            Some(_) => self.end(own.epoch, ConnectionEnd::Replaced),
            None => self.end(own.epoch, ConnectionEnd::Released),
        }
    }

    fn announce(&self, seq: u64) {
        let mut news = self.news.lock();
        news.announce(seq);
        wake_reader(news);
    }

    /// Like a [`SessionChange::Message`], with the message that the session's mailbox has stored.
    /// `table` is that of the connection.
    pub fn push(&self, table: &ConnectionTable, epoch: u64, message: StoredMessage) {
        let seq = message.seq;
        let mut news = self.news.lock();
        let is_own = news.session.as_ref().is_some_and(|session| session.epoch == epoch);
        // A fetch covers all messages up to `position`, and knows which of them were removed.
        if is_own && !news.has_mail && seq > news.position {
            match &news.pushed {
                Some(page) => page.add(message),
                None => news.pushed = Some(Box::new(PushedPage::new(table.pages.clone(), message))),
            }
        }
        news.announce(seq);
        wake_reader(news);
    }

    /// Makes the connection fetch.
    pub(super) fn note_mail(&self, position: u64) {
        let mut news = self.news.lock();
        news.has_mail = true;
        news.position = news.position.max(position);
        wake_reader(news);
    }

    /// The first reason stays: a revoked session is released afterwards.
    pub(super) fn end(&self, epoch: u64, reason: ConnectionEnd) {
        let mut news = self.news.lock();
        let is_later = news.end.is_none_or(|(ended_epoch, _)| ended_epoch < epoch);
        if is_later && news.end_reason().is_none() {
            news.end = Some((epoch, reason));
        }
        wake_reader(news);
        self.ending.notify(usize::MAX);
    }

    pub fn end_reason(&self) -> Option<ConnectionEnd> {
        self.news.lock().end_reason()
    }

    pub(super) async fn wait_for_end(&self) -> ConnectionEnd {
        wait_for(&self.ending, || self.end_reason()).await
    }

    /// Like [`Self::wait_for_end`], for the task that calls [`Self::wait_for_mail`].
    pub(super) fn poll_end(&self, context: &Context<'_>) -> Poll<ConnectionEnd> {
        let mut news = self.news.lock();
        if let Some(reason) = news.end_reason() {
            return Poll::Ready(reason);
        }
        news.register_reader(context);
        Poll::Pending
    }

    /// Waits until the mailbox may have a message after `last_seq`. One task at a time may wait.
    pub(super) async fn wait_for_mail(&self, last_seq: u64) {
        let check = poll_fn(move |context| {
            let mut news = self.news.lock();
            news.note_handed_out(last_seq);
            if news.has_mail || news.has_announcement {
                return Poll::Ready(());
            }
            news.register_reader(context);
            Poll::Pending
        });
        check.await;
    }

    /// Call this after [`Self::wait_for_mail`], while no fetch or page is pending. The caller has to hand
    /// out the pushed messages, or to fetch.
    pub(super) fn take_mail(&self, last_seq: u64, pushed_max: usize, now_ms: u64) -> NextMessages {
        let mut news = self.news.lock();
        if !news.has_mail
            && let Some(page) = &news.pushed
        {
            let messages = page.take_following(last_seq, pushed_max, now_ms);
            if let Some(last) = messages.back() {
                news.note_handed_out(last.seq);
                return NextMessages::Pushed(messages);
            }
        }
        news.has_mail = false;
        news.has_announcement = false;
        news.pushed = None;
        NextMessages::ToFetch { position: news.position }
    }
}

/// The connections of one gateway.
#[derive(Debug)]
pub struct ConnectionTable {
    name: Arc<str>,
    /// By connection id. The lock is not held while a connection is notified.
    signals: Mutex<BTreeMap<u64, Arc<ConnectionSignal>>>,
    pub(super) pages: Arc<FetchedPages>,
    is_closed: AtomicBool,
    closing: Event,
}

impl ConnectionTable {
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub fn count(&self) -> usize {
        self.signals.lock().len()
    }

    pub(super) fn add(&self) -> Result<Arc<ConnectionSignal>, DirectoryError> {
        let id = NEXT_CONNECTION_ID.fetch_add(1, Ordering::Relaxed);
        let signal =
            Arc::new(ConnectionSignal { id, news: Mutex::default(), ending: Event::new() });
        let mut signals = self.signals.lock();
        if self.is_closed() {
            return Err(DirectoryError::Closed);
        }
        signals.insert(id, signal.clone());
        Ok(signal)
    }

    pub(super) fn remove(&self, id: u64) {
        self.signals.lock().remove(&id);
    }

    pub fn get(&self, id: u64) -> Option<Arc<ConnectionSignal>> {
        self.signals.lock().get(&id).cloned()
    }

    pub fn list(&self) -> Vec<Arc<ConnectionSignal>> {
        self.signals.lock().values().cloned().collect()
    }

    /// Makes the connections of some users fetch, because news may have been lost. Returns those whose
    /// session the caller has to [compare](ConnectionSignal::compare). The others do it after their claim.
    pub fn note_gap(&self, concerns: impl Fn(&[u8]) -> bool) -> Vec<Arc<ConnectionSignal>> {
        let mut signals = self.list();
        signals.retain(|signal| {
            if signal.session().is_some_and(|session| !concerns(&session.device.user)) {
                return false;
            }
            signal.note_mail(0);
            let mut news = signal.news.lock();
            news.has_gap = true;
            news.session.is_some() && news.end_reason().is_none()
        });
        signals
    }

    pub fn end_all(&self, reason: ConnectionEnd) {
        for signal in self.list() {
            signal.end(ANY_EPOCH, reason);
        }
    }

    /// Ends all connections, refuses new ones, and frees the gateway's name.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.end_all(ConnectionEnd::Closed);
        self.closing.notify(usize::MAX);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub async fn wait_until_closed(&self) {
        wait_for(&self.closing, || self.is_closed().then_some(())).await;
    }
}

/// The open gateways of one store or client. The lock is held to add one, or to list them.
#[derive(Debug, Default)]
pub struct LocalGateways(Mutex<Vec<Weak<ConnectionTable>>>);

impl LocalGateways {
    pub(super) fn add(&self, name: &str) -> Result<Arc<ConnectionTable>, DirectoryError> {
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(DirectoryError::InvalidGatewayName { bytes: name.len() });
        }
        let mut tables = self.0.lock();
        tables.retain(|table| table.upgrade().is_some_and(|table| !table.is_closed()));
        if tables.iter().filter_map(Weak::upgrade).any(|table| *table.name == *name) {
            return Err(DirectoryError::GatewayNameInUse { name: name.to_owned() });
        }
        let table = Arc::new(ConnectionTable {
            name: name.into(),
            signals: Mutex::default(),
            pages: Arc::default(),
            is_closed: AtomicBool::new(false),
            closing: Event::new(),
        });
        tables.push(Arc::downgrade(&table));
        Ok(table)
    }

    pub fn list(&self) -> Vec<Arc<ConnectionTable>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub fn close_all(&self) {
        for table in self.list() {
            table.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::{command::MessageKind, limits::GATEWAY_FETCHED_BYTES_MAX};

    const EPOCH: u64 = 7;
    const EXPIRES_AT_MS: u64 = 1_000;

    fn session(epoch: u64) -> Session {
        let device = DeviceId::new("bob", 1);
        Session {
            device,
            gateway_id: 1,
            incarnation: 1,
            connection_id: 1,
            epoch,
            connected_at_ms: 0,
        }
    }

    fn add_connection() -> (Arc<ConnectionTable>, Arc<ConnectionSignal>) {
        let table = LocalGateways::default().add("edge").unwrap();
        let signal = table.add().unwrap();
        (table, signal)
    }

    #[test]
    fn an_end_that_overtakes_the_answer_to_the_claim_is_kept() {
        let (_table, signal) = add_connection();
        signal.note(7, SessionChange::Revoked);
        signal.note(7, SessionChange::Released);
        signal.establish(session(7));
        assert_eq!(signal.end_reason(), Some(ConnectionEnd::Revoked));
    }

    #[test]
    fn a_repeated_claim_does_not_replace_its_own_connection() {
        let (_table, signal) = add_connection();
        signal.note(7, SessionChange::Replaced);
        signal.establish(session(8));
        signal.note(7, SessionChange::Replaced);
        assert_eq!(signal.end_reason(), None);
        signal.note(8, SessionChange::Released);
        assert_eq!(signal.end_reason(), Some(ConnectionEnd::Released));
    }

    #[test]
    fn after_a_gap_each_session_is_compared_by_the_gateway_or_by_its_connection() {
        let (table, established) = add_connection();
        assert!(!established.establish(session(7)));
        let pending = table.add().unwrap();
        let to_compare = table.note_gap(|_| true);
        assert_eq!(Vec::from_iter(to_compare.iter().map(|it| it.id)), [established.id]);
        assert!(pending.establish(session(8)));
    }

    fn message(prev_seq: u64, seq: u64) -> StoredMessage {
        StoredMessage {
            message_id: [0; 16],
            from: DeviceId::new("alice", 1),
            seq,
            prev_seq,
            enqueued_at_ms: 0,
            expires_at_ms: EXPIRES_AT_MS,
            kind: MessageKind::Content,
            body: bytes::Bytes::from_static(&[0; 4_096]),
        }
    }

    /// Adds a connection that has begun its first fetch.
    fn add_reader(table: &ConnectionTable) -> Arc<ConnectionSignal> {
        let signal = table.add().unwrap();
        signal.establish(session(EPOCH));
        assert_eq!(read(&signal, 0), fetch(EPOCH));
        signal
    }

    /// `None` if the connection would wait.
    fn read(signal: &ConnectionSignal, last_seq: u64) -> Option<NextMessages> {
        signal.wait_for_mail(last_seq).now_or_never()?;
        Some(signal.take_mail(last_seq, 2, 0))
    }

    fn pushed<const N: usize>(seqs: [(u64, u64); N]) -> Option<NextMessages> {
        Some(NextMessages::Pushed(seqs.map(|(prev_seq, seq)| message(prev_seq, seq)).into()))
    }

    fn fetch(position: u64) -> Option<NextMessages> {
        Some(NextMessages::ToFetch { position })
    }

    #[test]
    fn pushed_messages_that_follow_each_other_need_no_fetch() {
        let (table, _) = add_connection();
        let signal = add_reader(&table);
        for (prev_seq, seq) in [(0, 10), (10, 11), (10, 11), (0, 12), (12, 13)] {
            signal.push(&table, EPOCH, message(prev_seq, seq));
        }
        // The first fetch has found message 10.
        assert_eq!(read(&signal, 10), pushed([(10, 11), (0, 12)]));
        assert_eq!(read(&signal, 12), pushed([(12, 13)]));
        signal.push(&table, EPOCH, message(0, 12));
        signal.note(EPOCH, SessionChange::Message { seq: 13 });
        assert_eq!(read(&signal, 13), None);
    }

    #[test]
    fn a_message_that_was_not_pushed_is_fetched_in_its_place() {
        let (table, _) = add_connection();
        let signal = add_reader(&table);
        signal.push(&table, EPOCH, message(0, 10));
        signal.push(&table, EPOCH, message(11, 12));
        assert_eq!(read(&signal, 0), pushed([(0, 10)]));
        assert_eq!(read(&signal, 10), fetch(12));

        signal.push(&table, EPOCH, message(12, 13));
        signal.note(EPOCH, SessionChange::Message { seq: 14 });
        assert_eq!(read(&signal, 12), pushed([(12, 13)]));
        assert_eq!(read(&signal, 13), fetch(14));
        // The mailbox was full, so the fetch has found nothing.
        assert_eq!(read(&signal, 13), None);
    }

    #[test]
    fn the_store_decides_about_a_push_that_is_in_doubt() {
        let (table, signal) = add_connection();
        signal.establish(session(EPOCH));
        signal.push(&table, EPOCH, message(0, 10));
        assert_eq!(read(&signal, 0), fetch(10), "before the first fetch");
        signal.push(&table, EPOCH, message(0, 10));
        assert_eq!(read(&signal, 0), fetch(10), "a fetch has found it removed");
        signal.push(&table, EPOCH + 1, message(0, 11));
        assert_eq!(read(&signal, 0), fetch(11), "of another session");
        signal.push(&table, EPOCH, message(0, 12));
        assert_eq!(Some(signal.take_mail(0, 1, EXPIRES_AT_MS)), fetch(12), "expired");
    }

    #[test]
    fn pushed_messages_beyond_the_memory_of_a_gateway_are_fetched() {
        let (table, _) = add_connection();
        let signals =
            Vec::from_iter((0..GATEWAY_FETCHED_BYTES_MAX / 4_096).map(|_| add_reader(&table)));
        for signal in &signals {
            signal.push(&table, EPOCH, message(0, 10));
        }
        assert_eq!(read(&signals[0], 0), fetch(10));
        assert_eq!(read(signals.last().unwrap(), 0), pushed([(0, 10)]));
    }

    #[test]
    fn a_gap_in_the_news_of_other_users_costs_no_fetch() {
        let (table, _) = add_connection();
        let signal = add_reader(&table);
        assert!(table.note_gap(|user| user != b"bob").is_empty());
        assert_eq!(read(&signal, 0), None);
    }
}
