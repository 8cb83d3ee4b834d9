//! The protocol state of a device. Does no I/O and reads no clock.
//!
//! ```text
//! send, read, acknowledge ─────────▶ ┌────────────────┐ ──▶ next_frame
//! start_connection, receive_frame, ▶ │ DeviceProtocol │ ──▶ take_event
//! end_connection                     └────────────────┘
//! ```
//! Invariants:
//! - A message becomes an event at most once, as long as the duplicate filter contains its id.
//! - A message is acknowledged only after the application has its event, or, with `manual_ack`,
//!   after the application has acknowledged it. The same applies to receipts and `hold_receipts`.

mod ack_tracker;
mod chunk_window;
mod duplicate_filter;
mod event;
mod key_requests;
mod outbox;
mod read_receipts;
mod retry;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{
        ClientFrame, Error, Receipt, Send, SendSignal, ServerFrame, Signal, client_frame,
        error::Code, key_request, key_response, receipt, server_frame,
    },
    direct_receipt::is_direct,
    v1::Message,
    validate::{self, ValidationError},
};

use self::{
    ack_tracker::{AckTracker, UnsettledDirectReceipts},
    duplicate_filter::DuplicateFilter,
    key_requests::KeyRequests,
    outbox::Outbox,
    read_receipts::ReadReceipts,
    retry::retry_after,
};
pub use self::{
    event::{Accepted, Callback, DeviceStats, Event, Incoming, KeyStatus, Login, SendError},
    outbox::{Outgoing, SendOptions},
    retry::Disconnect,
};
use crate::{
    encryption::FrankingTag,
    limits::{EVENTS_BEFORE_SIGNAL_MAX, UNSENT_SIGNALS_MAX},
};

/// A rate limit with at least this pause holds back only the messages to one recipient.
const RECIPIENT_PAUSE_MIN: Duration = Duration::from_secs(2);

/// The protocol state of a device, across connections.
#[derive(Debug)]
pub struct DeviceProtocol {
    manual_ack: bool,
    holds_receipts: bool,
    ignores_signals: bool,
    outbox: Outbox,
    read_receipts: ReadReceipts,
    key_requests: KeyRequests,
    /// Signals to send. `None` unless the device is connected to a gateway that accepts signals.
    signals: Option<VecDeque<SendSignal>>,
    acks: AckTracker,
    direct_receipts: UnsettledDirectReceipts,
    duplicates: DuplicateFilter,
    /// By seq, for the messages that are not acknowledged.
    franking_tags: HashMap<u64, FrankingTag>,
    /// Events for the application. If an event is paired with a seq, that seq may be acknowledged
    /// as soon as the application takes the event.
    events: VecDeque<(Event, Option<u64>)>,
    login: Login,
    /// The number that the database of the device has; 0 if there is none.
    stored_device: u16,
    stats: DeviceStats,
}

impl DeviceProtocol {
    /// Creates the state of a device that was never connected. It remembers `seen_max` ids of
    /// received messages.
    #[must_use]
    pub fn new(manual_ack: bool, seen_max: usize) -> Self {
        Self {
            manual_ack,
            holds_receipts: false,
            ignores_signals: false,
            outbox: Outbox::default(),
            read_receipts: ReadReceipts::default(),
            key_requests: KeyRequests::default(),
            signals: None,
            acks: AckTracker::default(),
            direct_receipts: UnsettledDirectReceipts::default(),
            duplicates: DuplicateFilter::new(seen_max),
            franking_tags: HashMap::new(),
            events: VecDeque::new(),
            login: Login::default(),
            stored_device: 0,
            stats: DeviceStats::default(),
        }
    }

    /// Sets whether received signals are dropped instead of being reported as events.
    pub fn set_ignores_signals(&mut self, ignores_signals: bool) {
        self.ignores_signals = ignores_signals;
    }

    /// Adds a message to the outbox. `on_result` gets the result.
    pub fn send(
        &mut self,
        outgoing: Outgoing,
        options: SendOptions,
        on_result: Callback<Result<Accepted, SendError>>,
    ) {
        if let Err(on_result) = self.outbox.push(outgoing, options, false, on_result) {
            on_result.call(Err(SendError::OutboxFull));
        }
    }

