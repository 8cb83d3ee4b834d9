//! `cluster upgrade`: the last step of a rolling upgrade.

use clap::Args;
use switchboard_api::v1;
use switchboard_output::{CommandError, OutputFormat, object, row, table};

use crate::command::store_client::StoreArgs;

/// Switch the cluster to a newer data format, once every node supports it
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster upgrade --dry-run      show the change, and nodes that prevent it
  switchboard cluster upgrade                to the newest format that a node supports
  switchboard cluster upgrade --to 2 --output json

Run this after every node has been restarted with the new release. An upgrade is final: nodes of
an older release then refuse to start.")]
pub(crate) struct ClusterUpgradeArgs {
    /// Format to switch to [default: the newest that at least one node supports]
    #[arg(long, value_name = "N")]
    to: Option<u32>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl ClusterUpgradeArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let (to_format, dry_run) = (self.to.unwrap_or(0), self.dry_run);
        let request = v1::UpgradeRequest { to_format, dry_run };
        let response = client.upgrade(request).await?;
        let (before, active) = (response.format_before, response.format_active);
        let change = match (before == active, dry_run) {
            (true, _) => format!("format {active}, unchanged"),
            (false, true) => format!("format {before}, would become {active}"),
            (false, false) => format!("format {active}, was {before}"),
        };
        let mut table = table(["node", "address", "version", "supports", "cluster"]);
        let node = |formats: v1::NodeFormats| {
            let v1::NodeInfo { node_id, address } = formats.node.unwrap_or_default();
            let (version, oldest, newest) =
                (formats.version, formats.format_oldest, formats.format_newest);
            let supported = format!("{oldest} to {newest}");
            table.add_row(row![node_id, address, version, supported, change]);
            object! { node_id, address, version, format_oldest: oldest, format_newest: newest }
        };
        let nodes: Vec<_> = response.nodes.into_iter().map(node).collect();
        let upgrade = object! { format_before: before, format_active: active, dry_run, nodes };
        output.print(&upgrade, |_| table)
    }
}
