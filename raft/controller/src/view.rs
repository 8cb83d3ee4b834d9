//! The placement at one moment: all that a decision may depend on.

use std::{collections::BTreeMap, fmt, time::Duration};

use switchboard_engine::internal::{ActiveMove, PlacementIntent, ReplicaMove};
use switchboard_raft::{NodeId, NodeMemoryLimit};

use crate::{
    limits::{BRIEF_FAULT_MAX, COUNTED_SHARD_BYTES_MIN, REPLICAS_PER_SHARD},
    planted_bugs,
};

/// If several nodes are silent, and more than one in this many, none of them is replaced.
const SILENT_NODES_DIVISOR: usize = 3;

/// What a plan knows of sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Weighing {
    #[default]
    AsReported,
    /// Only replicas count. Such a plan shows which nodes have too few.
    ByCount,
    /// As if the memory were almost full. Such a plan shows the most room that the nodes can give.
    ForMemory,
}

/// Why the cluster cannot rely on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    Silent,
    /// The node has lost its disk, and is not readmitted yet.
    Returning,
    /// The node answers, but its disk finishes no sync.
    DiskStalled,
    DiskFull,
    /// With the name of the sickness.
    Sick(&'static str),
}

impl NodeFault {
    /// A hung disk counts as silence, because its copies take no writes either.
    pub(crate) fn is_silence(self) -> bool {
        matches!(self, Self::Silent | Self::DiskStalled)
    }

