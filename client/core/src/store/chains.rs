//! Follows the chains of messages. Each stamped message names the previous one of its device, so a
//! message is missing exactly if a row names it and no row has its key.

use std::collections::HashSet;

use super::{
    ID_END, MessageRow, Placement, Rows, Store,
    stored_message::{Note, StoredMessage, is_without_text},
};
use crate::{
    encryption::Stamp,
    limits::{IDS_PER_NOTICE_MAX, SCANNED_MESSAGES_MAX},
    messenger::{LocalMessage, MessageKey, MessageState, SendAttempt, StampedMessage},
};

/// The newest rows in which a device looks for the heads of chains.
const HEAD_SEARCH_ROWS_MAX: usize = 50_000;

impl<R: Rows> Store<'_, R> {
    pub(crate) async fn find_stamped(
        &self,
        key: &MessageKey,
    ) -> Result<Option<StampedMessage>, R::Error> {
        let stored = self.find_stored(key).await?.filter(|(_, stored)| stored.note.is_none());
        Ok(stored.map(|(_, stored)| (stored.message, stored.stamp)))
    }

    /// The id of the row with this key, which may lack its text or be a note.
    pub(crate) async fn row_id(&self, key: &MessageKey) -> Result<Option<u64>, R::Error> {
        Ok(self.rows.find_message(&self.row_key(key)).await?.map(|row| row.id))
    }

    /// Whether there is a message with this key in another conversation than that with `user`.
    pub(crate) async fn is_in_other_conversation(
        &self,
        key: &MessageKey,
        user: &[u8],
    ) -> Result<bool, R::Error> {
        let row = self.rows.find_message(&self.row_key(key)).await?;
        // The conversation of an own message without text is not known.
        Ok(row.is_some_and(|row| {
            !is_without_text(row.state)
                && row.conversation != self.row_name(user)
                && row.conversation != self.hidden_row_name(user)
        }))
    }

    /// The timer of the message stays as it is.
    pub(crate) async fn set_stamp(
        &self,
        key: &MessageKey,
        mut stamp: Stamp,
    ) -> Result<(), R::Error> {
        let Some((id, mut stored)) = self.find_stored(key).await? else { return Ok(()) };
        let old = stored.stamp.take().unwrap_or_default();
        stamp.timer = old.timer;
        stamp.has_timer_started = old.has_timer_started;
        stamp.expires_at_ms = old.expires_at_ms;
        stamp.is_timer_shared = old.is_timer_shared;
        stored.stamp = Some(stamp);
        self.put(id, &stored).await
    }

    /// The id and the conversation of the row with this key.
    pub(crate) async fn locate(
        &self,
        key: &MessageKey,
    ) -> Result<Option<(u64, Vec<u8>)>, R::Error> {
        Ok(self.find_stored(key).await?.map(|(id, stored)| (id, stored.message.conversation)))
    }

    /// Returns whether there is a row with this key. A copy that could not be decrypted did not show
    /// its conversation, so its row is moved there.
    pub(crate) async fn place_missing(
        &self,
        key: &MessageKey,
        conversation: &[u8],
    ) -> Result<bool, R::Error> {
        let Some(row) = self.rows.find_message(&self.row_key(key)).await? else { return Ok(false) };
        let is_elsewhere =
            is_without_text(row.state) && row.conversation != self.row_name(conversation);
        if is_elsewhere && let Some(mut stored) = self.decode(&row) {
            stored.message.conversation = conversation.to_vec();
            self.put(row.id, &stored).await?;
        }
        Ok(true)
    }

    /// Closes the gap of a message that will not come. Returns false unless it was missing.
    pub(crate) async fn withdraw(
        &self,
        key: &MessageKey,
        stamp: Option<Stamp>,
    ) -> Result<bool, R::Error> {
        let stored = self.find_stored(key).await?;
        let missing = stored.filter(|(_, it)| it.row_state() == MessageState::Missing as u8);
        let Some((id, mut stored)) = missing else { return Ok(false) };
        stored.note = Some(Note::Withdrawn);
        stored.stamp = stamp;
        self.put(id, &stored).await.map(|()| true)
    }

    /// Replaces a message without text by a note that no start loads. Returns its conversation.
    pub(crate) async fn discard(&self, key: &MessageKey) -> Result<Option<Vec<u8>>, R::Error> {
        let stored = self.find_stored(key).await?;
        let unreadable = stored.filter(|(_, it)| is_without_text(it.row_state()));
        let Some((id, StoredMessage { message, .. })) = unreadable else { return Ok(None) };
        let gap = LocalMessage::missing(message.key, message.conversation, message.written_at_ms);
        let mut note = StoredMessage::new(gap);
        note.note = Some(Note::Withdrawn);
        self.put(id, &note).await.map(|()| Some(note.message.conversation))
    }

    /// Adds a mark to the conversation with a user whose key has changed.
    pub(crate) async fn note_key_change(&self, user: &[u8], now_ms: u64) -> Result<(), R::Error> {
        let message_id = uuid::Uuid::new_v4().into_bytes();
        let key = MessageKey { from_user: user.to_vec(), message_id };
        self.add_key_change(LocalMessage::missing(key, user.to_vec(), now_ms), Placement::End).await
    }

    /// Does nothing if the mark is stored already.
    pub(crate) async fn add_key_change(
        &self,
        mark: LocalMessage,
        placement: Placement,
    ) -> Result<(), R::Error> {
        if self.row_id(&mark.key).await?.is_some() {
            return Ok(());
        }
        let mut stored = StoredMessage::new(mark);
        stored.note = Some(Note::KeyChange);
        self.put(self.free_id(placement).await?, &stored).await
    }

    /// The message `key` and those before it in its chain, newest first, as far as `is_reader` holds.
    /// `is_own`: they are for a device of their sender.
    pub(crate) async fn chain_up_to(
        &self,
        mut key: MessageKey,
        is_own: bool,
        is_reader: impl Fn(&LocalMessage, &Stamp) -> bool,
    ) -> Result<Vec<[u8; 16]>, R::Error> {
        let mut ids = Vec::new();
        while ids.len() < IDS_PER_NOTICE_MAX
            && let Some((message, Some(stamp))) = self.find_stamped(&key).await?
            && is_reader(&message, &stamp)
        {
            ids.push(key.message_id);
            let Some(previous) = stamp.previous_for(is_own) else { break };
            key.message_id = previous;
        }
        Ok(ids)
    }

    /// The next rows of a conversation with ids below `before`, newest first.
    pub(super) async fn rows_with_hidden(
        &self,
        user: &[u8],
        before: u64,
    ) -> Result<Vec<MessageRow>, R::Error> {
        let visible = self.row_name(user);
        let hidden = self.hidden_row_name(user);
        let mut rows =
            self.rows.messages_before(Some(&visible), before, SCANNED_MESSAGES_MAX).await?;
        for row in self.rows.messages_before(Some(&hidden), before, SCANNED_MESSAGES_MAX).await? {
            rows.insert(rows.partition_point(|it| it.id > row.id), row);
        }
        rows.truncate(SCANNED_MESSAGES_MAX);
        Ok(rows)
    }

    /// The stamped or missing messages that no later one follows, oldest first, of one conversation
    /// or of all. Messages that were not sent do not count. The second list has all messages that
    /// have failed or were retried. `on_message` gets each message, the newest first.
    pub(crate) async fn heads(
        &self,
        user: Option<&[u8]>,
        mut on_message: impl FnMut(&LocalMessage, Option<&Stamp>),
    ) -> Result<[Vec<StampedMessage>; 2], R::Error> {
        let mut heads = Vec::new();
        let mut followed = HashSet::new();
        let mut before = ID_END;
        let mut failed_or_retried = Vec::new();
        for _ in 0..HEAD_SEARCH_ROWS_MAX / SCANNED_MESSAGES_MAX {
            let rows = match user {
                Some(user) => self.rows_with_hidden(user, before).await?,
                None => self.rows.messages_before(None, before, SCANNED_MESSAGES_MAX).await?,
            };
            let Some(oldest) = rows.last() else { break };
            before = oldest.id;
            let stored = rows.iter().filter_map(|row| self.decode(row));
            for StoredMessage { message, stamp, .. } in stored.filter(|it| it.note.is_none()) {
                if SendAttempt::last_of(&message, stamp.as_ref()).is_failure_or_retry() {
                    failed_or_retried.push((message.clone(), stamp.clone()));
                }
                on_message(&message, stamp.as_ref());
                let is_chained = stamp.is_some() || message.state == MessageState::Missing;
                let is_unsent =
                    matches!(message.state, MessageState::Waiting | MessageState::Refused);
                if is_chained && !is_unsent {
                    let is_head = !followed.remove(&message.key);
                    let previous = stamp.as_ref().and_then(|stamp| stamp.previous_for(false));
                    followed.extend(
                        previous.map(|message_id| MessageKey { message_id, ..message.key.clone() }),
                    );
                    heads.extend(is_head.then_some((message, stamp)));
                }
            }
        }
        heads.reverse();
        Ok([heads, failed_or_retried])
    }
}
