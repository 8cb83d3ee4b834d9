//! The calls about devices and their keys, about linking, and about the backup.

use std::ops::Range;

use switchboard_api::{
    device::v1::key_response::Response,
    v1::{self, ItemStatus},
};

use super::MessengerState;
use crate::{
    content::Amendment,
    encryption::{ContentKind, HistoryPart, Notice, SafetyNumber, SignedDeviceList, Unblocks},
    messenger::{
        account::{LinkCodeError, RemoveDeviceError},
        backup::{BackupSettings, Join, PartRows, RecoveryStatus},
        linking::{PartSource, import_messages, report_history},
        local_message::{LocalMessage, StampedMessage},
        output::{MessengerEvent, MessengerOutput},
    },
};

/// The status of a response to a request about the own keys or list, and the error if it has none.
pub(super) fn read_status(response: Result<Response, String>) -> (ItemStatus, Option<String>) {
    match response {
        Ok(Response::Publish(response)) => (response.status(), None),
        Ok(Response::Remove(response)) => (response.status(), None),
        Ok(_) => (ItemStatus::Invalid, Some("the response has another kind".to_owned())),
        Err(error) => (ItemStatus::Invalid, Some(error)),
    }
}

impl MessengerState {
    /// Whether this device belongs to the account of its user, so that it can send messages.
    #[must_use]
    pub fn is_linked(&self) -> bool {
        self.account.is_linked(&self.contacts)
    }

    /// Whether this is the only device of its user. False until it is linked.
    #[must_use]
    pub fn is_only_device(&self) -> bool {
        self.account.is_only_device(&self.contacts)
    }

    /// Whether this device is new, and the account has a device that could link it.
    #[must_use]
    pub fn can_be_linked(&self) -> bool {
        self.account.awaits_link()
    }

    pub(crate) fn is_sending_history(&self) -> bool {
        !self.setups.is_empty()
    }

    pub(crate) fn has_written_to(&self, user: &[u8]) -> bool {
        self.contacts.has_written_to(user)
    }

    /// The known devices of a user.
    pub fn devices(&self, user: &[u8]) -> impl Iterator<Item = u16> {
        self.contacts.devices(user).iter().map(|identity| identity.device)
    }

    pub(super) fn other_own_devices(&self) -> Vec<u16> {
        self.account.other_devices(self.user(), &self.contacts)
    }

    /// Returns the safety number of this device's user and `user`. `None` until the devices of both
    /// are known.
    #[must_use]
    pub fn safety_number(&self, user: &[u8]) -> Option<SafetyNumber> {
        let own = self.account.user_key()?.public_key();
        let other = self.contacts.get(user)?.key()?;
        Some(SafetyNumber::new((self.user(), &own), (user, &other)))
    }

    /// Whether the key of a user has changed, and [`Self::confirm_key`] was not called since.
    #[must_use]
    pub fn has_changed_key(&self, user: &[u8]) -> bool {
        self.contacts.has_changed_key(user)
    }

