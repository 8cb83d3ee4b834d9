//! Finds lost messages that no later message of their chain reveals.
//!
//! At each login, the device compares the history of its mailbox with what it remembers. After a
//! loss, it asks the devices of its user and of all contacts for their [heads].
//!
//! | what has happened | what else is done |
//! |---|---|
//! | messages have expired, were purged or found no room | |
//! | the database is an old copy, or runs twice | new sessions and keys |
//! | the store was restored | new keys; undelivered messages are repeated |
//!
//! After a loss, the device waits briefly for the answers of the user's other devices. It may have
//! lost both a disappearing message and the notice that its timer has started. If the sender then
//! repeats the message, only those devices know that it has run out.
//!
//! Withheld messages wait only a limited time for the device to catch up. That wait needs no
//! connection. Its start is stored, so it continues after a restart, and all processes of a device
//! agree on its end. It runs by the device's clock, because a process knows the servers' time only
//! after a login.

mod heads;

use std::collections::HashMap;

use prost::Message as _;
use switchboard_api::v1::MailboxHistory;

use self::heads::HeadsRequest;
use crate::{
    encryption::{Notice, StoredRecord},
    limits::{OWN_ANSWERS_WAIT_MS, PASSED_MESSAGES_MAX, WITHHELD_WAIT_MS},
    messenger::{
        access::AccessState,
        account::Account,
        contacts::{Contact, Contacts},
        io::MessengerIo,
        output::{DeviceAddress, MessengerEvent},
        sending::Outbox,
    },
};

pub(crate) use self::heads::{accept_heads, select_heads};

const RECORD_NAME: &str = "mailbox";

/// What a device remembers of its mailbox. It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
struct MailboxMemory {
    /// The seq and the time of the last message that was handled.
    #[prost(uint64, tag = "1")]
    seq: u64,
    #[prost(uint64, tag = "2")]
    stored_at_ms: u64,
    /// The epoch of the last login that had a history.
    #[prost(uint64, tag = "3")]
    epoch: u64,
    #[prost(message, optional, tag = "4")]
    history: Option<MailboxHistory>,
    /// The users whose devices have yet to be asked for their heads.
    #[prost(bytes = "vec", repeated, tag = "5")]
    to_ask: Vec<Vec<u8>>,
    /// True if the database is an old copy, so that the users in `to_ask` need new sessions.
    #[prost(bool, tag = "6")]
    is_old_copy: bool,
    /// The highest seq that was handled before its turn, to link this device.
    #[prost(uint64, tag = "7")]
    early_seq: u64,
    /// The devices that have asked for heads. They ask once, so the answer must survive a restart.
    #[prost(message, repeated, tag = "8")]
    to_answer: Vec<HeadsRequest>,
    /// True once this device has lost messages. Their senders may be users that it meets later.
    #[prost(bool, tag = "9")]
    has_lost_messages: bool,
    /// The messages that are not handled, although later ones may be.
    #[prost(fixed64, repeated, tag = "10")]
    passed_seqs: Vec<u64>,
    /// The user's other devices that have not answered since the last loss.
    #[prost(fixed64, repeated, tag = "11")]
    awaited_devices: Vec<u64>,
    /// The end of the wait for `awaited_devices`, by the servers' clock.
    #[prost(uint64, tag = "12")]
    awaited_until_ms: u64,
    /// The start of the wait of the withheld messages, by this device's clock. 0 if the wait was
    /// ended early, and in the records of release 0.5.
    #[prost(uint64, tag = "13")]
    withheld_since_ms: u64,
    /// True from a restore of this device until its next loss. Only then does it take over what the
    /// user's other devices have read, because a program may handle each message on each device.
    #[prost(bool, tag = "14")]
    is_after_restore: bool,
}

/// How far this process has come with asking a user for heads, or with an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AskProgress {
    /// The step waits for the list of devices, or for the search of the database.
    LookingUp,
    Queued,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    memory: MailboxMemory,
    /// The progress for the users in `memory.to_ask`.
    asked: HashMap<Vec<u8>, AskProgress>,
    /// The progress for the devices in `memory.to_answer`.
    answers: HashMap<DeviceAddress, AskProgress>,
}

