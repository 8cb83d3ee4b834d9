//! Bounds that several commands share. The bounds of the API are in `switchboard_api::limits`, and
//! those of load generators are in `switchboard_loadgen::limits`.

use std::time::Duration;

/// How long a command waits until gateways have closed the connections of a revoked login. The
/// store waits for less time, so its answer arrives before this timeout.
pub(crate) const REVOCATION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a command that has met a silent or cut-off node waits for the answers of the others.
pub(crate) const NODE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a command polls the progress of moves.
pub(crate) const MOVES_POLL_INTERVAL: Duration = Duration::from_millis(300);
