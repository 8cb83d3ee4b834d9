//! What a replica needs, and what a node can carry.

use std::fmt;

use switchboard_raft::NodeId;

/// The size of replicas, or the limits of a node for all its replicas. A limit of 0 is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceBytes {
    /// The memory of values. Beyond its limit, writes are refused.
    pub values: u64,
    /// All memory, also that of sessions and mailboxes.
    pub memory: u64,
    pub disk: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Values,
    Memory,
    Disk,
}

impl Resource {
    pub(crate) const ALL: [Self; 3] = [Self::Values, Self::Memory, Self::Disk];
}

impl ResourceBytes {
    pub(crate) fn get(self, resource: Resource) -> u64 {
        match resource {
            Resource::Values => self.values,
            Resource::Memory => self.memory,
            Resource::Disk => self.disk,
        }
    }

    pub(crate) fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            values: operation(self.values, other.values),
            memory: operation(self.memory, other.memory),
            disk: operation(self.disk, other.disk),
        }
    }
}

/// A node has too little of a resource for a further copy of a shard.
#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    pub(crate) node: NodeId,
    pub(crate) shard: u32,
    pub(crate) resource: Resource,
    pub(crate) needed_bytes: u64,
    pub(crate) limit_bytes: u64,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, shard, .. } = self;
        let resource = match self.resource {
            Resource::Values => "memory for values",
            Resource::Memory => "memory",
            Resource::Disk => "disk space",
        };
        let needed = self.needed_bytes.div_ceil(1 << 20);
        let limit = self.limit_bytes >> 20;
        write!(
            f,
            "with a copy of shard {shard}, node {node} would need {needed} MiB of {resource}, and \
             its limit is {limit} MiB"
        )
    }
}
