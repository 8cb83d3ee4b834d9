//! Leaves a gap for each message that a chain names and the database lacks, and does the other
//! [`RowTask`]s.
//!
//! The late messages of a transaction are collected, so that each conversation is sorted once.

use std::collections::HashSet;

use sha2::{Digest as _, Sha256};

use super::{Runtime, RuntimeEvent, effects::UnreadableMessage};
use crate::{
    content::{Amendment, AmendmentKind},
    encryption::{Stamp, TimerStart},
    limits::{SORTED_ROWS_MAX, SORTED_ROWS_OF_STRANGER_MAX},
    messenger::{
        Action, DeviceAddress, LocalMessage, MessageKey, MessageState, MessengerEvent,
        MessengerOutput, RowTask, SendAttempt, StampedMessage, add_progress,
    },
    store::{AddedRow, Placement, Rows, Store},
};

/// What the messenger has to learn about the rows.
pub(super) struct GapChanges {
    /// Newest first.
    opened: Vec<LocalMessage>,
    /// Messages that the messenger takes for missing, although they are stored or withdrawn.
    closed: Vec<MessageKey>,
    /// The messages that are late even if they fill no gap.
    late: HashSet<MessageKey>,
}

impl GapChanges {
    pub(super) fn new(late: HashSet<MessageKey>) -> Self {
        Self { opened: Vec::new(), closed: Vec::new(), late }
    }

    fn is_late(&self, key: &MessageKey, row: &AddedRow) -> bool {
        row.has_filled_gap || (row.has_text && self.late.contains(key))
    }
}

