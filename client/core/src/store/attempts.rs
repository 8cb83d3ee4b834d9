//! Keeps the latest [`SendAttempt`] of each message.
//!
//! A failure can arrive before the text. It then waits in a note. The note has a key of its own,
//! because a row with the key of the message would hide its gap.

use super::{
    Placement, Rows, Store,
    stored_message::{Note, StoredMessage},
};
use crate::messenger::{LocalMessage, MessageKey, MessageState, SendAttempt};

/// No user has an empty name.
fn failure_note_key(key: &MessageKey) -> MessageKey {
    MessageKey { from_user: Vec::new(), message_id: key.message_id }
}

impl StoredMessage {
    fn attempt(&self) -> SendAttempt {
        SendAttempt::last_of(&self.message, self.stamp.as_ref())
    }

    fn is_sent_or_failed(&self) -> bool {
        self.message.is_encrypted
            && matches!(self.message.state, MessageState::Sent | MessageState::Refused)
    }

    /// Returns false, and changes nothing, unless the attempt is later than the known one.
    fn adopt_attempt(&mut self, attempt: SendAttempt) -> bool {
        if !attempt.is_later_than(&self.attempt()) {
            return false;
        }
        if attempt.retries > 0 {
            self.stamp.get_or_insert_default().retries = attempt.retries;
        }
        self.message.state =
            if attempt.refusal.is_some() { MessageState::Refused } else { MessageState::Sent };
        self.message.refusal = attempt.refusal;
        true
    }
}

impl<R: Rows> Store<'_, R> {
    /// Returns the message if the application sees another state now.
    pub(crate) async fn merge_attempt(
        &self,
        key: &MessageKey,
        attempt: SendAttempt,
    ) -> Result<Option<LocalMessage>, R::Error> {
        let Some((id, mut stored)) = self.find_stored(key).await?.filter(|(_, it)| it.has_text())
        else {
            if attempt.refusal.is_some() {
                self.note_failure(key, attempt).await?;
            }
            return Ok(None);
        };
        let old_state = stored.message.state;
        if stored.is_sent_or_failed() && stored.adopt_attempt(attempt) {
            self.put(id, &stored).await?;
        }
        Ok(Some(stored.message).filter(|message| message.state != old_state))
    }

    async fn note_failure(&self, key: &MessageKey, attempt: SendAttempt) -> Result<(), R::Error> {
        let note_key = failure_note_key(key);
        let (id, mut stored) = match self.find_stored(&note_key).await? {
            Some(found) => found,
            None => {
                let empty = LocalMessage::missing(note_key, key.from_user.clone(), 0);
                (self.free_id(Placement::End).await?, StoredMessage::new(empty))
            }
        };
        stored.note = Some(Note::Withdrawn);
        if stored.adopt_attempt(attempt) {
            self.put(id, &stored).await?;
        }
        Ok(())
    }

    /// Call it for a message that is getting its text.
    pub(super) async fn apply_noted_failure(
        &self,
        new: &mut StoredMessage,
    ) -> Result<(), R::Error> {
        if new.is_sent_or_failed()
            && let Some((_, note)) = self.find_stored(&failure_note_key(&new.message.key)).await?
        {
            new.adopt_attempt(note.attempt());
        }
        Ok(())
    }

    /// Makes a withdrawn message missing again, if `attempt` is a later retry. Returns it then.
    pub(crate) async fn reopen_gap(
        &self,
        key: &MessageKey,
        attempt: &SendAttempt,
        now_ms: u64,
    ) -> Result<Option<LocalMessage>, R::Error> {
        let is_retried = |it: &StoredMessage| {
            it.note == Some(Note::Withdrawn)
                && attempt.refusal.is_none()
                && attempt.is_later_than(&it.attempt())
        };
        let found = self.find_stored(key).await?.filter(|(_, it)| is_retried(it));
        let Some((id, stored)) = found else { return Ok(None) };
        let missing = LocalMessage::missing(key.clone(), stored.message.conversation, now_ms);
        self.put(id, &StoredMessage::new(missing.clone())).await.map(|()| Some(missing))
    }
}
