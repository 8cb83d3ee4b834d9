//! Splits shards while they serve: a *predecessor* hands half of its users over to a *successor*.
//!
//! ```text
//!  predecessor's log   … ─ Begin ─ a ─ b ─ c ─ Seal ─ d ─────── Trim …      lower half
//!                            snapshot ▼    ▼    ▼
//!  successor's log                    b ─ c ─ Seal ─ election ─ Trim …      upper half
//! ```
//! Each node copies its own replica, so no data crosses the network. The successor's log has the
//! predecessor's entries with their ids. So it is an ordinary Raft log, and positions keep rising.
//!
//! | module | task |
//! |---|---|
//! | `successor` | every node builds its replica of the successor |
//! | `steps` | leaders propose the next step |
//! | `departure`, `arrival` | the two ends of a copy between cells, where the successor gets all users |
//! | `copy` | what both kinds of copy share |
//! | `monitor` | how far each node has come |
//!
//! The tasks derive their work from replicated state and the log, and so continue after any crash.

use std::time::Duration;

use tokio::time::timeout;

use crate::group::Group;
use crate::limits::HAND_OVER_STEP_PAUSE;
use crate::tasks;

pub(crate) mod arrival;
mod copy;
mod departure;
mod monitor;
mod steps;
mod successor;

pub(crate) use copy::CopyInstaller;
pub(crate) use departure::CopySource;
pub(crate) use monitor::{HandOverMonitor, are_copies_ready, has_working_majority};
pub(crate) use steps::StepProposer;
pub(crate) use successor::ShardCopier;

/// How often an idle node looks for a hand-over that an aborted split has left behind.
const HAND_OVER_IDLE_PAUSE: Duration = Duration::from_secs(2);

/// Waits between two steps of a task. A new entry of the meta group ends the pause.
async fn pause(meta: &Group, is_busy: bool) {
    let mut meta_entries = meta.watch_applied();
    let is_busy = is_busy || meta.shard().meta(|meta| meta.has_hand_over());
    let pause = if is_busy { HAND_OVER_STEP_PAUSE } else { HAND_OVER_IDLE_PAUSE };
    let _ = timeout(pause, tasks::changed(&mut meta_entries)).await;
}
