//! Prints one sample.

use comfy_table::Table;
use switchboard_output::format::format_bytes;
use switchboard_output::{CommandError, OutputFormat, row, table};
use switchboard_process::telemetry::printable_line;

use super::panes::Pane;
use super::sample::ClusterSample;
use crate::command::cluster_poll::poll_once;
use crate::command::store_client::StoreArgs;
use crate::command::store_figures::describe_store;

/// Polls the store once and prints the result.
pub(super) async fn print_sample(
    store: &StoreArgs,
    output: OutputFormat,
) -> Result<(), CommandError> {
    let client = store.connect_to_majority().await?;
    let sample = ClusterSample::new(poll_once(&client).await);
    if let Some(error) = &sample.faults.store {
        return Err(CommandError::new(error.clone()));
    }
    output.print(&sample, |sample| {
        let mut text = format!("{}\n{}", describe_store(&sample.store), totals_table(sample));
        let panes = Pane::ALL.map(|pane| pane.content(sample, None));
        for content in panes.into_iter().filter(|content| !content.rows.is_empty()) {
            let mut table = table(content.header);
            table.add_rows(content.rows.into_iter().map(|(_, cells)| cells));
            text += &format!("\n{table}");
        }
        for alarm in &sample.totals.alarms {
            text += &format!("\nalarm: {}", printable_line(alarm));
        }
        text
    })
}

fn totals_table(sample: &ClusterSample) -> Table {
    let totals = &sample.totals;
    let or_unknown = |value: Option<String>| value.unwrap_or_else(|| "unknown".to_owned());
    let mut columns = vec!["nodes up", "shards led", "moves", "alarms"];
    let mut cells = Vec::from(row![
        format!("{}/{}", totals.nodes_up, totals.nodes),
        format!("{}/{}", totals.shards_with_leader, totals.shards),
        or_unknown(totals.moves.map(|count| count.to_string())),
        totals.alarms.len()
    ]);
    if sample.store.has_messenger {
        columns.extend(["sessions", "messages", "bytes", "connections"]);
        cells.extend(row![
            totals.sessions,
            totals.messages,
            format_bytes(totals.message_bytes),
            or_unknown(totals.connections.map(|count| count.to_string()))
        ]);
    }
    let mut table = table(columns);
    table.add_row(cells);
    table
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestNode, poll_result};
    use super::*;

    #[test]
    fn totals_distinguish_zero_from_unknown() {
        let sample = ClusterSample::new(poll_result(1, &[TestNode::new(1).applied(70)]));
        let text = totals_table(&sample).to_string();
        assert!(text.contains("1/1") && text.contains("2/2"), "{text}");
        assert!(text.contains("140") && text.contains("35.0 KiB"), "{text}");
        let mut result = poll_result(1, &[TestNode::new(1)]);
        result.moves = Err("no leader".to_owned());
        let text = totals_table(&ClusterSample::new(result)).to_string();
        assert!(text.contains("unknown"), "{text}");
    }
}
