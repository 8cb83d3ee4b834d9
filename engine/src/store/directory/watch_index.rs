//! Finds the watches of a user, at a cost that does not depend on the watches of other users.

use std::{ops::RangeBounds, sync::Arc};

use bytes::Bytes;
use foldhash::fast::RandomState;
use hashbrown::HashMap;
use smallvec::SmallVec;

use super::{
    changed_users::{ChangedUsers, UserMark},
    error::DirectoryError,
};
use crate::limits::DIRECTORY_WATCHED_USERS_MAX;

/// The index gives memory back when it has room for this many times its users.
const SHRINK_FACTOR: usize = 8;

/// The watches `W` of one user, and the state `S` that they share.
#[derive(Debug)]
pub struct WatchedUser<W, S> {
    /// Sorted by the number of the subscription. Never empty.
    watches: SmallVec<[(u64, W); 1]>,
    pub state: S,
}

impl<W, S> WatchedUser<W, S> {
    pub fn watches(&self) -> impl Iterator<Item = &W> {
        self.watches.iter().map(|(_, watch)| watch)
    }

    fn find(&self, subscription: u64) -> Result<usize, usize> {
        self.watches.binary_search_by_key(&subscription, |(number, _)| *number)
    }
}

impl<S> WatchedUser<Arc<ChangedUsers>, S> {
    /// Marks the user in the watches of `subscriptions`, and adds these watches to `marked`.
    pub fn mark(
        &self,
        user: &Bytes,
        subscriptions: impl RangeBounds<u64>,
        mark: &UserMark,
        marked: &mut Vec<Arc<ChangedUsers>>,
    ) {
        let from_start = (subscriptions.start_bound(), std::ops::Bound::Unbounded);
        let first = self.watches.partition_point(|(number, _)| !from_start.contains(number));
        for (number, watch) in &self.watches[first..] {
            if !subscriptions.contains(number) {
                break;
            }
            watch.mark(user, mark.clone());
            marked.push(watch.clone());
        }
    }
}

/// The watches of each user. It is no part of the replicated state.
#[derive(Debug)]
pub struct WatchIndex<W, S = ()> {
    users: HashMap<Bytes, WatchedUser<W, S>, RandomState>,
    /// The pairs of a user and a subscription.
    pair_count: usize,
    last_subscription: u64,
}

impl<W, S> Default for WatchIndex<W, S> {
    fn default() -> Self {
        Self { users: HashMap::default(), pair_count: 0, last_subscription: 0 }
    }
}

impl<W, S: Default> WatchIndex<W, S> {
    /// Returns a number that is higher than all earlier ones.
    pub fn begin_subscription(&mut self) -> u64 {
        self.last_subscription += 1;
        self.last_subscription
    }

    #[must_use]
    pub fn last_subscription(&self) -> u64 {
        self.last_subscription
    }

    /// Changes nothing if the subscription has the user already.
    pub fn add(&mut self, user: Bytes, subscription: u64, watch: W) {
        let unwatched = || WatchedUser { watches: SmallVec::new(), state: S::default() };
        let watched = self.users.entry(user).or_insert_with(unwatched);
        if let Err(position) = watched.find(subscription) {
            watched.watches.insert(position, (subscription, watch));
            self.pair_count += 1;
        }
    }

    /// Returns true if the user has lost its last watch.
    pub fn remove(&mut self, user: &[u8], subscription: u64) -> bool {
        let Some(watched) = self.users.get_mut(user) else { return false };
        let Ok(position) = watched.find(subscription) else { return false };
        watched.watches.remove(position);
        self.pair_count -= 1;
        if !watched.watches.is_empty() {
            return false;
        }
        self.users.remove(user);
        if self.users.len() * SHRINK_FACTOR < self.users.capacity() {
            self.users.shrink_to_fit();
        }
        true
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    #[must_use]
    pub fn get(&self, user: &[u8]) -> Option<(&Bytes, &WatchedUser<W, S>)> {
        self.users.get_key_value(user)
    }

    pub fn get_mut(&mut self, user: &[u8]) -> Option<(&Bytes, &mut WatchedUser<W, S>)> {
        self.users.get_key_value_mut(user)
    }

    /// The order is arbitrary.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Bytes, &mut WatchedUser<W, S>)> {
        self.users.iter_mut()
    }
}

impl<S: Default> WatchIndex<Arc<ChangedUsers>, S> {
    /// Adds all of `users` to a watch of the directory, or none. Returns the subscription's number.
    pub fn subscribe(
        &mut self,
        users: &[Bytes],
        changes: &Arc<ChangedUsers>,
    ) -> Result<u64, DirectoryError> {
        if self.pair_count + users.len() > DIRECTORY_WATCHED_USERS_MAX {
            let users_max = DIRECTORY_WATCHED_USERS_MAX as u64;
            return Err(DirectoryError::TooManyWatchedUsers { users_max });
        }
        let subscription = self.begin_subscription();
        for user in users {
            self.add(user.clone(), subscription, changes.clone());
        }
        Ok(subscription)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type DirectoryIndex = WatchIndex<Arc<ChangedUsers>>;

    #[test]
    fn a_mark_reaches_only_the_chosen_subscriptions_of_its_user() {
        let mut index = DirectoryIndex::default();
        let watches: [Arc<ChangedUsers>; 5] = Default::default();
        for (watch, user) in watches.iter().zip(["bob", "bob", "ann", "bob", "bob"]) {
            index.subscribe(&[user.into()], watch).unwrap();
        }
        let mut marked = Vec::new();
        let (user, watched) = index.get(b"bob").unwrap();
        watched.mark(user, 2..=4, &UserMark::Changed, &mut marked);
        let marked = Vec::from_iter(marked.iter().map(Arc::as_ptr));
        assert_eq!(marked, [Arc::as_ptr(&watches[1]), Arc::as_ptr(&watches[3])]);
    }

    #[test]
    fn the_limit_refuses_a_whole_subscription_until_another_has_ended() {
        let mut index = DirectoryIndex::default();
        let watch = Arc::default();
        let first = index.subscribe(&["ann".into()], &watch).unwrap();
        index.pair_count = DIRECTORY_WATCHED_USERS_MAX - 1;
        let users = ["bob".into(), "carol".into()];
        let error = index.subscribe(&users, &watch).unwrap_err();
        assert!(error.to_string().contains("the limit is 4194304"), "{error}");
        assert!(index.get(b"bob").is_none());

        assert!(index.remove(b"ann", first));
        assert_eq!(index.users.capacity(), 0);
        index.subscribe(&users, &watch).unwrap();
    }
}