impl CatchUp {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name == RECORD_NAME
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        self.memory = MailboxMemory::decode(&record.value[..]).ok()?;
        Some(())
    }

    /// Adopts the changes of another process, and keeps the progress of this one.
    pub(crate) fn refresh(&mut self, loaded: Self) {
        self.memory = loaded.memory;
    }

    fn store(&self, io: &mut MessengerIo) {
        io.put_record(StoredRecord {
            name: RECORD_NAME.to_owned(),
            value: self.memory.encode_to_vec(),
        });
    }

    /// Whether a message was handled before, and its acknowledgement was lost. The time is compared
    /// too, because a recreated store begins its seqs again.
    pub(crate) fn has_handled(&self, seq: u64, stored_at_ms: u64) -> bool {
        (1..=self.memory.seq).contains(&seq)
            && stored_at_ms <= self.memory.stored_at_ms
            && !self.memory.passed_seqs.contains(&seq)
    }

    /// Records a message that was handled before its turn, to link this device.
    pub(crate) fn record_early(&mut self, seq: u64, io: &mut MessengerIo) {
        self.memory.early_seq = self.memory.early_seq.max(seq);
        self.store(io);
    }

    /// Records a held message that later messages may pass.
    pub(crate) fn record_passed(&mut self, seq: u64, io: &mut MessengerIo) {
        let seqs = &mut self.memory.passed_seqs;
        if !seqs.contains(&seq) {
            // Only messages that have expired in the mailbox can fill the list.
            if seqs.len() > 2 * PASSED_MESSAGES_MAX {
                seqs.remove(0);
            }
            seqs.push(seq);
            self.store(io);
        }
    }

    pub(crate) fn record_handled(&mut self, seq: u64, stored_at_ms: u64, io: &mut MessengerIo) {
        if let Some(position) = self.memory.passed_seqs.iter().position(|it| *it == seq) {
            self.memory.passed_seqs.remove(position);
            self.store(io);
        }
        if seq != 0 && (seq > self.memory.seq || stored_at_ms > self.memory.stored_at_ms) {
            if seq < self.memory.seq {
                // The store was recreated, and its seqs begin again.
                self.memory.early_seq = 0;
            }
            self.memory.seq = seq;
            self.memory.stored_at_ms = stored_at_ms;
            self.store(io);
        }
    }

    /// Begins to catch up if the history at a login shows a loss. Returns whether the store was
    /// restored from a backup.
    pub(crate) fn compare_history(
        &mut self,
        history: MailboxHistory,
        epoch: u64,
        account: &mut Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) -> bool {
        let last_epoch = std::mem::replace(&mut self.memory.epoch, epoch);
        // A device that a reset has left out belongs to the account again if a restore undoes it.
        let was_linked = contacts.own_devices().contains(&account.keyring().identity());
        let mut is_restored = false;
        let last_history = self.memory.history.replace(history);
        if was_linked && let Some(last) = last_history {
            is_restored = history.generation != last.generation || epoch < last_epoch;
            let known_seq = self.memory.seq.max(self.memory.early_seq).max(last.acknowledged_seq);
            let is_old_copy =
                history.acknowledged_epoch > last_epoch || history.acknowledged_seq > known_seq;
            let has_losses = history.losses != last.losses || !history.has_keys;
            if is_restored || is_old_copy {
                account.discard_one_time_keys();
            }
            self.memory.is_old_copy |= is_old_copy;
            let reasons = [
                (is_old_copy, "the database of this device is an old copy, or is in use twice"),
                (is_restored, "the server was restored from a backup"),
                (has_losses, "messages for this device have expired or were deleted"),
            ];
            if let Some((_, reason)) = reasons.iter().find(|(has_happened, _)| *has_happened) {
                // The rest of the history may be lost too. Its messages are then requested.
                account.stop_awaiting_history();
                self.begin_after_loss(false, contacts, io);
                io.emit(MessengerEvent::CatchingUp { reason: (*reason).to_owned() });
            }
        }
        if self.memory.to_ask.iter().any(|user| user == io.user()) {
            self.await_own_answers(&account.other_devices(io.user(), contacts), io);
        }
        self.store(io);
        is_restored
    }

    pub(crate) fn has_lost_messages(&self) -> bool {
        self.memory.has_lost_messages
    }

    pub(crate) fn is_after_restore(&self) -> bool {
        self.memory.is_after_restore
    }

    /// Like [`Self::begin`], and also asks each user whom this device meets later.
    pub(crate) fn begin_after_loss(
        &mut self,
        is_restore: bool,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        self.memory.is_after_restore = is_restore;
        self.memory.has_lost_messages = true;
        self.begin(contacts, io);
    }

    /// Marks all known users as due to be asked.
    pub(crate) fn begin(&mut self, contacts: &Contacts, io: &mut MessengerIo) {
        let users = contacts.iter().filter(|(_, contact)| contact.key().is_some());
        self.memory.to_ask.extend(users.map(|(user, _)| user.clone()));
        self.memory.to_ask.sort_unstable();
        self.memory.to_ask.dedup();
        self.store(io);
        self.asked.clear();
    }

    /// Returns false if the user is already due to be asked.
    fn add_user(&mut self, user: &[u8], io: &mut MessengerIo) -> bool {
        let is_new = !self.memory.to_ask.iter().any(|it| it == user);
        if is_new {
            self.memory.to_ask.push(user.to_vec());
            self.store(io);
        }
        is_new
    }

    /// Asks a user whose first key has just become known, if a loss may have included this user.
    pub(crate) fn add_new_contact(&mut self, user: &[u8], io: &mut MessengerIo) {
        if self.memory.has_lost_messages {
            self.add_user(user, io);
        }
    }

    /// Queues a notice that makes a device send its heads. If this process ends before the notice
    /// has left, the next process asks all devices of the user.
    pub(crate) fn ask_device(
        &mut self,
        user: &[u8],
        device: u16,
        notice: Notice,
        outbox: &mut Outbox,
        io: &mut MessengerIo,
    ) {
        outbox.queue_notice(user, device, notice, io);
        if self.add_user(user, io) {
            self.asked.insert(user.to_vec(), AskProgress::Queued);
        }
    }

    pub(crate) fn users_to_ask(&self) -> Vec<Vec<u8>> {
        self.memory.to_ask.clone()
    }

    /// Takes the next step in asking a user. Returns whether it has queued notices.
    pub(crate) fn continue_asking(
        &mut self,
        user: &[u8],
        outbox: &mut Outbox,
        account: &Account,
        contacts: &mut Contacts,
        access: &AccessState,
        io: &mut MessengerIo,
    ) -> bool {
        match self.asked.get(user) {
            None => {
                contacts.look_up_for_repair(user, access, io);
                self.asked.insert(user.to_vec(), AskProgress::LookingUp);
            }
            Some(AskProgress::LookingUp)
                if !contacts.get(user).is_some_and(Contact::is_list_requested) =>
            {
                for device in account.other_devices(user, contacts) {
                    if self.memory.is_old_copy {
                        contacts.lose_session(user, device);
                    }
                    outbox.queue_notice(user, device, Notice::AskHeads(true), io);
                }
                self.asked.insert(user.to_vec(), AskProgress::Queued);
                return true;
            }
            Some(AskProgress::Queued) if !outbox.has_unsent_notice(user) => {
                self.asked.remove(user);
                self.memory.to_ask.retain(|other| other != user);
                self.memory.is_old_copy &= !self.memory.to_ask.is_empty();
                self.store(io);
            }
            Some(_) => {}
        }
        false
    }

    fn await_own_answers(&mut self, devices: &[u16], io: &MessengerIo) {
        self.memory.awaited_devices = devices.iter().copied().map(u64::from).collect();
        self.memory.awaited_until_ms = io.server_time_ms().saturating_add(OWN_ANSWERS_WAIT_MS);
    }

    /// Call it when another device of this user has sent heads. That device sends its timers first.
    pub(crate) fn record_own_answer(&mut self, device: u16, io: &mut MessengerIo) {
        let awaited = &mut self.memory.awaited_devices;
        if let Some(position) = awaited.iter().position(|other| *other == u64::from(device)) {
            awaited.remove(position);
            self.store(io);
        }
    }

    /// How much longer this device waits for the answers. `None` if it does not wait.
    pub(crate) fn own_answers_wait_ms(&self, io: &MessengerIo) -> Option<u64> {
        let left_ms = self.memory.awaited_until_ms.saturating_sub(io.server_time_ms());
        // A longer wait means that the clock was set back.
        let is_running = (1..=OWN_ANSWERS_WAIT_MS).contains(&left_ms);
        (is_running && !self.memory.awaited_devices.is_empty()).then_some(left_ms)
    }

    pub(crate) fn start_withheld_wait(&mut self, io: &mut MessengerIo) {
        self.set_withheld_since(io.now_ms(), io);
    }

    pub(crate) fn end_withheld_wait(&mut self, io: &mut MessengerIo) {
        self.set_withheld_since(0, io);
    }

    fn set_withheld_since(&mut self, since_ms: u64, io: &mut MessengerIo) {
        if self.memory.withheld_since_ms != since_ms {
            self.memory.withheld_since_ms = since_ms;
            self.store(io);
        }
    }

    /// How much of the wait is left when the device's clock shows `now_ms`.
    pub(crate) fn withheld_wait_ms(&self, now_ms: u64) -> u64 {
        let since_ms = self.memory.withheld_since_ms;
        // A start in the future means that the clock was set back.
        if since_ms == 0 || since_ms > now_ms {
            return 0;
        }
        WITHHELD_WAIT_MS.saturating_sub(now_ms - since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{encryption::StoredRecord, messenger::repair::catch_up::RECORD_NAME};

    fn load(value: &[u8]) -> CatchUp {
        let record = StoredRecord { name: RECORD_NAME.to_owned(), value: value.to_vec() };
        let mut catch_up = CatchUp::default();
        catch_up.add_record(&record).unwrap();
        catch_up
    }

    #[test]
    fn messages_that_release_0_5_has_withheld_wait_no_longer() {
        let awaits_device_2 = [90, 8, 2, 0, 0, 0, 0, 0, 0, 0, 96, 100];
        assert_eq!(load(&awaits_device_2).withheld_wait_ms(50), 0);
    }

    #[test]
    fn the_stored_form_is_stable() {
        let since_100_ms = [104, 100];
        assert_eq!(load(&since_100_ms).withheld_wait_ms(1_100), WITHHELD_WAIT_MS - 1_000);
    }
}
