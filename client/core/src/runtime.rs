//! Runs a messenger: what is stored, when it commits, and what follows from it.
//!
//! ```text
//!  platform    begin ─▶ Runtime::transact ─▶ commit ─┬─▶ Runtime::commit ─▶ actions, then events
//!                                                    └─▶ Runtime::roll_back
//! ```
//! Invariants:
//! - Nothing is sent, acknowledged or shown before the changes that lead to it are durable.
//! - After a failed transaction, the next one reloads the state and handles the same inputs again.
//!   Calls are not repeated: they have failed.

mod call;
mod content_call;
mod effects;
mod gaps;
mod read_receipts;
mod row_changes;
mod ticks;

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use switchboard_api::device::v1::{key_response::Response, receipt};

use self::{
    gaps::{GapChanges, LateMessages},
    row_changes::SettingsRepairs,
    ticks::Ticks,
};
use crate::{
    encryption::{FrankingTag, Stamp, StoredRecord},
    messenger::{
        Action, Change, HeldMessages, LocalMessage, MessageBody, MessageKey, MessageState,
        MessengerEvent, MessengerOutput, MessengerState, ReceivedMessage, ReceivedReceipt, RowWork,
    },
    protocol::{DeviceProtocol, Event, Incoming, Login},
    store::{Rows, Store},
};

pub use self::{
    call::{Call, CallError, CallOutput},
    effects::{Effects, RuntimeEvent, UnreadableMessage},
};
pub use crate::content::{ContentCall, NewUpload};

/// Messages that are loaded for one part of the history.
const HISTORY_MESSAGES_MAX: usize = 512;

/// Pause after the database could not be written.
const STORAGE_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The states of the messages that [`MessengerState::restore`] needs.
const RESTORED_STATES: [MessageState; 3] =
    [MessageState::Missing, MessageState::Unsupported, MessageState::Waiting];

/// See the module documentation.
#[derive(Debug)]
pub struct Runtime {
    messenger: MessengerState,
    /// The inputs that no committed transaction has handled.
    inputs: Vec<Input>,
    /// The senders of the messages that are being reported as read, by message id.
    reported: HashMap<[u8; 16], Vec<u8>>,
    /// Whether the database may have shown messages that `reported` lacks.
    has_unreported_reads: bool,
    late_messages: LateMessages,
    ticks: Ticks,
    settings_repairs: SettingsRepairs,
    /// Whether the mailbox has arrived, and [`RuntimeEvent::Drained`] is still to come.
    is_draining: bool,
    /// Whether the application has chosen no number for the device.
    is_number_assigned: bool,
    /// Whether the connection has another number than the database, because two processes have
    /// logged in for the first time at once. The connector replaces such a connection.
    has_wrong_number: bool,
    /// The state at the start of a transaction, until it has committed.
    undo: Option<UndoPoint>,
    /// The time of the current transaction, Unix milliseconds.
    now_ms: u64,
    /// The last value of each changed record. They are written at the end, because every message of
    /// a transaction changes the same encryption sessions.
    records: Vec<(String, Option<Vec<u8>>)>,
    effects: Effects,
    /// The actions of the transaction in [`Self::open`], which has no protocol yet.
    deferred_actions: Vec<Action>,
    /// The events about withheld messages that the transaction in [`Self::open`] has released.
    deferred_events: Vec<RuntimeEvent>,
}

/// What a failed transaction must restore, and cannot read from the database.
#[derive(Clone, Debug)]
struct UndoPoint {
    held: HeldMessages,
    was_draining: bool,
}

