//! Bounds that the parts of an import share.

use switchboard_api::limits::ITEMS_PER_BATCH_MAX;

/// Keys that an import reads and writes together.
pub(crate) const IMPORT_BATCH_KEYS_MAX: usize = 512;
/// How often an import plans a key that changes in the store meanwhile.
pub(crate) const IMPORT_ATTEMPTS_MAX: usize = 4;

const _: () = assert!(IMPORT_BATCH_KEYS_MAX <= ITEMS_PER_BATCH_MAX);
