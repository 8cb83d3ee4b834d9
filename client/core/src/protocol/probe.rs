//! Paces the frames that find out whether a user can be reached again.

use std::time::Duration;

use crate::limits::{PROBE_PAUSE_MAX_MS, PROBE_PAUSE_STEP_MS, PROBE_SPACING_MS};

/// Growing pauses between the repeats of a frame that gateways refuse as `UNAVAILABLE`.
#[derive(Debug, Default)]
pub(super) struct ProbeBackoff {
    refusals: u64,
}

impl ProbeBackoff {
    pub(super) fn was_refused(&self) -> bool {
        self.refusals > 0
    }

    /// `probes` is the number of such frames that share the rate of the device.
    pub(super) fn next_pause(&mut self, retry_after: Duration, probes: usize) -> Duration {
        self.refusals += 1;
        let ms = (self.refusals * PROBE_PAUSE_STEP_MS).max(probes as u64 * PROBE_SPACING_MS);
        Duration::from_millis(ms.min(PROBE_PAUSE_MAX_MS)).max(retry_after)
    }
}
