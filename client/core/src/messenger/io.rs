//! What a messenger has in place of I/O: the time and the state of the connection as its caller
//! has reported them, and the output that the current call has produced.

use std::collections::HashMap;

use switchboard_api::{
    device::v1::key_request::Request,
    v1::{self, GetAccessResponse},
};

use super::{
    clock::ClockStep,
    local_message::{MessageKey, MessageState, SendAttempt},
    output::{Action, Change, MessengerEvent, MessengerOutput, RowTask, RowWork},
};
use crate::{
    encryption::{SignedDeviceList, Stamp, StoredRecord},
    limits::SIGNAL_CLOCK_SKEW_MAX_MS,
};

/// The purpose of a request to the store.
#[derive(Debug)]
pub(crate) enum KeyRequestPurpose {
    /// Gets the list of a user's devices.
    Devices {
        user: Vec<u8>,
    },
    /// Gets keys for new encryption sessions with devices of a user.
    Sessions {
        user: Vec<u8>,
    },
    /// Publishes the keys of this device, and possibly a list of the user's devices.
    Publish {
        list: Option<SignedDeviceList>,
    },
    /// Replaces the list of this user's devices. `removed` is the device that this request removes.
    ChangeList {
        list: SignedDeviceList,
        removed: Option<u16>,
    },
    ReadAccess(AccessReading),
    ChangeAccess(v1::change_access_request::Item),
    /// Submits the report with this id.
    Report(bytes::Bytes),
    Backup,
    BackupSearch,
    Recovery,
    /// Has the name of its record.
    DeleteFile(String),
}

/// A reading of the access list, which takes one request for each page.
#[derive(Debug)]
pub(crate) struct AccessReading {
    /// The id of the request for the first page.
    pub(crate) first_request: u64,
    /// The version that the gateway had announced when the reading began.
    pub(crate) announced: u64,
    pub(crate) earlier_pages: Option<GetAccessResponse>,
}

/// See the module documentation. All times are Unix milliseconds.
#[derive(Debug, Default)]
pub(crate) struct MessengerIo {
    /// The user as whom the device logs in.
    user: Vec<u8>,
    /// The time of the current call, by the clock of this device.
    now_ms: u64,
    /// The same time by the clock of the gateway; `None` before the first login.
    server_ms: Option<u64>,
    /// What the clock has skipped during this connection. It counts as a sleep when the connection
    /// ends.
    skipped_ms: u64,
    is_online: bool,
    /// True once all messages that were waiting when the device connected have arrived.
    is_mailbox_drained: bool,
    /// The requests to the store that are in flight, by id.
    requests: HashMap<u64, KeyRequestPurpose>,
    last_request: u64,
    output: MessengerOutput,
    /// `None` unless the runtime drives the messenger.
    row_work: Option<RowWork>,
}

impl MessengerIo {
    pub(crate) fn new(user: Vec<u8>) -> Self {
        Self { user, ..Self::default() }
    }

    /// Drops the output and the requests of a failed transaction. The request ids continue, so that
    /// late responses do not match new requests.
    pub(crate) fn roll_back(&mut self) {
        self.requests.clear();
        self.take_output();
        if self.has_runtime() {
            self.take_row_work();
        }
    }

    pub(crate) fn user(&self) -> &[u8] {
        &self.user
    }

    pub(crate) fn own_key(&self, message_id: [u8; 16]) -> MessageKey {
        MessageKey { from_user: self.user.clone(), message_id }
    }

    /// Advances the servers' time by the time that has passed. While the device is connected, a
    /// jump is more likely a clock that was set, and must not make deliveries look overdue.
    pub(crate) fn set_time(&mut self, now_ms: u64) {
        let step = ClockStep::new(self.now_ms, now_ms, self.server_ms);
        if step.is_jump && self.is_online {
            self.skipped_ms = self.skipped_ms.saturating_add(step.passed_ms);
        } else {
            self.server_ms = self.server_ms.map(|it| it.saturating_add(step.passed_ms));
        }
        self.now_ms = now_ms;
    }

