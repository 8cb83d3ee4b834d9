//! `cluster events`

use clap::Args;
use switchboard_api::v1::{
    ClusterEvent, ListEventsRequest, history_service_client::HistoryServiceClient,
};
use switchboard_output::format::format_time;
use switchboard_output::{CommandError, OutputFormat, row, table};
use switchboard_sdk::Client;
use switchboard_store::event_json;

use crate::command::store_client::{CALL_TIMEOUT, StoreArgs, channel};

/// List the last thousand events of the cluster, the oldest first: elections, lost nodes, alarms,
/// and what operators have done; works without a majority
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster events
  switchboard cluster events --store 10.0.0.2:7400 --output json")]
pub(crate) struct ClusterEventsArgs {
    #[command(flatten)]
    store: StoreArgs,
}

impl ClusterEventsArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let events = list_events(&client, self.store.only_address()).await?;
        output.print(&Vec::from_iter(events.iter().map(event_json)), |_| {
            let mut table = table(["when", "node", "kind", "who", "event"]);
            for event in &events {
                let when = format_time(event.at_ms);
                table.add_row(row![when, event.node_id, event.kind, event.caller, describe(event)]);
            }
            table
        })
    }
}

/// Each node has its own list. So a node that the operator names is asked itself, and keeps all that it
/// has shown. The client would choose any node.
async fn list_events(
    client: &Client,
    address: Option<&str>,
) -> Result<Vec<ClusterEvent>, CommandError> {
    if let Some(address) = address
        && let Some(events) = ask_node(client, address).await
    {
        return Ok(events);
    }
    match client.list_events().await {
        Ok(events) => Ok(events),
        Err(error) => ask_each_node(client).await.ok_or_else(|| {
            CommandError::from(error).with_help("nodes keep events from release 0.6.0 on")
        }),
    }
}

/// During an upgrade, only some nodes have events.
async fn ask_each_node(client: &Client) -> Option<Vec<ClusterEvent>> {
    for node in client.shard_map().await.ok()?.nodes {
        if let Some(events) = ask_node(client, &node.address).await {
            return Some(events);
        }
    }
    None
}

async fn ask_node(client: &Client, address: &str) -> Option<Vec<ClusterEvent>> {
    let mut history = HistoryServiceClient::new(channel(address, client.credentials()).await.ok()?);
    let response = history.list_events(ListEventsRequest::default());
    Some(tokio::time::timeout(CALL_TIMEOUT, response).await.ok()?.ok()?.into_inner().events)
}

fn describe(event: &ClusterEvent) -> String {
    let mut text = event.text.clone();
    if !event.error.is_empty() {
        text += &format!(" (failed: {})", event.error);
    }
    if event.count > 1 {
        text += &format!(" ({} times since {})", event.count, format_time(event.first_at_ms));
    }
    text
}
