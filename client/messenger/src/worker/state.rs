//! The state of the device, and the transactions that store its changes.

use std::{
    collections::{HashMap, VecDeque},
    path::Path,
};

use switchboard_core::{
    MessengerState, StoredRecord,
    messenger::{
        Action, Change, HeldMessages, LocalMessage, MessageKey, MessageState, MessengerEvent,
        MessengerOutput, ReceivedMessage, ReceivedReceipt,
    },
};
use switchboard_device::{Event, ReceiptState};
use tokio::sync::oneshot;

use super::{Call, Update, WorkerInput, unix_ms};
use crate::{
    database::{Database, DatabaseError, DatabaseKey},
    error::MessengerError,
    limits::HISTORY_MESSAGES_MAX,
};

/// The state of the device, and where it is stored.
pub(crate) struct WorkerState {
    messenger: MessengerState,
    database: Database,
    /// Whether the state in memory is ahead of the database, because a transaction has failed.
    is_stale: bool,
    /// The senders of messages that are being reported as read, by message id.
    reported: HashMap<[u8; 16], Vec<u8>>,
    /// The held messages as they were before the failed transaction.
    held_before_failure: Option<HeldMessages>,
    /// Whether all messages of the mailbox have arrived. Some may still wait for the keys of their
    /// senders, or have to be requested again.
    is_mailbox_drained: bool,
}

/// What remains to do after a transaction.
#[derive(Default)]
pub(super) struct PendingEffects {
    pub(super) actions: Vec<Action>,
    pub(super) updates: Vec<Update>,
    /// The last change of each record, by name. These are written just before the commit, because
    /// every message of a transaction changes the same encryption sessions.
    record_changes: HashMap<String, Change>,
}

impl WorkerState {
    pub(crate) fn open(
        path: &Path,
        key: &DatabaseKey,
        user: &[u8],
        device: u16,
    ) -> Result<Self, MessengerError> {
        let mut database = Database::open(path, key)?;
        // A new device is stored at once. So the database has one owner and one set of keys, even
        // if two processes create it at the same time.
        database.begin()?;
        let records = database.records()?;
        let messenger = if records.is_empty() {
            let mut messenger = MessengerState::new(user, device);
            for change in &messenger.tick(unix_ms()).changes {
                database.apply(change)?;
            }
            messenger
        } else {
            let restored = MessengerState::restore(records, database.unfinished()?);
            restored.map_err(|error| DatabaseError::Damaged { reason: error.to_string() })?
        };
        database.commit()?;
        if messenger.user() != user || messenger.device() != device {
            let user = messenger.user().escape_ascii().to_string();
            return Err(MessengerError::OtherDevice { user, device: messenger.device() });
        }
        Ok(Self {
            messenger,
            database,
            is_stale: false,
            reported: HashMap::new(),
            held_before_failure: None,
            is_mailbox_drained: false,
        })
    }

    #[cfg(test)]
    pub(super) fn database(&self) -> &Database {
        &self.database
    }

    pub(super) fn signals_wake_at_ms(&self) -> Option<u64> {
        self.messenger.signals_wake_at_ms()
    }

    /// Handles inputs and calls in one transaction.
    pub(super) fn handle(
        &mut self,
        inputs: &[WorkerInput],
        mut calls: VecDeque<Call>,
    ) -> Result<PendingEffects, DatabaseError> {
        let mut done = Vec::new();
        let held = self.held_before_failure.take();
        let held = held.unwrap_or_else(|| self.messenger.held_messages().clone());
        let (held_before, was_mailbox_drained) = (held.clone(), self.is_mailbox_drained);
        let effects = self.database.begin().and_then(|is_changed| {
            let mut effects = PendingEffects::default();
            if is_changed {
                effects.updates.push(Update::Changed);
                // The other process may have shown messages while offline, so their read receipts
                // may be unsent.
                self.report_read(&mut effects)?;
            }
            if is_changed || self.is_stale {
                self.reload(held, &mut effects)?;
            }
            self.handle_in_transaction(inputs, &mut calls, &mut done, &mut effects)?;
            for (_, change) in effects.record_changes.drain() {
                self.database.apply(&change)?;
            }
            self.database.commit()?;
            Ok(effects)
        });
        // After an error, the remaining calls fail too.
        done.extend(calls.into_iter().map(|call| call.done));
        for done in done {
            let result = effects.as_ref().map(|_| ()).map_err(ToString::to_string);
            let _ = done.send(result.map_err(|reason| MessengerError::NotStored { reason }));
        }
        effects.inspect_err(|_| {
            self.database.roll_back();
            (self.is_stale, self.is_mailbox_drained) = (true, was_mailbox_drained);
            self.held_before_failure = Some(held_before);
        })
    }

