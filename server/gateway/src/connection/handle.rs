//! What other tasks know about a connection, and how they send events to it.
//!
//! A gateway holds a handle for every connection, even while the connection is idle. So the size of
//! a handle is limited.

use std::{
    num::NonZeroU32,
    sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    task::Waker,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use switchboard_api::{
    device::v1::Signal,
    v1::{ConnectionRef, DeviceRef, Message, release_request},
};

use super::{
    close_reason::CloseReason,
    conversation::ConversationInput,
    deferral::DeferredEvents,
    device_name::DeviceName,
    direct_receipts::{AnswerAddress, DirectReceipt},
    pending_events::{ConnectionEvent, PendingEvents, QueuedPush},
};
use crate::{
    limits::DEFERRED_EVENTS_MAX,
    tokens::{TokenGrant, TokenRefusal},
};

/// Maximum number of signals queued for a connection's task.
const SIGNALS_PER_CONNECTION_MAX: usize = 64;

/// A time in milliseconds since the connection table was created, in 32 bits. The number wraps
/// around after seven weeks, so two times can be compared only if they are less than 24 days apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CoarseInstant(NonZeroU32);

impl CoarseInstant {
    pub(super) fn from_elapsed(elapsed: Duration) -> Self {
        let wrapped = (elapsed.as_millis() % (1 << 32)) as u32;
        Self(NonZeroU32::new(wrapped).unwrap_or(NonZeroU32::MIN))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is after `self`.
    pub(crate) fn duration_since(self, earlier: Self) -> Duration {
        let difference = self.0.get().wrapping_sub(earlier.0.get()) as i32;
        Duration::from_millis(u64::try_from(difference).unwrap_or(0))
    }
}

/// The result of pushing a message to a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushOutcome {
    Queued,
    /// Too many pushes are queued. The connection fetches the message instead.
    Dropped,
    /// The push is for a session that has ended.
    Fenced,
}

/// With thousands of connections, a handle is rarely in the processor's cache. So the fields that
/// every event needs come first, and share a cache line with the count of references.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct ConnectionHandle {
    /// Many tasks add events, and the connection's task takes them. Each holds the lock only for a
    /// few instructions.
    inbox: Mutex<Inbox>,
    /// The [`DeferredEvents`] as a number. The lock of `inbox` orders its changes with the events.
    deferred: AtomicU8,
    is_busy: AtomicBool,
    accepts_direct_receipts: AtomicBool,
    accepts_signals: AtomicBool,
    accepts_home_redirect: AtomicBool,
    is_redirected: AtomicBool,
    has_ended: AtomicBool,
    /// The gateway's incarnation that claimed the session.
    pub(crate) incarnation: u64,
    pub(crate) connection_id: u64,
    /// The epoch of the session, or 0 while the claim is in flight.
    epoch: AtomicU64,
    name: DeviceName,
    delivered_up_to: AtomicU64,
    /// The time at which data was last received from the device, as a [`CoarseInstant`].
    last_data_at: AtomicU32,
    /// When the login token expires, Unix time in seconds; 0 for never.
    token_expires_at_s: AtomicU32,
}

#[derive(Debug, Default)]
struct Inbox {
    /// `None` while there are no events, to save memory.
    pending: Option<Box<PendingEvents>>,
    /// Set while the task of the connection waits for an event.
    task: Option<Waker>,
}

impl ConnectionHandle {
    pub(super) fn new(
        connection_id: u64,
        device: &DeviceRef,
        incarnation: u64,
        now: CoarseInstant,
    ) -> Self {
        Self {
            connection_id,
            name: device.into(),
            incarnation,
            epoch: AtomicU64::new(0),
            delivered_up_to: AtomicU64::new(0),
            last_data_at: AtomicU32::new(now.0.get()),
            token_expires_at_s: AtomicU32::new(0),
            is_redirected: AtomicBool::new(false),
            accepts_home_redirect: AtomicBool::new(false),
            accepts_signals: AtomicBool::new(false),
            accepts_direct_receipts: AtomicBool::new(false),
            deferred: AtomicU8::new(DeferredEvents::None as u8),
            is_busy: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            inbox: Mutex::default(),
        }
    }

