//! Log time: no replica applies a stamp that is ahead of the median of all clocks. The check allows
//! for the error of reading a peer's clock.

use switchboard_raft::limits::{CLOCK_ANSWER_WAIT_MAX, CLOCK_JUMP_MAX_MS};

use super::{CheckResult, ReplicaView, violation};

pub const AHEAD_MS_MAX: u64 = CLOCK_JUMP_MAX_MS + CLOCK_ANSWER_WAIT_MAX.as_millis() as u64 / 2;

pub fn check(replica: &ReplicaView<'_>, median_clock_ms: u64) -> CheckResult {
    let log_time_ms = replica.status.log_time_ms;
    if log_time_ms <= median_clock_ms + AHEAD_MS_MAX {
        return Ok(());
    }
    let (group, node, ahead_ms) = (replica.group, replica.node_id, log_time_ms - median_clock_ms);
    violation("log time", format!("group {group}, node {node}: {ahead_ms} ms ahead of the clocks"))
}
