//! `value import`: copies a database of Redis into a namespace, as often as the operator runs it.
//!
//! ```text
//! Redis ─▶ source ── keys ──▶ target ── writes ──▶ the store
//!                               ▲ plan: what to do with one key, by its note
//! ```
//! Before that, `removal` goes through the notes, and deletes the copies of keys that are gone in Redis.
//!
//! The commands return boxed futures, so that their code is compiled in this crate. A release build
//! optimizes this crate, but not its caller.

#![forbid(unsafe_code)]

mod failures;
mod field_lifetimes;
mod info;
mod key_events;
mod limits;
mod note;
mod plan;
pub mod redis_client;
mod removal;
mod source;
mod survey;
mod target;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use indicatif::{ProgressBar, ProgressFinish};
use serde::Serialize;
use switchboard_output::{CommandError, OutputFormat, progress_style, row};
use switchboard_process::telemetry;
use switchboard_sdk::Client;

use self::failures::KeyFailures;
use self::note::identify_source;
use self::plan::KeyOutcome;
use self::redis_client::RedisAddress;
use self::removal::remove_missing;
use self::source::RedisSource;
use self::survey::SourceSurvey;
use self::target::ImportTarget;
pub use self::target::NOTES_PREFIX;

/// The numbers of keys by what happened to them.
#[derive(Default, Serialize)]
struct ImportSummary {
    copied: u64,
    replaced: u64,
    lengthened: u64,
    unchanged: u64,
    left_alone: u64,
    removed: u64,
    #[serde(flatten)]
    failures: KeyFailures,
    /// The number of keys in each database that was not copied, if the URL names none.
    other_databases: BTreeMap<u32, u64>,
}

/// The losses that the operator accepts.
#[derive(Clone, Copy, Debug)]
pub struct ImportOptions {
    /// Copy hashes whose fields expire, without these lifetimes.
    pub drops_field_lifetimes: bool,
    /// Delete the copies of missing keys, even if Redis has restarted or lacks most keys.
    pub deletes_missing: bool,
}

/// Copies the database at `address` into `namespace`, and prints the numbers of keys.
///
/// # Errors
/// When a server fails, a key was not copied, or Redis seems to have lost keys.
pub fn copy_database(
    address: &RedisAddress,
    client: Client,
    namespace: String,
    options: ImportOptions,
    output: OutputFormat,
) -> LocalBoxFuture<'_, Result<(), CommandError>> {
    Box::pin(async move {
        let database = address.database.unwrap_or(0);
        let (mut source, info) =
            Box::pin(RedisSource::connect(address, options.drops_field_lifetimes)).await?;
        if let Some(letters) = key_events::read_letters(&mut source).await? {
            Box::pin(key_events::add_letters(&client, &letters)).await?;
        }
        let source_id = identify_source(&address.host, address.port, database, info.run_id());
        let target = ImportTarget::new(client, namespace, source_id);

        let mut key_counts = info.count_keys();
        let bar = new_progress_bar(key_counts.remove(&database));
        let mut summary = ImportSummary::default();
        let report = |key: Bytes, outcome| summary.count(&key, outcome, &bar);
        let refusal =
            Box::pin(remove_missing(&mut source, &target, options.deletes_missing, report)).await?;
        bar.set_position(0);
        Box::pin(copy_all(&mut source, &target, &mut summary, &bar)).await?;
        bar.finish_and_clear();
        if address.database.is_none() {
            summary.other_databases = key_counts;
        }
        let printed = summary.print(output);
        refusal.map_or(printed, Err)
    })
}

/// Prints the keys and the commands of the database at `address` that would not work in the store.
///
/// # Errors
/// When Redis cannot be read, or uses a key or a command that the store does not support.
pub fn survey_database(
    address: &RedisAddress,
    drops_field_lifetimes: bool,
    output: OutputFormat,
) -> LocalBoxFuture<'_, Result<(), CommandError>> {
    Box::pin(async move {
        let (mut source, info) =
            Box::pin(RedisSource::connect(address, drops_field_lifetimes)).await?;
        if let Some(letters) = key_events::read_letters(&mut source).await? {
            key_events::announce_letters(&letters);
        }
        if let Some(warning) = info.describe_eviction() {
            telemetry::print(&warning);
        }
        let mut key_counts = info.count_keys();
        let bar = new_progress_bar(key_counts.remove(&address.database.unwrap_or(0)));
        let survey = SourceSurvey::take(&mut source, &bar).await?;
        bar.finish_and_clear();
        if address.database.is_none() {
            name_other_databases(&key_counts);
        }
        survey.print(output)
    })
}

fn name_other_databases(key_counts: &BTreeMap<u32, u64>) {
    for (database, keys) in key_counts {
        telemetry::print(&format!(
            "database {database} also has keys ({keys}): to copy them, end --from with /{database}"
        ));
    }
}

fn new_progress_bar(keys: Option<u64>) -> ProgressBar {
    let (bar, template) = match keys {
        Some(keys) => (ProgressBar::new(keys), "{wide_bar} {pos}/{len} keys {per_sec} {eta}"),
        None => (ProgressBar::new_spinner(), "{spinner} {pos} keys {per_sec}"),
    };
    let bar = bar.with_style(progress_style(template)).with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

async fn copy_all(
    source: &mut RedisSource,
    target: &ImportTarget,
    summary: &mut ImportSummary,
    bar: &ProgressBar,
) -> Result<(), CommandError> {
    while let Some(batch) = source.next_batch().await? {
        for (key, reason) in batch.failures {
            summary.count(&key, KeyOutcome::Failed(reason), bar);
        }
        for (key, outcome) in Box::pin(target.copy(batch.values)).await? {
            summary.count(&key, outcome, bar);
        }
    }
    Ok(())
}

impl ImportSummary {
    fn count(&mut self, key: &[u8], outcome: KeyOutcome, bar: &ProgressBar) {
        bar.inc(1);
        match outcome {
            KeyOutcome::Copied => self.copied += 1,
            KeyOutcome::Replaced => self.replaced += 1,
            KeyOutcome::Lengthened => self.lengthened += 1,
            KeyOutcome::Unchanged => self.unchanged += 1,
            KeyOutcome::LeftAlone => self.left_alone += 1,
            KeyOutcome::Removed => self.removed += 1,
            KeyOutcome::Failed(reason) => self.failures.add(key, reason, bar),
        }
    }

    /// Prints the summary. Fails if a key was not copied.
    fn print(&self, output: OutputFormat) -> Result<(), CommandError> {
        let Self { copied, replaced, lengthened, unchanged, left_alone, removed, .. } = self;
        let failed = self.failures.failed;
        let columns =
            ["copied", "replaced", "lengthened", "unchanged", "left alone", "failed", "removed"];
        let counts = row![copied, replaced, lengthened, unchanged, left_alone, failed, removed];
        output.print_row(self, columns, counts)?;
        name_other_databases(&self.other_databases);
        match failed {
            0 => Ok(()),
            failed => Err(CommandError::new(format!("keys that could not be copied: {failed}"))),
        }
    }
}
