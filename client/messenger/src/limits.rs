//! Bounds of this crate.

use std::time::Duration;

/// Calls of the application that wait for the worker.
pub(crate) const CALLS_QUEUED_MAX: usize = 256;
/// Events that wait for the application. At the limit, no message is received.
pub(crate) const EVENTS_MAX: usize = 1_024;
/// How long a process waits while another one writes to the database.
pub(crate) const DATABASE_BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a call waits for the present keys of a user. Then it uses those that are known.
pub(crate) const LOOK_UP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// How often that call checks for the answer.
pub(crate) const LOOK_UP_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);
/// How often a call checks whether its backup or restore has ended.
pub(crate) const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Files that wait on a device.
pub(crate) const QUEUED_FILES_MAX: usize = 256;
/// The largest queued file of which the database gets a copy. The copy passes through memory.
pub(crate) const COPIED_FILE_BYTES_MAX: u64 = 32 << 20;