    /// The epoch of the session; 0 until the claim is answered.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(crate) fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::Release);
    }

    /// Builds the item of a release request for this session.
    pub(crate) fn release_item(&self) -> release_request::Item {
        release_request::Item { device: Some(self.device_ref()), epoch: self.epoch() }
    }

    pub(crate) fn name(&self) -> &DeviceName {
        &self.name
    }

    pub(crate) fn device_ref(&self) -> DeviceRef {
        self.name.to_ref()
    }

    pub(crate) fn user(&self) -> &[u8] {
        self.name.user()
    }

    pub(crate) fn user_and_device(&self) -> (&[u8], u32) {
        (self.name.user(), self.name.device)
    }

    pub(crate) fn is_for(&self, device: &DeviceRef) -> bool {
        self.name.is(device)
    }

    pub(crate) fn record_data(&self, now: CoarseInstant) {
        self.last_data_at.store(now.0.get(), Ordering::Relaxed);
    }

    /// The time since the last data from the device.
    pub(crate) fn idle_time(&self, now: CoarseInstant) -> Duration {
        let last_data_at = NonZeroU32::new(self.last_data_at.load(Ordering::Relaxed));
        now.duration_since(CoarseInstant(last_data_at.unwrap_or(NonZeroU32::MIN)))
    }

    pub(crate) fn token_expires_at_s(&self) -> u32 {
        self.token_expires_at_s.load(Ordering::Relaxed)
    }

    pub(crate) fn set_token_expires_at_s(&self, unix_s: u32) {
        self.token_expires_at_s.store(unix_s, Ordering::Relaxed);
    }

    /// The highest seq delivered to the device. It may lag behind the conversation.
    pub(crate) fn delivered_up_to(&self) -> u64 {
        self.delivered_up_to.load(Ordering::Relaxed)
    }

    pub(crate) fn set_delivered_up_to(&self, seq: u64) {
        self.delivered_up_to.store(seq, Ordering::Relaxed);
    }

    /// Whether the device has been asked to connect elsewhere.
    pub(crate) fn is_redirected(&self) -> bool {
        self.is_redirected.load(Ordering::Relaxed)
    }

    pub(crate) fn accepts_home_redirect(&self) -> bool {
        self.accepts_home_redirect.load(Ordering::Relaxed)
    }

    pub(crate) fn set_accepts_home_redirect(&self, accepts: bool) {
        self.accepts_home_redirect.store(accepts, Ordering::Relaxed);
    }

    /// See [`BusyMeter`](super::BusyMeter).
    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Whether the connection has left the table, so that no task waits for its events.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    pub(super) fn mark_ended(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Changes the pending events, and wakes the task of the connection.
    fn notify<R>(&self, change: impl FnOnce(&mut PendingEvents) -> R) -> R {
        self.notify_unless_deferred(None, change)
    }

    /// Like [`Self::notify`], but lets the task sleep while it defers events of this `kind`.
    fn notify_unless_deferred<R>(
        &self,
        kind: Option<DeferredEvents>,
        change: impl FnOnce(&mut PendingEvents) -> R,
    ) -> R {
        let mut inbox = self.inbox.lock();
        let pending = inbox.pending.get_or_insert_with(PendingEvents::take_spare);
        let result = change(pending);
        let is_kind_deferred =
            kind.is_some_and(|kind| kind as u8 <= self.deferred.load(Ordering::Relaxed));
        let is_deferred = is_kind_deferred && pending.count_events() < DEFERRED_EVENTS_MAX;
        let task = if is_deferred { None } else { inbox.task.take() };
        drop(inbox);
        if let Some(task) = task {
            task.wake();
        }
        result
    }

    pub(crate) fn send_event(&self, event: ConnectionEvent) {
        if let ConnectionEvent::Close(reason) = &event
            && matches!(**reason, CloseReason::Redirect { .. } | CloseReason::Home(_))
        {
            self.is_redirected.store(true, Ordering::Relaxed);
        }
        self.notify(|pending| pending.events.push(event));
    }

    pub(crate) fn send_input(&self, input: ConversationInput<'static>) {
        let is_confirmation = matches!(
            input,
            ConversationInput::AckCompleted { .. }
                | ConversationInput::DirectReceiptAnswered { .. }
        );
        let kind = is_confirmation.then_some(DeferredEvents::Confirmations);
        self.notify_unless_deferred(kind, |pending| {
            pending.events.push(ConnectionEvent::Input(input))
        });
    }

    pub(crate) fn send_chat_replies(
        &self,
        inputs: impl Iterator<Item = ConversationInput<'static>>,
    ) {
        self.notify_unless_deferred(Some(DeferredEvents::Confirmations), |pending| {
            pending.events.extend(inputs.map(ConnectionEvent::Input))
        });
    }

    /// Queues a pushed message for the session `epoch`.
    pub(crate) fn push(
        &self,
        epoch: u64,
        message: Message,
        receipt_to: Option<ConnectionRef>,
    ) -> PushOutcome {
        let current = self.epoch();
        if current != 0 && current != epoch {
            return PushOutcome::Fenced;
        }
        self.notify_unless_deferred(Some(DeferredEvents::Pushes), |pending| {
            if pending.is_closed {
                return PushOutcome::Fenced;
            }
            if pending.is_full() {
                pending.tail = pending.tail.max(message.seq);
                return PushOutcome::Dropped;
            }
            pending.pushes.push(QueuedPush { epoch, message, receipt_to });
            PushOutcome::Queued
        })
    }

    /// Whether the device gets direct receipts.
    pub(crate) fn accepts_direct_receipts(&self) -> bool {
        self.accepts_direct_receipts.load(Ordering::Relaxed)
    }

    pub(crate) fn set_accepts_direct_receipts(&self, accepts: bool) {
        self.accepts_direct_receipts.store(accepts, Ordering::Relaxed);
    }

    /// Queues a direct receipt. Returns false if the connection has ended, or if too many pushes
    /// are queued.
    pub(crate) fn queue_direct_receipt(
        &self,
        receipt: DirectReceipt,
        answer_to: AnswerAddress,
    ) -> bool {
        self.notify_unless_deferred(Some(DeferredEvents::Confirmations), |pending| {
            if pending.is_closed || pending.is_full() {
                return false;
            }
            pending.direct_receipts.push((receipt, answer_to));
            true
        })
    }

    /// Whether the device has asked for signals in its Hello.
    pub(crate) fn accepts_signals(&self) -> bool {
        self.accepts_signals.load(Ordering::Relaxed)
    }

    pub(crate) fn set_accepts_signals(&self, accepts_signals: bool) {
        self.accepts_signals.store(accepts_signals, Ordering::Relaxed);
    }

    /// Queues a signal. Returns false if too many signals are queued.
    pub(crate) fn queue_signal(&self, signal: Signal) -> bool {
        self.notify(|pending| {
            if pending.signals.len() >= SIGNALS_PER_CONNECTION_MAX {
                return false;
            }
            pending.signals.push(signal);
            true
        })
    }

    /// Drops the pending events, and refuses all further pushes.
    pub(crate) fn close(&self) {
        let closed = PendingEvents { is_closed: true, ..PendingEvents::default() };
        self.inbox.lock().pending = Some(Box::new(closed));
    }

    /// Tells the connection that its mailbox has a message at `tail`.
    pub(crate) fn advance_tail(&self, tail: u64) {
        self.notify(|pending| pending.tail = pending.tail.max(tail));
    }

    /// Tells the connection the result of checking a token that its device has sent.
    pub(crate) fn complete_token_check(&self, result: Result<TokenGrant, TokenRefusal>) {
        self.notify(|pending| pending.checked_token = Some(result));
    }

    pub(crate) fn has_events(&self) -> bool {
        self.inbox.lock().pending.is_some()
    }

    /// Returns the events that [`Self::defer`] has named, or [`DeferredEvents::None`] if an event
    /// has woken the task since.
    pub(crate) fn deferred_events(&self) -> DeferredEvents {
        let is_asleep = self.inbox.lock().task.is_some();
        let level = self.deferred.load(Ordering::Relaxed);
        if is_asleep && level == DeferredEvents::Confirmations as u8 {
            DeferredEvents::Confirmations
        } else if is_asleep && level == DeferredEvents::Pushes as u8 {
            DeferredEvents::Pushes
        } else {
            DeferredEvents::None
        }
    }

    /// Sets which events do not wake the task. Call it before [`Self::take_due_events`], which then takes
    /// those that were deferred until now.
    pub(crate) fn defer(&self, events: DeferredEvents) {
        self.deferred.store(events as u8, Ordering::Relaxed);
    }

    /// Takes all events except early pushes, and has the next event wake `task`. Also returns the time
    /// at which the early pushes stop waiting. If there are none, the inbox keeps no memory, since
    /// most connections are idle.
    pub(crate) fn take_due_events(
        &self,
        now: Instant,
        task: &Waker,
    ) -> (Option<Box<PendingEvents>>, Option<Instant>) {
        let mut inbox = self.inbox.lock();
        match &mut inbox.task {
            Some(known) => known.clone_from(task),
            None => inbox.task = Some(task.clone()),
        }
        let mut due = inbox.pending.take();
        if let Some(due) = &mut due {
            inbox.pending = due.split_off_early_pushes(self.delivered_up_to(), now);
        }
        let early_pushes_due_at =
            inbox.pending.as_ref().and_then(|early| early.early_pushes_due_at);
        (due, early_pushes_due_at)
    }

    #[cfg(test)]
    pub(crate) fn take_events(&self) -> PendingEvents {
        let mut pending = *self.inbox.lock().pending.take().unwrap_or_default();
        pending.sort_pushes();
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::PUSHES_QUEUED_MAX;

    fn handle(device: &DeviceRef) -> ConnectionHandle {
        ConnectionHandle::new(1, device, 1, CoarseInstant(NonZeroU32::MIN))
    }

    fn message(seq: u64) -> Message {
        Message { seq, ..Message::default() }
    }

    #[test]
    fn a_handle_is_small_and_includes_the_name() {
        // An `Arc` adds two counters of 8 bytes.
        let size = size_of::<ConnectionHandle>() + 16;
        assert!(size <= 160, "{size}");
    }

    #[test]
    fn coarse_instants_are_compared_across_their_wrap() {
        let at = |ms: u64| CoarseInstant::from_elapsed(Duration::from_millis(ms));
        assert_eq!(at(1_500).duration_since(at(500)), Duration::from_secs(1));
        assert_eq!(at(500).duration_since(at(1_500)), Duration::ZERO);
        let wrap = 1 << 32;
        assert_eq!(at(wrap + 500).duration_since(at(wrap - 500)), Duration::from_secs(1));
        assert_eq!(at(wrap - 500).duration_since(at(wrap + 500)), Duration::ZERO);
        assert_eq!(at(0), at(1), "zero is not a valid time");
    }

    #[test]
    fn deferred_events_wake_the_task_only_when_they_are_many() {
        let handle = handle(&DeviceRef::default());
        let wakes = |deferred, send: &dyn Fn()| {
            handle.defer(deferred);
            handle.take_due_events(Instant::now(), Waker::noop());
            send();
            handle.inbox.lock().task.is_none()
        };
        let confirm = || {
            handle.send_input(ConversationInput::DirectReceiptAnswered {
                message_seq: 1,
                is_acknowledged: true,
            })
        };
        let push = || assert_eq!(handle.push(1, message(1), None), PushOutcome::Queued);
        assert!(wakes(DeferredEvents::None, &confirm));
        assert!(!wakes(DeferredEvents::Confirmations, &confirm));
        assert!(wakes(DeferredEvents::Confirmations, &push));
        assert!(!wakes(DeferredEvents::Pushes, &push));
        assert!(wakes(DeferredEvents::Pushes, &|| (0..DEFERRED_EVENTS_MAX).for_each(|_| push())));
        assert!(wakes(DeferredEvents::Pushes, &|| handle
            .send_event(ConnectionEvent::Revoked { epoch: 1 })));
    }

    #[test]
    fn a_handle_is_for_one_device_only() {
        let device = DeviceRef { user: "bob".into(), device: 7 };
        let handle = handle(&device);
        assert!(handle.is_for(&device) && handle.device_ref() == device);
        assert!(!handle.is_for(&DeviceRef { device: 8, ..device.clone() }));
        assert!(!handle.is_for(&DeviceRef { user: "bobby".into(), ..device }));
    }

    #[test]
    fn pushes_beyond_the_bound_only_advance_the_tail() {
        let handle = handle(&DeviceRef::default());
        for seq in 1..=200 {
            let is_full = seq > PUSHES_QUEUED_MAX as u64;
            let expected = if is_full { PushOutcome::Dropped } else { PushOutcome::Queued };
            assert_eq!(handle.push(5, message(seq), None), expected);
        }
        let pending = handle.take_events();
        assert_eq!((pending.pushes.len(), pending.tail), (PUSHES_QUEUED_MAX, 200));
        assert!(handle.take_events().pushes.is_empty());
    }

    #[test]
    fn queued_pushes_are_handled_in_the_order_of_their_seqs() {
        let handle = handle(&DeviceRef::default());
        for seq in [20, 40, 10, 30] {
            handle.push(5, message(seq), None);
            handle.send_event(ConnectionEvent::Revoked { epoch: 4 });
        }
        let (pending, _) = handle.take_due_events(Instant::now(), Waker::noop());
        let seq_of = |input| match input {
            Ok(ConversationInput::Push { message, .. }) => message.seq,
            other => panic!("{other:?}"),
        };
        let seqs: Vec<u64> = pending.unwrap().drain_inputs(5).map(seq_of).collect();
        assert_eq!(seqs, [10, 20, 30, 40]);
    }

    #[test]
    fn signals_beyond_the_bound_are_dropped_and_leave_room_for_pushes() {
        let handle = handle(&DeviceRef::default());
        let queued = (0..200).filter(|_| handle.queue_signal(Signal::default())).count();
        assert_eq!(queued, SIGNALS_PER_CONNECTION_MAX);
        assert_eq!(handle.push(5, message(1), None), PushOutcome::Queued);
    }

    #[test]
    fn a_closed_connection_takes_no_push() {
        let handle = handle(&DeviceRef::default());
        assert_eq!(handle.push(5, message(1), None), PushOutcome::Queued);
        handle.close();
        assert_eq!(handle.push(5, message(2), None), PushOutcome::Fenced);
    }

    #[test]
    fn a_push_for_another_epoch_is_refused_once_the_epoch_is_known() {
        let handle = handle(&DeviceRef::default());
        assert_eq!(handle.push(4, message(1), None), PushOutcome::Queued);
        handle.set_epoch(5);
        assert_eq!(handle.push(4, message(2), None), PushOutcome::Fenced);
    }
}
