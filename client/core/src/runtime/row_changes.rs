//! What follows from the rows that a transaction has written: events, expiries and the backup.
//!
//! Settings are repaired here too. Both users of a conversation keep the same timer, and the
//! servers' list of muted users follows the settings.

use std::collections::{HashMap, HashSet};

use super::{Runtime, RuntimeEvent};
use crate::{
    encryption::TimerSetting,
    messenger::{LocalMessage, MessageKey, MessengerEvent, PartRows, StampedMessage},
    store::{RowChange, Rows, Store, settings_key},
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
        let mut has_shared_timers = false;
        loop {
            self.remove_expired(store).await?;
            let changes = store.take_changes();
            if changes.is_empty() && !self.release_withheld(store).await? {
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
                        has_shared_timers |= self.start_timer(store, key).await?;
                    }
                    RowChange::Expires { key, at_ms, life_ms } => {
                        self.messenger.resume_timer(key, at_ms, life_ms);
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
                    RowChange::Amended(_, key) if self.messenger.is_withheld(&key) => {}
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
        if has_shared_timers {
            self.messenger.send_timer_starts();
        }
        self.continue_backup(store).await?;
        let output = self.messenger.take_output();
        self.store_output(store, output).await
    }

    /// Returns whether the user's other devices have to learn of it.
    async fn start_timer<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        key: MessageKey,
    ) -> Result<bool, R::Error> {
        let started = store.start_timer(&key, self.messenger.server_time_ms()).await?;
        let Some(timer) = started else { return Ok(false) };
        if timer.is_shared {
            self.messenger.share_timer(&key, timer.arrived_at_ms);
        }
        self.messenger.start_timer(key, timer.life_ms);
        Ok(timer.is_shared)
    }

    /// Shows the withheld messages that have not run out, once the device has caught up or their
    /// wait has ended. Returns whether any row has changed.
    async fn release_withheld<R: Rows>(&mut self, store: &Store<'_, R>) -> Result<bool, R::Error> {
        let released = self.messenger.release_withheld();
        for withheld in &released {
            let Some(message) = store.set_withheld(&withheld.key, false).await? else { continue };
            if withheld.is_history {
                self.report(MessengerEvent::GapFilled { conversation: message.conversation });
            } else {
                self.effects.events.push(RuntimeEvent::Messenger(MessengerEvent::Message(message)));
            }
        }
        Ok(!released.is_empty())
    }

    async fn continue_backup<R: Rows>(&mut self, store: &Store<'_, R>) -> Result<(), R::Error> {
        let Some(row_ids) = self.messenger.continue_backup() else { return Ok(()) };
        let mut rows = PartRows::default();
        let add_row = |id, (message, mut stamp): StampedMessage| {
            self.messenger.correct_timer(&message.key, &mut stamp);
            // A restored device would show a message that has not left as sent.
            self.messenger.is_held_back(&message) || rows.add(id, &(message, stamp))
        };
        store.scan(row_ids, add_row).await?;
        self.messenger.upload_rows(rows);
        Ok(())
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

    /// Compares the settings of a conversation with what a new message shows of them.
    pub(super) async fn compare_settings<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        message: &LocalMessage,
        timer: Option<TimerSetting>,
    ) -> Result<(), R::Error> {
        let user = &message.conversation;
        let sender = &message.key.from_user;
        let settings = store.amendments(user, &settings_key()).await?;
        let known = settings.timer();
        if let Some(timer) = &timer {
            store.adopt_timer(user, timer, sender, known.as_ref()).await?;
        }
        if sender == self.messenger.user() {
            return Ok(());
        }
        // The mute may be older than the servers' support for it, or their restore has lost it.
        if settings.settings().is_muted
            && !self.messenger.is_muted_at_servers(user)
            && self.settings_repairs.sent_mutes.insert(user.clone())
        {
            self.messenger.mute_at_servers(user, true);
        }
        let timer = timer.unwrap_or_default();
        let device = (user.clone(), message.from_device);
        let sent_timers = &mut self.settings_repairs.sent_timers;
        if let Some(known) = known
            && message.is_encrypted
            && known.seconds != timer.seconds
            && known.is_later_than(&timer)
            && sent_timers.get(&device) != Some(&known.version)
            && self.messenger.send_timer(&device, known.clone())
        {
            sent_timers.insert(device, known.version);
        }
        Ok(())
    }

    pub(super) async fn announce_timer<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        conversation: &[u8],
        is_changed: bool,
    ) -> Result<(), R::Error> {
        let notice = store.announce_timer(conversation, is_changed, self.now_ms).await?;
        let event = notice.map(|it| RuntimeEvent::Messenger(MessengerEvent::Message(it)));
        self.effects.events.extend(event);
        Ok(())
    }

    /// Tells the servers whether a conversation is muted, unless they know it.
    pub(super) async fn share_mute<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        user: &[u8],
    ) -> Result<(), R::Error> {
        let is_muted = store.settings(user).await?.is_muted;
        if is_muted != self.messenger.is_muted_at_servers(user) {
            self.messenger.mute_at_servers(user, is_muted);
        }
        Ok(())
    }

    /// Once in a connection, ends the mutes that only the servers know, as after a reset of the
    /// account. Otherwise messages would wake no device, and no setting would show why.
    pub(super) async fn check_mutes<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
    ) -> Result<(), R::Error> {
        if !self.settings_repairs.has_checked_mutes
            && let Some(users) = self.messenger.muted_at_servers()
        {
            self.settings_repairs.has_checked_mutes = true;
            for user in users {
                self.share_mute(store, &user).await?;
            }
        }
        Ok(())
    }
}

/// What the device does once in a connection, and not with every message.
#[derive(Debug, Default)]
pub(super) struct SettingsRepairs {
    /// The version of the timer that each device of a contact was told. Release 0.3 ignores it.
    sent_timers: HashMap<(Vec<u8>, u16), u64>,
    /// The muted users that the servers were told of again. Older servers ignore it.
    sent_mutes: HashSet<Vec<u8>>,
    has_checked_mutes: bool,
}
