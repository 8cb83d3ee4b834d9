//! Finds messages that this device has lost, although no later message of their chain has shown it.
//!
//! At each login, the device compares the history of its mailbox with what it remembers. After a
//! loss, it asks the devices of its user and of all contacts for their [heads](super::heads).
//!
//! | what has happened | what else is done |
//! |---|---|
//! | messages have expired, were purged or found no room | |
//! | the database is an old copy, or runs twice | new sessions and keys |
//! | the store was restored | new keys; undelivered messages are repeated |

use prost::Message as _;
use switchboard_api::v1::MailboxHistory;

use super::{
    Change, MessengerEvent, MessengerOutput, MessengerState, ReceivedMessage,
    heads::{AskProgress, HeadsRequest},
};
use crate::{
    encryption::{Notice, StoredRecord},
    limits::PASSED_MESSAGES_MAX,
    protocol::Login,
};

const RECORD_NAME: &str = "mailbox";

/// What a device remembers of its mailbox. It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MailboxMemory {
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
    /// Whether these users need new encryption sessions.
    #[prost(bool, tag = "6")]
    is_old_copy: bool,
    /// The highest seq that was handled before its turn, to link this device.
    #[prost(uint64, tag = "7")]
    early_seq: u64,
    /// The devices that have asked for heads. They ask once, so the answer must survive a restart.
    #[prost(message, repeated, tag = "8")]
    pub(super) to_answer: Vec<HeadsRequest>,
    /// Whether this device has ever lost messages. They may be from users whom it meets only later.
    #[prost(bool, tag = "9")]
    pub(super) has_lost_messages: bool,
    /// The messages that are not handled, although later ones may be.
    #[prost(fixed64, repeated, tag = "10")]
    passed_seqs: Vec<u64>,
}

impl MailboxMemory {
    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name == RECORD_NAME
    }

    pub(super) fn record_early(&mut self, seq: u64) {
        self.early_seq = self.early_seq.max(seq);
    }

    /// Whether a message was handled before, and its acknowledgement was lost. The time is compared
    /// too, because the seqs of a store that was created anew begin again.
    pub(super) fn has_handled(&self, message: &ReceivedMessage) -> bool {
        (1..=self.seq).contains(&message.seq)
            && message.stored_at_ms <= self.stored_at_ms
            && !self.passed_seqs.contains(&message.seq)
    }
}

impl MessengerState {
    pub(super) fn store_mailbox_memory(&mut self) {
        let value = self.mailbox.encode_to_vec();
        self.output
            .changes
            .push(Change::PutRecord(StoredRecord { name: RECORD_NAME.to_owned(), value }));
    }

    pub(super) fn record_passed(&mut self, seq: u64) {
        let seqs = &mut self.mailbox.passed_seqs;
        if !seqs.contains(&seq) {
            // Only messages that have expired in the mailbox can fill the list.
            if seqs.len() > 2 * PASSED_MESSAGES_MAX {
                seqs.remove(0);
            }
            seqs.push(seq);
            self.store_mailbox_memory();
        }
    }

    pub(super) fn record_handled(&mut self, seq: u64, stored_at_ms: u64) {
        if let Some(position) = self.mailbox.passed_seqs.iter().position(|it| *it == seq) {
            self.mailbox.passed_seqs.remove(position);
            self.store_mailbox_memory();
        }
        if seq != 0 && (seq > self.mailbox.seq || stored_at_ms > self.mailbox.stored_at_ms) {
            if seq < self.mailbox.seq {
                // The store was created anew, and its seqs begin again.
                self.mailbox.early_seq = 0;
            }
            (self.mailbox.seq, self.mailbox.stored_at_ms) = (seq, stored_at_ms);
            self.store_mailbox_memory();
        }
    }

    /// Like [`Self::connected`], with all that the gateway has said.
    pub(crate) fn logged_in(&mut self, login: Login, epoch: u64, now_ms: u64) -> MessengerOutput {
        (self.is_online, self.key_status, self.is_mailbox_drained) =
            (true, login.key_status, false);
        self.access.log_in(login.access_version);
        self.call(now_ms, |messenger| {
            if messenger.device() == 0 {
                messenger.keyring.set_device(login.device);
            }
            if let Some(history) = login.mailbox_history {
                messenger.compare_mailbox_history(history, epoch);
            }
            messenger.retry_pending_work();
        })
    }

