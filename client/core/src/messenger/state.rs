//! The calls of a messenger. They decide in which order the parts act; the parts do the work.
//!
//! | file | calls |
//! |---|---|
//! | this one | the connection, ticks, the responses of the store, and the access list |
//! | `account` | devices and keys, linking, the backup |
//! | `sending` | writing, the gateway's answers, signals, uploads and reports |
//! | `receiving` | received messages and receipts, showing |
//! | `repair` | notices, requests and repeats |
//! | `settings` | timers of messages, muted conversations, read receipts and the names of devices |
//! | `loading` | the state from the database |

mod account;
mod loading;
mod receiving;
mod repair;
mod sending;
mod settings;

use switchboard_api::{
    device::v1::{error::Code, key_response::Response},
    v1::ItemStatus,
    validate::ValidationError,
};

use super::{
    access::{AccessChange, AccessList, AccessState},
    account::Account,
    account_settings::AccountSettings,
    backup::{Backup, BackupSearch, Recovery},
    contacts::Contacts,
    io::{KeyRequestPurpose, MessengerIo},
    linking::DeviceSetups,
    local_message::MessageKey,
    output::{MessengerOutput, RowWork},
    receiving::{Expiries, HeldMessages, WithheldMessages},
    repair::{CatchUp, MissingMessages, ResendRequests},
    sending::{
        FileDeletions, Outbox, ReadNotices, SignalChannel, SignalState, UndeliveredMessages,
        UnsentReports, Uploads,
    },
};
use crate::protocol::{KeyStatus, Login};

/// The encrypted conversations of one device. See the [module](super).
#[derive(Debug)]
pub struct MessengerState {
    io: MessengerIo,
    access: AccessState,
    contacts: Contacts,
    account: Account,
    account_settings: AccountSettings,
    outbox: Outbox,
    undelivered: UndeliveredMessages,
    read_notices: ReadNotices,
    signals: SignalState,
    uploads: Uploads,
    file_deletions: FileDeletions,
    reports: UnsentReports,
    catch_up: CatchUp,
    missing: MissingMessages,
    resends: ResendRequests,
    held: HeldMessages,
    expiries: Expiries,
    withheld: WithheldMessages,
    setups: DeviceSetups,
    backup: Backup,
    backup_search: BackupSearch,
    recovery: Recovery,
}

impl MessengerState {
    /// The user of this device.
    #[must_use]
    pub fn user(&self) -> &[u8] {
        self.io.user()
    }

    /// The number of this device.
    #[must_use]
    pub fn device(&self) -> u16 {
        self.account.device()
    }

