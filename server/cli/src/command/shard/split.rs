//! `shard split [--to N [--dry-run] [--force] [--yes] | --abort]`

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use clap::Args;
use switchboard_api::v1::{self, BeginSplitRequest, SplitProgress};
use switchboard_output::{CommandError, OutputFormat, object, row, wait_for};
use switchboard_process::telemetry;
use switchboard_sdk::{Client, Error};

use crate::command::confirmation::ask_yes_or_no;
use crate::command::store_client::{StoreArgs, wait_for_ctrl_c};

const POLL_PAUSE: Duration = Duration::from_millis(200);
/// The command outlasts elections and restarts of nodes for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const RESUME_HELP: &str =
    "the split continues: `switchboard shard split` waits for it, and `--abort` ends it early";

/// Double the shards of a running cluster, once or several times; this cannot be undone
///
/// Shards cannot be merged again, and --abort only ends a split early. The command asks first if its
/// input and its error output are terminals. It waits for the end of the split.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard shard split --to 64 --dry-run
  switchboard shard split --to 64
  switchboard shard split --abort

Without --to and --abort, the command waits for a split that is running.")]
pub(crate) struct ShardSplitArgs {
    /// Number of shards at the end, a power of two
    #[arg(long, value_name = "N")]
    to: Option<u32>,
    /// Split without asking
    #[arg(long)]
    yes: bool,
    /// Show the plan and change nothing
    #[arg(long, requires = "to")]
    dry_run: bool,
    /// Split although recent scripts or transactions of Redis clients would then be refused, or a node
    /// lacks the memory or the disk space
    #[arg(long, requires = "to")]
    force: bool,
    /// End the running split with the number of shards that the cluster has now
    #[arg(long, conflicts_with = "to")]
    abort: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl ShardSplitArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect_to_majority().await?;
        let first = match self.to {
            Some(to) if self.dry_run => {
                print_warnings(&self.request_split(&client, to, true).await?, to);
                return print_plan(&client, to, output).await;
            }
            Some(to) => self.begin(&client, to).await?,
            None if self.abort => client.abort_split().await?,
            None => client.split_progress().await?,
        };
        let interrupted = CommandError::new("interrupted").with_help(RESUME_HELP);
        let shards = tokio::select! {
            shards = wait_for("the split to end", wait_for_end(&client, first)) => shards?,
            () = wait_for_ctrl_c() => return Err(interrupted),
        };
        if self.to > Some(shards) {
            return Err(CommandError::new(format!("the split was aborted at {shards} shards")));
        }
        output.print_row(&object! { shards }, ["shards"], row![shards])
    }

    async fn begin(&self, client: &Client, to: u32) -> Result<SplitProgress, CommandError> {
        let is_interactive = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        if self.yes || !is_interactive {
            let progress = self.request_split(client, to, false).await?;
            print_warnings(&progress, to);
            return Ok(progress);
        }
        let planned = self.request_split(client, to, true).await?;
        // The cluster may have these shards already, or be on its way to them.
        if to > planned.to {
            print_warnings(&planned, to);
            if !ask_yes_or_no(&format!("Split into {to} shards?"))? {
                return Err(CommandError::new("declined: no shard was split"));
            }
        }
        Ok(self.request_split(client, to, false).await?)
    }

    async fn request_split(
        &self,
        client: &Client,
        to: u32,
        dry_run: bool,
    ) -> Result<SplitProgress, Error> {
        let request = BeginSplitRequest { to, dry_run, force: self.force, ..Default::default() };
        client.begin_split(request).await
    }
}

/// Says on standard error what a split into `to` shards costs.
fn print_warnings(progress: &SplitProgress, to: u32) {
    if let Some(loss) = progress.loss {
        telemetry::print(
            "Redis transactions on keys without a common {tag} will run in parts, so they will not \
             be atomic, and scripts on such keys will be refused",
        );
        if loss.divided_count + loss.refused_count > 0 {
            telemetry::print(&format!(
                "recent steps of Redis clients on keys without a common {{tag}}: {} would no longer \
                 be atomic, and {} would be refused",
                loss.divided_count, loss.refused_count
            ));
        }
        if let Some(waits) = explain_waits(loss, to) {
            telemetry::print(&waits);
        }
    }
    telemetry::print("a split cannot be undone: shards cannot be merged again");
}

