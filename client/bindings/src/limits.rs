//! Bounds of this crate.

use std::time::Duration;

/// Maximum timestamp of a message, in Unix milliseconds: the end of the year 9998. Higher
/// timestamps are lowered to this value, because a sender can choose any time and Python has no
/// dates after the year 9999.
pub(crate) const WRITTEN_AT_MS_MAX: u64 = 253_370_764_799_000;
/// How long a process that exits waits for the threads of the library.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(15);
