//! What follows from the rows that a transaction has written: events, expiries and the backup.

use super::{Runtime, RuntimeEvent};
use crate::{
    messenger::{MessageKey, MessengerEvent, PartRows},
    store::{RowChange, Rows, Store},
};

impl Runtime {
    pub(super) async fn remove_expired<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
    ) -> Result<(), R::Error> {
        for key in self.messenger.take_expired() {
            store.expire(&key).await?;
        }
        Ok(())
    }

    pub(super) async fn follow_row_changes<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
    ) -> Result<(), R::Error> {
        let mut amended = Vec::new();
        loop {
            self.remove_expired(store).await?;
            let changes = store.take_changes();
            if changes.is_empty() {
                break;
            }
            let mut timers = Vec::<(Vec<u8>, bool)>::new();
            for change in changes {
                match change {
                    RowChange::Written(id) => self.messenger.note_written_row(id),
                    RowChange::Timer { conversation, is_changed } => {
                        match timers.iter_mut().find(|it| it.0 == conversation) {
                            Some((_, was_changed)) => *was_changed |= is_changed,
                            None => timers.push((conversation, is_changed)),
                        }
                    }
                    RowChange::TimerStarts(key) => {
                        let now_ms = self.messenger.server_time_ms();
                        if let Some(life_ms) = store.start_timer(&key, now_ms).await? {
                            self.messenger.start_timer(key, life_ms);
                        }
                    }
                    RowChange::Expires { key, at_ms, life_ms } => {
                        // The other device may have started the timer by a wrong clock.
                        let now_ms = self.messenger.server_time_ms();
                        let latest_ms = now_ms.saturating_add(life_ms.unwrap_or(u64::MAX));
                        self.messenger.resume_timer(key, at_ms.min(latest_ms));
                    }
                    RowChange::Mute(user) => self.share_mute(store, &user).await?,
                    RowChange::Unsent(tombstone) => self.messenger.replace_unsent(&tombstone),
                    RowChange::FileDeleted(file) => self.messenger.delete_file(&file),
                    RowChange::RecoveryKey(it) => {
                        self.messenger.adopt_recovery_key(it.version, it.value)
                    }
                    RowChange::AccountSetting(it) => self.messenger.adopt_account_setting(it),
                    RowChange::Settings(conversation) => {
                        self.report(MessengerEvent::SettingsChanged { conversation })
                    }
                    RowChange::Forbidden(from_user) => {
                        self.report(MessengerEvent::Forged { from_user })
                    }
                    RowChange::Amended(conversation, key) => {
                        let change = (conversation, key);
                        if amended.last() != Some(&change) {
                            amended.push(change);
                        }
                    }
                }
            }
            for (conversation, is_changed) in timers {
                self.announce_timer(store, &conversation, is_changed).await?;
            }
        }
        let mut events = Vec::new();
        for (conversation, key) in amended {
            events.push(RuntimeEvent::Messenger(
                self.describe_amended(store, conversation, key).await?,
            ));
        }
        self.effects.events.append(&mut events);
        if let Some(row_ids) = self.messenger.continue_backup() {
            let mut rows = PartRows::default();
            // A restored device would show a message that has not left as sent.
            store
                .scan(row_ids, |id, it| self.messenger.is_held_back(&it.0) || rows.add(id, &it))
                .await?;
            self.messenger.upload_rows(rows);
        }
        let output = self.messenger.take_output();
        self.store_output(store, output).await
    }

    /// Also corrects the event of a message that has just arrived, so that no notification shows a
    /// text that is deleted already.
    async fn describe_amended<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        conversation: Vec<u8>,
        key: MessageKey,
    ) -> Result<MessengerEvent, R::Error> {
        let found = store.find_annotated(&key).await?;
        self.effects.events.retain_mut(|event| match event {
            RuntimeEvent::Messenger(MessengerEvent::Message(message)) if message.key == key => {
                found.as_ref().map(|(shown, _)| *message = shown.clone()).is_some()
            }
            _ => true,
        });
        Ok(match found {
            Some((message, annotations)) => MessengerEvent::MessageChanged(message, annotations),
            None => MessengerEvent::MessageRemoved { conversation, key },
        })
    }
}