    /// Like [`Self::send`], for the runtime: only events report the result.
    pub(crate) fn send_encrypted(&mut self, outgoing: Outgoing, options: SendOptions) {
        drop(self.outbox.push(outgoing, options, true, Callback::new(|_| ())));
        self.report_postponed();
    }

    fn report_postponed(&mut self) {
        let ids = std::mem::take(&mut self.outbox.postponed);
        if !ids.is_empty() {
            self.events.push_back((Event::Postponed { ids }, None));
        }
    }

    pub(crate) fn franking_tag(&self, seq: u64) -> Option<FrankingTag> {
        self.franking_tags.get(&seq).copied()
    }

    /// Sends a request about public keys. It is repeated until a gateway has answered it.
    pub fn send_key_request(
        &mut self,
        request: key_request::Request,
        on_response: Callback<Result<key_response::Response, SendError>>,
    ) {
        self.key_requests.push(request, on_response);
    }

    /// Adds read receipts for messages of `from_user`.
    pub fn read(&mut self, from_user: &Bytes, ids: Vec<[u8; 16]>) {
        self.read_receipts.push(from_user, ids);
    }

    /// Sends a signal to the connected devices of a user. It may be lost. It is dropped unless
    /// [`Self::enable_signals`] was called for the current connection.
    ///
    /// # Errors
    /// When the user id is invalid or the body is too large.
    pub fn signal(&mut self, to_user: Bytes, body: Bytes) -> Result<(), ValidationError> {
        let signal = SendSignal { to_user, body };
        validate::signal(&signal)?;
        if let Some(signals) = &mut self.signals {
            if signals.len() >= UNSENT_SIGNALS_MAX {
                signals.pop_front();
            }
            signals.push_back(signal);
        }
        Ok(())
    }

    /// Allows signals on this connection. Call it after [`Self::start_connection`] if the `Welcome`
    /// says that the gateway accepts them.
    pub fn enable_signals(&mut self) {
        self.signals.get_or_insert_default();
    }

    /// Whether the application acknowledges messages itself.
    #[must_use]
    pub fn has_manual_ack(&self) -> bool {
        self.manual_ack
    }

    /// Acknowledges a message or a receipt that the application has stored.
    pub fn acknowledge(&mut self, seq: u64) {
        self.acks.settle(seq);
        self.franking_tags.remove(&seq);
        for repeat in self.direct_receipts.settle(seq) {
            self.acks.settle(repeat);
        }
    }

    /// Acknowledges a message that the application cannot show. Its sender gets no *delivered*
    /// receipt. If the message arrives again, it becomes an event again.
    pub fn acknowledge_unreadable(&mut self, seq: u64, from: (&[u8], u16), message_id: [u8; 16]) {
        self.duplicates.remove(&self.duplicate_key(from.0, from.1.into(), seq), message_id);
        self.acks.settle_unreadable(seq);
        self.franking_tags.remove(&seq);
    }

    /// Counters since the start of the device.
    #[must_use]
    pub fn stats(&self) -> DeviceStats {
        DeviceStats {
            resends: self.outbox.resends,
            outbox: self.outbox.len(),
            reads_pending: self.read_receipts.len(),
            ..self.stats
        }
    }

    /// Starts a new connection after its `Welcome`. All unanswered frames are sent again.
    pub fn start_connection(&mut self, epoch: u64, backlog: u64, server_time_ms: u64) {
        self.restart();
        self.key_requests.epoch = epoch;
        self.stats.connects += 1;
        self.events.push_back((Event::Online { epoch, backlog, server_time_ms }, None));
    }

    /// Remembers what the `Welcome` says about the keys of this device.
    pub fn set_key_status(&mut self, status: KeyStatus) {
        self.login.key_status = status;
    }

    /// The state of this device's keys at the store, as of the last login.
    #[must_use]
    pub fn key_status(&self) -> KeyStatus {
        self.login.key_status
    }

