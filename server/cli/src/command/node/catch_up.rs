//! The progress of a replica that catches up, as `cluster status` shows it.

use std::fmt;

use serde::Serialize;
use switchboard_api::v1::{CatchUpStatus, catch_up_status::Phase};

#[derive(Debug, Serialize)]
pub(crate) struct ReplicaCatchUp {
    node_id: u64,
    /// `None` for the meta group.
    shard: Option<u32>,
    phase: String,
    snapshot_bytes: u64,
    sent_bytes: u64,
    entries_behind: u64,
    #[serde(skip)]
    activity: String,
}

impl ReplicaCatchUp {
    pub(crate) fn new(status: &CatchUpStatus) -> Self {
        let CatchUpStatus { node_id, shard, snapshot_bytes, sent_bytes, entries_behind, .. } =
            *status;
        let size = snapshot_bytes.div_ceil(1 << 20);
        let sent = sent_bytes >> 20;
        let activity = match status.phase() {
            Phase::Export => format!("its leader writes a snapshot, {size} MiB so far"),
            Phase::Transfer => format!("{sent} of {size} MiB of a snapshot are sent"),
            Phase::Install => format!("it installs a snapshot of {size} MiB"),
            Phase::Log => format!("{entries_behind} entries are left"),
        };
        let phase = status.phase().as_str_name().to_lowercase();
        Self { node_id, shard, phase, snapshot_bytes, sent_bytes, entries_behind, activity }
    }
}

impl fmt::Display for ReplicaCatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = self.shard.map_or("the meta group".to_owned(), |it| format!("shard {it}"));
        write!(f, "node {} catches up on {group}: {}", self.node_id, self.activity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_shown_in_mebibytes() {
        let status = CatchUpStatus {
            shard: Some(0),
            node_id: 3,
            phase: Phase::Transfer.into(),
            snapshot_bytes: 40 << 20,
            sent_bytes: 7 << 20,
            entries_behind: 900,
        };
        let text = ReplicaCatchUp::new(&status).to_string();
        assert_eq!(text, "node 3 catches up on shard 0: 7 of 40 MiB of a snapshot are sent");
    }
}