impl Runtime {
    /// Returns the message as the application sees it, if something new can be shown.
    pub(super) async fn add_message<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        message: LocalMessage,
        stamp: Option<Stamp>,
        gaps: &mut GapChanges,
    ) -> Result<Option<LocalMessage>, R::Error> {
        let key = message.key.clone();
        let conversation = message.conversation.clone();
        let is_back_end_copy = !message.is_encrypted && message.state == MessageState::Sent;
        if is_back_end_copy && store.is_in_other_conversation(&key, &conversation).await? {
            self.add_under_derived_id(store, message).await?;
            return Ok(None);
        }
        let is_missing = message.state == MessageState::Missing;
        let is_written_here = message.state == MessageState::Waiting;
        let previous = if is_written_here { None } else { self.previous_key(&key, stamp.as_ref()) };
        let follows_gap = match &previous {
            Some(previous) => store.row_id(previous).await?.is_none(),
            None => matches!(message.state, MessageState::Missing | MessageState::Unsupported),
        };
        let placement = if follows_gap { Placement::AfterGap } else { Placement::End };
        let timer = stamp.as_ref().and_then(|it| it.timer.clone());
        let disappears = stamp.as_ref().and_then(Stamp::life_ms).is_some();
        let Some(row) = store.add_stamped(message, stamp, placement).await? else {
            let stored = store.find(&key).await?;
            if is_missing && stored.is_none_or(|it| it.state != MessageState::Missing) {
                gaps.closed.push(key);
            }
            return Ok(None);
        };
        if gaps.is_late(&key, &row) {
            self.late_messages.add(&conversation, &key);
        }
        if row.has_filled_gap {
            self.report(MessengerEvent::GapFilled { conversation: conversation.clone() });
        } else if !row.has_text {
            self.report(MessengerEvent::GapOpened { conversation: conversation.clone() });
        }
        if let Some(previous) = previous {
            self.open_gap(store, previous, conversation, Placement::Before(row.id), gaps).await?;
        }
        if !is_written_here && let Some(message) = &row.visible {
            if message.amendment().is_none() {
                self.compare_settings(store, message, timer).await?;
            }
            if self.messenger.withhold(message, disappears, false) {
                return store.set_withheld(&key, true).await;
            }
        }
        Ok(row.visible)
    }

    /// Stores a message from another device of this user, or from a backup.
    pub(super) async fn add_history<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        (message, stamp): StampedMessage,
        position: u64,
        gaps: &mut GapChanges,
    ) -> Result<(), R::Error> {
        let placement = Placement::History(position);
        if message.is_key_change() {
            return store.add_key_change(message, placement).await;
        }
        let key = message.key.clone();
        let conversation = message.conversation.clone();
        let is_missing = message.state == MessageState::Missing;
        let is_unstarted = stamp.as_ref().and_then(Stamp::unstarted_life_ms).is_some();
        let shared = stamp.as_ref().filter(|stamp| stamp.is_timer_shared);
        let started_at_ms = shared.and_then(Stamp::timer_started_at_ms);
        let Some(row) = store.add_stamped(message, stamp, placement).await? else {
            if is_missing && self.has_text(store, &key).await? {
                gaps.closed.push(key);
            } else if let Some(at_ms) = started_at_ms {
                store.continue_timer(&key, at_ms, false).await?;
            }
            return Ok(());
        };
        if gaps.is_late(&key, &row) {
            self.late_messages.add(&conversation, &key);
        }
        if row.visible.is_some_and(|message| self.messenger.withhold(&message, is_unstarted, true))
        {
            store.set_withheld(&key, true).await?;
        }
        Ok(())
    }

    /// Stores the copy of a message whose id the back end has used for another recipient before.
    async fn add_under_derived_id<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        mut message: LocalMessage,
    ) -> Result<(), R::Error> {
        let digest = Sha256::digest([&message.key.message_id[..], &message.conversation].concat());
        message.key.message_id.copy_from_slice(&digest[..16]);
        let added = store.add_stamped(message, None, Placement::End).await?;
        if let Some(message) = added.and_then(|row| row.visible) {
            self.report(MessengerEvent::Message(message));
        }
        Ok(())
    }

    fn previous_key(&self, key: &MessageKey, stamp: Option<&Stamp>) -> Option<MessageKey> {
        let message_id = stamp?.previous_for(key.from_user == self.messenger.user())?;
        Some(MessageKey { from_user: key.from_user.clone(), message_id })
    }

    /// Adds a row for a missing message, unless it has one. Returns the id of the new row.
    async fn open_gap<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        key: MessageKey,
        conversation: Vec<u8>,
        placement: Placement,
        gaps: &mut GapChanges,
    ) -> Result<Option<u64>, R::Error> {
        if store.place_missing(&key, &conversation).await? {
            return Ok(None);
        }
        if self.messenger.room_for_missing(&key.from_user, &conversation) <= gaps.opened.len() {
            return Ok(None);
        }
        self.report(MessengerEvent::GapOpened { conversation: conversation.clone() });
        let missing = LocalMessage::missing(key, conversation, self.messenger.server_time_ms());
        gaps.opened.push(missing.clone());
        Ok(store.add_stamped(missing, None, placement).await?.map(|row| row.id))
    }

    /// Adds an event, unless the transaction has it already.
    pub(super) fn report(&mut self, event: MessengerEvent) {
        let event = RuntimeEvent::Messenger(event);
        if !self.effects.events.contains(&event) {
            self.effects.events.push(event);
        }
    }

    pub(super) fn report_gaps(&mut self, gaps: &GapChanges) -> Option<MessengerOutput> {
        let opened: Vec<LocalMessage> = gaps.opened.iter().rev().cloned().collect();
        let has_changes = !opened.is_empty() || !gaps.closed.is_empty();
        has_changes.then(|| self.messenger.update_gaps(&opened, &gaps.closed, self.now_ms))
    }

    async fn has_text<R: Rows>(
        &self,
        store: &Store<'_, R>,
        key: &MessageKey,
    ) -> Result<bool, R::Error> {
        let state = store.find(key).await?.map(|message| message.state);
        Ok(!matches!(state, None | Some(MessageState::Missing | MessageState::Unsupported)))
    }

    /// `actions` are those of the output that the task belongs to.
    pub(super) async fn run_row_task<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        task: RowTask,
        actions: &mut Vec<Action>,
        gaps: &mut GapChanges,
    ) -> Result<Option<MessengerOutput>, R::Error> {
        let own_user = self.messenger.user().to_vec();
        let now_ms = self.now_ms;
        match task {
            RowTask::Unreadable { seq, key, from_device } => {
                if seq != 0 && !self.has_text(store, &key).await? {
                    actions.retain(|action| *action != Action::Acknowledge { seq });
                    self.effects.unreadable.push(UnreadableMessage { seq, key, from_device });
                }
            }
            RowTask::AdoptTimer { user, timer } => {
                let known = store.timer(&user).await?;
                store.adopt_timer(&user, &timer, &user, known.as_ref()).await?;
            }
            RowTask::Withdraw { key, stamp } => self.withdraw(store, key, stamp, gaps).await?,
            RowTask::Discard { key } => {
                if let Some(conversation) = store.discard(&key).await? {
                    self.report(MessengerEvent::GapFilled { conversation });
                }
            }
            RowTask::MergeAttempt { key, attempt } => {
                self.merge_attempt(store, &key, attempt, gaps).await?
            }
            RowTask::FindEarlier { asker, message_id } => {
                let is_own = asker.0 == own_user;
                let may_know = |message: &LocalMessage, stamp: &Stamp| {
                    self.messenger.may_know_of(&asker.0, &message.conversation, stamp)
                };
                let newest = MessageKey { from_user: own_user, message_id };
                let ids = store.chain_up_to(newest, is_own, may_know).await?;
                return Ok(Some(self.messenger.send_earlier_ids(asker, &ids, now_ms)));
            }
            RowTask::AddEarlier { from_user, message_ids } => {
                let mut keys = message_ids
                    .into_iter()
                    .map(|message_id| MessageKey { from_user: from_user.clone(), message_id });
                let Some(newest) = keys.next() else { return Ok(None) };
                let Some((mut next_id, conversation)) = store.locate(&newest).await? else {
                    return Ok(None);
                };
                for key in keys {
                    if self.has_text(store, &key).await? {
                        break;
                    }
                    let placement = Placement::Before(next_id);
                    self.open_gap(store, key.clone(), conversation.clone(), placement, gaps)
                        .await?;
                    next_id = store.row_id(&key).await?.unwrap_or(next_id);
                }
            }
            RowTask::FindHeads { asker } => {
                return self.answer_with_heads(store, &asker).await.map(Some);
            }
            RowTask::ContinueTimer { key, started_at_ms, is_awaited } => {
                store.continue_timer(&key, started_at_ms, is_awaited).await?;
            }
            RowTask::KeepProgress { conversation, key, state } => {
                if !self.has_text(store, &key).await? {
                    let mut progress = Amendment::new(AmendmentKind::Progress, &[]);
                    progress.version = state as u64;
                    store.amend(&conversation, &key, progress).await?;
                }
            }
            RowTask::AddHeads { sender, missing } => {
                let known = gaps.opened.len();
                for LocalMessage { key, conversation, .. } in missing {
                    self.open_gap(store, key, conversation, Placement::AfterGap, gaps).await?;
                }
                if let new @ [_, ..] = &gaps.opened[known..] {
                    return Ok(Some(self.messenger.pass_on_heads(&sender, new, now_ms)));
                }
            }
        }
        Ok(None)
    }

    /// A device of this user also gets the starts of timers, because it may have lost their notices.
    /// And it learns which messages are read, because it may have come from an older backup.
    async fn answer_with_heads<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        asker: &DeviceAddress,
    ) -> Result<MessengerOutput, R::Error> {
        let contact = Some(&asker.0[..]).filter(|user| *user != self.messenger.user());
        let mut starts = Vec::new();
        let mut progress = Vec::new();
        let add_own_news = |message: &LocalMessage, stamp: Option<&Stamp>| {
            if contact.is_some() {
                return;
            }
            add_progress(message, &mut progress);
            let mut stamp = stamp.filter(|stamp| stamp.is_timer_shared).cloned();
            self.messenger.correct_timer(&message.key, &mut stamp);
            if let Some(at_ms) = stamp.as_ref().and_then(Stamp::timer_started_at_ms) {
                starts.push(TimerStart::new(message.key.clone(), at_ms));
            }
        };
        let [heads, attempts] = store.heads(contact, add_own_news).await?;
        Ok(self.messenger.send_heads(asker, &heads, &attempts, starts, progress, self.now_ms))
    }

    async fn withdraw<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        key: MessageKey,
        stamp: Option<Stamp>,
        gaps: &mut GapChanges,
    ) -> Result<(), R::Error> {
        let previous = self.previous_key(&key, stamp.as_ref());
        let is_in_chain = stamp.is_some();
        let Some((id, conversation)) = store.locate(&key).await? else { return Ok(()) };
        if store.withdraw(&key, stamp).await? {
            self.report(MessengerEvent::GapFilled { conversation: conversation.clone() });
            gaps.closed.push(key.clone());
            if is_in_chain {
                self.late_messages.add(&conversation, &key);
            }
            if let Some(previous) = previous {
                self.open_gap(store, previous, conversation, Placement::Before(id), gaps).await?;
            }
        }
        Ok(())
    }

    async fn merge_attempt<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        key: &MessageKey,
        attempt: SendAttempt,
        gaps: &mut GapChanges,
    ) -> Result<(), R::Error> {
        let message_id = key.message_id;
        let now_ms = self.messenger.server_time_ms();
        if let Some((_, conversation)) = store.locate(key).await? {
            if self.messenger.is_delivering(&conversation, message_id) {
                // The attempt of this device will end by itself.
                return Ok(());
            }
            if self.messenger.room_for_missing(&key.from_user, &conversation) > gaps.opened.len()
                && let Some(missing) = store.reopen_gap(key, &attempt, now_ms).await?
            {
                gaps.opened.push(missing);
                self.report(MessengerEvent::GapOpened { conversation });
            }
        }
        if let Some(message) = store.merge_attempt(key, attempt).await? {
            let LocalMessage { conversation, state, refusal, .. } = message;
            // `report` would drop the second of two equal failures around a retry.
            self.effects.events.push(RuntimeEvent::Messenger(match refusal {
                Some(reason) => MessengerEvent::NotSent { conversation, message_id, reason },
                None => MessengerEvent::State { conversation, message_id, state },
            }));
        }
        Ok(())
    }

    pub(super) async fn place_late_messages<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
    ) -> Result<(), R::Error> {
        // A history transfer counts rows, and would skip one that moves to the front.
        if self.late_messages.0.is_empty() || self.messenger.is_sending_history() {
            return Ok(());
        }
        for (conversation, keys) in std::mem::take(&mut self.late_messages.0) {
            let rows_max = if self.messenger.has_written_to(&conversation) {
                SORTED_ROWS_MAX
            } else {
                SORTED_ROWS_OF_STRANGER_MAX
            };
            if store.place_late_messages(&conversation, &keys, rows_max).await? {
                self.report(MessengerEvent::GapFilled { conversation });
            }
        }
        Ok(())
    }
}

/// The keys of the late messages of a transaction, by conversation.
#[derive(Debug, Default)]
pub(super) struct LateMessages(Vec<(Vec<u8>, HashSet<MessageKey>)>);

impl LateMessages {
    pub(super) fn add(&mut self, conversation: &[u8], key: &MessageKey) {
        let found = self.0.iter().rposition(|(known, _)| known == conversation);
        let keys = match found {
            Some(at) => &mut self.0[at].1,
            None => &mut self.0.push_mut((conversation.to_vec(), HashSet::new())).1,
        };
        if keys.len() < SORTED_ROWS_MAX {
            keys.insert(key.clone());
        }
    }
}
