//! Requests a change of the cells, and waits until it is complete.

use std::time::{Duration, Instant};

use switchboard_api::v1::{CellMove, ChangeCellsRequest, ListCellsResponse, cell_status::State};
use switchboard_api::{
    reasons,
    v1::change_cells_request::{Add, Change, Move, Remove, Resume},
};
use switchboard_output::CommandError;
use switchboard_process::telemetry;
use switchboard_sdk::{Client, Error};
use switchboard_transport::new_request_number;

use super::{describe_forced_removal, describe_forced_resume};
use crate::command::confirmation::begin_move;

/// A node may wait for another cell, which waits for a third.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const REPEAT_HELP: &str = "what has begun goes on: repeat the command to wait for it";
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// The command outlasts elections and restarts of nodes for this long.
const SILENCE_MAX: Duration = Duration::from_secs(90);

pub(super) struct CellOperation {
    client: Client,
    change: Change,
    shown: String,
}

/// The cells after a change, and what the change has cost.
#[derive(Default)]
pub(super) struct CellOutcome {
    pub(super) cells: ListCellsResponse,
    /// The shards that start empty.
    pub(super) lost_shards: Vec<u32>,
    pub(super) warnings: Vec<String>,
}

impl CellOutcome {
    fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        for warning in warnings {
            telemetry::print(&format!("warning: {warning}"));
            self.warnings.push(warning);
        }
    }
}

/// What a list of the cells says about a change.
enum CellProgress {
    Complete,
    Working(String),
    /// The cells that know do not answer.
    Silent(String),
    Aborted,
}

impl CellOperation {
    pub(super) fn new(client: Client, change: Change) -> Self {
        Self { client, change, shown: String::new() }
    }

    pub(super) async fn run(mut self) -> Result<CellOutcome, CommandError> {
        let mut outcome = CellOutcome::default();
        if let Change::Remove(Remove { names, force: true }) = &self.change {
            outcome.warn(describe_forced_removal(&self.client.list_cells().await?, names));
        }
        let lost_shards = self.request().await?;
        let cause = match self.change {
            Change::Resume(_) => "is not in the backup",
            _ => "was lost with its cell",
        };
        outcome.warn(lost_shards.iter().map(|it| format!("shard {it} {cause}, and starts empty")));
        outcome.cells = self.wait_until_complete().await?;
        if let Change::Resume(Resume { force: true, .. }) = self.change {
            outcome.warn(describe_forced_resume(&outcome.cells));
        }
        Ok(CellOutcome { lost_shards, ..outcome })
    }

    async fn wait_until_complete(&mut self) -> Result<ListCellsResponse, CommandError> {
        let mut heard_at = Instant::now();
        loop {
            let line = match self.client.list_cells().await.map(|list| (self.judge(&list), list)) {
                Ok((CellProgress::Complete, list)) => return Ok(list),
                Ok((CellProgress::Aborted, _)) => {
                    let help = "an operator or a split has ended it, or the new cell made no copies for a minute";
                    return Err(CommandError::new("the move was aborted").with_help(help));
                }
                Ok((CellProgress::Working(line), _)) => {
                    heard_at = Instant::now();
                    line
                }
                Ok((CellProgress::Silent(line), _)) => line,
                Err(error) => error.to_string(),
            };
            if heard_at.elapsed() > SILENCE_MAX {
                return Err(CommandError::new(line).with_help(REPEAT_HELP));
            }
            self.show_and_pause(line).await;
        }
    }

    /// Returns the shards that start empty.
    async fn request(&mut self) -> Result<Vec<u32>, Error> {
        let mut heard_at = Instant::now();
        let mut request_id = new_request_number();
        loop {
            let call = |refuse_split| {
                let mut change = self.change.clone();
                if let Change::BeginMove(request) = &mut change {
                    request.refuse_split = refuse_split;
                }
                self.client.change_cells(ChangeCellsRequest { change: Some(change), request_id })
            };
            let message = match begin_move(call).await {
                Err(Error::Rejected { reason, message })
                    if matches!(&reason[..], reasons::CELL_BUSY | reasons::REFUSED_BEFORE) =>
                {
                    heard_at = Instant::now();
                    // The store remembers the refusal under the old id.
                    request_id = new_request_number();
                    message
                }
                Err(Error::Retryable { message, .. }) if heard_at.elapsed() < CALL_TIMEOUT => {
                    message
                }
                other => return other.map(|it| it.lost_shards),
            };
            self.show_and_pause(format!("waiting: {message}")).await;
        }
    }

    fn judge(&self, list: &ListCellsResponse) -> CellProgress {
        let wait_for = |name: &String| {
            let state = list
                .cells
                .iter()
                .find(|it| it.name == *name)
                .map_or(State::Joining, |it| it.state());
            let line = format!("cell {name} is {}", state.as_str_name().to_lowercase());
            (state != State::Serving).then_some(CellProgress::Silent(line))
        };
        match &self.change {
            Change::Add(Add { settings: Some(it), .. }) => wait_for(&it.name),
            Change::BeginMove(Move { shard, to, .. }) => match list
                .moves
                .iter()
                .find(|it| it.shard == *shard)
            {
                Some(it) => wait_for(&it.from)
                    .or_else(|| wait_for(&it.to))
                    .or_else(|| Some(CellProgress::Working(describe_move(it)))),
                None => list.cells.iter().find(|it| it.shards.contains(shard)).and_then(|owner| {
                    wait_for(&owner.name).or((owner.name != *to).then_some(CellProgress::Aborted))
                }),
            },
            Change::Resume(it) => wait_for(&it.name),
            _ => None,
        }
        .unwrap_or(CellProgress::Complete)
    }

    async fn show_and_pause(&mut self, line: String) {
        if line != self.shown {
            telemetry::print(&line);
            self.shown = line;
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

pub(super) fn describe_move(
    CellMove { shard, from, to, is_decided, failures }: &CellMove,
) -> String {
    let step = if *is_decided { "ending" } else { "copying" };
    [&[format!("shard {shard} from {from} to {to}: {step}")][..], failures].concat().join("; ")
}
