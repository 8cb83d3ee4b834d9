//! The intervals of a start. The node has the bounds of everything else.

use std::time::Duration;

use switchboard_admin::limits::FOUNDING_SURVEY_INTERVAL;

/// How long a new node that disagrees with a peer keeps answering, so that the peer notices too.
pub(crate) const DISAGREEMENT_LINGER: Duration = Duration::from_secs(1);
/// How often a starting node checks its own state.
pub(crate) const STATE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

const _: () = assert!(DISAGREEMENT_LINGER.as_millis() > 5 * FOUNDING_SURVEY_INTERVAL.as_millis());
