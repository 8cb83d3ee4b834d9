//! The memory that the state on one node may take. Leaders refuse writes by it, and the controller
//! places replicas by it.

use switchboard_engine::internal::{MachineMemory, limits::VALUE_MEMORY_BYTES_MAX};

/// The memory limits of one node: one for its values, and one for all that it stores.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeMemoryLimit {
    /// The limit for values: the configured one, or else `default_bytes`.
    pub bytes_max: u64,
    /// What the machine can hold of all kinds of data together.
    pub default_bytes: u64,
}

impl NodeMemoryLimit {
    /// A `configured_bytes` of 0 stands for the default limit of the machine.
    #[must_use]
    pub fn new(machine_bytes: Option<u64>, configured_bytes: u64) -> Self {
        let default_bytes =
            machine_bytes.map_or(VALUE_MEMORY_BYTES_MAX, MachineMemory::share_for_state);
        let bytes_max = if configured_bytes == 0 { default_bytes } else { configured_bytes };
        Self { bytes_max, default_bytes }
    }

    /// The default limit of a machine that can hold `bytes` of values.
    #[must_use]
    pub const fn fixed(bytes: u64) -> Self {
        Self { bytes_max: bytes, default_bytes: bytes }
    }

    /// True if a setting has replaced the default.
    #[must_use]
    pub fn is_configured(self) -> bool {
        self.bytes_max != self.default_bytes
    }

    /// The limit that the node has with any number of groups.
    #[must_use]
    pub fn bytes_min(self) -> u64 {
        self.bytes_max.min(self.default_bytes)
    }

    /// A configured limit is meant for all groups, and may exceed one machine. A node then takes only
    /// the part that its groups would have if all were equally large.
    #[must_use]
    pub fn bytes_for(self, groups: usize, all_groups: usize) -> u64 {
        let part = self.bytes_max.div_ceil(all_groups as u64).saturating_mul(groups as u64);
        self.bytes_max.min(self.default_bytes.max(part))
    }

    /// The limit for all that is stored, values included. A setting can only raise it.
    #[must_use]
    pub fn state_bytes_for(self, groups: usize, all_groups: usize) -> u64 {
        self.default_bytes.max(self.bytes_for(groups, all_groups))
    }
}