    /// What the gateway has said at the last login.
    #[doc(hidden)]
    #[must_use]
    pub fn login(&self) -> Login {
        self.login
    }

    pub(crate) fn set_login(&mut self, login: Login) {
        self.login = login;
    }

    /// Gives a device that was started with the number 0 the number from its database.
    #[doc(hidden)]
    pub fn set_stored_device(&mut self, device: u16) {
        self.stored_device = device;
    }

    pub(crate) fn stored_device(&self) -> u16 {
        self.stored_device
    }

    /// Tells the application why the gateway has not stored the push token. Does nothing if `error`
    /// is empty.
    pub fn report_push_token_error(&mut self, error: String) {
        if !error.is_empty() {
            self.events.push_back((Event::PushTokenRefused { reason: error }, None));
        }
    }

    pub(crate) fn report_renewal_failure(&mut self, reason: String) {
        tracing::warn!(reason, "login token not renewed: trying again before it expires");
        self.events.push_back((Event::RenewalFailed { reason }, None));
    }

    /// Handles the end of a connection, or a failed attempt to connect.
    pub fn end_connection(&mut self, disconnect: &Disconnect) {
        self.restart();
        let Disconnect { reason, code, is_replaced, is_fatal, .. } = disconnect.clone();
        let event = Event::Offline { reason, code, replaced: is_replaced, fatal: is_fatal };
        self.events.push_back((event, None));
    }

    /// Fails all messages in the outbox, because the device shuts down.
    pub fn close(&mut self) {
        self.outbox.close();
        self.key_requests.close();
    }

    /// Returns the next frame to send. Acknowledgements come first, because they allow the gateway
    /// to deliver more messages.
    pub fn next_frame(&mut self, now: Duration) -> Option<ClientFrame> {
        self.outbox.restart_if_overdue(now);
        self.read_receipts.restart_if_overdue(now);
        let frame = if let Some(ack) = self.acks.next_to_send() {
            client_frame::Frame::Ack(ack)
        } else if let Some(read) = self.read_receipts.next_to_send(now) {
            client_frame::Frame::Read(read)
        } else if let Some(request) = self.key_requests.next_to_send(false, now) {
            client_frame::Frame::KeyRequest(request)
        } else if let Some(signal) = self.signals.as_mut().and_then(VecDeque::pop_front) {
            client_frame::Frame::Signal(signal)
        } else if let Some((outgoing, options, is_encrypted)) = self.outbox.next_to_send(now) {
            client_frame::Frame::Send(Send {
                message_id: Bytes::copy_from_slice(&outgoing.message_id),
                to_user: outgoing.to_user.clone(),
                to_device: outgoing.to_device.into(),
                ttl_ms: outgoing.ttl_ms,
                body: outgoing.body.clone(),
                to_own_devices: options.to_own_devices,
                device_list_version: options.device_list_version,
                // A messenger writes to a single device only by itself.
                is_automatic: is_encrypted && outgoing.to_device != 0,
            })
        } else {
            client_frame::Frame::KeyRequest(self.key_requests.next_to_send(true, now)?)
        };
        Some(ClientFrame { frame: Some(frame) })
    }

    /// Returns the next acknowledgement to send before the device disconnects.
    pub fn next_ack_frame(&mut self) -> Option<ClientFrame> {
        let ack = self.acks.next_to_send()?;
        Some(ClientFrame { frame: Some(client_frame::Frame::Ack(ack)) })
    }

    /// The read receipts to send before the device disconnects. They stay pending, because their
    /// answers will not arrive.
    pub(crate) fn last_read_frames(&self) -> impl Iterator<Item = ClientFrame> {
        let to_frame = |read| ClientFrame { frame: Some(client_frame::Frame::Read(read)) };
        self.read_receipts.unsent().map(to_frame)
    }

