//! The users whose primary device has logged in lately, or who have had a tab.
//!
//! A shard drops the record of a primary device that has nothing stored. Without this table, the user's
//! next device would count as the first one, and the primary device would miss messages.
//!
//! A login is one word: 48 bits of the user's fixed hash, and the day of log time on which it expires.
//! If two users share these bits, a primary device gets copies that it does not need.
//!
//! Earlier formats have recorded no logins. So the table of a shard that has risen is *incomplete*
//! until those logins would have expired. Meanwhile every primary device gets its copies.
//!
//! Rejected alternatives:
//! - Keep the record of the device. It takes six times the memory, and keeps the name of each visitor.
//! - Record the login at its claim. Claims are frequent, and a session shows the login anyway.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use super::user_map::bucket_of_fixed_hash;
use crate::{
    codec::{ByteReader, DecodeError},
    command::ShardRange,
    limits::{DAY_MS, PRIMARY_LOGIN_LIFE_MS, USER_BUCKETS},
};

/// The tags of the encoded parts.
const COMPLETE_FROM: u8 = 1;
const LOGINS: u8 = 2;
/// A full bucket grows by its length divided by this number.
const GROWTH_DIVISOR: usize = 8;
/// The 8 bytes of a login, and its share of the bucket's unused capacity.
const LOGIN_MEMORY_BYTES: u64 = 9;

#[derive(Clone, Copy, Debug)]
struct PrimaryLogin(u64);

impl PrimaryLogin {
    fn new(user: &[u8], expiry_day: u16) -> Self {
        Self(xxh3_64(user) & !u64::from(u16::MAX) | u64::from(expiry_day))
    }

    fn user_hash(self) -> u64 {
        self.0 & !u64::from(u16::MAX)
    }

    fn bucket(self) -> usize {
        bucket_of_fixed_hash(self.user_hash())
    }

    fn expires_at_ms(self) -> u64 {
        u64::from(self.0 as u16) * DAY_MS
    }
}

#[derive(Clone, Debug)]
struct LoginBucket {
    /// Ascending by the hash of the user.
    logins: Vec<PrimaryLogin>,
    /// A lower bound of the earliest expiry. Expiries are whole days, so a bucket is scanned once a day.
    next_expiry_ms: u64,
}

impl LoginBucket {
    fn search(&self, login: PrimaryLogin) -> Result<usize, usize> {
        self.logins.binary_search_by_key(&login.user_hash(), |known| known.user_hash())
    }
}

/// The logins of one shard, in the buckets of their users. A clone is cheap, and is a snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct PrimaryLogins {
    /// Empty until the first login.
    buckets: Vec<Arc<LoginBucket>>,
    len: usize,
    /// The log time from which the table is complete.
    complete_from_ms: u64,
}