/// What the order of a connection would cost the recent traffic with this many shards.
fn explain_waits(loss: v1::SplitLoss, shards: u32) -> Option<String> {
    if loss.behind_write_count == 0 || shards < 2 {
        return None;
    }
    // Two tags are in the same shard by chance.
    let in_other_shard = |steps: u64| steps - steps / u64::from(shards);
    let waits = in_other_shard(loss.behind_write_count);
    let peak = in_other_shard(loss.behind_write_per_second_max.into());
    let effect = match u64::from(loss.write_us) {
        0 => String::new(),
        write_us => {
            let write_ms = write_us as f64 / 1e3;
            let capacity = 1_000_000 / write_us;
            let verdict = if peak > capacity { "would fall behind" } else { "would keep up" };
            format!(" At {write_ms:.1} ms a write, it can do about {capacity}, so it {verdict}.")
        }
    };
    Some(format!(
        "with {shards} shards, about {waits} recent steps of Redis clients would have waited for a \
         commit in another shard. The busiest connection had {peak} in a second.{effect} With \
         `resp_order = \"key\"`, steps on different keys do not wait for each other"
    ))
}

async fn print_plan(client: &Client, to: u32, output: OutputFormat) -> Result<(), CommandError> {
    let shards = client.list_shards().await?;
    let parts = (to / client.shard_map().await?.shards.max(1)).max(1);
    let rows = shards.into_iter().map(|it| {
        let v1::list_shards_response::Shard { shard, values, sessions, messages, .. } = it;
        let first = shard * parts;
        let last = (shard + 1) * parts - 1;
        let nodes: Vec<_> = it.replicas.iter().map(|replica| replica.node_id).collect();
        let names: Vec<_> = nodes.iter().map(u64::to_string).collect();
        let row =
            row![shard, format!("{first} to {last}"), names.join(", "), values, sessions, messages];
        (object! { shard, first, last, nodes, values, sessions, messages }, row)
    });
    output.print_list(["shard", "becomes", "nodes", "values", "sessions", "messages"], rows)
}

/// Reports each change on standard error, and returns the final number of shards.
async fn wait_for_end(client: &Client, mut progress: SplitProgress) -> Result<u32, CommandError> {
    let mut shown = String::new();
    let mut answered_at = Instant::now();
    while progress.hand_overs_left > 0 {
        let ready = progress.to.saturating_sub(progress.hand_overs_left);
        let count = format!("{ready} of {} shards are ready", progress.to);
        let line = [&[count][..], &progress.failures].concat().join("; ");
        if line != shown {
            telemetry::print(&line);
            shown = line;
        }
        tokio::time::sleep(POLL_PAUSE).await;
        match client.split_progress().await {
            Ok(latest) => {
                progress = latest;
                answered_at = Instant::now();
            }
            Err(error) if error.is_rejected() || answered_at.elapsed() > SILENCE_MAX => {
                return Err(CommandError::from(error).with_help(RESUME_HELP));
            }
            Err(_) => {}
        }
    }
    Ok(progress.shards)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_says_whether_the_busiest_connection_would_keep_up() {
        let loss = v1::SplitLoss {
            behind_write_count: 9_000,
            behind_write_per_second_max: 600,
            write_us: 2_500,
            ..Default::default()
        };
        let with_two = explain_waits(loss, 2).unwrap();
        for part in ["4500 recent", "300 in a second", "about 400", "would keep up", "resp_order"] {
            assert!(with_two.contains(part), "{with_two}");
        }
        assert!(explain_waits(loss, 4).unwrap().contains("would fall behind"));
        assert_eq!(explain_waits(v1::SplitLoss::default(), 2), None);
    }
}
