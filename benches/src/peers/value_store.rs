//! The calls with which embedded key-value stores are compared.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use switchboard_engine::{Durability, Options, Store};

use crate::workload::{BODY_BYTES, user};

pub(crate) const VALUE: [u8; BODY_BYTES] = [b'v'; BODY_BYTES];
pub(crate) const TTL: Duration = Duration::from_secs(86_400);

/// A store whose keys are the names of numbered users.
pub(crate) trait ExpiringStore: Sized + Sync {
    fn open_in(dir: &Path, durability: Durability) -> Result<Self>;
    /// Stores [`VALUE`] for [`TTL`] under each key.
    fn put_values(&self, keys: Range<u64>) -> Result<()>;
    /// Reads the last byte of a value that has not expired.
    fn read_value(&self, key: u64) -> Result<Option<u8>>;
}

impl ExpiringStore for Store {
    fn open_in(dir: &Path, durability: Durability) -> Result<Self> {
        Ok(Self::open_with(dir, Options::default(), durability)?)
    }

    fn put_values(&self, mut keys: Range<u64>) -> Result<()> {
        Ok(keys.try_for_each(|key| self.put(user(key), VALUE, TTL).map(drop))?)
    }

    fn read_value(&self, key: u64) -> Result<Option<u8>> {
        Ok(self.get(user(key))?.and_then(|value| value.last().copied()))
    }
}

/// The Unix time in milliseconds when `delay` has passed.
pub(crate) fn unix_ms_after(delay: Duration) -> u64 {
    (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + delay).as_millis() as u64
}