    pub(crate) fn describe(self, node: NodeId) -> String {
        match self {
            Self::Silent => format!("node {node} does not answer"),
            Self::Returning => format!("node {node} has lost its disk"),
            Self::DiskStalled => format!("the disk of node {node} has stalled"),
            Self::DiskFull => format!("the disk of node {node} is almost full"),
            Self::Sick(name) => format!("node {node} is sick ({name})"),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PlacementNode {
    /// Empty if unknown. Such a node counts as a zone of its own.
    pub(crate) zone: String,
    pub(crate) is_draining: bool,
    pub(crate) fault: Option<NodeFault>,
    pub(crate) faulty_for: Duration,
    /// Includes the time for which its disk has stalled.
    pub(crate) silent_for: Duration,
    /// The node's disk has been almost full for so long that it gives up a replica now.
    pub(crate) sheds_replica: bool,
    /// The node's replicas are replaced without a command. See [`PlacementView::mark_lost_nodes`].
    pub(crate) is_lost: bool,
    pub(crate) limits: ResourceBytes,
    pub(crate) memory_limit: Option<NodeMemoryLimit>,
    /// The memory of its machine or container. 0 if it is unknown.
    pub(crate) machine_bytes: u64,
}

impl PlacementNode {
    pub(crate) fn keeps_replicas(&self) -> bool {
        !self.is_draining && !self.is_lost
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.fault.is_some_and(NodeFault::is_silence)
    }

    pub(crate) fn has_brief_fault(&self) -> bool {
        self.fault.is_some() && self.faulty_for < BRIEF_FAULT_MAX
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PlacementShard {
    pub(crate) replicas: Vec<NodeId>,
    pub(crate) moving: Option<ActiveMove>,
    /// A split or a move between cells needs the replicas to stay where they are.
    pub(crate) is_pinned: bool,
    pub(crate) size: ResourceBytes,
    /// The part of its memory that a split does not divide.
    pub(crate) undivided_bytes: u64,
}

impl PlacementShard {
    /// The size as plans count it. What a small shard is assumed to gain may be values.
    pub(crate) fn counted_size(&self) -> ResourceBytes {
        let ResourceBytes { values, memory, disk } = self.size;
        let memory = memory.max(values);
        let padding = COUNTED_SHARD_BYTES_MIN.saturating_sub(memory);
        ResourceBytes { values: values + padding, memory: memory + padding, disk }
    }
}

/// The members and the shards of this cell.
#[derive(Clone, Debug, Default)]
pub struct PlacementView {
    pub version: u64,
    pub(crate) weighing: Weighing,
    pub(crate) intent: PlacementIntent,
    pub(crate) nodes: BTreeMap<NodeId, PlacementNode>,
    pub(crate) shards: BTreeMap<u32, PlacementShard>,
    /// The silent nodes, if they are too many to be replaced.
    pub(crate) suspected_partition: Vec<NodeId>,
}

/// Builds a view without a controller.
impl PlacementView {
    pub fn add_node(&mut self, id: NodeId, zone: String, limit: NodeMemoryLimit) {
        let limits = ResourceBytes::limits_of(limit);
        let memory_limit = Some(limit);
        self.nodes.insert(id, PlacementNode { zone, limits, memory_limit, ..Default::default() });
    }

    pub fn add_shard(&mut self, shard: u32, replicas: Vec<NodeId>, size: ResourceBytes) {
        self.shards.insert(shard, PlacementShard { replicas, size, ..Default::default() });
    }
}

impl PlacementView {
    /// Decides whose replicas are replaced. A `replace_after` of zero waits for silent nodes forever.
    pub(crate) fn mark_lost_nodes(&mut self, replace_after: Duration) {
        let is_enabled = !replace_after.is_zero() && !planted_bugs::LOST_COPIES_STAY.is_planted();
        let is_overdue = |node: &NodeId| is_enabled && self.nodes[node].silent_for >= replace_after;
        let ids = || self.nodes.keys().copied();

        // A drain or a report of a lost disk explains a silence.
        let is_unexplained = |node: &NodeId| {
            self.nodes[node].is_silent()
                && !self.nodes[node].is_draining
                && self.shards_on(*node).next().is_some()
        };
        let silent = Vec::from_iter(ids().filter(is_unexplained));
        let are_too_many = silent.len() > (self.nodes.len() / SILENT_NODES_DIVISOR).max(1);
        let must_wait = are_too_many && silent.iter().any(is_overdue);

        // A readmission needs each shard of the node, so one stopped shard would hold up the others.
        let cannot_return = |node: &NodeId| {
            self.fault(*node) == Some(NodeFault::Returning)
                && self.shards_on(*node).any(|(_, shard)| self.has_stopped(shard))
        };
        let is_lost = |node: &NodeId| (is_overdue(node) && !must_wait) || cannot_return(node);
        let lost = Vec::from_iter(ids().filter(is_lost));

        for (id, node) in &mut self.nodes {
            node.is_lost = lost.contains(id);
        }
        self.suspected_partition = if must_wait { silent } else { Vec::new() };
    }

    /// Whether a shard lacks its majority for longer than a restart takes.
    pub(crate) fn has_stopped(&self, shard: &PlacementShard) -> bool {
        let may_be_restarting = |node: &NodeId| {
            self.fault(*node) == Some(NodeFault::Silent)
                && self.nodes.get(node).is_some_and(PlacementNode::has_brief_fault)
        };
        !self.has_majority(&shard.replicas) && !shard.replicas.iter().any(may_be_restarting)
    }

    pub(crate) fn fault(&self, node: NodeId) -> Option<NodeFault> {
        self.nodes.get(&node).map_or(Some(NodeFault::Silent), |node| node.fault)
    }

    pub(crate) fn is_sound(&self, node: NodeId) -> bool {
        self.fault(node).is_none()
    }

    /// A stalled disk may only be slow, so it counts towards a majority until its node is lost.
    pub(crate) fn answers(&self, node: NodeId) -> bool {
        match self.fault(node) {
            Some(NodeFault::Silent | NodeFault::Returning) => false,
            Some(NodeFault::DiskStalled) => !self.nodes[&node].is_lost,
            Some(NodeFault::DiskFull | NodeFault::Sick(_)) | None => true,
        }
    }

    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.is_lost)
    }

    /// Whether a move takes a replica from a node that is almost full, and is meant to keep others.
    pub(crate) fn relieves_full_node(&self, moved: ReplicaMove) -> bool {
        self.fault(moved.from) == Some(NodeFault::DiskFull) && self.keeps_replicas(moved.from)
    }

    pub(crate) fn keeps_replicas(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(PlacementNode::keeps_replicas)
    }

    /// True for a node that is draining or lost, or has lost its disk.
    pub(crate) fn gives_up_replicas(&self, node: NodeId) -> bool {
        !self.keeps_replicas(node) || self.fault(node) == Some(NodeFault::Returning)
    }

    /// Whether a shard with replicas on `others` can do without the one on `node`.
    pub(crate) fn is_surplus(&self, node: NodeId, others: &[NodeId]) -> bool {
        let copies = if self.answers(node) { self.count_sound(others) } else { others.len() };
        copies >= REPLICAS_PER_SHARD
    }

    pub(crate) fn count_sound(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().filter(|node| self.is_sound(**node)).count()
    }

    /// Whether more than half of these nodes answer.
    pub(crate) fn has_majority(&self, nodes: &[NodeId]) -> bool {
        nodes.iter().filter(|node| self.answers(**node)).count() * 2 > nodes.len()
    }

    pub(crate) fn zone(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |node| &node.zone)
    }

    pub(crate) fn majority_zone(&self, nodes: &[NodeId]) -> Option<&str> {
        find_majority_zone(&Vec::from_iter(nodes.iter().map(|node| self.zone(*node))))
    }

    pub(crate) fn shards_on(&self, node: NodeId) -> impl Iterator<Item = (&u32, &PlacementShard)> {
        self.shards.iter().filter(move |(_, shard)| shard.replicas.contains(&node))
    }

    pub(crate) fn moves(&self) -> impl Iterator<Item = &ActiveMove> {
        self.shards.values().filter_map(|shard| shard.moving.as_ref())
    }
}

/// The named zone that has several of a shard's replicas, and more than half. `zones` has one name for
/// each replica.
#[must_use]
pub fn find_majority_zone<'a>(zones: &[&'a str]) -> Option<&'a str> {
    let has_majority = |zone: &&str| {
        let count = zones.iter().filter(|other| *other == zone).count();
        count > 1 && count * 2 > zones.len()
    };
    zones.iter().copied().filter(|zone| !zone.is_empty()).find(has_majority)
}

