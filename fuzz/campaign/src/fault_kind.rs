//! The kinds of faults.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// A kind of fault. The comments are the help of `--only`, and explain the kinds in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FaultKind {
    /// Links are cut, in one direction or in both
    Partition,
    /// Links are cut and restored several times in quick succession
    FlappingLinks,
    /// A host loses a part of its packets
    PacketLoss,
    /// The link of a host has delay, jitter and little bandwidth
    SlowLink,
    /// Beside the cluster, the clocks of one node, three nodes and one of three cells are wrong
    WrongClocks,
    /// One or two processes get SIGKILL
    Kill,
    /// A process is killed in a burst of messages, after which nobody writes
    KillBeforeSilence,
    /// A process is stopped with SIGTERM and started again
    Restart,
    /// A process is paused with SIGSTOP
    Pause,
    /// A gateway is killed, paused or cut off from the store until its lease ends
    DeadGateway,
    /// A store loses power, and with it all data that is not synced
    PowerCut,
    /// A store loses power during a checkpoint, or just after it
    CheckpointCut,
    /// The disks of all stores stall, and then all stores lose power
    Blackout,
    /// A store with a stalled disk is killed, and restarts before the others can elect a leader
    LostWrites,
    /// The disk of a store has little or no free space
    FullDisk,
    /// A store gets no new file descriptors while its log grows
    NoDescriptors,
    /// A file of a stopped store is cut short or removed, and later put back
    ShortenedFile,
    /// Each write and sync of a store is delayed
    SlowDisk,
    /// Each read and write of a store's disk fails, and the store has to exit
    FailingDisk,
    /// A bit flips in a log segment or a checkpoint, and the node is rebuilt
    FlippedBit,
    /// A bit flips in a sealed log segment of a killed store, and the node is rebuilt
    DamagedSegment,
    /// A running store has a full or hung disk, a flipped bit or cut links, maybe beside a restart
    SickNode,
    /// Each of these sicknesses hits the leader and a follower
    EachSickness,
    /// The first store is killed, frozen or cut off from the others for 12 s
    LostNode,
    /// Each of these losses hits the leader and a follower, and the waits of messages are limited
    EachLoss,
    /// A store loses its disk, and is rebuilt
    LostDisk,
    /// A store loses its disk, and starts with the setting `single`
    ForgottenSingle,
    /// A store starts on an older copy of its disk, has to exit, and is rebuilt
    OldDisk,
    /// The disks of all stores move to each other's addresses
    NewAddresses,
    /// A single node beside the cluster has each accident of disks, and gets a new address
    OneNode,
    /// Three cells beside the cluster have each accident of disks, and get new addresses
    ThreeCells,
    /// A new node joins, and a running or dead node is drained and removed
    ReplaceNode,
    /// Two nodes join and get replicas, and then the two oldest are drained and removed
    GrowShrink,
    /// A shard moves to a new node and back, and a node is drained and filled again
    MoveShard,
    /// The shards are doubled, while store nodes are killed
    SplitShards,
    /// Half of the shards move to a second cell and back, while processes of both are killed
    MoveCells,
    /// Of three cells beside the cluster, one is restored, one lost and one removed; old ones return
    LoseCells,
    /// A backup is made, verified, and restored beside the cluster
    Backup,
    /// A messenger beside the cluster is restored from its backups in any order, with trials
    Restores,
    /// One mailbox gets more messages than it may hold
    Flood,
}

/// The part of the testbed that a fault changes. Faults in different lanes can overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultLane {
    Network,
    /// Processes with their disks.
    Servers,
}

/// The servers among which a kill, a restart or a pause chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultTarget {
    Any,
    Stores,
    Chats,
    Gateways,
}

impl FaultKind {
    pub(super) fn lane(self) -> FaultLane {
        match self {
            Self::Partition | Self::FlappingLinks | Self::PacketLoss | Self::SlowLink => {
                FaultLane::Network
            }
            _ => FaultLane::Servers,
        }
    }

    /// Whether the fault must run alone, because its checks need a store that answers.
    pub(super) fn is_exclusive(self) -> bool {
        let needs_peers =
            matches!(self, Self::ForgottenSingle | Self::OldDisk | Self::NewAddresses);
        self.needs_network() || needs_peers || self.is_procedure() || self.is_beside()
    }

    /// Whether a fault of the servers also changes the network.
    pub(super) fn needs_network(self) -> bool {
        matches!(
            self,
            Self::DeadGateway
                | Self::SickNode
                | Self::EachSickness
                | Self::LostNode
                | Self::EachLoss
        )
    }

    /// True if sends may wait until the episode has ended. The other kinds harm only one store or
    /// chat process, or else suspend the service themselves.
    pub(super) fn suspends_service(self) -> bool {
        use FaultKind::*;
        let harms_any_host = matches!(self, FlappingLinks | PacketLoss | SlowLink);
        let harms_several = matches!(self, LostWrites | SplitShards | DeadGateway);
        // The processes beside the cluster compete with it for the machine.
        harms_any_host || harms_several || self.kills_all_replicas() || self.is_beside()
    }

    /// True if all stores of a cell are killed at once. They lose the events for the webhook that
    /// they have not reported yet.
    pub(super) fn kills_all_replicas(self) -> bool {
        matches!(self, Self::Blackout | Self::NewAddresses | Self::MoveCells)
    }

    /// Whether the fault is a long sequence of steps. Random episodes have it only on request.
    pub(super) fn is_procedure(self) -> bool {
        matches!(
            self,
            Self::DamagedSegment
                | Self::EachSickness
                | Self::EachLoss
                | Self::GrowShrink
                | Self::MoveShard
                | Self::SplitShards
                | Self::MoveCells
                | Self::Backup
        )
    }

    /// True if the fault expects that each further node or cell gets a shard.
    pub(super) fn spreads_shards(self) -> bool {
        matches!(self, Self::GrowShrink | Self::MoveShard | Self::MoveCells)
    }

    /// True if the fault starts its own processes, and leaves the main cluster alone.
    pub(super) fn is_beside(self) -> bool {
        use FaultKind::*;
        matches!(self, WrongClocks | OneNode | ThreeCells | LoseCells | Restores)
    }

    /// The row of the timeline that shows the fault.
    pub(super) fn timeline_row(self) -> &'static str {
        use FaultKind::*;
        match self {
            Partition | FlappingLinks | PacketLoss | SlowLink => "network",
            Kill | KillBeforeSilence | Restart | Pause | DeadGateway | SickNode | EachSickness
            | LostNode | EachLoss => "processes",
            PowerCut | CheckpointCut | Blackout | LostWrites | FullDisk | SlowDisk
            | FailingDisk | FlippedBit | DamagedSegment | LostDisk | NoDescriptors
            | ShortenedFile | ForgottenSingle | OldDisk | NewAddresses => "disks",
            ReplaceNode | GrowShrink | MoveShard | SplitShards | MoveCells | Backup | Flood => {
                "operations"
            }
            WrongClocks | OneNode | ThreeCells | LoseCells | Restores => "beside",
        }
    }

    /// The name for `--only`, and what the fault does.
    pub(super) fn name_and_help(self) -> (String, String) {
        name_and_help(&self)
    }
}

/// The name of a value on the command line, and its help.
pub(super) fn name_and_help(value: &impl ValueEnum) -> (String, String) {
    let value = value.to_possible_value().expect("no value is hidden from the command line");
    (value.get_name().to_owned(), value.get_help().map(ToString::to_string).unwrap_or_default())
}
