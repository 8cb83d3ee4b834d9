//! `value import`: copies a database of Redis into a namespace, as often as the operator runs it.
//!
//! ```text
//! Redis ─▶ source ── keys ──▶ target ── writes ──▶ the store
//!                               ▲ plan: what to do with one key, by its note
//! ```

mod note;
mod plan;
mod source;
mod target;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use serde::Serialize;
use switchboard_api::limits::{NAMESPACE_BYTES_MAX, VALUE_KEY_BYTES_MAX};
use switchboard_output::format::format_user;
use switchboard_output::{CommandError, OutputFormat, progress_style, row};
use switchboard_process::telemetry;

use self::plan::KeyOutcome;
use self::source::RedisSource;
use self::target::{ImportTarget, NOTES_PREFIX};
use crate::command::redis_client::{PASSWORD_VARIABLE, RedisAddress};
use crate::command::store_client::StoreArgs;
use crate::limits::{IMPORT_FAILURES_LISTED_MAX, IMPORT_TIMEOUT};

#[derive(Debug, Args)]
pub(crate) struct ValueImportArgs {
    /// Redis or Valkey to copy from; `rediss` uses TLS. The password can also be in REDISCLI_AUTH
    // The command parses it, because an error of clap would print the password.
    #[arg(long, value_name = "URL")]
    from: String,
    /// Namespace to copy into [default: that of the database in --from]
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    store: StoreArgs,
}

/// The numbers of keys by what happened to them.
#[derive(Default, Serialize)]
struct ImportSummary {
    copied: u64,
    replaced: u64,
    lengthened: u64,
    unchanged: u64,
    left_alone: u64,
    failed: u64,
    failures: Vec<KeyFailure>,
    /// The number of keys in each database that was not copied, if the URL names none.
    other_databases: BTreeMap<u32, u64>,
}

#[derive(Serialize)]
struct KeyFailure {
    key: String,
    reason: String,
}

impl ValueImportArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let password = std::env::var(PASSWORD_VARIABLE).ok();
        let address = RedisAddress::parse("--from", &self.from, password)?;
        let database = address.database.unwrap_or(0);
        let namespace = choose_namespace(self.namespace, database)?;
        let client = self.store.connect_with_timeout(IMPORT_TIMEOUT).await?;
        // A node of release 0.3.0 would keep a hash as a string.
        if client.shard_map().await?.format_active < switchboard_engine::FORMAT_FIELDS {
            let why = "an import needs storage format 6: run `switchboard cluster upgrade` once every node has this release";
            return Err(CommandError::new(why));
        }
        let target = ImportTarget::new(client, namespace);
        let (mut source, mut key_counts) = Box::pin(RedisSource::connect(&address)).await?;

        let bar = new_progress_bar(key_counts.remove(&database));
        let mut summary = ImportSummary::default();
        Box::pin(copy_all(&mut source, &target, &mut summary, &bar)).await?;
        bar.finish_and_clear();
        if address.database.is_none() {
            summary.other_databases = key_counts;
        }
        summary.print(output)
    }
}

fn choose_namespace(given: Option<String>, database: u32) -> Result<String, CommandError> {
    let bytes_max = NAMESPACE_BYTES_MAX - NOTES_PREFIX.len();
    match given {
        None if database == 0 => Ok(String::new()),
        None => Ok(database.to_string()),
        Some(name) if name == "0" => Err(CommandError::usage(
            "invalid --namespace 0: the namespace of database 0 is the default one, --namespace ''",
        )),
        Some(name) if name.len() > bytes_max => Err(CommandError::usage(format!(
            "invalid --namespace `{name}`: an import takes up to {bytes_max} bytes"
        ))),
        Some(name) => Ok(name),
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
            KeyOutcome::Failed(reason) => {
                self.failed += 1;
                let key = format_user(&key[..key.len().min(VALUE_KEY_BYTES_MAX)]);
                bar.suspend(|| telemetry::print(&format!("not copied: `{key}`: {reason}")));
                if self.failures.len() < IMPORT_FAILURES_LISTED_MAX {
                    self.failures.push(KeyFailure { key, reason });
                }
            }
        }
    }

    /// Fails if a key was not copied.
    fn print(&self, output: OutputFormat) -> Result<(), CommandError> {
        let Self { copied, replaced, lengthened, unchanged, left_alone, failed, .. } = self;
        let columns = ["copied", "replaced", "lengthened", "unchanged", "left alone", "failed"];
        let counts = row![copied, replaced, lengthened, unchanged, left_alone, failed];
        output.print_row(self, columns, counts)?;
        for (database, keys) in &self.other_databases {
            telemetry::print(&format!(
                "database {database} also has keys ({keys}): to copy them, end --from with \
                 /{database}"
            ));
        }
        match self.failed {
            0 => Ok(()),
            failed => Err(CommandError::new(format!("keys that could not be copied: {failed}"))),
        }
    }
}
