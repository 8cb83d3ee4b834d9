//! The calls and notices with which devices find and replace lost messages.

use super::MessengerState;
use crate::{
    encryption::{
        DeviceIdentity, EarlierMessages, Extension, Head, Notice, Stamp, TimerStart, TimerStarts,
        Withdrawal,
    },
    limits::IDS_PER_NOTICE_MAX,
    messenger::{
        local_message::{LocalMessage, MessageKey, SendAttempt, StampedMessage},
        output::{DeviceAddress, MessengerOutput, RowTask},
        receiving::accept_timer_starts,
        repair::{accept_heads, accept_progress, select_heads},
    },
};

impl MessengerState {
    pub(super) fn accept_notice(
        &mut self,
        user: &[u8],
        sender: &DeviceIdentity,
        extension: Extension,
        stored_at_ms: u64,
    ) {
        let Self { io, access, contacts, .. } = self;
        let asker = (user.to_vec(), sender.device);
        let is_own = user == io.user();
        match extension.notice {
            Some(Notice::AskEarlier(id)) => {
                let Ok(message_id) = id.try_into() else { return };
                io.add_row_task(RowTask::FindEarlier { asker, message_id });
            }
            Some(Notice::Earlier(EarlierMessages { message_ids })) => {
                let message_ids =
                    message_ids.as_chunks().0.iter().copied().take(IDS_PER_NOTICE_MAX).collect();
                io.add_row_task(RowTask::AddEarlier { from_user: asker.0, message_ids });
            }
            Some(Notice::Withdrawal(Withdrawal { message_id, reason })) => {
                let Ok(message_id) = message_id.try_into() else { return };
                let key = MessageKey { from_user: asker.0, message_id };
                io.learn_attempt(&key, SendAttempt::new(extension.stamp.as_ref(), Some(reason)));
                io.add_row_task(RowTask::Withdraw { key, stamp: extension.stamp });
            }
            Some(Notice::AskHeads(asks_in_return)) if is_own || contacts.allow_repair(user, io) => {
                if is_own {
                    // The lost messages may have announced the end of a block.
                    access.share_unblocks(io);
                    self.continue_sharing_unblocks();
                } else if asks_in_return {
                    // The user may have reset the account on a device that this one knows.
                    contacts.look_up_changed(user, io);
                }
                let asks_in_return =
                    asks_in_return && (is_own || self.catch_up.has_lost_messages());
                self.catch_up.accept_heads_request(
                    asker,
                    asks_in_return,
                    &mut self.outbox,
                    &mut self.io,
                );
            }
            Some(Notice::Heads(heads)) => {
                if is_own {
                    self.catch_up.record_own_answer(sender.device, io);
                    if self.catch_up.is_after_restore() {
                        accept_progress(&heads.progress, io);
                    }
                }
                accept_heads(asker, heads.heads, contacts, io);
            }
            Some(Notice::SessionLost(_)) if is_own || contacts.allow_repair(user, io) => {
                // What the device could not decrypt may have been a request for heads, or an
                // answer.
                self.catch_up.accept_heads_request(asker, true, &mut self.outbox, io);
                self.undelivered.doubt_deliveries(Some((user, sender)), contacts, io);
                self.look_up_undelivered();
                self.missing.request_again_soon(user);
                self.send_all_waiting();
            }
            Some(Notice::Unblocks(unblocks)) if is_own => access.accept_unblocks(unblocks, io),
            Some(Notice::Timer(timer)) if !is_own => {
                io.add_row_task(RowTask::AdoptTimer { user: asker.0, timer });
            }
            Some(Notice::TimerStarts(starts)) if is_own => {
                accept_timer_starts(starts, stored_at_ms, io);
            }
            Some(
                Notice::AskHeads(_)
                | Notice::TimerStarts(_)
                | Notice::SessionLost(_)
                | Notice::Unblocks(_)
                | Notice::Timer(_),
            )
            | None => {}
        }
    }

    /// Handles a request or a repeated message that could not be decrypted. Both devices then ask
    /// again for what they lack, in a new encryption session.
    pub(super) fn repair_session(&mut self, user: &[u8], device: u16) {
        let Self { io, contacts, account, outbox, catch_up, missing, .. } = self;
        if account.other_devices(user, contacts).contains(&device)
            && contacts.allow_repair(user, io)
        {
            contacts.lose_session(user, device);
            catch_up.ask_device(user, device, Notice::SessionLost(true), outbox, io);
            missing.request_again_soon(user);
            self.send_all_waiting();
        }
    }

    /// Takes the next step for each user who has yet to be asked for heads.
    pub(super) fn continue_catch_up(&mut self) {
        if !self.io.is_online() || !self.is_linked() {
            return;
        }
        for user in self.catch_up.users_to_ask() {
            let Self { io, access, contacts, account, outbox, catch_up, .. } = self;
            if catch_up.continue_asking(&user, outbox, account, contacts, access, io) {
                self.send_waiting(&user);
            }
        }
    }