    /// Adds the result channels of successful calls to `done`. They get their results after the
    /// transaction.
    fn handle_in_transaction(
        &mut self,
        inputs: &[WorkerInput],
        calls: &mut VecDeque<Call>,
        done: &mut Vec<oneshot::Sender<Result<(), MessengerError>>>,
        effects: &mut PendingEffects,
    ) -> Result<(), DatabaseError> {
        for input in inputs {
            let output = self.handle_input(input, effects)?;
            self.store(output, effects)?;
        }
        while let Some(Call { run, done: sender }) = calls.pop_front() {
            match run(&mut self.messenger, unix_ms()) {
                Ok(output) => {
                    done.push(sender);
                    self.store(output, effects)?;
                }
                Err(error) => drop(sender.send(Err(error))),
            }
        }
        let is_waiting = !self.messenger.held_messages().is_empty() || self.messenger.is_sending();
        if self.is_mailbox_drained && !is_waiting {
            self.is_mailbox_drained = false;
            effects.updates.push(Update::Drained);
        }
        Ok(())
    }

    /// Reloads the state from the database, and resumes the pending work. After a failed
    /// transaction, it is unknown what was sent, so everything in flight is repeated.
    fn reload(
        &mut self,
        held: HeldMessages,
        effects: &mut PendingEffects,
    ) -> Result<(), DatabaseError> {
        let (records, unfinished) = (self.database.records()?, self.database.unfinished()?);
        let reloaded = match self.is_stale {
            true => self.messenger.reload(records, unfinished, held),
            false => self.messenger.refresh(records, &unfinished),
        };
        reloaded.map_err(|error| DatabaseError::Damaged { reason: error.to_string() })?;
        self.is_stale = false;
        let output = self.messenger.tick(unix_ms());
        self.store(output, effects)
    }

    fn handle_input(
        &mut self,
        input: &WorkerInput,
        effects: &mut PendingEffects,
    ) -> Result<MessengerOutput, DatabaseError> {
        let now_ms = unix_ms();
        Ok(match input {
            WorkerInput::Connected { status, server_time_ms } => {
                let output = self.messenger.compare_clocks(*server_time_ms, now_ms);
                self.store(output, effects)?;
                self.is_mailbox_drained = false;
                self.report_read(effects)?;
                self.messenger.connected(*status, now_ms)
            }
            WorkerInput::Disconnected => {
                self.messenger.disconnected();
                MessengerOutput::default()
            }
            WorkerInput::Event(Event::PushTokenRefused { reason }) => {
                effects.updates.push(Update::PushTokenRefused { reason: reason.clone() });
                MessengerOutput::default()
            }
            WorkerInput::Event(event) => self.handle_event(event, now_ms),
            WorkerInput::Keys { id, response } => {
                self.messenger.receive_keys(*id, response.clone(), now_ms)
            }
            WorkerInput::Tick => self.messenger.tick(now_ms),
            WorkerInput::SignalsDue => self.messenger.poll_signals(now_ms),
        })
    }

    /// Reports shown messages as read if the store has not yet accepted such a report.
    fn report_read(&mut self, effects: &mut PendingEffects) -> Result<(), DatabaseError> {
        for message in self.database.unreported()? {
            let MessageKey { from_user, message_id } = message.key;
            self.reported.insert(message_id, from_user.clone());
            effects.actions.push(Action::ReportRead { from_user, message_ids: vec![message_id] });
        }
        Ok(())
    }