    fn compare_mailbox_history(&mut self, history: MailboxHistory, epoch: u64) {
        let last_epoch = std::mem::replace(&mut self.mailbox.epoch, epoch);
        // A device that a reset has left out belongs to the account again if a restore undoes it.
        let was_linked = self.own_devices().contains(&self.keyring.identity());
        if let Some(last) = self.mailbox.history.replace(history).filter(|_| was_linked) {
            let is_restored = history.generation != last.generation || epoch < last_epoch;
            let known_seq = self.mailbox.seq.max(self.mailbox.early_seq).max(last.acknowledged_seq);
            let is_old_copy =
                history.acknowledged_epoch > last_epoch || history.acknowledged_seq > known_seq;
            let has_losses = history.losses != last.losses || !history.has_keys;
            if is_restored {
                self.doubt_deliveries(None);
                self.backup.note_change();
            }
            if is_restored || is_old_copy {
                self.key_status.one_time_keys = 0;
            }
            self.mailbox.is_old_copy |= is_old_copy;
            let reasons = [
                (is_old_copy, "the database of this device is an old copy, or is in use twice"),
                (is_restored, "the server was restored from a backup"),
                (has_losses, "messages for this device have expired or were deleted"),
            ];
            if let Some((_, reason)) = reasons.iter().find(|(has_happened, _)| *has_happened) {
                self.mailbox.has_lost_messages = true;
                // The rest of the history may be lost too. Its messages are then requested.
                self.account.set_history_source(None);
                self.begin_catch_up();
                self.output
                    .events
                    .push(MessengerEvent::CatchingUp { reason: (*reason).to_owned() });
            }
        }
        self.store_mailbox_memory();
    }

    pub(super) fn begin_catch_up(&mut self) {
        let users = self.contacts.iter().filter(|(_, contact)| contact.key().is_some());
        self.mailbox.to_ask.extend(users.map(|(user, _)| user.clone()));
        self.mailbox.to_ask.sort_unstable();
        self.mailbox.to_ask.dedup();
        self.store_mailbox_memory();
        self.asked_for_heads.clear();
    }

    /// Asks a user whose first key has just become known, if a loss may have included this user.
    pub(super) fn catch_up_with_new_contact(&mut self, user: &[u8]) {
        if self.mailbox.has_lost_messages && !self.mailbox.to_ask.iter().any(|it| it == user) {
            self.mailbox.to_ask.push(user.to_vec());
            self.store_mailbox_memory();
        }
    }

    /// Asks the user's devices apart from `source`. They may have told of a failure before they knew
    /// this device, and `source` may have sent the history before it heard that.
    pub(super) fn catch_up_after_history(&mut self, source: u16) {
        let user = self.user.clone();
        for device in self.other_devices(&user) {
            // Only the runtime can use the answer.
            if device != source && self.row_work.is_some() {
                self.queue_request(&user, device, Vec::new(), Some(Notice::AskHeads(false)), None);
                self.catch_up_after_restart(&user);
            }
        }
    }

    /// Makes the next process ask a user, if this one ends before its queued notices have left.
    pub(super) fn catch_up_after_restart(&mut self, user: &[u8]) {
        if !self.mailbox.to_ask.iter().any(|it| it == user) {
            self.mailbox.to_ask.push(user.to_vec());
            self.asked_for_heads.insert(user.to_vec(), AskProgress::Queued);
            self.store_mailbox_memory();
        }
    }

    /// Takes the next step for each user who has yet to be asked.
    pub(super) fn continue_catch_up(&mut self) {
        if !self.is_online || !self.is_linked() {
            return;
        }
        for user in self.mailbox.to_ask.clone() {
            let is_requested = self.contacts.get(&user).is_some_and(|it| it.is_requested);
            match self.asked_for_heads.get(&user) {
                None => {
                    self.look_up_devices(&user);
                    self.asked_for_heads.insert(user, AskProgress::LookingUp);
                }
                Some(AskProgress::LookingUp) if !is_requested => {
                    let devices = self.other_devices(&user);
                    if self.mailbox.is_old_copy {
                        self.contacts
                            .entry(user.clone())
                            .or_default()
                            .with_lost_session
                            .extend(devices);
                    }
                    self.notify_devices(&user, &Notice::AskHeads(true));
                    self.asked_for_heads.insert(user.clone(), AskProgress::Queued);
                    self.send_waiting(&user);
                }
                Some(AskProgress::Queued) if !self.has_unsent_notice(&user) => {
                    self.asked_for_heads.remove(&user);
                    self.mailbox.to_ask.retain(|other| *other != user);
                    self.mailbox.is_old_copy &= !self.mailbox.to_ask.is_empty();
                    self.store_mailbox_memory();
                }
                Some(_) => {}
            }
        }
    }
}
