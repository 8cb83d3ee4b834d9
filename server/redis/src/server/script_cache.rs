//! The scripts that this node knows by their digests. It forgets them when it restarts.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

use crate::{LuaScript, limits::RESP_SCRIPT_BYTES_MAX};

/// What a script takes beside its source.
const OVERHEAD_BYTES: usize = 256;

pub(crate) struct ScriptCache(Mutex<KnownScripts>);

struct KnownScripts {
    by_digest: LruCache<String, Arc<LuaScript>>,
    bytes: usize,
}

fn count_bytes(script: Option<Arc<LuaScript>>) -> usize {
    script.map_or(0, |script| OVERHEAD_BYTES + script.source().len())
}

impl ScriptCache {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(KnownScripts { by_digest: LruCache::unbounded(), bytes: 0 }))
    }

    pub(crate) fn keep(&self, source: &[u8]) -> Arc<LuaScript> {
        let script = Arc::new(LuaScript::new(source));
        let known = &mut *self.0.lock();
        if let Some(same) = known.by_digest.get(script.digest()).filter(|it| it.source() == source)
        {
            return same.clone();
        }
        known.bytes += count_bytes(Some(script.clone()));
        known.bytes -= count_bytes(known.by_digest.put(script.digest().to_owned(), script.clone()));
        while known.bytes > RESP_SCRIPT_BYTES_MAX {
            known.bytes -= count_bytes(known.by_digest.pop_lru().map(|(_, oldest)| oldest));
        }
        script
    }

    pub(crate) fn find(&self, digest: &[u8]) -> Option<Arc<LuaScript>> {
        let digest = str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.0.lock().by_digest.get(&digest).cloned()
    }

    pub(crate) fn forget(&self, digest: &str) {
        let known = &mut *self.0.lock();
        known.bytes -= count_bytes(known.by_digest.pop(digest));
    }

    pub(crate) fn forget_all(&self) {
        *self.0.lock() = KnownScripts { by_digest: LruCache::unbounded(), bytes: 0 };
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().by_digest.len()
    }
}
