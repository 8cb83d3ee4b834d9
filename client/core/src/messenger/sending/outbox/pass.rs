//! Encrypts and sends the waiting messages to one user, for the user's current devices.

use switchboard_api::limits::BODY_BYTES_MAX;

use super::{Outbox, Setback, UnsentMessage};
use crate::{
    encryption::{ContentKind, DeviceIdentity, Extension, MessageHeader, Stamp},
    limits::{ENCRYPTED_AHEAD_MAX, ENCRYPTED_AHEAD_RESERVE, SIGNAL_CLOCK_SKEW_MAX_MS},
    messenger::{
        access::AccessState,
        account::Account,
        contacts::Contacts,
        io::MessengerIo,
        output::{Action, EncryptedMessage, MessengerEvent},
        sending::undelivered::UndeliveredMessages,
    },
};

/// One pass over the queue of `user`, with the parts that it needs.
pub(crate) struct SendPass<'a> {
    pub(crate) user: &'a [u8],
    /// True while a late copy is on its way. The copy of the next message would overtake it.
    pub(crate) awaits_late_copy: bool,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) undelivered: &'a mut UndeliveredMessages,
    pub(crate) account: &'a mut Account,
    pub(crate) contacts: &'a mut Contacts,
    pub(crate) access: &'a AccessState,
    pub(crate) io: &'a mut MessengerIo,
}

