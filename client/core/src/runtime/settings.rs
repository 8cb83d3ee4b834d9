//! Keeps the timer of a conversation the same for both users, and the servers' list of muted users
//! the same as the settings.

use std::collections::{HashMap, HashSet};

use super::{Runtime, RuntimeEvent};
use crate::{
    encryption::TimerSetting,
    messenger::{LocalMessage, MessengerEvent},
    store::{Rows, Store, settings_key},
};

/// What the device does once in a connection, and not with every message.
#[derive(Debug, Default)]
pub(super) struct SettingsRepairs {
    /// The version of the timer that each device of a contact was told. Release 0.3 ignores it.
    sent_timers: HashMap<(Vec<u8>, u16), u64>,
    /// The muted users that the servers were told of again. Older servers ignore it.
    sent_mutes: HashSet<Vec<u8>>,
    has_checked_mutes: bool,
}

impl Runtime {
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
        if let Some(known) = known.filter(|_| message.is_encrypted)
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
