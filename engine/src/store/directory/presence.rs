//! Follows who is online.
//!
//! The store only says whose sessions may have changed, and the watch then reads the present ones.
//! So a watch recovers from a gap in the same way as it starts.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use bytes::Bytes;

use super::{
    Directory, changed_users::ChangedUsers, checks, error::DirectoryError, types::DeviceSession,
};
use crate::limits::WATCHED_USERS_MAX;

/// Where a user is connected now.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Presence {
    /// The user's name.
    pub user: Bytes,
    /// The connected devices, by ascending number.
    pub sessions: Vec<DeviceSession>,
}

impl Presence {
    /// True if at least one device is connected.
    #[must_use]
    pub fn is_online(&self) -> bool {
        !self.sessions.is_empty()
    }
}

/// Reports each of its users once, and again whenever a user's sessions differ from the last report.
/// Changes in quick succession may be merged, and a watch cannot fall behind.
pub struct PresenceWatch {
    directory: Directory,
    changes: Arc<ChangedUsers>,
    users: BTreeMap<Bytes, UserSubscription>,
    /// The users whose marks were taken. New marks wait, so a busy user delays no other.
    unread: BTreeSet<Bytes>,
}

struct UserSubscription {
    number: u64,
    /// `None` until the first report.
    reported: Option<Box<[DeviceSession]>>,
}

impl fmt::Debug for PresenceWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PresenceWatch({} users)", self.users.len())
    }
}

impl PresenceWatch {
    pub(super) fn without_users(directory: Directory) -> Self {
        Self { directory, changes: Arc::default(), users: BTreeMap::new(), unread: BTreeSet::new() }
    }

    /// Replaces the users of the watch by up to 1,024 others. Each new user is reported once, a removed
    /// one no more, and the others as before. If the call fails or is dropped, the old users stay.
    pub async fn set_users(
        &mut self,
        users: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<(), DirectoryError> {
        let users = users.into_iter().map(|user| checks::copy_user(user.as_ref()));
        let users: BTreeSet<Bytes> = users.collect::<Result<_, _>>()?;
        if users.len() > WATCHED_USERS_MAX {
            return Err(DirectoryError::InvalidWatchSize { users: users.len() });
        }
        self.directory.check_process()?;
        let added = users.iter().filter(|user| !self.users.contains_key(*user)).cloned().collect();
        let removed = self.users.keys().filter(|user| !users.contains(*user)).cloned().collect();
        self.add_users(added).await?;
        self.remove_users(removed);
        Ok(())
    }

    async fn add_users(&mut self, users: Vec<Bytes>) -> Result<(), DirectoryError> {
        let number = self.directory.backend.presence().subscribe(&users, &self.changes)?;
        for user in &users {
            self.users.insert(user.clone(), UserSubscription { number, reported: None });
        }
        let mut unconfirmed = UnconfirmedUsers { watch: self, users };
        unconfirmed.watch.changes.wait_for_users(&unconfirmed.users).await?;
        unconfirmed.users.clear();
        Ok(())
    }

    fn remove_users(&mut self, users: Vec<Bytes>) {
        if users.is_empty() || self.directory.backend.is_forked() {
            return;
        }
        let mut removed = Vec::new();
        for user in users {
            if let Some(subscription) = self.users.remove(&user) {
                removed.push((user, subscription.number));
            }
        }
        self.directory.backend.presence().unsubscribe(&removed);
        for (user, _) in &removed {
            self.changes.unmark(user);
            self.unread.remove(user);
        }
    }

    /// Waits for the next report. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// [`DirectoryError::Unavailable`] while the store cannot say where one of the users is. The next
    /// call goes on.
    pub async fn next(&mut self) -> Result<Presence, DirectoryError> {
        self.directory.check_process()?;
        loop {
            self.directory.backend.presence().check_open()?;
            while let Some(user) = self.unread.pop_first() {
                if let Some(presence) = self.read_if_changed(user)? {
                    return Ok(presence);
                }
            }
            let mut result = Ok(());
            for (user, mark) in self.changes.take().await {
                match mark.check() {
                    Ok(()) => drop(self.unread.insert(user)),
                    Err(error) => result = Err(error),
                }
            }
            result?;
        }
    }

    fn read_if_changed(&mut self, user: Bytes) -> Result<Option<Presence>, DirectoryError> {
        let Some(subscription) = self.users.get_mut(&user) else { return Ok(None) };
        let sessions = self.directory.backend.presence().read_sessions(&user)?;
        if subscription.reported.as_deref() == Some(&sessions) {
            return Ok(None);
        }
        subscription.reported = Some(sessions.as_slice().into());
        Ok(Some(Presence { user, sessions }))
    }
}

impl Drop for PresenceWatch {
    fn drop(&mut self) {
        self.remove_users(self.users.keys().cloned().collect());
    }
}

/// Removes the users again if their addition fails or is dropped.
struct UnconfirmedUsers<'a> {
    watch: &'a mut PresenceWatch,
    users: Vec<Bytes>,
}

impl Drop for UnconfirmedUsers<'_> {
    fn drop(&mut self) {
        self.watch.remove_users(std::mem::take(&mut self.users));
    }
}
