//! Tells other devices the *heads* of the chains, which are their last messages.
//!
//! A device asks once for each loss. Three rules make sure that it learns all heads:
//! - A request is stored until its answer has left.
//! - A device that has lost messages may have lost a request, so it lets the others ask again.
//! - A device may answer before it has caught up itself, so it passes new heads on.

use super::{AskProgress, CatchUp};
use crate::{
    encryption::{Head, Heads, Notice},
    limits::IDS_PER_NOTICE_MAX,
    messenger::{
        contacts::Contacts,
        io::MessengerIo,
        local_message::{LocalMessage, MessageKey, SendAttempt, StampedMessage},
        output::{DeviceAddress, RowTask},
        sending::Outbox,
    },
};

/// Heads that a device puts into one message. Each has room for the reason of a failure.
const HEADS_PER_NOTICE_MAX: usize = 64;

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

impl CatchUp {
    pub(crate) fn accept_heads_request(
        &mut self,
        asker: DeviceAddress,
        asks_in_return: bool,
        outbox: &mut Outbox,
        io: &mut MessengerIo,
    ) {
        let earlier = self.memory.to_answer.extract_if(.., |it| it.asker() == asker).last();
        let asks_in_return = asks_in_return || earlier.is_some_and(|it| it.asks_in_return);
        let request = HeadsRequest { user: asker.0, device: asker.1.into(), asks_in_return };
        self.begin_answer(&request, outbox, io);
        self.memory.to_answer.push(request);
        self.store(io);
    }

    fn begin_answer(&mut self, request: &HeadsRequest, outbox: &mut Outbox, io: &mut MessengerIo) {
        let asker = request.asker();
        if request.asks_in_return {
            outbox.queue_notice(&asker.0, asker.1, Notice::AskHeads(false), io);
        }
        let progress = if io.has_runtime() { AskProgress::LookingUp } else { AskProgress::Queued };
        self.answers.insert(asker.clone(), progress);
        io.add_row_task(RowTask::FindHeads { asker });
    }

    /// Queues the heads that the database has returned for a request.
    pub(crate) fn answer(
        &mut self,
        asker: &DeviceAddress,
        heads: &[Head],
        progress: Vec<Head>,
        outbox: &mut Outbox,
        io: &MessengerIo,
    ) {
        queue_heads(asker, heads, progress, outbox, io);
        self.answers.insert(asker.clone(), AskProgress::Queued);
    }

    /// Forgets the requests whose answers have left, and answers those of another process.
    pub(crate) fn continue_answers(&mut self, outbox: &mut Outbox, io: &mut MessengerIo) {
        for request in self.memory.to_answer.clone() {
            match self.answers.get(&request.asker()) {
                None => self.begin_answer(&request, outbox, io),
                Some(AskProgress::Queued) if !outbox.has_unsent_notice(&request.user) => {
                    self.answers.remove(&request.asker());
                    self.memory.to_answer.retain(|other| *other != request);
                    self.store(io);
                }
                Some(_) => {}
            }
        }
    }

    /// Tells another device of this user the heads that were new to this one.
    pub(crate) fn pass_on_heads(
        &mut self,
        device: u16,
        heads: &[LocalMessage],
        outbox: &mut Outbox,
        io: &mut MessengerIo,
    ) {
        let request =
            HeadsRequest { user: io.user().to_vec(), device: device.into(), asks_in_return: false };
        let asker = request.asker();
        let heads: Vec<_> = heads.iter().map(to_head).collect();
        queue_heads(&asker, &heads, Vec::new(), outbox, io);
        // If this process ends first, the next one sends all heads.
        if self.memory.to_answer.iter().all(|it| it.asker() != asker) {
            self.memory.to_answer.push(request);
            self.answers.insert(asker, AskProgress::Queued);
            self.store(io);
        }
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

fn queue_heads(
    (user, device): &DeviceAddress,
    heads: &[Head],
    mut progress: Vec<Head>,
    outbox: &mut Outbox,
    io: &MessengerIo,
) {
    for heads in heads.chunks(HEADS_PER_NOTICE_MAX) {
        let heads = Heads { heads: heads.to_vec(), progress: std::mem::take(&mut progress) };
        outbox.queue_notice(user, *device, Notice::Heads(heads), io);
    }
}

/// Returns the heads, failures and retries that a device may learn. A contact learns only of
/// messages that its current devices have written or could read.
pub(crate) fn select_heads(
    (user, device): &DeviceAddress,
    heads: &[StampedMessage],
    failed_or_retried: &[StampedMessage],
    contacts: &Contacts,
    io: &MessengerIo,
) -> Vec<Head> {
    let is_own = user == io.user();
    let may_learn = |(head, stamp): &&StampedMessage| {
        if is_own {
            true
        } else if head.key.from_user == *user {
            contacts.has_device(user, head.from_device)
        } else {
            contacts.get(user).zip(stamp.as_ref()).is_some_and(|(contact, stamp)| {
                stamp.user_key == contact.key_prefix() || contact.has_outlived_key(*device)
            })
        }
    };
    let mut heads: Vec<Head> =
        heads.iter().filter(may_learn).map(|(message, _)| to_head(message)).collect();
    for (message, stamp) in failed_or_retried.iter().filter(may_learn) {
        let SendAttempt { retries, refusal } = SendAttempt::last_of(message, stamp.as_ref());
        if refusal.is_none() || is_own {
            heads.push(Head { retries, refusal, ..to_head(message) });
        }
    }
    heads
}

/// Lets the runtime open a gap for each head that the database lacks.
pub(crate) fn accept_heads(
    sender: DeviceAddress,
    heads: Vec<Head>,
    contacts: &mut Contacts,
    io: &mut MessengerIo,
) {
    let is_own = sender.0 == io.user();
    let mut missing = Vec::new();
    for head in heads.into_iter().take(IDS_PER_NOTICE_MAX) {
        let Ok(message_id) = head.message_id.try_into() else { continue };
        let key = MessageKey { from_user: head.from_user, message_id };
        let attempt = SendAttempt { retries: head.retries, refusal: head.refusal };
        let conversation = if is_own { head.conversation } else { sender.0.clone() };
        if attempt.is_failure_or_retry() {
            if key.from_user == sender.0 {
                io.learn_attempt(&key, attempt);
            }
        } else if contacts.allow_head(&sender.0, io)
            && (key.from_user == conversation || key.from_user == io.user())
        {
            missing.push(LocalMessage::missing(key, conversation, io.server_time_ms()));
        }
    }
    io.add_row_task(RowTask::AddHeads { sender, missing });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HEADS_PER_HOUR_MAX;

    #[test]
    fn invented_heads_open_few_gaps() {
        let mut contacts = Contacts::new("alice".into());
        let mut io = MessengerIo::new("alice".into());
        contacts.request_devices(b"mallory", &mut io);
        io.take_row_work();
        let head = Head { from_user: "alice".into(), message_id: vec![1; 16], ..Head::default() };
        for _ in 0..10 {
            accept_heads(("mallory".into(), 1), vec![head.clone(); 100], &mut contacts, &mut io);
        }
        let count_gaps = |task| match task {
            RowTask::AddHeads { missing, .. } => missing.len() as u32,
            _ => 0,
        };
        assert_eq!(
            io.take_row_work().tasks.into_iter().map(count_gaps).sum::<u32>(),
            HEADS_PER_HOUR_MAX
        );
    }
}
