//! The users of one watch whose sessions may have changed.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use event_listener::Event;
use parking_lot::Mutex;

use super::{connection_table::wait_for, error::DirectoryError};

/// The latest news about a watched user.
#[derive(Clone, Debug)]
pub enum UserMark {
    Changed,
    /// The store cannot say where the user is. `Changed` follows once it can.
    Failed(Arc<DirectoryError>),
}

impl UserMark {
    /// Many watches share one failure, and each needs an error of its own.
    pub(super) fn check(&self) -> Result<(), DirectoryError> {
        let Self::Failed(error) = self else { return Ok(()) };
        Err(match &**error {
            DirectoryError::Closed => DirectoryError::Closed,
            DirectoryError::TooManyWatchedUsers { users_max } => {
                DirectoryError::TooManyWatchedUsers { users_max: *users_max }
            }
            DirectoryError::Rejected { reason, message } => {
                DirectoryError::Rejected { reason: reason.clone(), message: message.clone() }
            }
            DirectoryError::Unavailable { message } => {
                DirectoryError::Unavailable { message: message.clone() }
            }
            other => DirectoryError::Unavailable { message: other.to_string() },
        })
    }
}

/// One mark for each user, so that a watch that is not read takes no more memory than its users.
#[derive(Debug, Default)]
pub struct ChangedUsers {
    /// The lock is held to change, check or take marks.
    marks: Mutex<BTreeMap<Bytes, UserMark>>,
    marked: Event,
}

impl ChangedUsers {
    /// Does not wake the watch, so the caller may hold a lock.
    pub fn mark(&self, user: &Bytes, mark: UserMark) {
        self.marks.lock().insert(user.clone(), mark);
    }

    pub fn wake_all(watches: Vec<Arc<Self>>) {
        for watch in watches {
            watch.marked.notify(1);
        }
    }

    pub(super) fn unmark(&self, user: &Bytes) {
        self.marks.lock().remove(user);
    }

    /// Waits until all of `users` are marked, or one of them has failed. The marks stay.
    pub(super) async fn wait_for_users(&self, users: &[Bytes]) -> Result<(), DirectoryError> {
        let check = || {
            let marks = self.marks.lock();
            let mut is_complete = true;
            for user in users {
                match marks.get(user).map(UserMark::check) {
                    Some(Ok(())) => {}
                    Some(Err(error)) => return Some(Err(error)),
                    None => is_complete = false,
                }
            }
            is_complete.then_some(Ok(()))
        };
        wait_for(&self.marked, check).await
    }

    /// Waits until a user is marked, and takes all marks.
    pub(super) async fn take(&self) -> BTreeMap<Bytes, UserMark> {
        let take = || {
            let marks = std::mem::take(&mut *self.marks.lock());
            (!marks.is_empty()).then_some(marks)
        };
        wait_for(&self.marked, take).await
    }
}
