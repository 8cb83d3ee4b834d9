//! Bounds of this crate.

use std::time::Duration;

/// The latest time of a message: the end of the year 9998, Unix milliseconds. The sender chooses
/// the time, and Python has no dates after the year 9999.
pub(crate) const WRITTEN_AT_MS_MAX: u64 = 253_370_764_799_000;
/// How long a process that exits waits for the threads of the library.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(15);