    /// Adopts the time that the gateway has named at a login, and reports a wrong clock.
    pub(crate) fn compare_clocks(&mut self, server_ms: u64) {
        self.server_ms = Some(server_ms);
        self.skipped_ms = 0;
        let ahead_ms = self.now_ms.wrapping_sub(self.server_time_ms()).cast_signed();
        if ahead_ms != 0 {
            self.emit(MessengerEvent::WrongClock { ahead_ms });
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time to compare with times of the store. A server could lie about it, so it never
    /// decides whether a signal is fresh.
    ///
    /// The gateway's time lags by the duration of the login. So it is used only if the clock of
    /// this device is far off.
    pub(crate) fn server_time_ms(&self) -> u64 {
        let is_far = |server_ms: &u64| server_ms.abs_diff(self.now_ms) > SIGNAL_CLOCK_SKEW_MAX_MS;
        self.server_ms.filter(is_far).unwrap_or(self.now_ms)
    }

    /// The time from now to a time of the servers. Unlike [`Self::server_time_ms`], it follows the
    /// gateway even if the clocks are close, because a timer may last only seconds.
    pub(crate) fn time_until_ms(&self, server_ms: u64) -> u64 {
        server_ms.saturating_sub(self.server_ms.unwrap_or(self.now_ms))
    }

    /// The time to remember for a change of a user's key. The later of the two clocks is safe: it
    /// only makes more messages wait for the confirmation.
    pub(crate) fn key_change_time_ms(&self) -> u64 {
        self.now_ms.max(self.server_time_ms())
    }

    pub(crate) fn is_online(&self) -> bool {
        self.is_online
    }

    pub(crate) fn is_mailbox_drained(&self) -> bool {
        self.is_mailbox_drained
    }

    pub(crate) fn note_connected(&mut self) {
        self.is_online = true;
        self.is_mailbox_drained = false;
    }

    pub(crate) fn note_drained(&mut self) {
        self.is_mailbox_drained = true;
    }

    pub(crate) fn note_disconnected(&mut self) {
        self.is_online = false;
        let slept_ms = std::mem::take(&mut self.skipped_ms);
        self.server_ms = self.server_ms.map(|it| it.saturating_add(slept_ms));
    }

    /// Returns the id of the request.
    pub(crate) fn send_request(&mut self, purpose: KeyRequestPurpose, request: Request) -> u64 {
        self.last_request += 1;
        self.requests.insert(self.last_request, purpose);
        self.act(Action::RequestKeys { id: self.last_request, request });
        self.last_request
    }

    pub(crate) fn last_request(&self) -> u64 {
        self.last_request
    }

    pub(crate) fn has_request(&self, is_wanted: fn(&KeyRequestPurpose) -> bool) -> bool {
        self.requests.values().any(is_wanted)
    }

    pub(crate) fn take_request(&mut self, id: u64) -> Option<KeyRequestPurpose> {
        self.requests.remove(&id)
    }

    /// Ignores the responses to these requests.
    pub(crate) fn abandon_requests(&mut self, is_abandoned: fn(&KeyRequestPurpose) -> bool) {
        self.requests.retain(|_, purpose| !is_abandoned(purpose));
    }

    pub(crate) fn change(&mut self, change: Change) {
        self.output.changes.push(change);
    }

    pub(crate) fn act(&mut self, action: Action) {
        self.output.actions.push(action);
    }

    pub(crate) fn emit(&mut self, event: MessengerEvent) {
        self.output.events.push(event);
    }

    pub(crate) fn has_emitted_message(&self, key: &MessageKey) -> bool {
        self.output
            .events
            .iter()
            .any(|it| matches!(it, MessengerEvent::Message(it) if it.key == *key))
    }

    pub(crate) fn put_record(&mut self, record: StoredRecord) {
        self.change(Change::PutRecord(record));
    }

    pub(crate) fn delete_record(&mut self, name: String) {
        self.change(Change::DeleteRecord { name });
    }

    /// Raises the state of a message of this device, and reports it.
    pub(crate) fn raise_sent_state(
        &mut self,
        conversation: Vec<u8>,
        message_id: [u8; 16],
        state: MessageState,
    ) {
        self.change(Change::RaiseState { message: self.own_key(message_id), state });
        self.emit(MessengerEvent::State { conversation, message_id, state });
    }

    pub(crate) fn raise_received_state(
        &mut self,
        from_user: &[u8],
        message_ids: &[[u8; 16]],
        state: MessageState,
    ) {
        for &message_id in message_ids {
            let message = MessageKey { from_user: from_user.to_vec(), message_id };
            self.change(Change::RaiseState { message, state });
        }
    }

    pub(crate) fn take_output(&mut self) -> MessengerOutput {
        std::mem::take(&mut self.output)
    }

    /// Whether a runtime does the [`RowWork`]. Only a runtime can search the database.
    pub(crate) fn has_runtime(&self) -> bool {
        self.row_work.is_some()
    }

    pub(crate) fn take_row_work(&mut self) -> RowWork {
        self.row_work.replace(RowWork::default()).unwrap_or_default()
    }

    pub(crate) fn add_row_task(&mut self, task: RowTask) {
        if let Some(work) = &mut self.row_work {
            work.tasks.push(task);
        }
    }

    pub(crate) fn store_stamp(&mut self, key: MessageKey, stamp: Stamp) {
        if let Some(work) = &mut self.row_work {
            work.stamps.push((key, stamp));
        }
    }

    pub(crate) fn note_blocked(&mut self, user: &[u8]) {
        if let Some(work) = &mut self.row_work {
            work.blocked.push(user.to_vec());
        }
    }

    pub(crate) fn note_late(&mut self, key: &MessageKey) {
        if let Some(work) = &mut self.row_work {
            work.late.insert(key.clone());
        }
    }

    /// Records a failure or a retry. `attempt` must come from a device of the message's sender.
    pub(crate) fn learn_attempt(&mut self, key: &MessageKey, attempt: SendAttempt) {
        let is_foreign_failure = attempt.refusal.is_some() && key.from_user != self.user;
        if attempt.is_failure_or_retry() && !is_foreign_failure {
            self.add_row_task(RowTask::MergeAttempt { key: key.clone(), attempt });
        }
    }
}
