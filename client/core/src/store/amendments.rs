//! Applies [amendments](crate::content::Amendment) to the rows of their targets.
//!
//! An amendment that arrives before its target waits in a note. The key of the note depends on the
//! conversation, so no user can reach into another one. The settings of a conversation are the
//! amendments of a target that never arrives.

use sha2::{Digest as _, Sha256};

use super::{
    Placement, Rows, Store,
    stored_message::{Note, StoredMessage},
};
use crate::{
    content::{
        Amendment, AmendmentKind, Amendments, Attachment, ConversationSettings, DELETED_TEXT,
        EDIT_PREFIX, Extras, Scope,
    },
    encryption::Stamp,
    messenger::{LocalMessage, MessageBody, MessageKey, MessageState},
};

/// What the runtime has to learn about a transaction.
pub(crate) enum RowChange {
    Written(u64),
    /// The application sees a message of this conversation differently, or no longer.
    Amended(Vec<u8>, MessageKey),
    Settings(Vec<u8>),
    /// The last notice of the timer in a conversation may name another one than that in force.
    Timer {
        conversation: Vec<u8>,
        is_changed: bool,
    },
    /// A disappearing message was sent or shown.
    TimerStarts(MessageKey),
    /// Another device has started the timer of a message. It ends at this time of the servers.
    Expires {
        key: MessageKey,
        at_ms: u64,
        /// The whole time of the timer. `None` for a message that release 0.3 has stored.
        life_ms: Option<u64>,
    },
    /// This device, or another one of its user, has changed whether a conversation is muted.
    Mute(Vec<u8>),
    /// A waiting message has become this tombstone.
    Unsent(LocalMessage),
    /// No device shows this file of this user any more.
    FileDeleted(Attachment),
    RecoveryKey(Amendment),
    AccountSetting(Amendment),
    /// This user has sent an amendment without the right to it.
    Forbidden(Vec<u8>),
}

pub(crate) fn settings_key() -> MessageKey {
    MessageKey { from_user: Vec::new(), message_id: [0; 16] }
}

fn note_key(conversation: &[u8], target: &MessageKey) -> MessageKey {
    let parts =
        [&target.message_id[..], &[conversation.len() as u8], conversation, &target.from_user];
    let mut key = settings_key();
    key.message_id.copy_from_slice(&Sha256::digest(parts.concat())[..16]);
    key
}

/// Only messages of this device's user have the lower states.
fn is_own(message: &LocalMessage) -> bool {
    message.state <= MessageState::Refused
}

