//! A store node at one moment.

use serde::Serialize;
use switchboard_api::v1::{self, list_nodes_response::Node};
use switchboard_raft::NodeId;

use super::{
    alarms::AlarmView,
    summary::{TrafficRates, find_node_fault},
};

/// Field names are JSON keys. What a node reports itself is `None` if it does not answer.
#[derive(Debug, Default, Serialize)]
pub struct NodeView {
    pub node: NodeId,
    pub address: String,
    pub zone: String,
    pub reachable: bool,
    /// `active`, `draining` or `removed`.
    pub state: &'static str,
    pub draining: bool,
    /// The node has lost its disk, and is getting its replicas back.
    pub returning: bool,
    pub meta_voter: bool,
    /// Why the cluster cannot rely on the node.
    pub fault: Option<&'static str>,
    pub alarms: Vec<AlarmView>,
    /// True if one of the alarms means that clients are refused.
    pub refuses_clients: bool,
    /// The shards that the placement gives it.
    pub replicas: usize,
    pub leads: usize,
    pub version: Option<String>,
    pub uptime_ms: Option<u64>,
    /// When the asked node has last heard from this one. `None` if it has not since its start.
    pub last_contact_ms: Option<u64>,
    pub log_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
    pub disk_almost_full: bool,
    pub memory_used_bytes: Option<u64>,
    /// The memory of its machine or container.
    pub memory_total_bytes: Option<u64>,
    pub certificates: Vec<CertificateView>,
    #[serde(skip)]
    pub traffic: TrafficRates,
    /// All that the node has said. Empty if it does not answer.
    #[serde(skip)]
    pub report: v1::StatusResponse,
}

#[derive(Clone, Debug, Serialize)]
pub struct CertificateView {
    /// The setting that names its file.
    pub setting: String,
    pub valid_from_ms: u64,
    pub expires_at_ms: u64,
}

impl NodeView {
    /// The caller counts its replicas.
    pub(super) fn new(member: &Node) -> Self {
        let info = member.node.clone().unwrap_or_default();
        let status = member.status.as_ref();
        let report = member.status.clone().unwrap_or_default();
        let alarms =
            AlarmView::list(&report.alarms, &report.alarm_names, &report.refusing_alarm_names);
        let if_known = |figure: u64| Some(figure).filter(|figure| *figure != 0);
        let describe = |it: &v1::CertificateStatus| CertificateView {
            setting: it.setting.clone(),
            valid_from_ms: it.valid_from_ms,
            expires_at_ms: it.expires_at_ms,
        };
        Self {
            node: info.node_id,
            address: info.address,
            zone: member.zone.clone(),
            reachable: status.is_some(),
            state: match member.state() {
                v1::NodeState::NodeActive => "active",
                v1::NodeState::NodeDraining => "draining",
                v1::NodeState::NodeRemoved => "removed",
            },
            draining: member.state() == v1::NodeState::NodeDraining,
            returning: member.returning,
            meta_voter: member.meta_voter,
            fault: find_node_fault(member),
            refuses_clients: alarms.iter().any(|alarm| alarm.refuses_clients),
            alarms,
            replicas: 0,
            leads: 0,
            version: status.map(|status| status.version.clone()),
            uptime_ms: status.map(|status| status.uptime_ms),
            last_contact_ms: if_known(member.last_contact_ms),
            log_bytes: status.map(|status| status.log_bytes),
            disk_free_bytes: report.disk_free_bytes,
            disk_almost_full: report.disk_almost_full,
            memory_used_bytes: if_known(report.memory_used_bytes),
            memory_total_bytes: if_known(report.memory_total_bytes),
            certificates: report.certificates.iter().map(describe).collect(),
            traffic: TrafficRates::of_nodes([member]),
            report,
        }
    }

    /// The state, followed by the fault.
    #[must_use]
    pub fn format_state(&self) -> String {
        let state = self.state;
        self.fault.map_or_else(|| state.to_owned(), |fault| format!("{state}, {fault}"))
    }

    /// Whether the node can read a newer storage format than the cluster writes.
    pub(super) fn reads_newer_format(&self) -> bool {
        self.report.format_newest > self.report.format_active
    }
}
