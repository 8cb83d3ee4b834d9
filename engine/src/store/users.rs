//! Lists the users of an embedded store.
//!
//! Values lie in the order of their names, and the other data of users in the order of hashes. So a
//! listing has two parts, and remembers the users of the first part to skip them in the second.
//!
//! Rejected alternatives:
//! - The last name as the cursor. Each page would have to search all users for the next names.
//! - Skip the users who have values now. A program that clears them would see its users twice.

use std::fmt;

use bytes::Bytes;

use super::{Store, StoreError};
use crate::limits::USER_BUCKETS;

/// How far [`Store::list_users`] has come. The default is the start. A cursor keeps the names of the
/// listed users who have values.
#[derive(Clone, Default)]
pub struct UserCursor {
    /// Ascending by length, and then by bytes.
    with_values: Vec<Box<[u8]>>,
    has_passed_values: bool,
    next_bucket: usize,
    /// The users of the last bucket that no page has had yet.
    rest_of_bucket: Vec<Bytes>,
}

impl fmt::Debug for UserCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UserCursor")
    }
}

impl Store {
    /// Returns the next `max` users, or fewer at the end. A `max` of 0 counts as 1, so only the end
    /// has an empty page.
    ///
    /// It lists the users who have values, sessions, waiting messages, or a device besides the first,
    /// in no defined order. Calls may change the store meanwhile. No user comes twice. A user is sure to
    /// come if it has values during the whole listing, or other data during the whole listing.
    ///
    /// ```
    /// use switchboard_engine::{Options, Store, UserCursor};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let store = Store::open(&dir, Options::default())?;
    /// store.values().of_user("ann").put("cart", "tea", None)?;
    /// store.directory().send(("ann", 1), 1, "bob", "hello")?;
    /// let mut cursor = UserCursor::default();
    /// while let users @ [_, ..] = &store.list_users(&mut cursor, 1_000)?[..] {
    ///     for user in users {
    ///         store.erase(user)?;
    ///     }
    /// }
    /// assert_eq!((store.usage()?.keys, store.usage()?.messages), (0, 0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn list_users(
        &self,
        cursor: &mut UserCursor,
        max: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.committer.check_usable()?;
        let next = || self.find_next_with_values(cursor).or_else(|| self.find_next_in_map(cursor));
        Ok(std::iter::from_fn(next).take(max.max(1)).collect())
    }

    fn find_next_with_values(&self, cursor: &mut UserCursor) -> Option<Bytes> {
        if cursor.has_passed_values {
            return None;
        }
        let after = cursor.with_values.last().map_or(&[][..], |user| user);
        let now_ms = self.committer.time.read().log_time_ms;
        let Some(user) = self.shard.find_user_with_values(after, now_ms) else {
            cursor.has_passed_values = true;
            return None;
        };
        cursor.with_values.push(user[..].into());
        Some(user)
    }

    fn find_next_in_map(&self, cursor: &mut UserCursor) -> Option<Bytes> {
        while cursor.rest_of_bucket.is_empty() && cursor.next_bucket < USER_BUCKETS {
            let mut users = self.shard.list_users_of_bucket(cursor.next_bucket);
            users.retain(|user| !cursor.has_listed_with_values(user));
            cursor.rest_of_bucket = users;
            cursor.next_bucket += 1;
        }
        cursor.rest_of_bucket.pop()
    }
}

impl UserCursor {
    fn has_listed_with_values(&self, user: &[u8]) -> bool {
        self.with_values.binary_search_by_key(&(user.len(), user), |it| (it.len(), it)).is_ok()
    }
}