impl<R: Rows> Store<'_, R> {
    pub(super) fn record(&self, change: RowChange) {
        self.changes.borrow_mut().push(change);
    }

    pub(crate) fn take_changes(&self) -> Vec<RowChange> {
        self.changes.take()
    }

    /// The settings of the conversation with `user`.
    pub async fn settings(&self, user: &[u8]) -> Result<ConversationSettings, R::Error> {
        Ok(self.amendments(user, &settings_key()).await?.settings())
    }

    pub(crate) async fn amendments(
        &self,
        conversation: &[u8],
        target: &MessageKey,
    ) -> Result<Amendments, R::Error> {
        Ok(self
            .find_target(conversation, target)
            .await?
            .map(|(_, it)| it.amendments)
            .unwrap_or_default())
    }

    /// The row of a message, or else its note.
    async fn find_target(
        &self,
        conversation: &[u8],
        target: &MessageKey,
    ) -> Result<Option<(u64, StoredMessage)>, R::Error> {
        if !target.from_user.is_empty()
            && let Some((id, stored)) = self.find_stored(target).await?
            && stored.has_text()
            && stored.message.conversation == conversation
        {
            return Ok(Some((id, stored)));
        }
        self.find_stored(&note_key(conversation, target)).await
    }

    /// Stores a message with the amendments that have waited for it, and applies its own.
    pub(super) async fn put_new(&self, id: u64, new: &mut StoredMessage) -> Result<(), R::Error> {
        let LocalMessage { key, conversation, .. } = &new.message;
        let amendment = new.message.amendment();
        if new.has_text()
            && let Some((note_id, mut note)) =
                self.find_stored(&note_key(conversation, key)).await?
        {
            new.amendments = std::mem::take(&mut note.amendments);
            self.rows.purge_message(note_id).await;
            self.put(note_id, &note).await?;
        }
        if let Some(start) = new.amendments.get(AmendmentKind::TimerStart) {
            new.adopt_timer_start(!start.version);
        }
        let progress = new.amendments.get(AmendmentKind::Progress);
        if let Some(state) = progress.and_then(|it| MessageState::from_number(it.version as u8)) {
            new.raise(state);
        }
        let LocalMessage { key, conversation, .. } = &new.message;
        if let Some(at_ms) = new.expires_at_ms()
            && new.unstarted_life_ms().is_none()
        {
            let life_ms = new.stamp.as_ref().and_then(Stamp::life_ms);
            self.record(RowChange::Expires { key: key.clone(), at_ms, life_ms });
        }
        if new.expires_at_ms().is_some() || !new.amendments.0.is_empty() {
            self.record(RowChange::Amended(conversation.clone(), key.clone()));
        }
        let is_never_unread =
            amendment.is_some() || new.message.body.custom().is_some_and(|it| it.is_never_unread);
        if is_never_unread && new.message.state == MessageState::Unread {
            new.message.state = MessageState::ReadReported;
        }
        if new.amendments.is_deleted() {
            self.erase_text(new);
        }
        self.put(id, new).await?;
        match amendment {
            Some(amendment) => self.apply(&new.message, amendment).await,
            None => Ok(()),
        }
    }

    async fn apply(
        &self,
        message: &LocalMessage,
        mut amendment: Amendment,
    ) -> Result<(), R::Error> {
        let kind = amendment.kind();
        let sender = &message.key.from_user;
        let author = std::mem::replace(&mut amendment.user, sender.clone());
        let mut ids = std::mem::replace(&mut amendment.ids, message.key.message_id.to_vec());
        let mut conversation = std::mem::take(&mut amendment.conversation);
        let rules = kind.rules();
        let is_allowed = match rules.scope {
            Scope::OwnMessage if author != *sender => false,
            _ if rules.is_private => is_own(message),
            Scope::AnyMessage => !author.is_empty(),
            Scope::OwnMessage | Scope::Conversation | Scope::Nothing => true,
        };
        if !is_allowed {
            self.record(RowChange::Forbidden(sender.clone()));
            return Ok(());
        }
        if !rules.is_private {
            conversation.clone_from(&message.conversation);
            ids.truncate(16);
        }
        let mut target = MessageKey { from_user: author, message_id: [0; 16] };
        match rules.scope {
            Scope::Nothing => {
                match kind {
                    AmendmentKind::RecoveryKey => self.record(RowChange::RecoveryKey(amendment)),
                    AmendmentKind::ReadReceipts | AmendmentKind::DeviceName => {
                        self.record(RowChange::AccountSetting(amendment));
                    }
                    _ => {}
                }
                return Ok(());
            }
            Scope::Conversation => {
                target = settings_key();
                ids = vec![0; 16];
                self.record(RowChange::Settings(conversation.clone()));
                if kind == AmendmentKind::Mute {
                    self.record(RowChange::Mute(conversation.clone()));
                }
            }
            Scope::AnyMessage | Scope::OwnMessage if kind == AmendmentKind::Edit => {
                let text = message.body.text().unwrap_or_default();
                amendment.value = text.strip_prefix(EDIT_PREFIX).unwrap_or(text).into();
            }
            Scope::AnyMessage | Scope::OwnMessage => {}
        }
        for message_id in ids.as_chunks().0 {
            target.message_id = *message_id;
            self.amend(&conversation, &target, amendment.clone()).await?;
        }
        Ok(())
    }

    /// Removes a message whose time has come. Its file stays at the servers, because the timer of
    /// the other user may end later.
    pub(crate) async fn expire(&self, key: &MessageKey) -> Result<(), R::Error> {
        let Some((id, mut stored)) = self.find_stored(key).await? else { return Ok(()) };
        if let Some(stamp) = &mut stored.stamp {
            // The history and the backup carry only this time, which a wrong clock may have set.
            stamp.expires_at_ms = 1;
            self.put(id, &stored).await?;
        }
        self.amend(
            &stored.message.conversation,
            key,
            Amendment::new(AmendmentKind::DeleteForMe, &[]),
        )
        .await
    }

    pub(crate) async fn amend(
        &self,
        conversation: &[u8],
        target: &MessageKey,
        amendment: Amendment,
    ) -> Result<(), R::Error> {
        let (id, mut stored) = match self.find_target(conversation, target).await? {
            Some(found) => found,
            None => {
                let mut note = StoredMessage::new(LocalMessage::missing(
                    note_key(conversation, target),
                    conversation.to_vec(),
                    0,
                ));
                note.note = Some(Note::Withdrawn);
                (self.free_id(Placement::End).await?, note)
            }
        };
        let was_hidden = stored.is_hidden();
        let is_timer = amendment.kind() == AmendmentKind::Timer;
        let old_seconds = stored.amendments.settings().timer_seconds;
        for loser in stored.amendments.merge(amendment) {
            if loser.kind() == AmendmentKind::Edit
                && let Some(&message_id) = loser.ids.first_chunk()
                && let Some((edit_id, mut edit)) =
                    self.find_stored(&MessageKey { from_user: loser.user, message_id }).await?
            {
                self.erase_text(&mut edit);
                self.rows.purge_message(edit_id).await;
                self.put(edit_id, &edit).await?;
            }
        }
        if is_timer {
            let is_changed = stored.amendments.settings().timer_seconds != old_seconds;
            self.record(RowChange::Timer { conversation: conversation.to_vec(), is_changed });
        }
        if stored.amendments.is_deleted() {
            self.erase_text(&mut stored);
            self.rows.purge_message(id).await;
        }
        if !was_hidden || !stored.is_hidden() {
            self.record(RowChange::Amended(conversation.to_vec(), target.clone()));
        }
        self.put(id, &stored).await
    }

    fn release_file(&self, message: &LocalMessage) {
        if let Some(file) = message.body.file()
            && is_own(message)
            && message.is_encrypted
        {
            self.record(RowChange::FileDeleted(file));
        }
    }

    /// Amendments other than edits have no text of a user. They stay, because new devices need
    /// them.
    fn erase_text(&self, stored: &mut StoredMessage) {
        if !stored.has_text()
            || stored.message.amendment().is_some_and(|it| it.kind() != AmendmentKind::Edit)
        {
            return;
        }
        if stored.amendments.get(AmendmentKind::DeleteForEveryone).is_some() {
            self.release_file(&stored.message);
        }
        let amendment = Some(Amendment::new(AmendmentKind::Tombstone, &[]));
        stored.message.body =
            MessageBody::Data(Extras { amendment, ..<_>::default() }.pack(DELETED_TEXT));
        if let Some(stamp) = &mut stored.stamp {
            stamp.proof.clear();
            stamp.file_proof.clear();
        }
        match stored.message.state {
            MessageState::Unread => stored.message.state = MessageState::ReadReported,
            MessageState::Waiting => self.record(RowChange::Unsent(stored.message.clone())),
            _ => {}
        }
    }
}
