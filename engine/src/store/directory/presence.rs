//! Follows who is online.
//!
//! The store only says whose sessions may have changed, and the watch then locates these users. So
//! after a gap it needs no other means than at its start.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;

use super::{
    Directory,
    backend::{DirectoryFuture, WatchGuard},
    changed_users::ChangedUsers,
    devices::DeviceSession,
    error::DirectoryError,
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
    /// Outlives a dropped [`Self::next`]. The lock only makes the watch `Sync`.
    look_up: Mutex<Option<DirectoryFuture<'static, Vec<Presence>>>>,
    located: VecDeque<Presence>,
    reported: BTreeMap<Bytes, Vec<DeviceSession>>,
    _guard: WatchGuard,
}

impl fmt::Debug for PresenceWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PresenceWatch({} users)", self.changes.watched().len())
    }
}

impl PresenceWatch {
    pub(super) async fn start(
        directory: Directory,
        users: BTreeSet<Bytes>,
    ) -> Result<Self, DirectoryError> {
        if !(1..=WATCHED_USERS_MAX).contains(&users.len()) {
            return Err(DirectoryError::InvalidWatchSize { users: users.len() });
        }
        let changes = Arc::new(ChangedUsers::new(users));
        let guard = directory.backend.watch(changes.clone()).await?;
        Ok(Self {
            directory,
            changes,
            look_up: Mutex::new(None),
            located: VecDeque::new(),
            reported: BTreeMap::new(),
            _guard: guard,
        })
    }

    /// Waits for the next report. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// [`DirectoryError::Unavailable`] while the store cannot say who is online. The next call goes on.
    pub async fn next(&mut self) -> Result<Presence, DirectoryError> {
        self.directory.check_process()?;
        loop {
            while let Some(presence) = self.located.pop_front() {
                if self.reported.get(&presence.user) != Some(&presence.sessions) {
                    self.reported.insert(presence.user.clone(), presence.sessions.clone());
                    return Ok(presence);
                }
            }
            let start = || locate_changed(self.directory.clone(), self.changes.clone());
            let located = self.look_up.get_mut().get_or_insert_with(start).await;
            *self.look_up.get_mut() = None;
            self.located = located.inspect_err(|_| self.changes.mark_all())?.into();
        }
    }
}

fn locate_changed(
    directory: Directory,
    changes: Arc<ChangedUsers>,
) -> DirectoryFuture<'static, Vec<Presence>> {
    Box::pin(async move {
        let backend = &directory.backend;
        let locate = |user: Bytes| async move {
            let sessions = backend.locate(user.clone()).await?;
            Ok(Presence { user, sessions })
        };
        try_join_all(changes.take().await.into_iter().map(locate)).await
    })
}
