//! `cluster events`

use clap::Args;
use switchboard_api::v1::{
    ClusterEvent, ListEventsRequest, history_service_client::HistoryServiceClient,
};
use switchboard_output::format::format_time;
use switchboard_output::{CommandError, OutputFormat, row, table};
use switchboard_sdk::Client;
use switchboard_store::event_json;

use crate::command::store_client::{StoreArgs, channel};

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
        let events = match client.list_events().await {
            Ok(events) => events,
            Err(error) => ask_each_node(&client).await.ok_or_else(|| {
                CommandError::from(error).with_help("nodes keep events from release 0.6.0 on")
            })?,
        };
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

/// During an upgrade, only some nodes have events.
async fn ask_each_node(client: &Client) -> Option<Vec<ClusterEvent>> {
    for node in client.shard_map().await.ok()?.nodes {
        let Ok(channel) = channel(&node.address, client.credentials()).await else { continue };
        let mut history = HistoryServiceClient::new(channel);
        if let Ok(response) = history.list_events(ListEventsRequest::default()).await {
            return Some(response.into_inner().events);
        }
    }
    None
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
