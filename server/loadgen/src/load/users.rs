//! Chooses users for calls, and creates message ids that no earlier run has used.

use bytes::{Bytes, BytesMut};

/// Default prefix of user names.
const BENCH_PREFIX: &[u8] = b"bench-";
/// Digits of the numeric suffix in a user name.
const NUMBER_DIGITS: usize = 10;
const MESSAGE_ID_BYTES: usize = 16;
/// Each call has a range of this many item numbers, so that the numbers of two calls do not
/// overlap.
const ITEM_NUMBERS_PER_CALL: u64 = 1 << 20;

/// A fixed number of users, each chosen with the same probability.
#[derive(Debug, Clone)]
pub(crate) struct UserPool {
    prefix: Bytes,
    users: u64,
}

impl UserPool {
    /// Creates a pool of `users` users, at least one. Their names begin with `bench-`.
    pub(crate) fn new(users: u64) -> UserPool {
        UserPool::with_prefix(BENCH_PREFIX, users)
    }

    /// A pool of users whose names begin with `prefix`.
    pub(crate) fn with_prefix(prefix: impl Into<Bytes>, users: u64) -> UserPool {
        UserPool { prefix: prefix.into(), users: users.max(1) }
    }

    /// Chooses a pseudorandom user for each item of a call. Every run makes the same choices.
    ///
    /// Their names share one allocation, like the names in a request that a server has received.
    pub(crate) fn choose(&self, call: u64, items: usize) -> impl Iterator<Item = Bytes> + use<> {
        let users = self.users;
        let numbers = (0..items as u64).map(move |item| choose_number(users, call, item));
        user_names(self.prefix.clone(), numbers)
    }

    /// The names of [`Self::choose`] one after the other, for calls that borrow them. All have the same
    /// length.
    pub(crate) fn choose_joined(&self, call: u64, items: usize) -> Vec<u8> {
        let mut names = Vec::with_capacity(items * (self.prefix.len() + NUMBER_DIGITS));
        for item in 0..items as u64 {
            names.extend_from_slice(&self.prefix);
            names.extend_from_slice(&to_digits(choose_number(self.users, call, item)));
        }
        names
    }

    /// The names of all users, in batches of at most `batch_max`.
    pub(crate) fn batches(&self, batch_max: usize) -> impl Iterator<Item = Vec<Bytes>> + use<> {
        let prefix = self.prefix.clone();
        let users = self.users;
        (0..users).step_by(batch_max.max(1)).map(move |first| {
            user_names(prefix.clone(), first..users.min(first + batch_max as u64)).collect()
        })
    }
}

/// The name of the user with this number.
pub fn user_name(number: u64) -> Bytes {
    user_names(Bytes::from_static(BENCH_PREFIX), std::iter::once(number)).next().unwrap_or_default()
}

/// Returns the user name `{prefix}-{device}`.
pub(crate) fn prefixed_user(prefix: &str, device: usize) -> Bytes {
    format!("{prefix}-{device}").into()
}

/// Derives a pseudorandom index below `len` from `call`. Every run gets the same index.
pub(crate) fn choose_index(call: u64, len: usize) -> usize {
    // The high half of the product is uniform, and needs no division.
    ((u128::from(mix(call)) * len as u128) >> 64) as usize
}

fn choose_number(users: u64, call: u64, item: u64) -> u64 {
    let item_number = call.wrapping_mul(ITEM_NUMBERS_PER_CALL).wrapping_add(item);
    choose_index(item_number, users as usize) as u64
}

fn to_digits(mut number: u64) -> [u8; NUMBER_DIGITS] {
    let mut digits = [b'0'; NUMBER_DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    digits
}

fn user_names(prefix: Bytes, numbers: impl Iterator<Item = u64>) -> impl Iterator<Item = Bytes> {
    let name_bytes = prefix.len() + NUMBER_DIGITS;
    let mut buffer = BytesMut::with_capacity(numbers.size_hint().0 * name_bytes);
    numbers.map(move |number| {
        buffer.extend_from_slice(&prefix);
        buffer.extend_from_slice(&to_digits(number));
        buffer.split().freeze()
    })
}

/// Generates the random first 8 bytes shared by a run's message ids. Sets the UUID version bits to
/// 7, because random bits could give version 15, which is reserved for copies of messages.
pub(crate) fn random_id_prefix() -> u64 {
    rand::random::<u64>() & !0xf000 | 0x7000
}

/// The message ids for the items of a call.
pub(crate) fn message_ids(id_prefix: u64, call: u64, items: usize) -> impl Iterator<Item = Bytes> {
    let mut buffer = BytesMut::with_capacity(items * MESSAGE_ID_BYTES);
    (0..items as u64).map(move |item| {
        let number = call.wrapping_mul(ITEM_NUMBERS_PER_CALL).wrapping_add(item);
        buffer.extend_from_slice(&id_prefix.to_be_bytes());
        buffer.extend_from_slice(&number.to_be_bytes());
        buffer.split().freeze()
    })
}

/// Scrambles `number` with a pseudorandom permutation: the finalizer of SplitMix64 (Steele et al.,
/// "Fast splittable pseudorandom number generators", 2014).
pub fn mix(number: u64) -> u64 {
    let mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn chosen_users_cover_the_pool() {
        let pool = UserPool::new(10);
        let all: HashSet<Bytes> = pool.batches(3).flatten().collect();
        assert_eq!(all.len(), 10);
        assert!(all.contains(&Bytes::from_static(b"bench-0000000009")));
        assert!(pool.choose(7, 500).all(|user| all.contains(&user)));
        assert_eq!(pool.choose(7, 500).collect::<HashSet<_>>().len(), 10);
    }

    #[test]
    fn message_ids_are_unique() {
        let ids: HashSet<Bytes> = (0..50).flat_map(|call| message_ids(1, call, 64)).collect();
        assert_eq!(ids.len(), 50 * 64);
        assert!(ids.iter().all(|id| id.len() == MESSAGE_ID_BYTES));
    }
}