    /// Answers [`RowTask::FindHeads`].
    pub(crate) fn send_heads(
        &mut self,
        asker: &DeviceAddress,
        heads: &[StampedMessage],
        failed_or_retried: &[StampedMessage],
        mut timer_starts: Vec<TimerStart>,
        progress: Vec<Head>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            // These go first, so that no message that the heads bring appears after its time.
            while !timer_starts.is_empty() {
                let rest = timer_starts.len().saturating_sub(IDS_PER_NOTICE_MAX);
                let notice =
                    Notice::TimerStarts(TimerStarts { starts: timer_starts.split_off(rest) });
                this.outbox.queue_notice(&asker.0, asker.1, notice, &this.io);
            }
            let heads = select_heads(asker, heads, failed_or_retried, &this.contacts, &this.io);
            this.catch_up.answer(asker, &heads, progress, &mut this.outbox, &this.io);
            this.send_waiting(&asker.0);
            this.catch_up.continue_answers(&mut this.outbox, &mut this.io);
        })
    }

    /// Tells the user's other devices the heads that were new to this one.
    pub(crate) fn pass_on_heads(
        &mut self,
        sender: &DeviceAddress,
        heads: &[LocalMessage],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            for device in this.other_own_devices() {
                if sender.0 != this.user() || sender.1 != device {
                    this.catch_up.pass_on_heads(device, heads, &mut this.outbox, &mut this.io);
                }
            }
            this.send_to_own_devices();
        })
    }

    /// Whether a device of `user` may learn of a message with this stamp.
    pub(crate) fn may_know_of(&self, user: &[u8], conversation: &[u8], stamp: &Stamp) -> bool {
        let is_for_key =
            self.contacts.get(user).is_some_and(|it| it.key_prefix() == stamp.user_key);
        user == self.user() || (conversation == user && is_for_key)
    }

    /// Answers [`RowTask::FindEarlier`]. `message_ids` begins with the message that was named.
    pub(crate) fn send_earlier_ids(
        &mut self,
        (user, device): DeviceAddress,
        message_ids: &[[u8; 16]],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            if message_ids.len() > 1 {
                let notice = Notice::Earlier(EarlierMessages { message_ids: message_ids.concat() });
                this.outbox.queue_notice(&user, device, notice, &this.io);
                this.send_waiting(&user);
            }
        })
    }

    pub(crate) fn room_for_missing(&self, user: &[u8], conversation: &[u8]) -> usize {
        self.missing.room(user, conversation, &self.contacts, &self.access, &self.io)
    }

    /// Waits until all held messages were tried, because this release may be able to read them.
    pub(super) fn drop_surplus_of_strangers(&mut self) {
        if self.io.has_runtime() && self.has_received_all() {
            self.missing.drop_surplus(&self.contacts, &self.access, &mut self.io);
        }
    }

    /// Requests the messages of new gaps, and forgets those whose gaps were closed.
    pub(crate) fn update_gaps(
        &mut self,
        opened: &[LocalMessage],
        closed: &[MessageKey],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            closed.iter().for_each(|key| this.missing.forget(key, &mut this.io));
            opened.iter().for_each(|message| this.missing.add(message));
            this.send_all_waiting();
        })
    }

    pub(super) fn request_missing_messages(&mut self) {
        let Self { io, access, contacts, account, outbox, missing, .. } = self;
        missing.queue_requests(outbox, account, contacts, access, io);
    }

    /// Sends a message again to the device that has requested it, after
    /// [`Action::LoadSent`](crate::messenger::Action::LoadSent). `message`
    /// is `None` if this user has not sent such a message.
    pub fn send_again(
        &mut self,
        request_id: [u8; 16],
        message: Option<&LocalMessage>,
        now_ms: u64,
    ) -> MessengerOutput {
        let stamp =
            message.and_then(|it| self.undelivered.stamp(&it.conversation, it.key.message_id));
        self.send_stamped_again(request_id, message, stamp, now_ms)
    }

    pub(crate) fn send_stamped_again(
        &mut self,
        request_id: [u8; 16],
        message: Option<&LocalMessage>,
        stamp: Option<Stamp>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            let Self { io, contacts, outbox, undelivered, resends, .. } = this;
            let Some(user) = resends.requester(request_id) else { return };
            match message {
                Some(message) => {
                    resends.answer(request_id, (message, stamp), outbox, undelivered, contacts, io)
                }
                None => resends.end(request_id, io),
            }
            this.send_waiting(&user);
        })
    }

    /// Looks up the recipients of undelivered messages. Waits until the mailbox is drained, because
    /// it may hold their receipts.
    pub(super) fn look_up_undelivered(&mut self) {
        if self.io.is_online() && self.io.is_mailbox_drained() && self.is_linked() {
            self.undelivered.look_up_recipients(&mut self.contacts, &self.access, &mut self.io);
        }
    }

    /// Repeats or gives up the undelivered messages to a user whose list of devices is current.
    pub(super) fn review_undelivered(&mut self, user: &[u8]) {
        // The receipts of a blocked user do not arrive, so the messages may be delivered.
        if self.access.is_blocked(user) {
            return;
        }
        let Some(contact) = self.contacts.get(user) else { return };
        let has_all_receipts = self.has_received_all();
        let room = self.resends.room(user);
        let review = self.undelivered.review(user, contact, has_all_receipts, room, &mut self.io);
        for (id, reason) in review.failures {
            self.give_up(user, id, reason.to_owned());
        }
        if !review.repeats.is_empty() {
            for device in self.account.other_devices(user, &self.contacts) {
                self.resends.accept(user, device, &review.repeats, &self.contacts, &mut self.io);
            }
        }
    }
}
