//! Caches the grants of valid tokens, because devices log in with the same token many times.

use std::{fmt, num::NonZeroUsize};

use aws_lc_rs::digest::{Context, SHA256};
use lru::LruCache;
use parking_lot::Mutex;
use switchboard_api::device::v1::Hello;

use super::claims::TokenGrant;
use crate::limits::TOKENS_CACHED_MAX;

type Digest = [u8; 32];

/// Returns the cache key: the SHA-256 hash of the token, user and device in `hello`.
pub(super) fn digest(hello: &Hello) -> Digest {
    let mut context = Context::new(&SHA256);
    context.update(&(hello.user.len() as u64).to_le_bytes());
    context.update(&hello.user);
    context.update(&hello.device.to_le_bytes());
    context.update(hello.token.as_bytes());
    let mut digest = Digest::default();
    digest.copy_from_slice(context.finish().as_ref());
    digest
}

/// An LRU cache of grants. Each entry is stored with its expiry time, in Unix milliseconds.
pub(super) struct GrantCache(Mutex<LruCache<Digest, (TokenGrant, u64)>>);

impl GrantCache {
    pub(super) fn new() -> Self {
        let capacity = const { NonZeroUsize::new(TOKENS_CACHED_MAX).unwrap() };
        Self(Mutex::new(LruCache::sparse(capacity)))
    }

    pub(super) fn get(&self, token: &Digest, unix_ms: u64) -> Option<TokenGrant> {
        let (grant, until_ms) = *self.0.lock().get(token)?;
        (unix_ms < until_ms).then_some(grant)
    }

    pub(super) fn insert(&self, token: Digest, grant: TokenGrant, until_ms: u64) {
        self.0.lock().put(token, (grant, until_ms));
    }
}

impl fmt::Debug for GrantCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantCache")
    }
}
