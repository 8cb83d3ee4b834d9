//! Remembers for whom a UUID was used as the `id` of a message.
//!
//! A UUID becomes the message id unchanged, and a shard recognises a repeat by sender and message
//! id alone. So the shard cannot tell a repeat from a message to another of its users.

use std::{
    hash::{BuildHasher as _, RandomState},
    num::NonZeroUsize,
};

use lru::LruCache;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::limits::UUID_RECIPIENTS_MAX;

/// What a shard compares to recognise a repeat.
#[derive(Clone, Copy, Hash)]
pub(crate) struct UuidUse<'a> {
    pub(crate) shard: Option<u32>,
    pub(crate) from: &'a [u8],
    pub(crate) id: Uuid,
}

/// For whom this node has sent a UUID before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EarlierRecipient {
    Unknown,
    Same,
    Other,
}

/// The first recipient of each recent [`UuidUse`]. Both are stored as hashes.
pub(crate) struct UuidRecipients {
    hasher: RandomState,
    recipients: Mutex<LruCache<u64, u64>>,
}

impl Default for UuidRecipients {
    fn default() -> Self {
        let capacity = const { NonZeroUsize::new(UUID_RECIPIENTS_MAX).unwrap() };
        Self { hasher: RandomState::new(), recipients: Mutex::new(LruCache::sparse(capacity)) }
    }
}

impl UuidRecipients {
    /// Records `to` as the recipient, unless there is an earlier one.
    pub(crate) fn record(&self, uuid: UuidUse<'_>, to: &[u8]) -> EarlierRecipient {
        let key = self.hasher.hash_one(uuid);
        let to = self.hasher.hash_one(to);
        let mut recipients = self.recipients.lock();
        match recipients.get(&key) {
            Some(earlier) if *earlier == to => EarlierRecipient::Same,
            Some(_) => EarlierRecipient::Other,
            None => {
                recipients.put(key, to);
                EarlierRecipient::Unknown
            }
        }
    }

    pub(crate) fn forget(&self, uuid: UuidUse<'_>) {
        self.recipients.lock().pop(&self.hasher.hash_one(uuid));
    }
}
