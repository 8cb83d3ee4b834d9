//! Options and output that the benchmarks of throughput and latency have in common.

use std::path::PathBuf;

use clap::Args;
use switchboard_api::v1::register_request::Kind;
use switchboard_loadgen::load::{LoadPlan, LoadReport};
use switchboard_loadgen::usage::processes::listening_on;
use switchboard_output::{CommandError, OutputFormat};
use switchboard_sdk::Client;

use super::write_and_print_report;

/// The load to generate, and a file for the report.
#[derive(Debug, Clone, Args)]
pub(super) struct LoadArgs {
    #[command(flatten)]
    plan: LoadPlan,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl LoadArgs {
    /// Builds the `LoadPlan`. Without `--pid`, the report includes the CPU time and memory of the
    /// store nodes on this machine, and of the servers of the given kinds.
    pub(super) async fn plan(&self, client: &Client, kinds: &[Kind]) -> LoadPlan {
        let mut plan = self.plan.clone();
        if plan.server_pids.is_empty() {
            // If the store does not answer, the benchmark still runs, but the report omits the
            // servers' CPU and memory usage.
            let map = client.shard_map().await.unwrap_or_default();
            let mut addresses: Vec<_> = map.nodes.into_iter().map(|node| node.address).collect();
            for kind in kinds {
                let servers = client.list_gateways(*kind, false).await.unwrap_or_default();
                addresses.extend(servers.into_iter().map(|server| server.address));
            }
            plan.server_pids = listening_on(&addresses);
        }
        plan
    }

    /// Writes the report to the file of `--json`, if set, and prints it.
    pub(super) fn write_and_print_report(
        &self,
        output: OutputFormat,
        report: &LoadReport,
    ) -> Result<(), CommandError> {
        write_and_print_report(output, self.json.as_deref(), report.settings.command, report)
    }
}