    /// Learns the time of the gateway, and reports
    /// [`WrongClock`](super::MessengerEvent::WrongClock) if the clock of this device differs. Call
    /// it on `Event::Online`, before [`Self::connected`].
    pub fn compare_clocks(&mut self, server_time_ms: u64, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            this.io.compare_clocks(server_time_ms);
            this.expiries.compare_clocks(server_time_ms, &mut this.io);
        })
    }

    /// Marks the device as online, and resumes pending requests and sends. Call it when the device
    /// has connected to a gateway.
    pub fn connected(&mut self, status: KeyStatus, now_ms: u64) -> MessengerOutput {
        self.io.note_connected();
        self.account.set_key_status(status);
        self.tick(now_ms)
    }

    /// Like [`Self::connected`], with all that the gateway has said.
    pub(crate) fn logged_in(&mut self, login: Login, epoch: u64, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            let Self { io, access, contacts, account, catch_up, .. } = this;
            io.note_connected();
            account.set_key_status(login.key_status);
            access.log_in(login.access_version);
            if account.device() == 0 {
                account.keyring_mut().set_device(login.device);
            }
            let is_restored = login
                .mailbox_history
                .is_some_and(|it| catch_up.compare_history(it, epoch, account, contacts, io));
            if is_restored {
                this.undelivered.doubt_deliveries(None, contacts, io);
                this.backup.note_change();
            }
            this.retry_pending_work();
        })
    }

    /// Records that the mailbox backlog has arrived, so that history transfers to new devices can
    /// finish. Call it on `Event::Drained`.
    pub fn drained(&mut self, now_ms: u64) -> MessengerOutput {
        self.io.note_drained();
        self.call(now_ms, |this| {
            this.look_up_undelivered();
            this.drop_surplus_of_strangers();
            this.continue_setups();
        })
    }

    /// Marks the device as offline. Call it when the connection has ended.
    pub fn disconnected(&mut self) {
        self.io.note_disconnected();
        self.signals.end_connection();
    }

    /// Retries the work that is waiting for the keys of other users. Call it once or twice a
    /// minute.
    pub fn tick(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, Self::retry_pending_work)
    }

    fn retry_pending_work(&mut self) {
        if !self.io.is_online() {
            return;
        }
        self.continue_access();
        self.reports.send_next(&mut self.io);
        self.file_deletions.send_next(&mut self.io);
        self.continue_recovery();
        self.backup_search.begin(&self.backup, &self.account, &mut self.io);
        self.account.check_keys(&mut self.contacts, &mut self.io);
        self.change_device_list();
        self.contacts.retry_missing_keys();
        self.held.request_senders_devices(&mut self.contacts, &mut self.io);
        self.continue_catch_up();
        self.catch_up.continue_answers(&mut self.outbox, &mut self.io);
        self.look_up_undelivered();
        self.drop_surplus_of_strangers();
        self.resends.load_messages(&self.contacts, &mut self.io);
        self.queue_read_notices();
        self.send_all_waiting();
        self.continue_setups();
    }

    /// Handles the store's response to the `Action::RequestKeys` with this `id`. `response` is an
    /// error if the request was refused.
    pub fn receive_keys(
        &mut self,
        id: u64,
        response: Result<Response, String>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            if let Some(purpose) = this.io.take_request(id) {
                this.dispatch_response(id, purpose, response);
            }
        })
    }

    fn dispatch_response(
        &mut self,
        id: u64,
        purpose: KeyRequestPurpose,
        response: Result<Response, String>,
    ) {
        let is_not_allowed =
            matches!(&response, Ok(Response::Error(it)) if it.code() == Code::NotAllowed);
        let needs_code = matches!(purpose, KeyRequestPurpose::Backup | KeyRequestPurpose::Recovery);
        let response = match response {
            Ok(Response::Error(error)) if !needs_code => Err(error.message),
            other => other,
        };
        let Self { io, access, contacts, account, .. } = self;
        match purpose {
            KeyRequestPurpose::Devices { user } => match response {
                Ok(Response::Devices(response)) => self.receive_devices(id, &user, response),
                _ => contacts.fail_list_request(&user),
            },
            KeyRequestPurpose::Sessions { user } => match response {
                Ok(Response::Claim(claim))
                    if claim.results.iter().all(|it| it.status() != ItemStatus::NotAllowed) =>
                {
                    self.receive_session_keys(&user, claim);
                }
                Ok(Response::Claim(_)) => self.refuse_waiting(&user),
                _ if is_not_allowed => self.refuse_waiting(&user),
                _ => contacts.fail_claim(&user),
            },
            KeyRequestPurpose::Publish { list } => {
                let (status, failure) = account::read_status(response);
                account.end_publishing(status == ItemStatus::Ok, io);
                self.receive_own_status(status, failure, list);
            }
            KeyRequestPurpose::ChangeList { list, removed } => {
                let (status, failure) = account::read_status(response);
                let removed = if status == ItemStatus::Ok { removed } else { None };
                account.end_list_change(removed, contacts, io);
                self.receive_own_status(status, failure, Some(list));
            }
            KeyRequestPurpose::ReadAccess(reading) => {
                if access.receive_page(reading, response, io) {
                    self.apply_access();
                }
            }
            KeyRequestPurpose::ChangeAccess(change) => {
                access.receive_change_result(&change, response, io);
                self.apply_access();
            }
            KeyRequestPurpose::Report(id) => self.reports.receive_result(id, response, io),
            KeyRequestPurpose::Backup => self.receive_backup_response(id, response),
            KeyRequestPurpose::BackupSearch => {
                self.backup_search.receive_response(response, contacts, io)
            }
            KeyRequestPurpose::Recovery => self.receive_recovery_response(id, response),
            KeyRequestPurpose::DeleteFile(name) => self.file_deletions.end(name, io),
        }
    }

    /// Who may write to this user. Only a device of `switchboard-messenger` or of the web client
    /// keeps the list.
    #[must_use]
    pub fn access_list(&self) -> &AccessList {
        self.access.list()
    }

    pub(crate) fn may_answer(&self, user: &[u8]) -> bool {
        self.access.may_answer(user, &self.io)
    }

    /// Whether this device is connected, and knows who was blocked while it was away.
    pub(crate) fn knows_blocks(&self) -> bool {
        self.access.is_current(&self.io)
    }

    /// The change is in force on this device at once, and is stored until the server has answered.
    pub(crate) fn change_access(
        &mut self,
        change: AccessChange,
        now_ms: u64,
    ) -> Result<MessengerOutput, ValidationError> {
        self.access.add_change(change, self.io.user())?;
        Ok(self.call(now_ms, Self::apply_access))
    }

    pub(crate) fn access_changed(&mut self, version: u64, now_ms: u64) -> MessengerOutput {
        self.access.announce(version);
        self.call(now_ms, Self::continue_access)
    }

    /// Puts a change of the access list into force, and continues the work that depends on the
    /// list.
    fn apply_access(&mut self) {
        self.access.apply(&mut self.io);
        if self.io.is_online() {
            self.continue_access();
            self.open_held();
            self.send_all_waiting();
            self.continue_setups();
        }
    }

    fn continue_access(&mut self) {
        if self.io.is_online() {
            self.access.send_due_requests(&mut self.io);
            self.continue_sharing_unblocks();
        }
    }

    fn continue_sharing_unblocks(&mut self) {
        if !self.access.has_unshared_unblocks() || !self.io.is_online() {
            return;
        }
        if let Some(notice) = self.access.begin_sharing() {
            for device in self.other_own_devices() {
                self.outbox.queue_notice(self.io.user(), device, notice.clone(), &self.io);
            }
            self.send_to_own_devices();
        }
        if !self.outbox.has_unsent_notice(self.user()) {
            self.access.end_sharing(&mut self.io);
        }
    }

    pub(crate) fn own_key(&self, message_id: [u8; 16]) -> MessageKey {
        self.io.own_key(message_id)
    }

    /// The time of the servers as of the last call, Unix milliseconds.
    pub(crate) fn server_time_ms(&self) -> u64 {
        self.io.server_time_ms()
    }

    pub(crate) fn set_time(&mut self, now_ms: u64) {
        if now_ms < self.io.now_ms() && !self.withheld.is_empty() {
            // The clock was set back, and no longer tells how long the messages have waited.
            self.catch_up.end_withheld_wait(&mut self.io);
        }
        self.io.set_time(now_ms);
        self.expiries.set_time(now_ms);
    }

    /// Runs one call, and returns what its caller has to do.
    fn call(&mut self, now_ms: u64, run: impl FnOnce(&mut Self)) -> MessengerOutput {
        self.set_time(now_ms);
        run(self);
        self.take_output()
    }

    /// Ends a call.
    pub(crate) fn take_output(&mut self) -> MessengerOutput {
        self.handle_setbacks();
        if self.contacts.take_is_changed() {
            self.backup.note_change();
        }
        if self.access.take_has_new_unblock() {
            self.backup.note_urgent_change();
        }
        self.backup.store_changes(&mut self.io);
        let (signals, mut channel) = self.signal_parts();
        signals.update(&mut channel);
        self.account.store_changes(&mut self.io);
        self.io.take_output()
    }

    /// Returns the row work of the last call. The messenger collects row work only after the first
    /// call of this method.
    pub(crate) fn take_row_work(&mut self) -> RowWork {
        self.io.take_row_work()
    }

    fn signal_parts(&mut self) -> (&mut SignalState, SignalChannel<'_>) {
        let Self { signals, account, contacts, access, io, .. } = self;
        (signals, SignalChannel { account, contacts, access, io })
    }
}
