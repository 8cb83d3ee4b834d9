//! The scripts that this node knows by their digests. It forgets them when it restarts.
//!
//! As in Redis, only scripts of `EVAL` are evicted: a client that has used `SCRIPT LOAD` may never
//! send the source again. Each kind has its own limit, so neither takes the room of the other.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

use crate::{LuaScript, RespError, results::RespResult};

/// What a script takes beside its source.
const OVERHEAD_BYTES: usize = 256;

pub(crate) struct ScriptCache {
    known: Mutex<KnownScripts>,
    /// The limit for each kind of script.
    bytes_max: usize,
}

#[derive(Default)]
struct KnownScripts {
    loaded: ScriptSet,
    evictable: ScriptSet,
}

struct ScriptSet {
    by_digest: LruCache<String, Arc<LuaScript>>,
    bytes: usize,
}

impl ScriptCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { known: Mutex::default(), bytes_max }
    }

    /// Keeps a script of `EVAL` until others need its room. A loaded script stays loaded.
    pub(crate) fn keep(&self, source: &[u8]) -> Arc<LuaScript> {
        let script = Arc::new(LuaScript::new(source));
        let KnownScripts { loaded, evictable } = &mut *self.known.lock();
        if let Some(same) = loaded.find_same(&script).or_else(|| evictable.find_same(&script)) {
            return same;
        }
        evictable.insert(script.clone());
        evictable.evict_to(self.bytes_max);
        script
    }

    /// Keeps a script of `SCRIPT LOAD` until a flush. Fails if a new script would pass the limit.
    pub(crate) fn load(&self, source: &[u8]) -> RespResult<Arc<LuaScript>> {
        let script = Arc::new(LuaScript::new(source));
        let KnownScripts { loaded, evictable } = &mut *self.known.lock();
        if let Some(same) = loaded.find_same(&script) {
            return Ok(same);
        }
        if loaded.bytes + count_bytes(&script) > self.bytes_max {
            return Err(RespError::new(format!(
                "OOM the loaded scripts would exceed {} bytes: use EVAL, or SCRIPT FLUSH",
                self.bytes_max
            )));
        }
        evictable.remove(script.digest());
        loaded.insert(script.clone());
        Ok(script)
    }

    /// Loads a script that another node has accepted. At the limit, the script is evictable here.
    pub(crate) fn load_from_peer(&self, source: &[u8]) {
        if self.load(source).is_err() {
            self.keep(source);
        }
    }

    pub(crate) fn find(&self, digest: &[u8]) -> Option<Arc<LuaScript>> {
        const DIGEST_DIGITS: usize = 40;
        let mut digits = <[u8; DIGEST_DIGITS]>::try_from(digest).ok()?;
        digits.make_ascii_lowercase();
        let digest = str::from_utf8(&digits).ok()?;
        let KnownScripts { loaded, evictable } = &mut *self.known.lock();
        loaded.find(digest).or_else(|| evictable.find(digest))
    }

    pub(crate) fn forget(&self, digest: &str) {
        let mut known = self.known.lock();
        known.loaded.remove(digest);
        known.evictable.remove(digest);
    }

    pub(crate) fn forget_all(&self) {
        *self.known.lock() = KnownScripts::default();
    }

    pub(crate) fn count(&self) -> usize {
        let known = self.known.lock();
        known.loaded.by_digest.len() + known.evictable.by_digest.len()
    }
}

impl Default for ScriptSet {
    fn default() -> Self {
        Self { by_digest: LruCache::unbounded(), bytes: 0 }
    }
}

impl ScriptSet {
    fn find(&mut self, digest: &str) -> Option<Arc<LuaScript>> {
        self.by_digest.get(digest).cloned()
    }

    /// Also compares the sources, because SHA-1 has known collisions.
    fn find_same(&mut self, script: &LuaScript) -> Option<Arc<LuaScript>> {
        self.find(script.digest()).filter(|found| found.source() == script.source())
    }

    fn insert(&mut self, script: Arc<LuaScript>) {
        self.remove(script.digest());
        self.bytes += count_bytes(&script);
        self.by_digest.put(script.digest().to_owned(), script);
    }

    fn remove(&mut self, digest: &str) {
        if let Some(script) = self.by_digest.pop(digest) {
            self.bytes -= count_bytes(&script);
        }
    }

    fn evict_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((_, oldest)) = self.by_digest.pop_lru()
        {
            self.bytes -= count_bytes(&oldest);
        }
    }
}

fn count_bytes(script: &LuaScript) -> usize {
    OVERHEAD_BYTES + script.source().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has room for two scripts of one byte of each kind.
    fn new_small_cache() -> ScriptCache {
        ScriptCache::new(2 * (OVERHEAD_BYTES + 1))
    }

    fn list_known(cache: &ScriptCache) -> String {
        let find = |source| cache.find(LuaScript::new(&[source]).digest().as_bytes());
        (b'a'..=b'z').filter(|source| find(*source).is_some()).map(char::from).collect()
    }

    #[test]
    fn only_scripts_of_eval_are_evicted() {
        let cache = new_small_cache();
        cache.keep(b"a");
        cache.load(b"a").unwrap();
        assert_eq!(cache.count(), 1);
        cache.load_from_peer(b"b");
        for source in b'a'..=b'z' {
            cache.keep(&[source]);
        }
        assert_eq!(list_known(&cache), "abyz");
    }

    #[test]
    fn at_the_limit_only_the_load_of_a_new_script_fails() {
        let cache = new_small_cache();
        for source in [b"a", b"b", b"a"] {
            cache.load(source).unwrap();
        }
        assert!(cache.load(b"c").is_err());
        cache.keep(b"d");
        cache.load_from_peer(b"e");
        assert_eq!(list_known(&cache), "abde");
    }

    #[test]
    fn forgotten_scripts_make_room_for_loads() {
        let cache = new_small_cache();
        cache.load(b"a").unwrap();
        cache.forget(cache.load(b"b").unwrap().digest());
        cache.load(b"c").unwrap();
        cache.forget_all();
        cache.load(b"d").unwrap();
        assert_eq!(list_known(&cache), "d");
    }
}