impl Runtime {
    /// Loads a device, or creates it if the store is empty. With `device` 0, a new device gets its
    /// number at its first login. A new device is stored at once, so the
    /// database has one set of keys even if two processes create it at the same time.
    pub async fn open<R: Rows>(
        store: &Store<'_, R>,
        user: &[u8],
        device: u16,
        now_ms: u64,
    ) -> Result<Self, R::Error> {
        let records = store.records().await?;
        let is_new = records.is_empty();
        let mut messenger = if is_new {
            MessengerState::new(user, device)
        } else {
            MessengerState::restore(records, store.unfinished(&RESTORED_STATES).await?)?
        };
        messenger.take_row_work();
        let mut runtime = Self {
            is_number_assigned: device == 0,
            has_wrong_number: false,
            messenger,
            inputs: Vec::new(),
            reported: HashMap::new(),
            has_unreported_reads: true,
            late_messages: LateMessages::default(),
            ticks: Ticks::default(),
            settings_repairs: SettingsRepairs::default(),
            is_draining: false,
            undo: None,
            now_ms,
            records: Vec::new(),
            effects: Effects::default(),
            deferred_actions: Vec::new(),
            deferred_events: Vec::new(),
        };
        runtime.messenger.set_time(now_ms);
        if is_new || runtime.messages_due_after_ms(now_ms) == Some(0) {
            // The first tick of a messenger returns its keys. No read may see an expired message,
            // or miss one whose wait has ended.
            runtime.transact(store, Vec::new(), Vec::new(), false, now_ms).await?;
            let effects = runtime.commit();
            runtime.deferred_actions = effects.actions;
            runtime.deferred_events = effects.events;
            runtime.deferred_events.retain(announces_message);
        }
        Ok(runtime)
    }

    /// The time until a stored message may have to disappear or to appear.
    fn messages_due_after_ms(&self, now_ms: u64) -> Option<u64> {
        let expiry_ms = self.messenger.expiry_due_after_ms(now_ms);
        let release_ms = self.messenger.withheld_due_after_ms(now_ms);
        expiry_ms.into_iter().chain(release_ms).min()
    }

    /// Makes the device publish and keep fewer one-time keys. Computing them would take most of the
    /// time of a simulation.
    pub fn divide_key_counts(&mut self, divisor: std::num::NonZeroUsize) {
        self.messenger.set_key_divisor(divisor.get());
    }

    /// After a failed transaction, it is ahead of the database until the next one.
    #[must_use]
    pub fn state(&self) -> &MessengerState {
        &self.messenger
    }

    /// Whether inputs of a failed transaction wait. Then the platform adds no further ones.
    #[must_use]
    pub fn is_retrying(&self) -> bool {
        !self.inputs.is_empty()
    }

    /// The time until a transaction is due even without inputs and calls.
    #[must_use]
    pub fn wake_after(&self, now_ms: u64) -> Duration {
        let wake_at_ms = self.messenger.signals_wake_at_ms().unwrap_or(u64::MAX);
        let pause_ms = self.ticks.due_after_ms(now_ms).min(wake_at_ms.saturating_sub(now_ms));
        let pause_ms = pause_ms.min(self.messages_due_after_ms(now_ms).unwrap_or(u64::MAX));
        let pause_ms = if self.deferred_events.is_empty() { pause_ms } else { 0 };
        match &self.undo {
            Some(_) if self.is_retrying() => STORAGE_RETRY_PAUSE,
            Some(_) => Duration::from_millis(pause_ms).max(STORAGE_RETRY_PAUSE),
            None => Duration::from_millis(pause_ms),
        }
    }

