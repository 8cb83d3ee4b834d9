//! `bench abuse`

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use switchboard_gateway::BudgetsConfig;
use switchboard_loadgen::abuse::{AbuseOptions, run_abuse};
use switchboard_output::{CommandError, OutputFormat};

use super::args::TokenArgs;
use super::load_error;
use super::write_and_print_report;
use crate::command::store_client::StoreArgs;

/// Let accounts use the protocol as hard as they can, and report what other users feel of it
///
/// Friends write to victims at a fixed rate, first in a calm phase and then in a loud one. Half of
/// the victims are offline until the end; the others answer. In the loud phase, each account has one
/// device for each activity, and every fourth account does not wait when it is told to. Use a system
/// that you can throw away: the accounts store all that their budgets allow, and their lists and
/// reports stay. Exit code 1 if a message between friends is lost or refused, or a budget is
/// exceeded.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench abuse --accounts 10
  switchboard bench abuse --calm 60 --seconds 600 --json abuse.json
  switchboard bench abuse --only receipts,pings --budget read_receipts=1000")]
pub(crate) struct BenchAbuseArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    options: AbuseOptions,
    /// Budgets of the gateways that differ from the defaults; the report compares with them
    #[arg(long, value_name = "NAME=N", value_delimiter = ',')]
    budget: Vec<String>,
    #[command(flatten)]
    tokens: TokenArgs,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl BenchAbuseArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let mut budgets: BTreeMap<String, u64> =
            serde_json::from_value(serde_json::to_value(BudgetsConfig::default())?)?;
        for given in &self.budget {
            let (name, amount) = given.split_once('=').unwrap_or_default();
            let Some((budget, amount)) = budgets.get_mut(name).zip(amount.parse().ok()) else {
                let names = budgets.into_keys().collect::<Vec<_>>().join(", ");
                let message = format!("invalid budget `{given}`: use NAME=N with one of {names}");
                return Err(CommandError::usage(message));
            };
            *budget = amount;
        }
        let store = self.store.connect().await?;
        let report = run_abuse(&self.options, self.tokens.load()?, &store, &budgets)
            .await
            .map_err(load_error)?;
        write_and_print_report(output, self.json.as_deref(), "abuse", &report)
    }
}
