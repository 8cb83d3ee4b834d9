//! Sends and receives the notices with which devices find lost messages. A notice travels in a
//! request to resend, which release 0.2 understands.

use super::{
    MessageKey, MessengerOutput, MessengerState, SendAttempt,
    row_work::{DeviceAddress, RowTask},
};
use crate::{
    encryption::{
        Content, ContentKind, DeviceIdentity, EarlierMessages, Extension, Notice, Stamp, Withdrawal,
    },
    limits::IDS_PER_NOTICE_MAX,
};

impl MessengerState {
    /// The known devices of a user, apart from this one.
    pub(super) fn other_devices(&self, user: &[u8]) -> Vec<u16> {
        self.devices(user).filter(|device| user != self.user || *device != self.device()).collect()
    }

    /// Queues a request for messages, a notice, or both.
    pub(super) fn queue_request(
        &mut self,
        user: &[u8],
        device: u16,
        message_ids: Vec<[u8; 16]>,
        notice: Option<Notice>,
        stamp: Option<Stamp>,
    ) {
        let content = Content::new(user, self.now_ms, ContentKind::Resend { message_ids });
        let id = switchboard_api::silent_message::id(uuid::Uuid::new_v4().into_bytes());
        self.queue(user, id, content, Some(device), Extension { stamp, notice });
    }

    pub(super) fn notify_devices(&mut self, user: &[u8], notice: &Notice) {
        for device in self.other_devices(user) {
            self.queue_request(user, device, Vec::new(), Some(notice.clone()), None);
        }
    }

    pub(super) fn accept_notice(
        &mut self,
        user: &[u8],
        sender: &DeviceIdentity,
        extension: Extension,
    ) {
        let (asker, now_ms) = ((user.to_vec(), sender.device), self.now_ms);
        let is_own = user == self.user;
        let mut allow_repair =
            || is_own || self.contacts.get_mut(user).is_some_and(|it| it.allow_repair(now_ms));
        match extension.notice {
            Some(Notice::AskEarlier(id)) => {
                let Ok(message_id) = id.try_into() else { return };
                self.add_row_task(RowTask::FindEarlier { asker, message_id });
            }
            Some(Notice::Earlier(EarlierMessages { message_ids })) => {
                let message_ids =
                    message_ids.as_chunks().0.iter().copied().take(IDS_PER_NOTICE_MAX).collect();
                self.add_row_task(RowTask::AddEarlier { from_user: asker.0, message_ids });
            }
            Some(Notice::Withdrawal(Withdrawal { message_id, reason })) => {
                let Ok(message_id) = message_id.try_into() else { return };
                let key = MessageKey { from_user: asker.0, message_id };
                self.learn_attempt(&key, SendAttempt::new(extension.stamp.as_ref(), Some(reason)));
                self.add_row_task(RowTask::Withdraw { key, stamp: extension.stamp });
            }
            Some(Notice::AskHeads(asks_in_return)) if allow_repair() => {
                if asks_in_return && !is_own {
                    // The user may have reset the account on a device that this one knows.
                    self.look_ups.insert(user.to_vec());
                    self.request_changed_devices(user);
                }
                if is_own {
                    // The lost messages may have told of the end of a block.
                    self.share_unblocks();
                    self.continue_sharing_unblocks();
                }
                let may_have_asked = is_own || self.mailbox.has_lost_messages;
                self.accept_heads_request(asker, asks_in_return && may_have_asked);
            }
            Some(Notice::Heads(heads)) => self.accept_heads(asker, heads.heads),
            Some(Notice::SessionLost(_)) if allow_repair() => {
                // What the device could not decrypt may have been a request for heads, or an answer.
                self.accept_heads_request(asker, true);
                self.doubt_deliveries(Some((user, sender)));
                self.look_up_undelivered();
                self.request_again_soon(user);
                self.send_all_waiting();
            }
            Some(Notice::Unblocks(unblocks)) if is_own => self.accept_unblocks(unblocks),
            Some(Notice::AskHeads(_) | Notice::SessionLost(_) | Notice::Unblocks(_)) | None => {}
        }
    }

    /// Whether a device of `user` may learn of a message with this stamp.
    pub(crate) fn may_know_of(&self, user: &[u8], conversation: &[u8], stamp: &Stamp) -> bool {
        let is_for_key =
            self.contacts.get(user).is_some_and(|it| it.key_prefix() == stamp.user_key);
        user == self.user || (conversation == user && is_for_key)
    }

    /// Answers [`RowTask::FindEarlier`]. `message_ids` begins with the message that was named.
    pub(crate) fn send_earlier_ids(
        &mut self,
        (user, device): DeviceAddress,
        message_ids: &[[u8; 16]],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            if message_ids.len() > 1 {
                let notice = Notice::Earlier(EarlierMessages { message_ids: message_ids.concat() });
                messenger.queue_request(&user, device, Vec::new(), Some(notice), None);
                messenger.send_waiting(&user);
            }
        })
    }
}
