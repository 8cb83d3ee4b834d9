//! What an address answers when a client asks it for the shard map.

use std::{collections::BTreeMap, fmt};

use switchboard_api::v1::ShardMapResponse;
use switchboard_engine::internal::planted::PlantedBug;

/// A client takes each node that names its cluster for one that serves.
const EVERY_MEMBER_SERVES: PlantedBug = PlantedBug("every-member-serves");

/// The ids in a shard map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterIds {
    pub(super) cluster: String,
    /// Empty unless the cluster is a cell.
    pub(super) system: String,
}

impl ClusterIds {
    pub(super) fn from_map(map: &ShardMapResponse) -> Self {
        Self { cluster: map.cluster_id.clone(), system: map.system_id.clone() }
    }

    /// The ids of two cells of one system match too.
    pub(super) fn matches(&self, other: &Self) -> bool {
        let is_same_system = !self.system.is_empty() && self.system == other.system;
        self.cluster == other.cluster || is_same_system
    }
}

impl fmt::Display for ClusterIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {}", self.cluster.escape_debug())
    }
}

/// What an address has answered to a request for the shard map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AddressAnswer {
    Silent,
    /// A node runs there, but takes no further connection.
    Busy,
    NoCluster,
    /// A member that serves. It does so during an election too.
    Member(ClusterIds),
    /// A member that is out of service, or has not begun to serve.
    Unavailable(ClusterIds),
    Removed(ClusterIds),
}

impl AddressAnswer {
    pub(super) fn from_map(map: &ShardMapResponse) -> Self {
        let ids = ClusterIds::from_map(map);
        if ids.cluster.is_empty() {
            Self::NoCluster
        } else if map.is_removed {
            Self::Removed(ids)
        } else if map.is_unavailable && !EVERY_MEMBER_SERVES.is_planted() {
            Self::Unavailable(ids)
        } else {
            Self::Member(ids)
        }
    }

    pub(super) fn ids(&self) -> Option<&ClusterIds> {
        match self {
            Self::Member(ids) | Self::Unavailable(ids) | Self::Removed(ids) => Some(ids),
            Self::Silent | Self::Busy | Self::NoCluster => None,
        }
    }

    pub(super) fn has_cluster(&self) -> bool {
        self.ids().is_some()
    }

    pub(super) fn is_serving(&self) -> bool {
        matches!(self, Self::Member(_))
    }

    pub(super) fn is_member_of(&self, cluster: &ClusterIds) -> bool {
        matches!(self, Self::Member(ids) | Self::Unavailable(ids) if ids.matches(cluster))
    }
}

/// Answers by address.
pub(super) type SurveyAnswers = BTreeMap<String, AddressAnswer>;
