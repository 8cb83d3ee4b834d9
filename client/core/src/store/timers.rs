//! Starts the timers of messages, and keeps the timer of a conversation visible.
//!
//! Invariant: the last notice of the timer in a conversation names the timer that is in force.

use super::{
    ID_END, Placement, RowChange, Rows, Store, settings_key, stored_message::StoredMessage,
};
use crate::{
    content::{Amendment, AmendmentKind, Extras, describe_timer},
    encryption::{Stamp, TimerSetting},
    messenger::{LocalMessage, MessageBody, MessageKey, MessageState},
};

/// Whether a message in this state has left, or was shown on a device of this user.
pub(super) fn is_seen(state: MessageState) -> bool {
    use MessageState as State;
    match state {
        State::Sent | State::Delivered | State::Read | State::Shown | State::ReadReported => true,
        State::Missing | State::Waiting | State::Refused | State::Unsupported | State::Unread => {
            false
        }
    }
}

/// A timer that has just started on this device.
pub(crate) struct StartedTimer {
    pub(crate) life_ms: u64,
    /// When this device got the message, by the servers' clock.
    pub(crate) arrived_at_ms: u64,
    /// See [`Stamp::is_timer_shared`].
    pub(crate) is_shared: bool,
}

impl<R: Rows> Store<'_, R> {
    /// Starts the timer of a message that has left this device, or was shown on it. Returns `None`
    /// if the timer runs already.
    pub(crate) async fn start_timer(
        &self,
        key: &MessageKey,
        server_time_ms: u64,
    ) -> Result<Option<StartedTimer>, R::Error> {
        let Some((id, mut stored)) = self.find_stored(key).await? else { return Ok(None) };
        let Some(life_ms) = stored.unstarted_life_ms() else { return Ok(None) };
        let Some(stamp) = &mut stored.stamp else { return Ok(None) };
        let arrived_at_ms = stamp.expires_at_ms.saturating_sub(life_ms);
        let is_received = stored.message.state >= MessageState::Unread;
        let is_shared = is_received && stored.message.amendment().is_none();
        stamp.start_timer(server_time_ms);
        stamp.is_timer_shared = is_shared;
        self.put_amended(id, &stored).await?;
        Ok(Some(StartedTimer { life_ms, arrived_at_ms, is_shared }))
    }

    /// Lets the timer of a received message run from the time at which another device has shown it.
    /// If the message is absent and `is_awaited`, the time is kept for it.
    pub(crate) async fn continue_timer(
        &self,
        key: &MessageKey,
        started_at_ms: u64,
        is_awaited: bool,
    ) -> Result<(), R::Error> {
        let found = self.find_stored(key).await?;
        if let Some((id, mut stored)) = found.filter(|(_, stored)| stored.has_text()) {
            if !stored.amendments.is_removed() && stored.adopt_timer_start(started_at_ms) {
                let life_ms = stored.stamp.as_ref().and_then(Stamp::life_ms);
                let at_ms = started_at_ms.saturating_add(life_ms.unwrap_or(0));
                self.record(RowChange::Expires { key: key.clone(), at_ms, life_ms });
                self.put_amended(id, &stored).await?;
            }
        } else if is_awaited {
            let mut start = Amendment::new(AmendmentKind::TimerStart, &[]);
            start.version = !started_at_ms;
            self.amend(&key.from_user, key, start).await?;
        }
        Ok(())
    }

    /// Hides a message, or shows it again. Returns it as the application sees it from now on.
    pub(crate) async fn set_withheld(
        &self,
        key: &MessageKey,
        is_withheld: bool,
    ) -> Result<Option<LocalMessage>, R::Error> {
        let Some((id, mut stored)) = self.find_stored(key).await? else { return Ok(None) };
        stored.is_withheld = is_withheld;
        self.put_amended(id, &stored).await?;
        Ok(stored.into_visible())
    }

    async fn put_amended(&self, id: u64, stored: &StoredMessage) -> Result<(), R::Error> {
        if !stored.is_hidden() {
            let LocalMessage { conversation, key, .. } = &stored.message;
            self.record(RowChange::Amended(conversation.clone(), key.clone()));
        }
        self.put(id, stored).await
    }

    /// The timer of the conversation with `user`. `None` if it never had one.
    pub(crate) async fn timer(&self, user: &[u8]) -> Result<Option<TimerSetting>, R::Error> {
        Ok(self.amendments(user, &settings_key()).await?.timer())
    }

    /// Puts a timer into force that `named_by` has named, unless `known` is as late.
    pub(crate) async fn adopt_timer(
        &self,
        conversation: &[u8],
        timer: &TimerSetting,
        named_by: &[u8],
        known: Option<&TimerSetting>,
    ) -> Result<(), R::Error> {
        if known.is_some_and(|known| !timer.is_later_than(known)) {
            return Ok(());
        }
        self.record(RowChange::Settings(conversation.to_vec()));
        self.amend(conversation, &settings_key(), timer.to_amendment(named_by)).await
    }

    /// Adds a notice of the timer to a conversation whose last notice names another one, and
    /// returns it. That happens if a change was lost, and if two changes have crossed. If the timer
    /// `is_changed`, a notice before the newest rows does not count.
    pub(crate) async fn announce_timer(
        &self,
        conversation: &[u8],
        is_changed: bool,
        now_ms: u64,
    ) -> Result<Option<LocalMessage>, R::Error> {
        let settings = self.amendments(conversation, &settings_key()).await?;
        let Some(timer) = settings.get(AmendmentKind::Timer) else { return Ok(None) };
        let seconds = settings.settings().timer_seconds;
        let rows = self.rows_with_hidden(conversation, ID_END).await?;
        let named =
            rows.iter().find_map(|row| self.decode(row)?.message.amendment()?.timer_seconds());
        if named.map_or(!is_changed, |named| named == seconds) {
            return Ok(None);
        }
        // With such a low id, the notice does not replace the change that it stands for.
        let mut message_id = uuid::Uuid::new_v4().into_bytes();
        message_id[..6].fill(0);
        let amendment = Amendment::new(AmendmentKind::Timer, &seconds.to_le_bytes());
        let amendment = Some(Amendment { version: timer.version, ..amendment });
        let key = MessageKey { from_user: timer.user.clone(), message_id };
        let is_received = timer.user == conversation;
        let notice = LocalMessage {
            state: if is_received { MessageState::ReadReported } else { MessageState::Sent },
            body: MessageBody::Data(
                Extras { amendment, ..<_>::default() }.pack(&describe_timer(seconds)),
            ),
            ..LocalMessage::missing(key, conversation.to_vec(), now_ms)
        };
        Ok(self.add_stamped(notice, None, Placement::End).await?.and_then(|row| row.visible))
    }
}