    fn handle_event(&mut self, event: &Event, now_ms: u64) -> MessengerOutput {
        match event {
            Event::Message(message) => {
                let message = ReceivedMessage {
                    message_id: message.message_id,
                    from_user: message.from_user.to_vec(),
                    from_device: message.from_device,
                    seq: message.seq,
                    stored_at_ms: message.enqueued_at_ms,
                    body: message.body.to_vec(),
                };
                self.messenger.receive(message, now_ms)
            }
            Event::Accepted { message_id, .. } => self.messenger.accepted(*message_id, now_ms),
            Event::Refused { message_id, code, message } => {
                self.messenger.refused(*message_id, *code, message.clone(), now_ms)
            }
            Event::Receipt { message_id, state, by_user, seq, .. } => {
                let state = match state {
                    ReceiptState::Delivered => MessageState::Delivered,
                    ReceiptState::Read => MessageState::Read,
                };
                let (message_id, by_user, seq) = (*message_id, by_user.to_vec(), *seq);
                let receipt = ReceivedReceipt { message_id, by_user, state, seq };
                self.messenger.receipt(receipt, now_ms)
            }
            Event::ReadAccepted { ids } => {
                let mut changes = Vec::new();
                for message_id in ids {
                    let Some(from_user) = self.reported.remove(message_id) else { continue };
                    let message = MessageKey { from_user, message_id: *message_id };
                    let state = MessageState::ReadReported;
                    changes.push(Change::RaiseState { message, state });
                }
                MessengerOutput { changes, ..MessengerOutput::default() }
            }
            Event::Signal { from_user, from_device, body } => {
                self.messenger.receive_signal(from_user, *from_device, body, now_ms)
            }
            Event::KeysLow { .. } => self.messenger.keys_low(now_ms),
            Event::Drained => {
                self.is_mailbox_drained = true;
                self.messenger.drained(now_ms)
            }
            _ => MessengerOutput::default(),
        }
    }

    /// Stores the changes of an output, and of the outputs that follow from it.
    fn store(
        &mut self,
        output: MessengerOutput,
        effects: &mut PendingEffects,
    ) -> Result<(), DatabaseError> {
        let mut outputs = VecDeque::from([output]);
        while let Some(MessengerOutput { changes, actions, events }) = outputs.pop_front() {
            // Messages whose change had no effect, because the database already had the message or
            // its new state.
            let mut known = Vec::new();
            for change in changes {
                if let Change::PutRecord(StoredRecord { name, .. })
                | Change::DeleteRecord { name } = &change
                {
                    effects.record_changes.insert(name.clone(), change);
                } else if !self.database.apply(&change)?
                    && let Change::AddMessage(LocalMessage { key, .. })
                    | Change::RaiseState { message: key, .. } = change
                {
                    known.push(key);
                }
            }
            let is_known = |event: &MessengerEvent| match event {
                MessengerEvent::Message(message) => known.contains(&message.key),
                MessengerEvent::State { message_id, .. } => {
                    known.iter().any(|key| key.message_id == *message_id)
                }
                _ => false,
            };
            let new = events.into_iter().filter(|event| !is_known(event));
            effects.updates.extend(new.map(Update::Messenger));
            for action in actions {
                match action {
                    Action::LoadSent { request_id, message_id } => {
                        let from_user = self.messenger.user().to_vec();
                        let message = self.database.find(&MessageKey { from_user, message_id })?;
                        let (messenger, now_ms) = (&mut self.messenger, unix_ms());
                        outputs.push_back(messenger.send_again(
                            request_id,
                            message.as_ref(),
                            now_ms,
                        ));
                    }
                    Action::LoadHistory { for_device, messages_sent } => {
                        let (messages, total) =
                            self.database.history(messages_sent, HISTORY_MESSAGES_MAX)?;
                        let (messenger, now_ms) = (&mut self.messenger, unix_ms());
                        let output = messenger.send_history(for_device, &messages, total, now_ms);
                        outputs.push_back(output);
                    }
                    Action::ReportRead { from_user, message_ids } => {
                        let ids = message_ids.iter().map(|id| (*id, from_user.clone()));
                        self.reported.extend(ids);
                        effects.actions.push(Action::ReportRead { from_user, message_ids });
                    }
                    action => effects.actions.push(action),
                }
            }
        }
        Ok(())
    }
}