impl SendPass<'_> {
    /// Sends what can be sent. If the list of devices or keys are missing, requests them instead.
    pub(crate) fn run(&mut self) {
        let user = self.user;
        if self.access.is_blocked(user) {
            self.outbox.drop_repairs(user);
        }
        if !self.has_work() || !self.prepare_sessions() {
            return;
        }
        let recipients = self.account.devices_with_session(user, self.contacts);
        let own = self.account.devices_with_session(self.io.user(), self.contacts);
        self.send_to_single_devices(&recipients);
        let queue = self.outbox.entry(user);
        if queue.waiting.is_empty() || queue.awaits_refusals(self.contacts.version(user)) {
            return;
        }
        if recipients.is_empty() {
            if user != self.io.user() {
                // The known devices may have no keys because others have replaced them.
                self.contacts.look_up_hourly(user, self.access, self.io);
                return self.report_waiting_for_keys();
            }
            // The user has no other device, so every device already has the message.
            while let Some(message) = queue.waiting.pop_front() {
                self.undelivered.confirm_sent(user, message.message_id, self.io);
            }
            return;
        }
        queue.is_wait_reported = false;
        while self.may_encrypt()
            && !self.awaits_late_copy
            && let Some(message) = self.take_next_permitted()
        {
            self.encrypt_and_send(message, &recipients, &own);
        }
    }

    /// Whether a message waits, and this device may send it.
    fn has_work(&mut self) -> bool {
        let Some(queue) = self.outbox.queues.get(self.user).filter(|it| !it.is_postponed()) else {
            return false;
        };
        let is_empty =
            queue.waiting.is_empty() && (queue.to_single_devices.is_empty() || !self.may_repair());
        // If the list of the user's devices has changed, this device may have been removed.
        !is_empty
            && self.io.is_online()
            && self.account.is_linked(self.contacts)
            && self.account.owns_mailbox(self.contacts)
    }

    fn may_repair(&mut self) -> bool {
        self.contacts.may_repair(self.user, self.access, self.io)
    }

    /// Requests the list and the session keys that are missing. Returns false if the messages wait.
    fn prepare_sessions(&mut self) -> bool {
        let user = self.user;
        match self.contacts.get(user) {
            Some(contact) if contact.awaits_keys() => {}
            Some(contact) if contact.has_no_usable_list() => self.report_waiting_for_keys(),
            Some(contact) if !contact.devices().is_empty() => {
                let own_user = self.io.user().to_vec();
                let is_waiting_for_own = user != own_user && self.claim_missing_sessions(&own_user);
                return !self.claim_missing_sessions(user) && !is_waiting_for_own;
            }
            _ => self.contacts.request_devices(user, self.io),
        }
        false
    }

    fn claim_missing_sessions(&mut self, user: &[u8]) -> bool {
        let is_for_repairs = self.outbox.queues.get(user).is_some_and(|it| it.waiting.is_empty());
        self.contacts.claim_missing_sessions(user, is_for_repairs, self.account.keyring(), self.io)
    }

    fn report_waiting_for_keys(&mut self) {
        let queue = self.outbox.entry(self.user);
        // Only messages of the application are reported.
        if !queue.waiting.is_empty() && !std::mem::replace(&mut queue.is_wait_reported, true) {
            self.io.emit(MessengerEvent::WaitingForKeys { user: self.user.to_vec() });
        }
    }

    /// A message waits while there is no session with its device. It fails if the device was
    /// removed. A request also fails if the device has no keys.
    fn send_to_single_devices(&mut self, readers: &[DeviceIdentity]) {
        let user = self.user;
        for message in std::mem::take(&mut self.outbox.entry(user).to_single_devices) {
            let device = message.to_device.unwrap_or(0);
            let stamp = message.extension.stamp.as_ref();
            let has_session = readers.iter().any(|reader| reader.device == device);
            if self.contacts.awaits_confirmed_key(user, &message.content, stamp, self.io) {
                self.outbox.setbacks.push(Setback::AwaitsConfirmedKey(message.message_id));
            } else if self.may_encrypt() && self.may_repair() && has_session {
                self.encrypt_and_send(message, readers, &[]);
            } else if !self.has_other_device(device) {
                self.outbox.fail(message, "the device was removed".to_owned());
            } else if matches!(message.content.kind, ContentKind::Resend { .. })
                && !has_session
                && self.contacts.get(user).is_some_and(|it| it.lacks_keys_of(device))
            {
                self.outbox.fail(message, "the device has no keys".to_owned());
            } else {
                self.outbox.entry(user).to_single_devices.push(message);
            }
        }
    }

    /// Whether the user has a device with this number, apart from this device.
    fn has_other_device(&self, number: u16) -> bool {
        let mut devices = self.contacts.devices(self.user).iter();
        devices.any(|it| it.device == number && !self.account.is_this_device(self.user, it))
    }

    /// Whether another message may be encrypted now. A copy in flight becomes unreadable if its
    /// reader has to skip too many later ones; see [`ENCRYPTED_AHEAD_MAX`].
    fn may_encrypt(&self) -> bool {
        if self.account.is_only_device(self.contacts) {
            return true;
        }
        let Outbox { queues, abandoned_copies, .. } = &*self.outbox;
        let mut in_flight = 0;
        let mut abandoned = 0;
        for queue in queues.values() {
            for message in queue.in_flight.iter().filter(|it| !it.is_postponed) {
                in_flight += 1;
                abandoned = abandoned.max(abandoned_copies - message.abandoned_before);
            }
        }
        let is_busy = queues.get(self.user).is_some_and(|queue| !queue.in_flight.is_empty());
        let reserve = if is_busy { ENCRYPTED_AHEAD_RESERVE } else { 0 };
        in_flight + abandoned + reserve < ENCRYPTED_AHEAD_MAX
    }

    /// Takes the oldest waiting message that the user's current key may read. Later messages pass
    /// one that is held back, because a program may never confirm a key.
    fn take_next_permitted(&mut self) -> Option<UnsentMessage> {
        let user = self.user;
        let contact = self.contacts.get(user)?;
        let queue = self.outbox.queues.get_mut(user)?;
        let is_permitted =
            |it: &UnsentMessage| user == self.io.user() || it.is_readable_by(contact);
        let position = queue.waiting.iter().position(is_permitted);
        let is_holding = !queue.waiting.is_empty() && position != Some(0);
        if !std::mem::replace(&mut queue.is_hold_reported, is_holding) && is_holding {
            self.io.emit(MessengerEvent::WaitingForConfirmation { user: user.to_vec() });
        }
        queue.waiting.remove(position?)
    }

    fn encrypt_and_send(
        &mut self,
        mut message: UnsentMessage,
        recipients: &[DeviceIdentity],
        own: &[DeviceIdentity],
    ) {
        let user = self.user;
        let message_id = message.sending_id();
        let to_device = message.to_device;
        let is_tombstone = message_id != message.message_id;
        if is_tombstone {
            self.undelivered.record_repeat(user, message.message_id, message_id, self.io);
        }
        let to_one: Vec<DeviceIdentity> =
            recipients.iter().filter(|it| Some(it.device) == to_device).copied().collect();
        let is_to_self = user == self.io.user();
        let is_copy = is_to_self && message.content.to_user != user;
        let readers = match to_device {
            Some(_) if is_copy => [&[][..], &to_one],
            Some(_) => [&to_one, &[][..]],
            None => [recipients, own],
        };
        let extension = self.prepare_extension(&mut message, readers);
        // A device that cannot decrypt such an envelope leaves no gap for it.
        let has_no_row =
            to_device.is_some() || is_tombstone || message.transient_until_ms().is_some();
        let header = MessageHeader {
            message_id,
            from_user: self.io.user(),
            from_device: self.account.device(),
        };
        let keyring = self.account.keyring_mut();
        let body =
            match keyring.seal_extended(&header, &message.content, &extension, readers, has_no_row)
            {
                Ok(body) if body.len() <= BODY_BYTES_MAX => body,
                Ok(body) => {
                    let length = body.len();
                    let reason = format!(
                        "the encrypted message has {length} bytes: the limit is {BODY_BYTES_MAX}"
                    );
                    return self.outbox.fail(message, reason);
                }
                Err(error) => return self.outbox.fail(message, error.to_string()),
            };
        let list_version = self.contacts.version(user);
        if to_device.is_some() {
            self.contacts.charge_repair(user, 1 + body.len() as u32 / 1024, self.io);
        }
        self.io.act(Action::Send(EncryptedMessage {
            message_id,
            to_user: user.to_vec(),
            to_device: to_device.unwrap_or(0),
            body,
            to_own_devices: to_device.is_none() && !is_to_self && !own.is_empty(),
            device_list_version: to_device.is_none().then_some(list_version),
        }));
        message.list_version = list_version;
        message.abandoned_before = self.outbox.abandoned_copies;
        message.is_postponed = false;
        self.outbox.entry(user).in_flight.push_back(message);
    }

    /// The extension as it is encrypted for devices of the recipient and of the sender. A message
    /// to all devices counts as written for the recipient's current key from now on.
    fn prepare_extension(
        &mut self,
        message: &mut UnsentMessage,
        [recipients, own]: [&[DeviceIdentity]; 2],
    ) -> Extension {
        let user = self.user;
        let mut extension = message.extension.clone();
        let Some(stamp) = &mut extension.stamp else { return extension };
        let is_to_self = user == self.io.user();
        if !recipients.is_empty()
            && !is_to_self
            && let Some(contact) = self.contacts.get(user)
        {
            let key = contact.key_prefix();
            let had_old_key = message.to_device.is_some_and(|it| contact.has_outlived_key(it));
            stamp.is_first_for_key |=
                !had_old_key && !stamp.user_key.is_empty() && stamp.user_key != key;
            stamp.user_key = key;
        }
        let server_ms = self.io.server_time_ms();
        if message.to_device.is_none() {
            let is_far =
                server_ms.abs_diff(message.content.written_at_ms) > SIGNAL_CLOCK_SKEW_MAX_MS;
            stamp.sent_at_ms = if is_far { server_ms } else { 0 };
            self.undelivered.record_encryption(
                user,
                message.message_id,
                stamp,
                recipients,
                self.io,
            );
            message.extension.stamp = Some(stamp.clone());
        }
        let has_own_readers = !own.is_empty() || is_to_self;
        let user_key = if has_own_readers { stamp.user_key.clone() } else { Vec::new() };
        *stamp = Stamp { user_key, repeats: 0, ..stamp.clone() };
        if !(is_to_self && stamp.has_timer_started) {
            stamp.rewind_timer(server_ms);
        }
        extension
    }
}
