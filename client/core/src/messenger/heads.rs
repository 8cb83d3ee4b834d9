//! Tells other devices the *heads* of the chains, which are their last messages.
//!
//! A device asks once for each loss. Three rules make sure that it learns all heads:
//! - A request is stored until its answer has left.
//! - A device that has lost messages may have lost a request, so it lets the others ask again.
//! - A device may answer before it has caught up itself, so it passes new heads on.

use super::{
    LocalMessage, MessageKey, MessengerOutput, MessengerState, SendAttempt, StampedMessage,
    row_work::{DeviceAddress, RowTask},
};
use crate::{
    encryption::{Head, Heads, Notice},
    limits::{HEADS_PER_NOTICE_MAX, IDS_PER_NOTICE_MAX},
};

/// How far this process has come with asking a user for heads, or with an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AskProgress {
    /// It waits for the list of devices, or for the search of the database.
    LookingUp,
    Queued,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HeadsRequest {
    #[prost(bytes = "vec", tag = "1")]
    user: Vec<u8>,
    #[prost(uint32, tag = "2")]
    device: u32,
    /// Whether the other device wants to be asked too.
    #[prost(bool, tag = "3")]
    asks_in_return: bool,
}

impl HeadsRequest {
    fn asker(&self) -> DeviceAddress {
        (self.user.clone(), self.device as u16)
    }
}

fn to_head(message: &LocalMessage) -> Head {
    Head {
        from_user: message.key.from_user.clone(),
        message_id: message.key.message_id.to_vec(),
        conversation: message.conversation.clone(),
        ..Head::default()
    }
}

impl MessengerState {
    pub(super) fn accept_heads_request(&mut self, asker: DeviceAddress, asks_in_return: bool) {
        let earlier = self.mailbox.to_answer.extract_if(.., |it| it.asker() == asker).last();
        let asks_in_return = asks_in_return || earlier.is_some_and(|it| it.asks_in_return);
        let request = HeadsRequest { user: asker.0, device: asker.1.into(), asks_in_return };
        self.answer_heads_request(&request);
        self.mailbox.to_answer.push(request);
        self.store_mailbox_memory();
    }

    fn answer_heads_request(&mut self, request: &HeadsRequest) {
        let asker = request.asker();
        if request.asks_in_return {
            self.queue_request(&asker.0, asker.1, Vec::new(), Some(Notice::AskHeads(false)), None);
        }
        // Only the runtime can search the database.
        let progress =
            if self.row_work.is_some() { AskProgress::LookingUp } else { AskProgress::Queued };
        self.heads_answers.insert(asker.clone(), progress);
        self.add_row_task(RowTask::FindHeads { asker });
    }

    /// Forgets the requests whose answers have left, and answers those of another process.
    pub(super) fn continue_heads_answers(&mut self) {
        for request in self.mailbox.to_answer.clone() {
            match self.heads_answers.get(&request.asker()) {
                None => self.answer_heads_request(&request),
                Some(AskProgress::Queued) if !self.has_unsent_notice(&request.user) => {
                    self.heads_answers.remove(&request.asker());
                    self.mailbox.to_answer.retain(|other| *other != request);
                    self.store_mailbox_memory();
                }
                Some(_) => {}
            }
        }
    }

    /// Answers [`RowTask::FindHeads`].
    pub(crate) fn send_heads(
        &mut self,
        asker: DeviceAddress,
        heads: &[StampedMessage],
        failed_or_retried: &[StampedMessage],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let heads = heads.iter().filter(|head| messenger.is_head_for(&asker, head));
            let mut heads: Vec<Head> = heads.map(|(message, _)| to_head(message)).collect();
            for (message, stamp) in
                failed_or_retried.iter().filter(|it| messenger.is_head_for(&asker, it))
            {
                let SendAttempt { retries, refusal } =
                    SendAttempt::last_of(message, stamp.as_ref());
                if refusal.is_none() || asker.0 == messenger.user {
                    heads.push(Head { retries, refusal, ..to_head(message) });
                }
            }
            messenger.queue_heads(&asker, &heads);
            messenger.send_waiting(&asker.0);
            messenger.heads_answers.insert(asker, AskProgress::Queued);
            messenger.continue_heads_answers();
        })
    }

    /// A contact learns only of messages that its present devices have written or could read.
    fn is_head_for(&self, (user, device): &DeviceAddress, (head, stamp): &StampedMessage) -> bool {
        if *user == self.user {
            true
        } else if head.key.from_user == *user {
            self.devices(user).any(|it| it == head.from_device)
        } else {
            self.contacts.get(user).zip(stamp.as_ref()).is_some_and(|(contact, stamp)| {
                stamp.user_key == contact.key_prefix() || contact.has_outlived_key(*device)
            })
        }
    }

    fn queue_heads(&mut self, (user, device): &DeviceAddress, heads: &[Head]) {
        for heads in heads.chunks(HEADS_PER_NOTICE_MAX) {
            let notice = Notice::Heads(Heads { heads: heads.to_vec() });
            self.queue_request(user, *device, Vec::new(), Some(notice), None);
        }
    }

    pub(super) fn accept_heads(&mut self, sender: DeviceAddress, heads: Vec<Head>) {
        let (is_own, mut missing) = (sender.0 == self.user, Vec::new());
        for head in heads.into_iter().take(IDS_PER_NOTICE_MAX) {
            let Ok(message_id) = head.message_id.try_into() else { continue };
            let key = MessageKey { from_user: head.from_user, message_id };
            let attempt = SendAttempt { retries: head.retries, refusal: head.refusal };
            let conversation = if is_own { head.conversation } else { sender.0.clone() };
            if attempt.is_failure_or_retry() {
                if key.from_user == sender.0 {
                    self.learn_attempt(&key, attempt);
                }
            } else if self.allow_head(&sender.0)
                && (key.from_user == conversation || key.from_user == self.user)
            {
                missing.push(LocalMessage::missing(key, conversation, self.server_clock.now_ms()));
            }
        }
        self.add_row_task(RowTask::AddHeads { sender, missing });
    }

    /// Tells the user's other devices the heads that were new to this one.
    pub(crate) fn pass_on_heads(
        &mut self,
        sender: &DeviceAddress,
        heads: &[LocalMessage],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let user = messenger.user.clone();
            let heads: Vec<Head> = heads.iter().map(to_head).collect();
            for device in messenger.other_devices(&user) {
                let (user, device) = (user.clone(), device.into());
                let request = HeadsRequest { user, device, asks_in_return: false };
                let asker = request.asker();
                if asker == *sender {
                    continue;
                }
                messenger.queue_heads(&asker, &heads);
                // If this process ends first, the next one sends all heads.
                if messenger.mailbox.to_answer.iter().all(|it| it.asker() != asker) {
                    messenger.mailbox.to_answer.push(request);
                    messenger.heads_answers.insert(asker, AskProgress::Queued);
                    messenger.store_mailbox_memory();
                }
            }
            messenger.send_waiting(&user);
        })
    }
}