    /// Accepts the new key of `user`. Call it when the person who uses this device has seen that
    /// the key has changed. The devices of `user` then get the earlier messages that are not
    /// delivered, or that they have requested.
    pub fn confirm_key(&mut self, user: &[u8], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            if this.contacts.confirm_key(user, &mut this.io) {
                this.review_undelivered(user);
                this.resends.load_messages(&this.contacts, &mut this.io);
                this.send_waiting(user);
            }
        })
    }

    /// Asks the store for the present devices and key of a user. Does nothing while offline.
    pub fn look_up(&mut self, user: &[u8], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            this.contacts.doubt_list(user);
            // A login fetches the first list of this user.
            let is_due = user != this.user() || !this.contacts.own_devices().is_empty();
            if this.io.is_online() && is_due {
                this.contacts.look_up(user, &mut this.io);
            }
        })
    }

    /// Whether the answer to [`Self::look_up`] is still to come.
    #[must_use]
    pub fn is_looking_up(&self, user: &[u8]) -> bool {
        self.io.is_online() && self.contacts.is_looking_up(user)
    }

    /// Whether the store has named the key of a user since the last [`Self::look_up`]. Otherwise
    /// the safety number may be that of a replaced key.
    #[must_use]
    pub fn has_current_key(&self, user: &[u8]) -> bool {
        self.contacts.has_fresh_list(user)
    }

    /// Whether the device is connected to a gateway.
    #[must_use]
    pub fn is_online(&self) -> bool {
        self.io.is_online()
    }

    pub(crate) fn keys_unreachable(&mut self, user: &[u8], now_ms: u64) -> MessengerOutput {
        self.contacts.mark_unreachable(user);
        self.call(now_ms, Self::open_held)
    }

    pub(super) fn receive_devices(&mut self, id: u64, user: &[u8], response: v1::DevicesResponse) {
        if !self.contacts.end_list_request(user, id, &mut self.io) {
            return;
        }
        if user == self.user() {
            return self.receive_own_devices(&response);
        }
        let version = response.device_list.as_ref().map_or(0, |list| list.version);
        if let Some(list) = response.device_list {
            let was_unknown = self.contacts.devices(user).is_empty();
            self.adopt_list(user, list.signed.into());
            if was_unknown && !self.contacts.devices(user).is_empty() {
                self.catch_up.add_new_contact(user, &mut self.io);
            }
        }
        self.contacts.compare_version(user, version);
        self.open_held();
        self.review_undelivered(user);
        self.continue_catch_up();
        self.request_missing_messages();
        self.send_waiting(user);
        self.continue_setups();
    }

    fn adopt_list(&mut self, user: &[u8], signed: Vec<u8>) {
        if self.contacts.adopt_list(user, signed, self.account.keyring_mut(), &mut self.io) {
            self.missing.request_again_soon(user);
        }
    }

    fn receive_own_devices(&mut self, response: &v1::DevicesResponse) {
        let list = self.account.read_devices_response(response);
        self.receive_own_list(list);
        // The back end or an operator has removed these devices. A server gains nothing by naming
        // others: it could also withhold their messages.
        for device in self.other_own_devices() {
            let is_removed =
                response.removed_devices.contains(&device.into()) && !self.setups.contains(device);
            if is_removed && self.account.has_current_list(&self.contacts) {
                self.account.add_removal(device);
            }
        }
        self.continue_catch_up();
        self.open_held();
        self.change_device_list();
        self.send_all_waiting();
        self.continue_setups();
    }

    fn receive_own_list(&mut self, list: Option<SignedDeviceList>) {
        let Self { io, contacts, account, backup, .. } = self;
        if account.is_resetting() {
            if let Some(accepted) = account.continue_reset(list, contacts, io) {
                self.accept_own_list(&accepted);
            }
            return;
        }
        match self.recovery.decide_join(list.as_ref(), backup, account, io) {
            Join::No => {
                if self.backup_search.admits_list(list.is_some(), backup, account, io)
                    && account.reconcile_list(list, contacts, io)
                {
                    self.missing.request_again_soon(io.user());
                }
            }
            Join::Wait => {}
            Join::With(key) => {
                if let Some(list) = &list {
                    self.adopt_own_list(list);
                }
                self.account.adopt_user_key(key);
                if let Some(list) = list
                    && self.is_linked()
                {
                    // The answer to an earlier attempt was lost.
                    self.io.emit(MessengerEvent::Linked);
                    self.accept_own_list(&list);
                } else {
                    self.account.join_list(&self.contacts, &mut self.io);
                }
            }
        }
    }

    fn adopt_own_list(&mut self, list: &SignedDeviceList) {
        let user = self.user().to_vec();
        self.adopt_list(&user, list.as_bytes().to_vec());
    }

    /// Handles the store's response to new keys of this device, to a new `list`, or to both.
    pub(super) fn receive_own_status(
        &mut self,
        status: ItemStatus,
        failure: Option<String>,
        list: Option<SignedDeviceList>,
    ) {
        let Self { io, contacts, account, .. } = self;
        match (status, list) {
            (ItemStatus::Ok, Some(list)) => self.accept_own_list(&list),
            // New keys are due once a week, so a removal by the back end is found in that time.
            (ItemStatus::Ok, None)
                if contacts.own_devices().len() > 1 && !account.is_changing_list() =>
            {
                contacts.request_own_devices(io);
            }
            (ItemStatus::Ok, None) => self.change_device_list(),
            // Another device has changed the list at the same time.
            (ItemStatus::Fenced, _) => contacts.request_changed_devices(account.user(), io),
            (status, list) => {
                if list.is_some() && failure.is_some() {
                    account.cancel_reset();
                    self.recovery.fail_join(&mut self.backup, io);
                }
                let reason = failure.unwrap_or_else(|| status.as_str_name().to_owned());
                io.emit(MessengerEvent::InvalidKeys { user: account.user().to_vec(), reason });
            }
        }
    }

    /// Adopts a device list that this device has signed and the store has accepted.
    fn accept_own_list(&mut self, list: &SignedDeviceList) {
        let is_new_account = self.account.finish_reset(list);
        if is_new_account {
            // A request for heads makes each contact look up the new list.
            self.catch_up.begin(&self.contacts, &mut self.io);
            self.setups.cancel_all(&mut self.io);
        }
        let was_linked = self.is_linked() && !is_new_account;
        let version = self.account.note_accepted_list(list);
        self.adopt_own_list(list);
        if !was_linked && self.is_linked() {
            self.io.emit(MessengerEvent::Linked);
        }
        // Without this message, the other devices would learn of the change only when they next
        // connect.
        for device in self.other_own_devices() {
            self.outbox.queue_to_own_device(
                device,
                ContentKind::NewDeviceList { version },
                &self.io,
            );
        }
        self.open_held();
        self.retry_pending_work();
    }

    pub(super) fn change_device_list(&mut self) {
        self.setups.change_device_list(&mut self.account, &self.contacts, &mut self.io);
    }

    /// Publishes new one-time keys and a new fallback key. Call it on `Event::KeysLow`. Does
    /// nothing if keys are already being published, or if the published keys may belong to another
    /// device with the same number. Beyond
    /// [`REFILLS_PER_HOUR_MAX`](crate::limits::REFILLS_PER_HOUR_MAX), a later tick publishes them.
    pub fn keys_low(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            if this.account.owns_mailbox(&this.contacts) {
                this.account.discard_one_time_keys();
                this.account.refill_keys(&mut this.io);
            }
        })
    }

    pub(crate) fn set_key_divisor(&mut self, divisor: usize) {
        self.account.set_key_divisor(divisor);
    }

    /// Removes another device of this user from the account.
    ///
    /// # Errors
    /// See [`RemoveDeviceError`].
    pub fn remove_device(
        &mut self,
        device: u16,
        now_ms: u64,
    ) -> Result<MessengerOutput, RemoveDeviceError> {
        if device == self.device() {
            return Err(RemoveDeviceError::ThisDevice);
        }
        Ok(self.call(now_ms, |this| {
            this.setups.cancel(device, &mut this.io);
            this.account.add_removal(device);
            this.change_device_list();
        }))
    }

    /// The devices of this user that have logged in, but do not belong to the account, as of the
    /// last [`Self::look_up`]. They can be removed too.
    #[must_use]
    pub fn unlinked_devices(&self) -> &[u16] {
        self.account.unlinked_devices()
    }

    /// Whether devices of this user have yet to be removed.
    #[must_use]
    pub fn is_removing_devices(&self) -> bool {
        self.account.is_removing_devices()
    }

    /// Gives the user a new key and a device list that contains only this device, and logs out the
    /// devices with other numbers. For users who have lost all other devices. The user's contacts
    /// are told that the key has changed. [`MessengerEvent::Linked`] reports
    /// that the store has accepted the new list.
    pub fn reset_account(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            this.account.begin_reset();
            if this.io.is_online() {
                this.contacts.request_own_devices(&mut this.io);
            }
        })
    }

    /// Whether the store has yet to accept or refuse a reset.
    #[must_use]
    pub fn is_resetting(&self) -> bool {
        self.account.is_resetting()
    }

    /// The text that another device of the user needs to link this device. Keep it secret until
    /// this device is linked.
    #[must_use]
    pub fn link_code(&self) -> String {
        self.account.link_code()
    }

    /// Adds a new device to the account, and passes the user's key and the history to it. `code` is
    /// its [link code](Self::link_code). It replaces a device with the same number.
    ///
    /// # Errors
    /// See [`LinkCodeError`].
    pub fn link(&mut self, code: &str, now_ms: u64) -> Result<MessengerOutput, LinkCodeError> {
        let (identity, secret) = self.account.accept_link_code(code, &mut self.contacts)?;
        Ok(self.call(now_ms, |this| {
            this.setups.begin(identity, secret, &mut this.io);
            this.continue_setups();
        }))
    }

    pub(super) fn continue_setups(&mut self) {
        if self.io.is_online() && self.account.has_current_list(&self.contacts) {
            self.setups.start_steps(
                &mut self.outbox,
                &mut self.account,
                &self.contacts,
                &mut self.io,
            );
            self.send_to_own_devices();
        }
    }

    /// Sends the next part of the history, after
    /// [`Action::LoadHistory`](crate::messenger::Action::LoadHistory). `messages` has the next
    /// messages, with `None` in place of each damaged one. As many of them are sent as fit into one
    /// part. `total` is the number of all messages.
    pub fn send_history(
        &mut self,
        for_device: u16,
        messages: &[Option<LocalMessage>],
        total: u64,
        now_ms: u64,
    ) -> MessengerOutput {
        let stamped: Vec<_> = messages.iter().map(|it| it.clone().map(|it| (it, None))).collect();
        self.send_stamped_history(for_device, &stamped, total, now_ms)
    }

    pub(crate) fn send_stamped_history(
        &mut self,
        for_device: u16,
        messages: &[Option<StampedMessage>],
        total: u64,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            // The new device does not get copies of messages that were in this device's mailbox
            // before the linking. So the last part of the history waits until this device has
            // received them.
            let has_all_messages = this.has_received_all();
            let Self { setups, outbox, contacts, io, .. } = this;
            let part = setups.next_history_part(
                for_device,
                (messages, total),
                has_all_messages,
                outbox,
                contacts,
                io,
            );
            if let Some(part) = part {
                outbox.queue_to_own_device(for_device, ContentKind::History(part), io);
                this.send_to_own_devices();
            }
        })
    }

    /// Stores a part of the history that another device of this user has sent.
    pub(super) fn receive_history(&mut self, part: &HistoryPart, source: u16) {
        let Self { io, contacts, account, outbox, catch_up, missing, .. } = self;
        part.contacts.iter().for_each(|contact| contacts.import(contact.clone(), io));
        import_messages(part, PartSource::LinkingDevice, missing, contacts, io);
        if part.is_last {
            account.stop_awaiting_history();
            // Another device may have reported a failure before it knew this device, and `source`
            // may have sent the history before that report arrived.
            for device in account.other_devices(account.user(), contacts) {
                if device != source && io.has_runtime() {
                    catch_up.ask_device(
                        account.user(),
                        device,
                        Notice::AskHeads(false),
                        outbox,
                        io,
                    );
                }
            }
        }
        report_history(account.device(), part, io);
        self.send_all_waiting();
    }

    /// Whether recovery is on, and how the last backup or restore has ended.
    #[must_use]
    pub fn recovery_status(&self) -> RecoveryStatus {
        self.backup.status(&self.account)
    }

    /// Whether this device is new, and its user has a backup. Then ask for the recovery key before
    /// [`Self::reset_account`].
    #[must_use]
    pub fn has_backup_to_restore(&self) -> bool {
        self.backup_search.has_found_backup() && !self.is_linked()
    }

    pub(crate) fn is_recovery_key_due(&self) -> bool {
        self.backup.is_key_due()
    }

    pub(crate) fn request_backup(&mut self, is_on: bool, wants_new_key: bool) -> Option<Amendment> {
        self.backup.request(is_on, wants_new_key, &self.account, &self.contacts, &mut self.io)
    }

    pub(crate) fn adopt_recovery_key(&mut self, version: u64, key: Vec<u8>) {
        self.backup.adopt_key(version, key, &mut self.io);
    }

    pub(crate) fn note_written_row(&mut self, row_id: u64) {
        self.backup.note_row(row_id);
    }

    /// Takes the next step, if one is due. Returns the rows that [`Self::upload_rows`] needs for
    /// it.
    pub(crate) fn continue_backup(&mut self) -> Option<Range<u64>> {
        self.backup.continue_update(&self.account, &self.contacts, &mut self.io)
    }

    pub(crate) fn upload_rows(&mut self, rows: PartRows) {
        self.backup.upload_rows(rows, &self.account, &mut self.io);
    }

    pub(super) fn receive_backup_response(&mut self, id: u64, response: Result<Response, String>) {
        let Self { io, access, contacts, account, signals, backup, .. } = self;
        let settings = BackupSettings {
            unblocks: access.unblocks().to_vec(),
            is_presence_allowed: signals.is_presence_allowed(),
        };
        backup.receive_response((id, response), &settings, account, contacts, io);
    }

    pub(super) fn receive_recovery_response(
        &mut self,
        id: u64,
        response: Result<Response, String>,
    ) {
        let Self { io, access, contacts, account, backup, recovery, missing, .. } = self;
        if !recovery.receive_response((id, response), backup, missing, account, contacts, io) {
            return;
        }
        if let Some(BackupSettings { unblocks, is_presence_allowed }) = recovery.take_settings() {
            access.accept_unblocks(Unblocks { unblocks }, io);
            if is_presence_allowed {
                let (signals, mut channel) = self.signal_parts();
                signals.allow_presence(true, &mut channel);
            }
        }
        self.extend_withheld_wait();
        self.continue_recovery();
    }

    pub(crate) fn begin_recovery(&mut self, text: &str) {
        if self.recovery.begin(text, &mut self.backup, &self.account, &self.contacts, &mut self.io)
        {
            self.continue_recovery();
        }
    }

    pub(super) fn continue_recovery(&mut self) {
        if self.recovery.advance(&mut self.backup, &self.account, &mut self.contacts, &mut self.io)
        {
            // Messages that came after the last backup are found like lost ones.
            self.catch_up.begin_after_loss(true, &self.contacts, &mut self.io);
            self.continue_catch_up();
        }
    }
}
