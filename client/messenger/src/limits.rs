//! Bounds of this crate.

use std::time::Duration;

/// Inputs that are handled in one transaction.
pub(crate) const INPUTS_PER_STEP_MAX: usize = 64;
/// Calls of the application that wait for the worker.
pub(crate) const CALLS_QUEUED_MAX: usize = 256;
/// Events that wait for the application. At the limit, no message is received.
pub(crate) const EVENTS_MAX: usize = 1_024;
/// Messages that are loaded for one part of the history.
pub(crate) const HISTORY_MESSAGES_MAX: usize = 512;
/// How often the messenger retries the work that is waiting for the keys of other users.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after the database could not be written.
pub(crate) const STORAGE_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a process waits while another one writes to the database.
pub(crate) const DATABASE_BUSY_TIMEOUT: Duration = Duration::from_secs(10);
