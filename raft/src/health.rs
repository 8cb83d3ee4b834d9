//! The one judgement of a node's health: its disk, its data, its links, and how far it is behind.
//!
//! ```text
//!  own log and replicas ─┐              ┌─▶ each replica: whether it serves, and takes entries
//!                        ├─▶ monitor ───┼─▶ HealthView: who leads, and who is rebuilt
//!  reports of the peers ─┘              └─▶ findings: readiness and alarms
//! ```
//! A node judges itself against its peers. It steps back only for a node that is better off, so a
//! cluster in which all are sick alike serves what it can.
//!
//! The monitor never waits for the disk or for a replica. It counts time in its own ticks, so a
//! pause of the whole process makes nobody look sick.
//!
//! | module | contents |
//! |---|---|
//! | `monitor` | the task that judges, and when a disk counts as stalled |
//! | `links` | whom this node reaches, and for how long a peer has been of no use |
//! | `report` | what nodes tell each other |
//! | `view` | how nodes compare |

mod links;
mod monitor;
mod report;
mod view;

use std::{fmt, time::Duration};

use switchboard_engine::GroupId;

use crate::NodeId;

pub(crate) use self::monitor::HealthMonitor;
pub(crate) use self::view::{HealthBoard, HealthView};

/// One thing that is wrong with a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Sickness {
    /// A write to the log has not ended for seconds, now or a moment ago.
    DiskStalled {
        /// Other nodes have sound disks, and go on without this one.
        is_alone: bool,
    },
    /// The disk has only its reserve left, or less.
    DiskFull,
    /// A file has wrong bytes.
    Damaged {
        /// The group that has lost a message or a value; `None` for a segment of the log.
        group: Option<GroupId>,
        /// The file and the place.
        detail: String,
    },
    /// The history or the state of a replica differs from that of the majority.
    Diverged {
        /// The group of the replica.
        group: GroupId,
    },
    /// The hashes of a group's replicas differ, and none of them has a majority.
    ReplicasDiffer {
        /// The group.
        group: GroupId,
    },
    /// A node is up, but this node has no link to it.
    LinkCut {
        /// That node.
        peer: NodeId,
    },
    /// This node reaches no majority of the meta group's voters.
    CutOff,
}

impl fmt::Display for Sickness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskStalled { .. } => f.write_str("the disk does not finish a sync"),
            Self::DiskFull => f.write_str("the disk is almost full"),
            Self::Damaged { group: None, detail } => write!(f, "the log is damaged: {detail}"),
            Self::Damaged { group: Some(group), detail } => {
                write!(f, "the replica of group {group} is damaged: {detail}")
            }
            Self::Diverged { group } => {
                write!(f, "the replica of group {group} differs from those of the majority")
            }
            Self::ReplicasDiffer { group } => {
                write!(f, "the replicas of group {group} differ, and none has a majority")
            }
            Self::LinkCut { peer } => write!(f, "node {peer} is up, but the link to it is cut"),
            Self::CutOff => f.write_str("no majority of the nodes can be reached"),
        }
    }
}

/// A sickness, and how long the node has had it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthFinding {
    /// What is wrong.
    pub sickness: Sickness,
    /// The time since it was found.
    pub duration: Duration,
}
