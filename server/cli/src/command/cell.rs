//! `cell init|add|set|list|move|resume|remove`

mod progress;

use clap::{Args, Subcommand};
use switchboard_api::v1::{
    CellMove, CellStatus, ListCellsResponse,
    cell_status::State,
    change_cells_request::{Add, Change, Move, Remove, Resume, Settings},
};
use switchboard_output::{CommandError, OutputFormat, object, row, table, wait_and_explain};

use self::progress::{CALL_TIMEOUT, CellOperation, CellOutcome, describe_move};
use crate::command::store_addresses::{append_obstacles, parse_store_address};
use crate::command::store_client::{StoreArgs, wait_for_ctrl_c};

/// Spread the shards over several clusters, the cells
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard cell init --name eu
  switchboard cell add --name us --cell-store 10.1.0.1:7400
  switchboard cell move --shard 3 --to us")]
pub(crate) enum CellCommand {
    /// Make this cluster the first cell, which owns all shards
    #[command(
        after_help = "Examples:\n  switchboard cell init --name eu --device-url wss://eu.example.com"
    )]
    Init(CellSettingsArgs),
    /// Add an empty cluster as a cell
    #[command(
        after_help = "Examples:\n  switchboard cell add --name us --cell-store 10.1.0.1:7400"
    )]
    Add {
        /// A node of the new cluster
        #[arg(long, value_name = "ADDRESS", value_parser = parse_store_address)]
        cell_store: String,
        #[command(flatten)]
        settings: CellSettingsArgs,
    },
    /// Replace the URLs to which a cell's devices are redirected
    #[command(
        after_help = "Examples:\n  switchboard cell set --name us --device-url wss://us.example.com"
    )]
    Set(CellSettingsArgs),
    /// List the cells with their shards and their state
    #[command(after_help = "Examples:\n  switchboard cell list")]
    List(StoreArgs),
    /// Hand a shard over to another cell, and wait for the end
    #[command(
        after_help = "Examples:\n  switchboard cell move --shard 3 --to us\n  switchboard cell move --shard 3 --abort"
    )]
    Move {
        /// The shard's number
        #[arg(long, value_name = "N")]
        shard: u32,
        /// The new owner
        #[arg(long, value_name = "CELL", required_unless_present = "abort")]
        to: Option<String>,
        /// Undo the shard's move while it is still being copied
        #[arg(long, conflicts_with = "to")]
        abort: bool,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Let a restored cluster take the place of a lost cell, or a cell serve after an outage
    #[command(after_help = "Examples:\n  switchboard cell resume --name us --store 10.1.0.9:7400")]
    Resume {
        /// The cell. No other cluster of that name may run
        #[arg(long)]
        name: String,
        /// Nodes of other cells that have new addresses
        #[arg(
            long,
            value_name = "ADDRESS",
            value_delimiter = ',',
            value_parser = parse_store_address
        )]
        cell_store: Vec<String>,
        /// Go on although other cells do not answer. If one of them knows a newer owner of a shard,
        /// what this cell writes to that shard will be lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Take an empty cell out for good
    #[command(after_help = "Examples:\n  switchboard cell remove --name us")]
    Remove {
        /// The cell; once for each. All other cells must answer
        #[arg(long, required = true)]
        name: Vec<String>,
        /// The cell is lost and stays down: give up its data, and start its shards empty
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        store: StoreArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CellSettingsArgs {
    /// The cell's name
    #[arg(long)]
    name: String,
    /// Where devices reach the cell's gateways; once for each transport
    #[arg(long, value_name = "URL")]
    device_url: Vec<String>,
    #[command(flatten)]
    store: StoreArgs,
}

impl CellSettingsArgs {
    fn into_change(self, wrap: impl FnOnce(Settings) -> Change) -> (StoreArgs, Option<Change>) {
        (self.store, Some(wrap(Settings { name: self.name, device_urls: self.device_url })))
    }
}

impl CellCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let cell_stores = match &self {
            Self::Add { cell_store, .. } => vec![cell_store.clone()],
            Self::Resume { cell_store, .. } => cell_store.clone(),
            _ => Vec::new(),
        };
        let (store, change) = match self {
            Self::List(store) => (store, None),
            Self::Init(settings) => settings.into_change(Change::Init),
            Self::Set(settings) => settings.into_change(Change::Set),
            Self::Add { cell_store: address, settings } => {
                settings.into_change(|it| Change::Add(Add { settings: Some(it), address }))
            }
            Self::Move { shard, to: Some(to), store, .. } => {
                (store, Some(Change::BeginMove(Move { shard, to, refuse_split: true })))
            }
            Self::Move { shard, store, .. } => (store, Some(Change::AbortMove(shard))),
            Self::Resume { name, cell_store, force, store } => {
                (store, Some(Change::Resume(Resume { name, force, address: cell_store.join(",") })))
            }
            Self::Remove { name: names, force, store } => {
                (store, Some(Change::Remove(Remove { names, force })))
            }
        };
        let client = store.connect_with_timeout(CALL_TIMEOUT).await?;
        let Some(change) = change else {
            let cells = client.list_cells().await?;
            return print_cells(&CellOutcome { cells, ..CellOutcome::default() }, output);
        };
        let credentials = client.credentials().clone();
        let operation = async {
            match CellOperation::new(client, change).run().await {
                Ok(outcome) => print_cells(&outcome, output),
                Err(error) => {
                    let message =
                        append_obstacles(error.message(), &cell_stores, &credentials).await;
                    Err(error.with_message(message))
                }
            }
        };
        let awaited =
            async { Some(append_obstacles("the cells", &cell_stores, &credentials).await) };
        tokio::select! {
            result = wait_and_explain(awaited, operation) => result,
            () = wait_for_ctrl_c() => Err(CommandError::new("interrupted").with_help(progress::REPEAT_HELP)),
        }
    }
}

