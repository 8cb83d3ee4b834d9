//! Who is typing or present, and until when. A user is active while one of the user's devices is.

use std::collections::{HashMap, HashSet};

/// A user and the number of a device.
type UserDevice = (Vec<u8>, u16);

/// One kind of activity of other users. Times are Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct Activities {
    /// The time of each device's newest signal, by the clock of that device.
    newest_sent_at_ms: HashMap<UserDevice, u64>,
    /// The active devices, each with the end of its activity.
    active_until_ms: HashMap<UserDevice, u64>,
    /// The users that the application shows as active.
    reported: HashSet<Vec<u8>>,
    /// Whether the application may have missed changes.
    is_report_lost: bool,
}

impl Activities {
    /// Records that a device is active until `until_ms`, or that it is not active. Returns false,
    /// and changes nothing, if the signal is repeated or older than the newest signal of that
    /// device.
    pub(super) fn record(
        &mut self,
        device: UserDevice,
        sent_at_ms: u64,
        until_ms: Option<u64>,
    ) -> bool {
        let newest_ms = self.newest_sent_at_ms.entry(device.clone()).or_default();
        if sent_at_ms <= *newest_ms {
            return false;
        }
        *newest_ms = sent_at_ms;
        match until_ms {
            Some(until_ms) => self.active_until_ms.insert(device, until_ms),
            None => self.active_until_ms.remove(&device),
        };
        true
    }

    pub(super) fn active_users(&self) -> HashSet<Vec<u8>> {
        self.active_until_ms.keys().map(|(user, _)| user.clone()).collect()
    }

    pub(super) fn is_reported(&self, user: &[u8]) -> bool {
        self.reported.contains(user)
    }

    /// Lets all activities expire at the next call of [`Self::take_changes`].
    pub(super) fn expire_all(&mut self) {
        self.active_until_ms.values_mut().for_each(|until_ms| *until_ms = 0);
    }

    /// Lets the next call of [`Self::take_changes`] return all users.
    pub(super) fn report_again(&mut self) {
        self.is_report_lost = true;
    }

    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        self.active_until_ms.values().copied().min()
    }

    /// Returns the users whose activity has changed since the last call, and whether they are
    /// active. Users who are not visible count as not active.
    pub(super) fn take_changes(
        &mut self,
        now_ms: u64,
        is_visible: &dyn Fn(&[u8]) -> bool,
    ) -> Vec<(Vec<u8>, bool)> {
        self.active_until_ms.retain(|_, until_ms| *until_ms > now_ms);
        let mut active = self.active_users();
        active.retain(|user| is_visible(user));
        let mut changed: Vec<Vec<u8>> =
            active.symmetric_difference(&self.reported).cloned().collect();
        if std::mem::take(&mut self.is_report_lost) {
            changed.extend(self.newest_sent_at_ms.keys().map(|(user, _)| user.clone()));
        }
        changed.sort_unstable();
        changed.dedup();
        self.reported = active;
        changed.iter().map(|user| (user.clone(), self.is_reported(user))).collect()
    }
}
