//! Bounds of an import.

use std::time::Duration;

use switchboard_api::limits::{FIELDS_BYTES_MAX, ITEMS_PER_BATCH_MAX};

/// How long a command waits for a connection to Redis, or for a reply.
pub(crate) const REDIS_TIMEOUT: Duration = Duration::from_secs(30);
/// Keys that an import reads and writes together.
pub(crate) const IMPORT_BATCH_KEYS_MAX: usize = 512;
/// A batch of an import ends with the key that brings its keys to this length.
pub(crate) const IMPORT_BATCH_KEY_BYTES: usize = 512 << 10;
/// A batch of an import ends with the value that reaches this total size.
pub(crate) const IMPORT_BATCH_BYTES: usize = 8 << 20;
/// An import skips larger replies of Redis.
pub(crate) const IMPORT_REPLY_BYTES_MAX: u64 = 2 * FIELDS_BYTES_MAX as u64;
/// How often an import plans a key that changes in the store meanwhile.
pub(crate) const IMPORT_ATTEMPTS_MAX: usize = 4;
/// Failed keys in the JSON result of an import. Standard error names all.
pub(crate) const IMPORT_FAILURES_LISTED_MAX: usize = 1_000;
/// Maximum lifetime of the note about an imported key.
pub(crate) const IMPORT_NOTE_TTL_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// How long a note may outlive its copy, because it is written later.
pub(crate) const IMPORT_NOTE_LAG_MS_MAX: u64 = 10_000;
/// An import takes lifetimes for equal if they differ by at most this.
pub(crate) const IMPORT_TTL_TOLERANCE_MS: u64 = 1_000;

const _: () = assert!(IMPORT_BATCH_KEYS_MAX <= ITEMS_PER_BATCH_MAX);
