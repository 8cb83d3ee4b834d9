//! Decides when a read receipt may leave. Until a gateway has accepted it, its message stays in the
//! state [`MessageState::Shown`], so a receipt that is withheld is found again.

use super::{Input, Runtime, RuntimeEvent};
use crate::{
    content::Annotations,
    limits::SCANNED_MESSAGES_MAX,
    messenger::{Action, LocalMessage, MessageKey, MessageState, MessengerOutput},
    protocol::Event,
    store::{Rows, Store},
};

/// A message that disappears stays unread until it is shown, because its timer would run out unseen.
fn may_skip(message: &LocalMessage, annotations: &Annotations) -> bool {
    message.state == MessageState::Unread && annotations.expires_at_ms.is_none()
}

impl Runtime {
    /// Sends the read receipts that no gateway has accepted. The commit drops those in flight.
    pub(super) async fn report_shown_messages<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
    ) -> Result<(), R::Error> {
        if !self.messenger.knows_blocks() || !std::mem::take(&mut self.has_unreported_reads) {
            return Ok(());
        }
        for message in store.unfinished(&[MessageState::Shown]).await? {
            if !self.messenger.reports_reads_to(&message.key.from_user) {
                store.raise(&message.key, MessageState::ReadReported).await?;
                continue;
            }
            let MessageKey { from_user, message_id } = message.key;
            self.effects
                .actions
                .push(Action::ReportRead { from_user, message_ids: vec![message_id] });
        }
        Ok(())
    }

    /// Lets unread messages count as read on all devices of this user, without a receipt.
    pub(super) async fn skip_unread<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        from_user: Vec<u8>,
        message_ids: Vec<[u8; 16]>,
    ) -> Result<MessengerOutput, R::Error> {
        let mut ids = Vec::new();
        for message_id in message_ids {
            let key = MessageKey { from_user: from_user.clone(), message_id };
            if let Some((message, annotations)) = store.find_annotated(&key).await?
                && may_skip(&message, &annotations)
            {
                ids.push(message_id);
            }
        }
        if ids.is_empty() {
            return Ok(MessengerOutput::default());
        }
        self.effects.events.push(RuntimeEvent::Shown(from_user.clone(), ids.clone()));
        Ok(self.messenger.mark_on_all_devices(&from_user, ids, false, self.now_ms))
    }

    /// Keeps only those receipts of a committed transaction that may leave now.
    pub(super) fn commit_read_receipts(&mut self) {
        for input in &self.inputs {
            if let Input::Event(Event::ReadAccepted { ids }, _) = input {
                ids.iter().for_each(|id| drop(self.reported.remove(id)));
            }
        }
        for action in &mut self.effects.actions {
            let Action::ReportRead { from_user, message_ids } = action else { continue };
            let may_leave = self.messenger.knows_blocks()
                && self.messenger.may_answer(from_user)
                && self.messenger.sends_read_receipts();
            // The gateway's answer names only the id, which two senders may have used. So the
            // protocol gets each receipt once: the answer to a repeat would count for the next sender.
            message_ids.retain(|id| {
                let mut is_new = false;
                let start = || {
                    is_new = true;
                    from_user.clone()
                };
                let is_in_flight =
                    may_leave && self.reported.entry(*id).or_insert_with(start) == from_user;
                self.has_unreported_reads |= !is_in_flight;
                is_new
            });
        }
    }
}

/// Lets the newest messages of a blocked user count as read, without telling the user.
pub(super) async fn dismiss_unread<R: Rows>(
    store: &Store<'_, R>,
    user: &[u8],
) -> Result<(), R::Error> {
    let mut before = None;
    loop {
        let page = store.page(user, before, SCANNED_MESSAGES_MAX).await?;
        before = None;
        for (message, annotations) in page.messages.iter().zip(&page.annotations) {
            if message.state == MessageState::Shown || may_skip(message, annotations) {
                store.raise(&message.key, MessageState::ReadReported).await?;
                before = page.before;
            }
        }
        if before.is_none() {
            return Ok(());
        }
    }
}
