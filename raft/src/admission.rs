//! Decides which commands a replica accepts while disks are almost full.
//!
//! The log keeps a reserve of disk space, and reports when all other space is used up. Once no
//! majority of a group has other space, its leader refuses commands that store more data, such as
//! messages and values. Commands that free space, such as acks, purges and the end of sessions,
//! still fit into the reserve, and so does a checkpoint. So do the logins and receipts without which
//! no device could acknowledge a message.
//!
//! Once its own disk has no room for another segment, a leader refuses every command, and a follower
//! refuses entries. The follower's leader sends them again later. A full node therefore delays its
//! callers and does not fail.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use switchboard_engine::internal::log::{Log, Space, SpaceLevel};
use switchboard_engine::{DeviceId, MessageKind, internal::Command};

use crate::limits::SEGMENT_BYTES_MIN;
use crate::planted_bugs;

/// The logins of devices without waiting messages use at most this much of the disk's reserve.
const LOGIN_RESERVE_BYTES_MAX: u64 = 64 << 20;

/// This node's disk at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskState {
    pub(crate) level: SpaceLevel,
    /// So many writes wait that the log's queue could overflow, which would stop the group.
    pub(crate) is_backlogged: bool,
}

/// What the disks allowed when they were last measured.
#[derive(Debug, Default)]
pub(crate) struct DiskAdmission {
    is_in_reserve: AtomicBool,
    refuses_data: AtomicBool,
    refuses_all: AtomicBool,
}

impl DiskAdmission {
    pub(crate) fn new(level: SpaceLevel) -> Self {
        let admission = Self::default();
        admission.update(DiskState { level, is_backlogged: false }, level != SpaceLevel::Ample);
        admission
    }

    /// `lacks_room` is true if no majority of the group has space beyond the reserve.
    pub(crate) fn update(&self, own: DiskState, lacks_room: bool) {
        if planted_bugs::FULL_DISK_ACCEPTS.is_planted() {
            return;
        }
        self.is_in_reserve.store(own.level == SpaceLevel::Reserve, Relaxed);
        self.refuses_data.store(lacks_room, Relaxed);
        self.refuses_all.store(own.level == SpaceLevel::Full || own.is_backlogged, Relaxed);
    }

    /// Whether a follower has to refuse entries. Within the reserve it asks the log itself, because a
    /// burst of appends can fill the last segment between two measurements.
    pub(crate) fn is_disk_full(&self, log: &Log) -> bool {
        let is_about_to_fill = || {
            let stats = log.stats();
            stats.space.level == SpaceLevel::Full || stats.queued_bytes > SEGMENT_BYTES_MIN / 4
        };
        self.refuses_all.load(Relaxed) || (self.is_in_reserve.load(Relaxed) && is_about_to_fill())
    }

    /// Whether all of `commands` may be proposed at this moment.
    pub(crate) fn accepts(&self, commands: &[Command]) -> bool {
        self.accepts_write(|| commands.iter().any(Command::stores_data))
    }

    pub(crate) fn accepts_write(&self, stores_data: impl FnOnce() -> bool) -> bool {
        let is_refused =
            self.refuses_all.load(Relaxed) || (self.refuses_data.load(Relaxed) && stores_data());
        !is_refused
    }
}

/// True if a command that stores data may use what is left of the reserve.
///
/// Any login may use the first quarter. A device for which messages wait may use the first half.
/// The rest is kept for acks and their receipts.
pub(crate) fn may_use_reserve(
    command: &Command,
    space: impl FnOnce() -> Space,
    has_messages: impl FnOnce(&DeviceId) -> bool,
) -> bool {
    let Some(device) = command.claimed_mailbox() else {
        return command.message().is_some_and(|message| message.kind == MessageKind::Receipt);
    };
    let Space { free_bytes, reserve_bytes, level } = space();
    let used_bytes = reserve_bytes.saturating_sub(free_bytes);
    // With ample space here, it is the followers whose reserve is in use.
    let is_hardly_used = level == SpaceLevel::Reserve
        && used_bytes <= LOGIN_RESERVE_BYTES_MAX.min(reserve_bytes / 4);
    is_hardly_used || (used_bytes <= reserve_bytes / 2 && has_messages(&device))
}

#[cfg(test)]
mod tests {
    use switchboard_engine::DeviceId;
    use switchboard_engine::internal::{Claim, Release};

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
        let admission = DiskAdmission::new(SpaceLevel::Ample);
        assert!(admission.accepts(&[release(), claim.clone()]));
        let admission = DiskAdmission::new(SpaceLevel::Reserve);
        assert!(admission.accepts(&[release(), Command::Tick]));
        assert!(!admission.accepts(&[release(), claim]));
        let admission = DiskAdmission::new(SpaceLevel::Full);
        assert!(!admission.accepts(&[release()]));
        let admission = DiskAdmission::new(SpaceLevel::Ample);
        assert!(admission.accepts(&[release()]));
    }

    #[test]
    fn logins_leave_half_of_the_reserve_and_recipients_get_in_longest() {
        let claim = Command::Claim(Claim {
            device: DeviceId::new("alice", 1),
            gateway_id: 1,
            incarnation: 1,
            connection_id: 1,
            push_token: bytes::Bytes::new(),
        });
        let logs_in = |free_mib: u64, has_messages| {
            let level = SpaceLevel::Reserve;
            let space = Space { free_bytes: free_mib << 20, reserve_bytes: 256 << 20, level };
            may_use_reserve(&claim, || space, |_| has_messages)
        };
        assert!(logs_in(192, false));
        assert!(!logs_in(191, false));
        assert!(logs_in(128, true));
        assert!(!logs_in(127, true));
    }
}