    /// Handles inputs, timers and calls, and returns the result of each call. `is_changed` says
    /// that another process has written to the database since the last transaction.
    ///
    /// Without a later [`Self::commit`], the transaction counts as failed. That includes an error,
    /// and a future that is dropped.
    pub async fn transact<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        inputs: Vec<Input>,
        calls: Vec<Call>,
        is_changed: bool,
        now_ms: u64,
    ) -> Result<Vec<Result<CallOutput, CallError>>, R::Error> {
        self.inputs.extend(inputs);
        self.now_ms = now_ms;
        self.records = Vec::new();
        self.effects = Effects::default();
        let failed = self.undo.clone();
        self.mark_undo_point();
        let is_reloaded = is_changed || failed.is_some();
        if is_reloaded {
            let records = store.records().await?;
            let unfinished = store.unfinished(&RESTORED_STATES).await?;
            if let Some(UndoPoint { held, was_draining }) = failed {
                self.is_draining = was_draining;
                self.settings_repairs = <_>::default();
                self.messenger.reload(records, unfinished, held)?;
            } else if R::IS_SHARED {
                self.messenger.refresh(records, &unfinished)?;
            }
        }
        if is_changed {
            self.effects.events.push(RuntimeEvent::Changed);
        }
        self.has_unreported_reads |= is_reloaded;
        self.messenger.set_time(now_ms);
        if self.ticks.take_due(now_ms) || is_reloaded {
            let output = self.messenger.tick(now_ms);
            self.store_output(store, output).await?;
        }
        for input in self.inputs.clone() {
            self.handle_input(store, input).await?;
        }
        let mut results = Vec::new();
        for call in calls {
            results.push(self.handle_call(store, call).await?);
        }
        if self.messenger.signals_wake_at_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            let output = self.messenger.poll_signals(now_ms);
            self.store_output(store, output).await?;
        }
        self.create_due_recovery_key(store).await?;
        self.place_late_messages(store).await?;
        self.report_shown_messages(store).await?;
        self.check_mutes(store).await?;
        self.follow_row_changes(store).await?;
        if self.is_draining
            && !self.messenger.is_receiving()
            && !self.messenger.is_sending()
            && !self.messenger.is_withholding_for_own_answers()
        {
            self.is_draining = false;
            self.effects.events.push(RuntimeEvent::Drained);
        }
        for (name, value) in std::mem::take(&mut self.records) {
            match value {
                Some(value) => store.put_record(&StoredRecord { name, value }).await?,
                None => store.delete_record(&name).await?,
            }
        }
        Ok(results)
    }

    /// Call it when the transaction is durable.
    pub fn commit(&mut self) -> Effects {
        self.undo = None;
        self.commit_read_receipts();
        self.inputs.clear();
        self.effects.actions.append(&mut self.deferred_actions);
        self.deferred_events.append(&mut self.effects.events);
        self.effects.events = std::mem::take(&mut self.deferred_events);
        Effects { device: self.messenger.device(), ..std::mem::take(&mut self.effects) }
    }

    /// Call it when the transaction has failed, or could not begin. `unhandled` has the inputs that
    /// were not passed to [`Self::transact`].
    pub fn roll_back(&mut self, unhandled: Vec<Input>) {
        self.inputs.extend(unhandled);
        self.mark_undo_point();
    }

    fn mark_undo_point(&mut self) {
        self.undo.get_or_insert_with(|| UndoPoint {
            held: self.messenger.held_messages().clone(),
            was_draining: self.is_draining,
        });
    }

    /// Stores the changes of an output, and of the outputs that follow from it.
    async fn store_output<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        output: MessengerOutput,
    ) -> Result<(), R::Error> {
        let mut outputs = VecDeque::from([(output, self.messenger.take_row_work())]);
        while let Some((output, RowWork { stamps, tasks, blocked, late })) = outputs.pop_front() {
            let MessengerOutput { changes, mut actions, events } = output;
            let now_ms = self.now_ms;
            let mut gaps = GapChanges::new(late);
            self.store_changes(store, changes, stamps, events, &mut gaps).await?;
            for user in &blocked {
                read_receipts::dismiss_unread(store, user).await?;
            }
            for task in tasks {
                if let Some(output) =
                    self.run_row_task(store, task, &mut actions, &mut gaps).await?
                {
                    outputs.push_back((output, self.messenger.take_row_work()));
                }
            }
            if let Some(output) = self.report_gaps(&gaps) {
                outputs.push_back((output, self.messenger.take_row_work()));
            }
            for action in actions {
                let output = match action {
                    Action::LoadSent { request_id, message_id } => {
                        // After a sleep, the request may come in the same transaction as the expiry.
                        self.remove_expired(store).await?;
                        let from_user = self.messenger.user().to_vec();
                        let mut sent =
                            store.find_stamped(&MessageKey { from_user, message_id }).await?;
                        if let Some((message, stamp)) = &mut sent {
                            self.messenger.correct_timer(&message.key, stamp);
                        }
                        let (sent, stamp) = sent.unzip();
                        self.messenger.send_stamped_again(
                            request_id,
                            sent.as_ref(),
                            stamp.flatten(),
                            now_ms,
                        )
                    }
                    Action::LoadHistory { for_device: device, messages_sent } => {
                        let (mut next, total) =
                            store.stamped_history(messages_sent, HISTORY_MESSAGES_MAX).await?;
                        for (message, stamp) in next.iter_mut().flatten() {
                            self.messenger.correct_timer(&message.key, stamp);
                        }
                        self.messenger.send_stamped_history(device, &next, total, now_ms)
                    }
                    action => {
                        self.effects.actions.push(action);
                        continue;
                    }
                };
                outputs.push_back((output, self.messenger.take_row_work()));
            }
        }
        Ok(())
    }

    fn change_record(&mut self, name: String, value: Option<Vec<u8>>) {
        self.records.retain(|(other, _)| *other != name);
        self.records.push((name, value));
    }

    /// Keeps an event about a message or its state only if the database has changed accordingly.
    async fn store_changes<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        changes: Vec<Change>,
        mut stamps: Vec<(MessageKey, Stamp)>,
        events: Vec<MessengerEvent>,
        gaps: &mut GapChanges,
    ) -> Result<(), R::Error> {
        let mut added = Vec::<LocalMessage>::new();
        let mut raised = Vec::new();
        for change in changes {
            match change {
                Change::PutRecord(it) => self.change_record(it.name, Some(it.value)),
                Change::DeleteRecord { name } => self.change_record(name, None),
                Change::AddMessage(message) => {
                    let has_text = !matches!(message.body, MessageBody::Unreadable(_));
                    let stamp = has_text.then(|| take_stamp(&mut stamps, &message.key)).flatten();
                    added.extend(self.add_message(store, message, stamp, gaps).await?);
                }
                Change::AddHistory { position, message } => {
                    let stamp = take_stamp(&mut stamps, &message.key);
                    self.add_history(store, (message, stamp), position, gaps).await?;
                }
                Change::Refuse { message, reason } => {
                    if store.refuse(&message, reason).await? {
                        raised.push((message.message_id, MessageState::Refused));
                    }
                }
                Change::RaiseState { message, state } => {
                    if store.raise(&message, state).await? {
                        raised.push((message.message_id, state));
                    }
                }
            }
        }
        for (key, stamp) in stamps {
            store.set_stamp(&key, stamp).await?;
        }
        let written = added.extract_if(.., |message| message.state == MessageState::Waiting);
        self.effects.events.extend(written.map(RuntimeEvent::Written));
        for mut event in events {
            match &mut event {
                MessengerEvent::Message(message) => {
                    let Some(at) = added.iter().position(|it| it.key == message.key) else {
                        continue;
                    };
                    *message = added.swap_remove(at);
                }
                MessengerEvent::State { message_id, state, .. } => {
                    let Some(at) = raised.iter().position(|it| *it == (*message_id, *state)) else {
                        continue;
                    };
                    raised.swap_remove(at);
                }
                MessengerEvent::NotSent { message_id, .. }
                    if !raised.contains(&(*message_id, MessageState::Refused)) =>
                {
                    continue;
                }
                MessengerEvent::KeyChanged { user } => {
                    store.note_key_change(user, self.now_ms).await?
                }
                _ => {}
            }
            self.ticks.observe(&event, self.now_ms);
            self.effects.events.push(RuntimeEvent::Messenger(event));
        }
        Ok(())
    }

    async fn handle_input<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        input: Input,
    ) -> Result<(), R::Error> {
        let messenger = &mut self.messenger;
        let now_ms = self.now_ms;
        let (event, login, tag) = match input {
            Input::Event(event, login) => (event, login, None),
            Input::TaggedMessage(message, tag) => {
                (Event::Message(message), Login::default(), Some(tag))
            }
            Input::Keys(id, response) => {
                let output = messenger.receive_keys(id, response, now_ms);
                return self.store_output(store, output).await;
            }
        };
        if matches!(event, Event::Online { .. }) {
            self.has_wrong_number =
                self.is_number_assigned && ![0, login.device].contains(&messenger.device());
        }
        let output = match event {
            Event::Online { .. } | Event::Message(_) if self.has_wrong_number => return Ok(()),
            Event::Online { server_time_ms, epoch, .. } => {
                let output = messenger.compare_clocks(server_time_ms, now_ms);
                self.store_output(store, output).await?;
                self.is_draining = false;
                self.settings_repairs = <_>::default();
                self.messenger.logged_in(login, epoch, now_ms)
            }
            Event::Offline { .. } => {
                messenger.disconnected();
                return Ok(());
            }
            Event::Message(message) => {
                let message = ReceivedMessage {
                    message_id: message.message_id,
                    from_user: message.from_user.to_vec(),
                    from_device: message.from_device,
                    seq: message.seq,
                    stored_at_ms: message.enqueued_at_ms,
                    body: message.body.to_vec(),
                };
                messenger.receive_tagged(message, tag, now_ms)
            }
            Event::Accepted { message_id, .. } => messenger.accepted(message_id, now_ms),
            Event::Refused { message_id, code, message } => {
                messenger.refused(message_id, code, message, now_ms)
            }
            Event::Receipt { message_id, state, by_user, seq, .. } => {
                let state = match state {
                    receipt::State::Delivered => MessageState::Delivered,
                    receipt::State::Read => MessageState::Read,
                };
                let by_user = by_user.to_vec();
                let key = messenger.receipt_key(message_id);
                // Any user can send a receipt for any id.
                if store.is_in_other_conversation(&key, &by_user).await? {
                    self.effects.actions.push(Action::Acknowledge { seq });
                    return Ok(());
                }
                messenger.receipt(ReceivedReceipt { message_id, by_user, state, seq }, now_ms)
            }
            Event::ReadAccepted { ids } => {
                for id in ids {
                    let Some(from_user) = self.reported.get(&id) else { continue };
                    let output = self.messenger.read_reported(from_user, &[id], now_ms);
                    self.store_output(store, output).await?;
                }
                return Ok(());
            }
            Event::Signal { from_user, from_device, body } => {
                messenger.receive_signal(&from_user, from_device, &body, now_ms)
            }
            Event::AccessChanged { version } => messenger.access_changed(version, now_ms),
            Event::Postponed { ids } => messenger.postponed(&ids, now_ms),
            Event::KeysUnreachable { user } => messenger.keys_unreachable(&user, now_ms),
            Event::KeysLow { .. } => messenger.keys_low(now_ms),
            Event::Drained => {
                self.is_draining = true;
                messenger.drained(now_ms)
            }
            Event::PushTokenRefused { .. } | Event::RenewalFailed { .. } => return Ok(()),
        };
        self.store_output(store, output).await
    }
}

