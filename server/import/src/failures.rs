//! The keys that an import cannot copy.

use indicatif::ProgressBar;
use serde::Serialize;
use switchboard_engine::internal::limits::SHORT_KEY_BYTES_MAX;
use switchboard_output::format::format_user;
use switchboard_process::telemetry;

/// Failed keys in the JSON result of an import. Standard error names all.
const IMPORT_FAILURES_LISTED_MAX: usize = 1_000;

#[derive(Default, Serialize)]
pub(crate) struct KeyFailures {
    pub(crate) failed: u64,
    /// The first [`IMPORT_FAILURES_LISTED_MAX`] failures.
    failures: Vec<KeyFailure>,
}

#[derive(Serialize)]
struct KeyFailure {
    /// Only the start of a long key.
    key: String,
    reason: String,
}

impl KeyFailures {
    /// Counts a failed key, and names it on standard error.
    pub(crate) fn add(&mut self, key: &[u8], reason: String, bar: &ProgressBar) {
        self.failed += 1;
        let key = format_user(&key[..key.len().min(SHORT_KEY_BYTES_MAX)]);
        bar.suspend(|| telemetry::print(&format!("not copied: `{key}`: {reason}")));
        if self.failures.len() < IMPORT_FAILURES_LISTED_MAX {
            self.failures.push(KeyFailure { key, reason });
        }
    }
}
