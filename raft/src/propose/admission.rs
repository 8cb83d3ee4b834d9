//! Decides which commands a node accepts while its disk is almost full.
//!
//! The log keeps a reserve of disk space, and reports when all other space is used up. From then
//! on, a leader refuses commands that store more data: messages, sessions and values.
//! Commands that free
//! space, such as acks, purges and the end of sessions, still fit into the reserve, and so does a
//! checkpoint.
//!
//! Once the disk has no room for another segment, a leader refuses every command, and a follower
//! refuses entries. The follower's leader sends them again later. A full node therefore delays its
//! callers and does not fail.

use std::sync::atomic::{AtomicU8, Ordering};

use switchboard_engine::Command;
use switchboard_engine::log::{Log, SpaceLevel};

use crate::limits::SEGMENT_BYTES_MIN;

/// The free space on a node's disk when it was last measured. All groups of the node share it.
#[derive(Debug, Default)]
pub(crate) struct DiskAdmission {
    level: AtomicU8,
}

impl DiskAdmission {
    /// Notes the measured free space.
    pub(crate) fn set_level(&self, level: SpaceLevel) {
        let level = match level {
            _ if crate::planted_bugs::FULL_DISK_ACCEPTS.is_planted() => 0,
            SpaceLevel::Ample => 0,
            SpaceLevel::Reserve => 1,
            SpaceLevel::Full => 2,
        };
        self.level.store(level, Ordering::Relaxed);
    }

    /// Whether a follower has to refuse entries. Within the reserve it asks the log itself, because a
    /// burst of appends can fill the last segment between two measurements.
    pub(crate) fn is_disk_full(&self, log: &Log) -> bool {
        match self.level.load(Ordering::Relaxed) {
            0 => false,
            1 => {
                let stats = log.stats();
                stats.space.level == SpaceLevel::Full || stats.queued_bytes > SEGMENT_BYTES_MIN / 4
            }
            _ => true,
        }
    }

    /// Whether all of `commands` may be proposed at this moment.
    pub(crate) fn accepts(&self, commands: &[Command]) -> bool {
        self.accepts_write(|| commands.iter().any(Command::stores_data))
    }

    pub(crate) fn accepts_write(&self, stores_data: impl FnOnce() -> bool) -> bool {
        match self.level.load(Ordering::Relaxed) {
            0 => true,
            1 => !stores_data(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::DeviceId;
    use switchboard_engine::command::{Claim, Release};

    use super::*;

    #[test]
    fn the_reserve_accepts_only_commands_that_free_space() {
        let device = DeviceId::new("alice", 1);
        let release = || Command::Release(Release { device: device.clone(), epoch: 1 });
        let claim = Command::Claim(Claim {
            device: device.clone(),
            gateway_id: 1,
            incarnation: 1,
            connection_id: 1,
            push_token: bytes::Bytes::new(),
        });
        let admission = DiskAdmission::default();
        assert!(admission.accepts(&[release(), claim.clone()]));
        admission.set_level(SpaceLevel::Reserve);
        assert!(admission.accepts(&[release(), Command::Tick]));
        assert!(!admission.accepts(&[release(), claim]));
        admission.set_level(SpaceLevel::Full);
        assert!(!admission.accepts(&[release()]));
        admission.set_level(SpaceLevel::Ample);
        assert!(admission.accepts(&[release()]));
    }
}