fn print_cells(outcome: &CellOutcome, output: OutputFormat) -> Result<(), CommandError> {
    let CellOutcome { cells: list, lost_shards, warnings } = outcome;
    let mut rows = table(["cell", "state", "shards", "generation", "device URLs"]);
    let cells = list.cells.iter().map(|cell| {
        let CellStatus { name, shards, addresses, device_urls, generation, .. } = cell;
        let state = cell.state().as_str_name().to_lowercase();
        rows.add_row(row![name, state, format_shards(shards), generation, device_urls.join(", ")]);
        object! { name, state, shards, generation, addresses, device_urls }
    });
    let cells: Vec<_> = cells.collect();
    let moves = list.moves.iter().map(|CellMove { shard, from, to, is_decided, failures }| object! { shard, from, to, is_decided, failures });
    let text = if cells.is_empty() {
        "This cluster is not a cell.".to_owned()
    } else {
        list.moves
            .iter()
            .fold(rows.to_string(), |text, it| format!("{text}\n{}", describe_move(it)))
    };
    let moves: Vec<_> = moves.collect();
    output.print(&object! { cell: &list.own_name, cells, moves, lost_shards, warnings }, |_| text)
}

/// For example `0-3, 7`.
fn format_shards(shards: &[u32]) -> String {
    let runs = shards.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(", ")
}

/// `list` is from before the removal. A cell that answers is removed only if it is empty.
fn describe_forced_removal(list: &ListCellsResponse, names: &[String]) -> Vec<String> {
    let is_running = |state| [State::Serving, State::Joining, State::Waiting].contains(&state);
    let lost = list.cells.iter().filter(|it| names.contains(&it.name) && !is_running(it.state()));
    let warnings = lost.map(|cell| {
        let moves = list.moves.iter().filter(|it| it.from == cell.name || it.to == cell.name);
        let mut shards: Vec<_> = moves.map(|it| it.shard).chain(cell.shards.clone()).collect();
        shards.sort_unstable();
        shards.dedup();
        match (&cell.name, &shards[..]) {
            (name, []) => {
                format!("cell {name} is not known to have a shard; any that it has is lost")
            }
            (name, _) => format!(
                "removing cell {name} gives up all values, messages and keys in these shards: {}. \
                 If it still runs behind a broken link, what it accepts is lost too",
                format_shards(&shards)
            ),
        }
    });
    warnings.collect()
}

/// `list` is from the cell that has resumed.
fn describe_forced_resume(list: &ListCellsResponse) -> Option<String> {
    let own = list.cells.iter().find(|it| it.name == list.own_name)?;
    let is_silent = |state| [State::Unreachable, State::Replaced].contains(&state);
    let silent = list.cells.iter().filter(|it| is_silent(it.state()));
    let silent = match silent.map(|it| it.name.as_str()).collect::<Vec<_>>() {
        _ if list.cells.len() == 1 => "any that this one does not know".to_owned(),
        names if names.is_empty() => return None,
        names => names.join(", "),
    };
    Some(format!(
        "cell {} serves without the answer of other cells: {silent}. If they know a newer owner, \
         what it writes to these shards will be lost: {}",
        own.name,
        if own.shards.is_empty() { "none".to_owned() } else { format_shards(&own.shards) }
    ))
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::{CellMove, CellStatus};

    use super::*;

    fn list(state_of_b: State) -> ListCellsResponse {
        let cell = |name: &str, state: State, shards: &[u32]| CellStatus {
            name: name.into(),
            state: state.into(),
            shards: shards.to_vec(),
            ..Default::default()
        };
        let moving = CellMove { shard: 0, from: "a".into(), to: "b".into(), ..Default::default() };
        ListCellsResponse {
            cells: vec![cell("a", State::Serving, &[0, 1]), cell("b", state_of_b, &[2, 3])],
            own_name: "a".into(),
            moves: vec![moving],
        }
    }

    #[test]
    fn a_forced_removal_names_the_shards_that_the_lost_cell_owns_or_takes() {
        let warnings = describe_forced_removal(&list(State::Unreachable), &["b".into()]);
        assert!(warnings.concat().contains("in these shards: 0, 2-3."), "{warnings:?}");
        assert!(describe_forced_removal(&list(State::Serving), &["b".into()]).is_empty());
    }

    #[test]
    fn a_forced_resume_names_the_silent_cells_and_the_own_shards() {
        let warning = describe_forced_resume(&list(State::Unreachable)).unwrap();
        assert!(warning.contains("other cells: b.") && warning.ends_with("lost: 0-1"), "{warning}");
        assert_eq!(describe_forced_resume(&list(State::Serving)), None);
    }
}