/// The size of replicas, or the limits of a node for all its replicas. A limit of 0 is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceBytes {
    /// The memory of values, which a setting may limit.
    pub values: u64,
    /// The memory of all that is stored: values, users, messages and marks.
    pub memory: u64,
    /// Includes the bodies of messages and of large values.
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
    /// The most memory that the replicas of a node may take, however many they are.
    #[must_use]
    pub fn limits_of(limit: NodeMemoryLimit) -> Self {
        Self { values: limit.bytes_max, memory: limit.state_bytes_for(1, 1), disk: 0 }
    }

    pub(crate) fn get(self, resource: Resource) -> u64 {
        match resource {
            Resource::Values => self.values,
            Resource::Memory => self.memory,
            Resource::Disk => self.disk,
        }
    }

    pub(crate) fn get_mut(&mut self, resource: Resource) -> &mut u64 {
        match resource {
            Resource::Values => &mut self.values,
            Resource::Memory => &mut self.memory,
            Resource::Disk => &mut self.disk,
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    /// The highest share that these bytes take of one of the known limits.
    pub(crate) fn highest_share_of(self, limits: Self) -> f64 {
        let values = divide_by_limit(self.values, limits.values);
        let memory = divide_by_limit(self.memory, limits.memory);
        values.max(memory).max(divide_by_limit(self.disk, limits.disk))
    }

    /// The average of `count` sizes with this sum.
    pub(crate) fn divide(self, count: usize) -> Self {
        let count = count.max(1) as u64;
        Self { values: self.values / count, memory: self.memory / count, disk: self.disk / count }
    }

    pub(crate) fn multiply(self, factor: u64) -> Self {
        self.combine(Self { values: factor, memory: factor, disk: factor }, u64::saturating_mul)
    }

    pub(crate) fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            values: operation(self.values, other.values),
            memory: operation(self.memory, other.memory),
            disk: operation(self.disk, other.disk),
        }
    }
}

/// Nothing fills a limit that is unknown.
pub(crate) fn divide_by_limit(bytes: u64, limit_bytes: u64) -> f64 {
    if limit_bytes == 0 { 0.0 } else { bytes as f64 / limit_bytes as f64 }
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