impl PrimaryLogins {
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.len as u64 * LOGIN_MEMORY_BYTES
    }

    /// Call it when a shard that has served users rises to the format of this table.
    pub(in crate::state) fn begin_incomplete(&mut self, now_ms: u64) {
        self.complete_from_ms = now_ms.saturating_add(PRIMARY_LOGIN_LIFE_MS);
    }

    pub(super) fn is_complete(&self, now_ms: u64) -> bool {
        self.complete_from_ms <= now_ms
    }

    pub(in crate::state) fn contains(&self, user: &[u8], now_ms: u64) -> bool {
        self.find(PrimaryLogin::new(user, 0)).is_some_and(|known| known.expires_at_ms() > now_ms)
    }

    fn find(&self, login: PrimaryLogin) -> Option<PrimaryLogin> {
        let bucket = self.buckets.get(login.bucket())?;
        Some(bucket.logins[bucket.search(login).ok()?])
    }

    pub(super) fn remember(&mut self, user: &[u8], now_ms: u64) {
        let expiry_day = now_ms.saturating_add(PRIMARY_LOGIN_LIFE_MS).div_ceil(DAY_MS);
        self.insert(PrimaryLogin::new(user, u16::try_from(expiry_day).unwrap_or(u16::MAX)));
    }

    /// Returns false if the login has replaced another one of its user.
    fn insert(&mut self, login: PrimaryLogin) -> bool {
        if self.buckets.is_empty() {
            let empty = LoginBucket { logins: Vec::new(), next_expiry_ms: u64::MAX };
            self.buckets.resize(USER_BUCKETS, Arc::new(empty));
        }
        let bucket = Arc::make_mut(&mut self.buckets[login.bucket()]);
        bucket.next_expiry_ms = bucket.next_expiry_ms.min(login.expires_at_ms());
        match bucket.search(login) {
            Ok(index) => {
                bucket.logins[index] = login;
                false
            }
            Err(index) => {
                if bucket.logins.len() == bucket.logins.capacity() {
                    bucket.logins.reserve_exact(bucket.logins.len() / GROWTH_DIVISOR + 1);
                }
                bucket.logins.insert(index, login);
                self.len += 1;
                true
            }
        }
    }

    pub(super) fn forget(&mut self, user: &[u8]) {
        let Some(login) = self.find(PrimaryLogin::new(user, 0)) else { return };
        self.retain(login.bucket(), |other| other.user_hash() != login.user_hash());
    }

    pub(super) fn forget_expired(&mut self, bucket: usize, now_ms: u64) {
        if self.buckets.get(bucket).is_some_and(|bucket| bucket.next_expiry_ms <= now_ms) {
            self.retain(bucket, |login| login.expires_at_ms() > now_ms);
        }
    }

    /// Removes the users of a bucket that lie outside of `own`.
    pub(in crate::state) fn trim_bucket(&mut self, bucket: usize, own: ShardRange) {
        self.retain(bucket, |login| own.contains_hash(|| login.user_hash()));
    }

    fn retain(&mut self, bucket: usize, keeps: impl Fn(PrimaryLogin) -> bool) {
        let Some(bucket) = self.buckets.get_mut(bucket) else { return };
        let bucket = Arc::make_mut(bucket);
        let len_before = bucket.logins.len();
        bucket.logins.retain(|login| keeps(*login));
        let len = bucket.logins.len();
        bucket.logins.shrink_to(len + len / GROWTH_DIVISOR);
        let expiries_ms = bucket.logins.iter().map(|login| login.expires_at_ms());
        bucket.next_expiry_ms = expiries_ms.min().unwrap_or(u64::MAX);
        self.len -= len_before - len;
    }

    /// Passes the table to `write`, in parts. The table of an earlier format has no part.
    pub(crate) fn encode<E>(&self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut out = BytesMut::new();
        if self.complete_from_ms > 0 {
            out.put_u8(COMPLETE_FROM);
            out.put_u64_le(self.complete_from_ms);
            write(&out)?;
        }
        for bucket in self.buckets.iter().filter(|bucket| !bucket.logins.is_empty()) {
            out.clear();
            out.put_u8(LOGINS);
            for login in &bucket.logins {
                out.put_u64_le(login.0);
            }
            write(&out)?;
        }
        Ok(())
    }

    /// Adds one encoded part.
    pub(crate) fn decode(&mut self, part: Bytes) -> Result<(), DecodeError> {
        let what = "logins of primary devices";
        let mut reader = ByteReader::new(part);
        match reader.u8()? {
            COMPLETE_FROM => self.complete_from_ms = reader.u64()?,
            LOGINS => {
                while reader.remaining() > 0 {
                    let at = reader.offset();
                    if !self.insert(PrimaryLogin(reader.u64()?)) {
                        return Err(DecodeError::Range { what, at });
                    }
                }
            }
            tag => return Err(DecodeError::Tag { what, tag, at: 0 }),
        }
        reader.expect_end()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    const USERS: u32 = 20_000;

    /// Even users log in on day 0, and odd users on day 1.
    fn remember_users() -> PrimaryLogins {
        let mut table = PrimaryLogins::default();
        for user in 0..USERS {
            table.remember(&user.to_le_bytes(), u64::from(user % 2) * DAY_MS);
        }
        table
    }

    fn list_users(table: &PrimaryLogins, now_ms: u64) -> Vec<u32> {
        (0..USERS).filter(|user| table.contains(&user.to_le_bytes(), now_ms)).collect()
    }

    fn encode(table: &PrimaryLogins) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let Ok(()) = table.encode::<Infallible>(|part| {
            parts.push(Bytes::copy_from_slice(part));
            Ok(())
        });
        parts
    }

    fn allocated_bytes(table: &PrimaryLogins) -> u64 {
        table.buckets.iter().map(|bucket| 8 * bucket.logins.capacity() as u64).sum()
    }

    #[test]
    fn logins_take_their_counted_memory_until_they_expire() {
        let mut table = remember_users();
        for (days, users) in [(0, USERS / 2), (1, 0)] {
            assert!(allocated_bytes(&table) <= table.memory_bytes());
            let now_ms = PRIMARY_LOGIN_LIFE_MS + days * DAY_MS;
            assert_eq!(list_users(&table, now_ms).len(), users as usize);
            for bucket in 0..USER_BUCKETS {
                table.forget_expired(bucket, now_ms);
            }
            assert_eq!(table.len, users as usize);
        }
        assert_eq!(allocated_bytes(&table), 0);
    }

    #[test]
    fn a_trim_keeps_only_the_own_half_and_leaves_a_snapshot_alone() {
        let mut table = remember_users();
        let snapshot = table.clone();
        let own = ShardRange::ALL.half(true);
        for bucket in 0..USER_BUCKETS {
            table.trim_bucket(bucket, own);
        }
        let own_users = (0..USERS).filter(|user| own.contains(&user.to_le_bytes()));
        assert_eq!(list_users(&table, 0), Vec::from_iter(own_users));
        assert_eq!(list_users(&snapshot, 0).len(), USERS as usize);
    }

    #[test]
    fn a_decoded_table_is_equal_and_has_no_user_twice() {
        let mut table = remember_users();
        table.begin_incomplete(5);
        let parts = encode(&table);
        let mut decoded = PrimaryLogins::default();
        for part in &parts {
            decoded.decode(part.clone()).unwrap();
        }
        assert_eq!(encode(&decoded), parts);
        assert!(!decoded.is_complete(PRIMARY_LOGIN_LIFE_MS + 4));
        assert!(decoded.decode(parts[1].clone()).is_err());
        assert!(decoded.decode(Bytes::from_static(&[LOGINS, 1])).is_err());
        assert!(decoded.decode(Bytes::from_static(&[3])).is_err());
    }
}
