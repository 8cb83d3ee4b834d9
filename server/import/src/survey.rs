//! `value import --dry-run`: says what the store would lack. It needs no store, and writes nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use indicatif::ProgressBar;
use serde::Serialize;
use switchboard_output::format::format_user;
use switchboard_output::{CommandError, OutputFormat, row, table};
use switchboard_store::offers_command;

use crate::failures::KeyFailures;
use crate::source::RedisSource;

/// An import sends these commands itself, so their calls say nothing about the application.
const TOOL_COMMANDS: [&str; 1] = ["httl"];

#[derive(Default, Serialize)]
pub(crate) struct SourceSurvey {
    /// The keys that can be copied, by the names of their kinds.
    kinds: BTreeMap<String, KindTotals>,
    #[serde(flatten)]
    failures: KeyFailures,
    /// The calls of each command that the store lacks. `None` if Redis has not told its statistics.
    missing_commands: Option<BTreeMap<String, u64>>,
}

#[derive(Default, Serialize)]
struct KindTotals {
    keys: u64,
    /// The total size of the keys and their values.
    bytes: usize,
    largest_bytes: usize,
}

impl SourceSurvey {
    /// Reads all keys as an import would.
    pub(crate) async fn take(
        source: &mut RedisSource,
        bar: &ProgressBar,
    ) -> Result<Self, CommandError> {
        let mut survey = Self { missing_commands: source.count_calls().await?, ..Self::default() };
        if let Some(calls) = &mut survey.missing_commands {
            calls.retain(|name, count| {
                *count > 0 && !TOOL_COMMANDS.contains(&name.as_str()) && !offers_command(name)
            });
        }
        while let Some(batch) = source.next_batch().await? {
            bar.inc((batch.failures.len() + batch.values.len()) as u64);
            for (key, reason) in batch.failures {
                survey.failures.add(&key, reason, bar);
            }
            for value in batch.values {
                let bytes = value.key.len() + value.pieces.iter().map(Bytes::len).sum::<usize>();
                let totals =
                    survey.kinds.entry(value.kind.as_str_name().to_lowercase()).or_default();
                totals.keys += 1;
                totals.bytes += bytes;
                totals.largest_bytes = totals.largest_bytes.max(bytes);
            }
        }
        Ok(survey)
    }

    /// Prints the survey. Fails if a key or a command would not work in the store.
    pub(crate) fn print(&self, output: OutputFormat) -> Result<(), CommandError> {
        output.print(self, Self::describe)?;
        match (self.failures.failed, self.missing_commands.as_ref().map_or(0, BTreeMap::len)) {
            (0, 0) => Ok(()),
            (keys, commands) => Err(CommandError::new(format!(
                "keys that could not be copied: {keys}; commands that the store lacks: {commands}"
            ))),
        }
    }

    fn describe(&self) -> String {
        let mut kinds = table(["kind", "keys", "bytes", "largest"]);
        for (kind, KindTotals { keys, bytes, largest_bytes }) in &self.kinds {
            kinds.add_row(row![kind, keys, bytes, largest_bytes]);
        }
        let commands = match &self.missing_commands {
            None => "the commands were not checked: Redis does not answer `INFO commandstats`"
                .to_owned(),
            Some(calls) if calls.is_empty() => {
                "the store has all commands that Redis has counted".to_owned()
            }
            Some(calls) => {
                let rows =
                    calls.iter().map(|(name, count)| row![format_user(name.as_bytes()), count]);
                table(["missing command", "calls"]).add_rows(rows).to_string()
            }
        };
        format!("{kinds}\n{commands}")
    }
}