    /// Returns when to call [`DeviceProtocol::next_frame`] again if nothing else happens.
    pub fn wake_at(&self) -> Option<Duration> {
        [self.outbox.wake_at(), self.read_receipts.wake_at(), self.key_requests.wake_at()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether [`Self::take_event`] has an event.
    #[must_use]
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Takes the next event, which the caller must pass to the application. With automatic
    /// acknowledgement, the event's message or receipt is acknowledged from then on.
    pub fn take_event(&mut self) -> Option<Event> {
        let (event, seq) = self.events.pop_front()?;
        let is_held = self.holds_receipts && matches!(event, Event::Receipt { .. });
        if !is_held && let Some(seq) = seq {
            self.acknowledge(seq);
        }
        Some(event)
    }

    /// Turns off the automatic acknowledgement of receipts. The application must then call
    /// `acknowledge` for them.
    pub fn hold_receipts(&mut self) {
        self.holds_receipts = true;
    }

    /// Handles a frame received after the `Welcome`. Returns an error if the gateway ends the
    /// connection.
    pub fn receive_frame(&mut self, frame: ServerFrame, now: Duration) -> Result<(), Disconnect> {
        use server_frame::Frame;
        match frame.frame {
            Some(Frame::Accepted(accepted)) => {
                self.accept_message(&accepted.message_id, accepted.at_ms, accepted.duplicate, now);
            }
            Some(Frame::Deliver(deliver)) => {
                if let Some(message) = deliver.message {
                    self.receive_message(message);
                }
            }
            Some(Frame::Receipt(receipt)) => self.receive_receipt(&receipt),
            Some(Frame::ReadAccepted(accepted)) => {
                let ids = self.read_receipts.accept(&accepted.message_ids, now);
                if !ids.is_empty() {
                    self.events.push_back((Event::ReadAccepted { ids }, None));
                }
            }
            Some(Frame::KeyResponse(response)) => {
                if let Some(user) = self.key_requests.receive(response, now)
                    && self.stored_device != 0
                {
                    self.events.push_back((Event::KeysUnreachable { user }, None));
                }
            }
            Some(Frame::KeysLow(notice)) => {
                let one_time_keys = notice.one_time_keys;
                self.events.push_back((Event::KeysLow { one_time_keys }, None));
            }
            Some(Frame::AccessChanged(notice)) => {
                self.events
                    .push_back((Event::AccessChanged { version: notice.access_version }, None));
            }
            Some(Frame::Signal(signal)) => self.receive_signal(signal),
            Some(Frame::Drained(_)) => self.events.push_back((Event::Drained, None)),
            Some(Frame::Error(error)) => return self.receive_error(error, now),
            Some(Frame::Redirect(redirect)) => {
                return Err(Disconnect::from_redirect(redirect));
            }
            // `None` is a frame of a newer gateway that this version does not know.
            Some(Frame::Welcome(_) | Frame::Pong(_) | Frame::Renewed(_)) | None => {}
        }
        Ok(())
    }

    fn restart(&mut self) {
        self.outbox.restart();
        self.read_receipts.restart();
        self.key_requests.restart();
        self.signals = None;
        self.acks.restart();
    }

    fn accept_message(&mut self, id: &[u8], at_ms: u64, duplicate: bool, now: Duration) {
        self.stats.duplicates_answered += u64::from(duplicate);
        let Ok(message_id) = <[u8; 16]>::try_from(id) else { return };
        if let Some(on_result) = self.outbox.complete(id, now) {
            on_result.call(Ok(Accepted { at_ms, duplicate }));
            self.events.push_back((Event::Accepted { message_id, at_ms, duplicate }, None));
        }
    }

    /// A messenger gets each entry of its mailbox, also one that repeats an earlier entry. Its
    /// database must have seen every acknowledged seq, or it is taken for an old copy.
    fn duplicate_key<'a>(&self, user: &'a [u8], device: u32, seq: u64) -> (&'a [u8], u32, u64) {
        (user, device, if self.stored_device == 0 { 0 } else { seq })
    }

    fn receive_message(&mut self, message: Message) {
        let (Some(from), Ok(message_id)) =
            (message.from, <[u8; 16]>::try_from(message.message_id.as_ref()))
        else {
            // The message is not acknowledged, because that would delete it from the mailbox.
            tracing::warn!(seq = message.seq, "message ignored: it has no sender or no valid id");
            return;
        };
        let sender = self.duplicate_key(&from.user, from.device, message.seq);
        if !self.duplicates.insert(&sender, message_id) {
            self.stats.repeats_dropped += 1;
            self.acks.receive_duplicate(message.seq);
            return;
        }
        self.acks.receive(message.seq);
        if let Ok(tag) = message.franking_tag[..].try_into() {
            self.franking_tags.insert(message.seq, tag);
        }
        let incoming = Incoming {
            message_id,
            from_user: from.user,
            from_device: u16::try_from(from.device).unwrap_or(0),
            seq: message.seq,
            enqueued_at_ms: message.enqueued_at_ms,
            expires_at_ms: message.expires_at_ms,
            body: message.body,
        };
        let seq_to_settle = (!self.manual_ack).then_some(message.seq);
        self.events.push_back((Event::Message(incoming), seq_to_settle));
    }

    fn receive_signal(&mut self, signal: Signal) {
        if self.ignores_signals || self.events.len() >= EVENTS_BEFORE_SIGNAL_MAX {
            return;
        }
        let Signal { from: Some(from), body } = signal else { return };
        let Ok(from_device) = u16::try_from(from.device) else { return };
        self.events.push_back((Event::Signal { from_user: from.user, from_device, body }, None));
    }

    fn receive_receipt(&mut self, receipt: &Receipt) {
        let Ok(message_id) = <[u8; 16]>::try_from(receipt.message_id.as_ref()) else { return };
        let sender = ("receipt", &receipt.by_user, receipt.by_device, receipt.state);
        if !self.duplicates.insert(&sender, message_id) {
            self.stats.receipt_repeats += 1;
            if self.direct_receipts.add_repeat(receipt) {
                self.acks.receive(receipt.seq);
            } else {
                self.acks.receive_duplicate(receipt.seq);
            }
            return;
        }
        if is_direct(receipt.seq) {
            self.direct_receipts.insert(receipt);
        }
        self.acks.receive(receipt.seq);
        let event = Event::Receipt {
            message_id,
            state: receipt::State::try_from(receipt.state).unwrap_or(receipt::State::Delivered),
            by_user: receipt.by_user.clone(),
            by_device: u16::try_from(receipt.by_device).unwrap_or(0),
            at_ms: receipt.at_ms,
            seq: receipt.seq,
        };
        self.events.push_back((event, Some(receipt.seq)));
    }

    /// Returns an error if `error` concerns the connection, not a message.
    fn receive_error(&mut self, error: Error, now: Duration) -> Result<(), Disconnect> {
        if error.message_id.is_empty() {
            return Err(Disconnect::from_error(&error));
        }
        let code = error.code();
        match code {
            Code::RateLimited | Code::Overloaded | Code::Unavailable => {
                let retry_after = retry_after(error.retry_after_ms);
                if code == Code::Unavailable {
                    self.read_receipts.mark_unreachable(&error.message_id);
                    self.outbox.mark_unreachable(&error.message_id);
                    self.report_postponed();
                }
                self.read_receipts.postpone(&error.message_id, now, retry_after);
                self.outbox.postpone_probe(&error.message_id, now, retry_after);
                let is_budget = code == Code::RateLimited && retry_after >= RECIPIENT_PAUSE_MIN;
                if !(is_budget && self.outbox.pause_recipient(&error.message_id, now + retry_after))
                {
                    self.outbox.postpone(&error.message_id, now, retry_after);
                }
            }
            _ => self.refuse_message(error, code, now),
        }
        Ok(())
    }

    fn refuse_message(&mut self, error: Error, code: Code, now: Duration) {
        let Ok(message_id) = <[u8; 16]>::try_from(error.message_id.as_ref()) else { return };
        if let Some(on_result) = self.outbox.complete(&message_id, now) {
            let message = error.message;
            on_result.call(Err(SendError::Refused { code, message: message.clone() }));
            self.events.push_back((Event::Refused { message_id, code, message }, None));
        }
    }
}
