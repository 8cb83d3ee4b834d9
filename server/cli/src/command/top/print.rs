//! Prints one sample.

use comfy_table::Table;
use switchboard_output::{CommandError, OutputFormat, row, table};
use tokio::time::Instant;

use super::panes::{Pane, format_bytes};
use super::poll::poll;
use super::sample::{ClusterSample, ClusterTotals};
use crate::command::store_client::StoreArgs;

/// Polls the store once and prints the result.
pub(super) async fn print_sample(
    store: &StoreArgs,
    output: OutputFormat,
) -> Result<(), CommandError> {
    let client = store.connect().await?;
    let sample = ClusterSample::new(poll(&client, Instant::now()).await);
    if let Some(error) = &sample.faults.store {
        return Err(CommandError::new(error.clone()));
    }
    output.print(&sample, |sample| {
        let mut text = totals_table(&sample.totals).to_string();
        let panes = Pane::ALL.map(|pane| pane.content(sample, None));
        for content in panes.into_iter().filter(|content| !content.rows.is_empty()) {
            let mut table = table(content.header);
            table.add_rows(content.rows.into_iter().map(|(_, cells)| cells));
            text += &format!("\n{table}");
        }
        for alarm in &sample.totals.alarms {
            text += &format!("\nalarm: {alarm}");
        }
        text
    })
}

fn totals_table(totals: &ClusterTotals) -> Table {
    let or_unknown = |value: Option<String>| value.unwrap_or_else(|| "unknown".to_owned());
    let mut table = table([
        "nodes up",
        "shards led",
        "sessions",
        "messages",
        "bytes",
        "connections",
        "moves",
        "alarms",
    ]);
    table.add_row(row![
        format!("{}/{}", totals.nodes_up, totals.nodes),
        format!("{}/{}", totals.shards_with_leader, totals.shards),
        totals.sessions,
        totals.messages,
        format_bytes(totals.message_bytes),
        or_unknown(totals.connections.map(|count| count.to_string())),
        or_unknown(totals.moves.map(|count| count.to_string())),
        totals.alarms.len()
    ]);
    table
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestNode, poll_result};
    use super::*;

    #[test]
    fn totals_distinguish_zero_from_unknown() {
        let sample = ClusterSample::new(poll_result(1, &[TestNode::new(1).applied(70)]));
        let text = totals_table(&sample.totals).to_string();
        assert!(text.contains("1/1") && text.contains("2/2"), "{text}");
        assert!(text.contains("140") && text.contains("35.0 KiB"), "{text}");
        let mut result = poll_result(1, &[TestNode::new(1)]);
        result.moves = Err("no leader".to_owned());
        let text = totals_table(&ClusterSample::new(result).totals).to_string();
        assert!(text.contains("unknown"), "{text}");
    }
}
