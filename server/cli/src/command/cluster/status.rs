//! `cluster status`

use clap::Args;
use serde::Serialize;
use serde_json::Value;
use switchboard_engine::{Clock as _, SystemClock};
use switchboard_output::format::format_minute;
use switchboard_output::{CommandError, OutputFormat};
use switchboard_process::telemetry::printable_line;
use switchboard_sdk::internal::{AddressReport, ClientInternals as _};
use switchboard_store::summary::StoreSummary;
use switchboard_store::view::{ClusterProblem, ClusterView, Severity, find_problems};

use crate::command::cluster_poll::poll_once;
use crate::command::node::{ReplicaCatchUp, build_node_table, node_json};
use crate::command::store_client::{StoreArgs, removed_node_error};
use crate::command::store_figures::{describe_store, format_duration};
use crate::limits::NODE_PROBE_TIMEOUT;

/// Show how many nodes may fail, the figures of the store, all nodes, and the problems that an
/// operator must correct; fails if clients are refused, a node is lost, or a replica is wrong
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster status
  switchboard cluster status --store 10.0.0.2:7400 --output json")]
pub(crate) struct ClusterStatusArgs {
    #[command(flatten)]
    store: StoreArgs,
}

#[derive(Debug, Serialize)]
struct ClusterStatus {
    #[serde(flatten)]
    store: StoreSummary,
    shards: usize,
    shards_without_leader: Vec<u32>,
    nodes_unreachable: Vec<u64>,
    nodes: Vec<Value>,
    /// The alarms of all processes, each with the name of its process.
    alarms: Vec<String>,
    problems: Vec<ClusterProblem>,
}

impl ClusterStatusArgs {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let poll =
            async { Ok(poll_once(&self.store.prefer_majority(client.clone()).await?).await) };
        let (addresses, polled): (_, Result<_, CommandError>) =
            tokio::join!(client.check_addresses(NODE_PROBE_TIMEOUT), poll);
        if addresses.members.is_empty()
            && let Some(removed) = addresses.removed.first()
        {
            return Err(removed_node_error(removed));
        }
        let view = polled?.to_view().map_err(CommandError::new)?;
        let mut status = ClusterStatus::new(&view);
        status.add_wrong_addresses(addresses);
        output.print(&status, |status| describe(&view, &status.problems))?;
        match status.describe_failure() {
            None => Ok(()),
            Some(failure) => Err(CommandError::new(format!("cluster degraded: {failure}"))),
        }
    }
}

impl ClusterStatus {
    fn new(view: &ClusterView) -> Self {
        let leaderless = view.shards.iter().filter(|shard| shard.leader.is_none());
        let unreachable = view.nodes.iter().filter(|node| !node.reachable);
        let mut alarms = Vec::new();
        for node in &view.nodes {
            alarms.extend(node.alarms.iter().map(|alarm| format!("node {}: {alarm}", node.node)));
        }
        for (kind, processes) in [("gateway", &view.gateways), ("chat", &view.chats)] {
            for process in processes {
                let name = &process.name;
                alarms.extend(process.alarms.iter().map(|it| format!("{kind} `{name}`: {it}")));
            }
        }
        Self {
            store: view.store.clone(),
            shards: view.shards.len(),
            shards_without_leader: leaderless.map(|shard| shard.shard).collect(),
            nodes_unreachable: unreachable.map(|node| node.node).collect(),
            nodes: view.nodes.iter().map(node_json).collect(),
            alarms,
            problems: find_problems(view),
        }
    }

    fn add_wrong_addresses(&mut self, addresses: AddressReport) {
        let removed = addresses.removed.iter().map(|address| {
            format!("the node at {address} was removed: stop it, and leave out its address")
        });
        for alarm in addresses.foreign_alarm.into_iter().chain(removed) {
            let problem = ClusterProblem::of_addresses(&alarm);
            self.alarms.push(problem.line.clone());
            self.problems.push(problem);
        }
        self.problems.sort_by_key(|problem| problem.severity);
    }

    /// `None` if no problem is a failure.
    fn describe_failure(&self) -> Option<String> {
        let first = self.problems.iter().find(|problem| problem.is_failure)?;
        let mut faults = Vec::new();
        if !self.nodes_unreachable.is_empty() {
            faults.push(format!("unreachable nodes: {:?}", self.nodes_unreachable));
        }
        if !self.shards_without_leader.is_empty() {
            faults.push(format!("shards without a leader: {:?}", self.shards_without_leader));
        }
        Some(if faults.is_empty() { printable_line(&first.line) } else { faults.join("; ") })
    }
}

fn describe(view: &ClusterView, problems: &[ClusterProblem]) -> String {
    let mut lines = vec![describe_store(&view.store), build_node_table(view).to_string()];
    lines.push(match view.store.last_backup_ms {
        None => "last backup: none is known".to_owned(),
        Some(at_ms) => {
            let age = format_duration(SystemClock.unix_ms().saturating_sub(at_ms));
            format!("last backup: {}, {age} ago", format_minute(at_ms))
        }
    });
    for problem in problems {
        let label = if problem.severity == Severity::Notice { "note" } else { "alarm" };
        lines.push(format!("{label}: {}", printable_line(&problem.line)));
    }
    let catch_ups = view.nodes.iter().flat_map(|node| &node.report.catch_ups);
    lines.extend(catch_ups.map(|it| ReplicaCatchUp::new(it).to_string()));
    lines.join("\n")
}