/// True for the events with which a withheld message appears.
fn announces_message(event: &RuntimeEvent) -> bool {
    matches!(
        event,
        RuntimeEvent::Messenger(MessengerEvent::Message(_) | MessengerEvent::GapFilled { .. })
    )
}

/// Removes the stamps of a message, and returns the last one.
fn take_stamp(stamps: &mut Vec<(MessageKey, Stamp)>, key: &MessageKey) -> Option<Stamp> {
    stamps.extract_if(.., |(other, _)| other == key).last().map(|(_, stamp)| stamp)
}

/// What arrives from the gateway.
#[derive(Clone, Debug)]
pub enum Input {
    /// An event of the protocol, and what the gateway has said at the last login.
    Event(Event, Login),
    /// The response to the request about keys with this id.
    Keys(u64, Result<Response, String>),
    /// A message with the store's proof for a report.
    TaggedMessage(Incoming, FrankingTag),
}

impl Input {
    /// Adds what the protocol knows about one of its events.
    #[must_use]
    pub fn from_event(event: Event, protocol: &DeviceProtocol) -> Self {
        if let Event::Message(message) = &event
            && let Some(tag) = protocol.franking_tag(message.seq)
        {
            return Self::TaggedMessage(message.clone(), tag);
        }
        Self::Event(event, protocol.login())
    }
}
