//! Passes what happens to sessions in the store on to the connections of this process.
//!
//! A connection is in its table before its claim is sent, because news of a session can arrive before
//! the answer to the claim. The news is kept with its epoch, and counts once the epoch is known.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use event_listener::Event;
use parking_lot::Mutex;

use super::error::{ConnectionEnd, DirectoryError};
use crate::{CommandStatus, DeviceId, Reply, Session, limits::NAME_BYTES_MAX};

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
    /// True if the mailbox may have messages that were not fetched.
    has_mail: bool,
    /// The highest position in the shard's log that the connection has heard of.
    position: u64,
    /// True if news may have been lost before the claim was answered.
    has_gap: bool,
    /// The epoch up to which sessions have ended, and why.
    end: Option<(u64, ConnectionEnd)>,
}

impl SessionNews {
    fn end_reason(&self) -> Option<ConnectionEnd> {
        let own_epoch = self.session.as_ref().map_or(ANY_EPOCH, |session| session.epoch);
        let (ended_epoch, reason) = self.end?;
        (ended_epoch >= own_epoch).then_some(reason)
    }
}

/// The news for one connection.
#[derive(Debug)]
pub struct ConnectionSignal {
    id: u64,
    /// The lock is held to read or change a few fields.
    news: Mutex<SessionNews>,
    changed: Event,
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
            SessionChange::Message { seq } => self.note_mail(seq),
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

    pub(super) fn note_mail(&self, position: u64) {
        let mut news = self.news.lock();
        news.has_mail = true;
        news.position = news.position.max(position);
        drop(news);
        self.changed.notify(usize::MAX);
    }

    /// The first reason stays: a revoked session is released afterwards.
    pub(super) fn end(&self, epoch: u64, reason: ConnectionEnd) {
        let mut news = self.news.lock();
        let is_later = news.end.is_none_or(|(ended_epoch, _)| ended_epoch < epoch);
        if is_later && news.end_reason().is_none() {
            news.end = Some((epoch, reason));
        }
        drop(news);
        self.changed.notify(usize::MAX);
    }

    pub fn end_reason(&self) -> Option<ConnectionEnd> {
        self.news.lock().end_reason()
    }

    pub(super) async fn wait_for_end(&self) -> ConnectionEnd {
        wait_for(&self.changed, || self.end_reason()).await
    }

    pub(super) async fn wait_for_mail_mark(&self) {
        wait_for(&self.changed, || self.news.lock().has_mail.then_some(())).await;
    }

    /// Returns the position that a fetch has to include. Later messages set the mark again.
    pub(super) async fn take_mail_mark(&self) -> u64 {
        let take = || {
            let mut news = self.news.lock();
            std::mem::take(&mut news.has_mail).then_some(news.position)
        };
        wait_for(&self.changed, take).await
    }
}

/// The connections of one gateway.
#[derive(Debug)]
pub struct ConnectionTable {
    name: Arc<str>,
    /// By connection id. The lock is not held while a connection is notified.
    signals: Mutex<BTreeMap<u64, Arc<ConnectionSignal>>>,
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
            Arc::new(ConnectionSignal { id, news: Mutex::default(), changed: Event::new() });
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

    /// Makes all connections fetch, because news may have been lost. Returns those whose session the
    /// caller has to [compare](ConnectionSignal::compare). The others do it after their claim.
    pub fn note_gap(&self) -> Vec<Arc<ConnectionSignal>> {
        let mut signals = self.list();
        signals.retain(|signal| {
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
    use super::*;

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
        let to_compare = table.note_gap();
        assert_eq!(Vec::from_iter(to_compare.iter().map(|it| it.id)), [established.id]);
        assert!(pending.establish(session(8)));
    }
}
