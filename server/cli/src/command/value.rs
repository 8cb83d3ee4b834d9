//! `value`: the key-value store.

mod contents;
mod embedded;
mod expired;

use std::{
    io::{IsTerminal as _, Read as _, Write as _},
    path::PathBuf,
    time::Duration,
};

use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use switchboard_api::{
    limits::{NAMESPACE_BYTES_MAX, VALUE_BYTES_MAX},
    v1::{
        ScanValuesRequest, StoredValue, ValueKind, ValueRef, ValueWrite, WriteOutcome,
        value_write::Operation,
    },
    validate,
};
use switchboard_import::{
    ImportOptions, NOTES_PREFIX, copy_database,
    redis_client::{PASSWORD_VARIABLE, RedisAddress},
    survey_database,
};
use switchboard_output::{
    CommandError, ErrorContext as _, OutputFormat,
    format::{format_time, format_user, parse_user},
    print_json_line, print_line, row, wait_for, wait_with_progress,
};
use switchboard_process::config::TimeUnit;
use switchboard_sdk::Client;

use self::{
    contents::ValueContents,
    expired::{AckExpiredArgs, KeepExpiredArgs, TakeExpiredArgs},
};
use super::store_client::StoreArgs;

/// How long `value import` waits for a connection to the store, or for a reply.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Read and write the key-value store
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard value put greeting hello --ttl 1h
  switchboard value get greeting
  switchboard value list sess:")]
pub(crate) enum ValueCommand {
    /// Print a value; a file or a pipe gets the exact bytes of a string
    #[command(after_help = "Examples:
  switchboard value get greeting
  switchboard value get avatar --user alice > avatar.png
  switchboard value get greeting --data ./data")]
    Get {
        /// Key of up to 8 KiB
        key: String,
        #[command(flatten)]
        source: ValueSourceArgs,
    },
    /// Create or replace a value
    #[command(alias = "set")]
    #[command(after_help = "Examples:
  switchboard value put greeting hello --ttl 1h
  switchboard value put avatar --user alice < avatar.png
  switchboard value put lock me --ttl 30s --if-version 0")]
    Put {
        /// Key of up to 8 KiB
        key: String,
        /// Up to 1.5 MiB [default: standard input]
        #[arg(allow_negative_numbers = true)]
        value: Option<String>,
        /// Time until the value expires, in seconds or with a unit, such as 15m [default: never]
        #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
        ttl: Option<Duration>,
        /// Fail unless the value has this version; with 0, unless it is missing
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
        #[command(flatten)]
        scope: ValueScopeArgs,
    },
    /// Delete a value, or all values of a user in one namespace
    #[command(alias = "del")]
    #[command(after_help = "Examples:
  switchboard value delete greeting
  switchboard value delete --all --user alice --namespace logins")]
    Delete {
        /// Key of up to 8 KiB
        #[arg(required_unless_present = "all")]
        key: Option<String>,
        /// Delete all values of --user in the namespace, in one step
        #[arg(long, requires = "user", conflicts_with = "key")]
        all: bool,
        #[command(flatten)]
        scope: ValueScopeArgs,
    },
    /// List keys in byte order, with their sizes, expiries and kinds
    #[command(after_help = "Examples:
  switchboard value list sess:
  switchboard value list --user alice --namespace logins --output json
  switchboard value list sess: --data ./data")]
    List {
        /// Only keys that begin with this
        prefix: Option<String>,
        #[command(flatten)]
        source: ValueSourceArgs,
    },
    /// Print each change; `started` marks the beginning, and each place where changes are missing
    #[command(after_help = "Examples:
  switchboard value watch sess:")]
    Watch {
        /// Only keys that begin with this
        prefix: Option<String>,
        #[command(flatten)]
        scope: ValueScopeArgs,
    },
    /// Keep each expired value of a namespace as a notice, until a worker acknowledges it
    #[command(after_help = "Examples:
  switchboard value keep-expired carts
  switchboard value keep-expired '' --for 24h
  switchboard value keep-expired carts --off")]
    KeepExpired(KeepExpiredArgs),
    /// Wait for notices of expired values or missed deadlines, and lease them; JSON has all data
    #[command(after_help = "Examples:
  switchboard value take-expired carts
  switchboard value take-expired carts --max 10 --wait 0 --output json
  switchboard value take-expired switchboard.unacknowledged")]
    TakeExpired(TakeExpiredArgs),
    /// Delete notices that have been handled
    #[command(after_help = "Examples:
  switchboard value ack-expired carts RECEIPT")]
    AckExpired(AckExpiredArgs),
    /// Copy the keys of a Redis database; a further run follows its changes and deletions
    #[command(after_help = "Examples:
  switchboard value import --from redis://127.0.0.1:6379 --dry-run
  switchboard value import --from redis://127.0.0.1:6379
  switchboard value import --from rediss://shop:@cache.example.org:6380/2")]
    Import(ValueImportArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ValueScopeArgs {
    /// Namespace; the Redis databases 1 to 15 have their numbers as names [default: database 0]
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// User to whom the values belong [default: none]
    #[arg(long, value_parser = parse_user)]
    user: Option<Bytes>,
    #[command(flatten)]
    store: StoreArgs,
}

impl ValueScopeArgs {
    fn build_name(&self, key: Option<String>) -> Result<ValueRef, CommandError> {
        let name = ValueRef {
            key: key.unwrap_or_default().into(),
            namespace: self.namespace.clone().unwrap_or_default().into(),
            user: self.user.clone().unwrap_or_default(),
        };
        validate::value_ref(&name).map_err(CommandError::usage)?;
        Ok(name)
    }

    async fn connect(self, key: Option<String>) -> Result<(Client, ValueRef), CommandError> {
        let name = self.build_name(key)?;
        Ok((self.store.connect().await?, name))
    }
}

#[derive(Debug, Args)]
pub(crate) struct ValueSourceArgs {
    /// Read the data directory of an embedded store, which may be running, instead of a cluster; needs as
    /// much memory as that store
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    scope: ValueScopeArgs,
}

impl ValueCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            Self::Get { key, source } => get(key, source, output).await,
            Self::Put { key, value, ttl, if_version, scope } => {
                let data = match value {
                    Some(text) => text.into_bytes(),
                    None => wait_for_input().await?,
                };
                let (client, name) = scope.connect(Some(key)).await?;
                let mut put = ValueWrite { if_version, ..ValueWrite::put(name, data) };
                if let Some(ttl) = ttl {
                    put = put.with_ttl(ttl);
                }
                let version = client.write_value(put).await?.version;
                let result = json!({ "version": version, "version_str": version.to_string() });
                output.print(&result, |_| format!("stored as version {version}"))
            }
            Self::Delete { key, all, scope } => {
                let (client, name) = scope.connect(key).await?;
                let operation = if all { Operation::DeleteAll } else { Operation::Delete };
                let result = client.write_value(ValueWrite::new(operation, name)).await?;
                let is_applied = result.outcome() == WriteOutcome::Applied;
                let deleted = if all { result.number } else { is_applied.into() };
                output.print(&json!({ "deleted": deleted }), |_| format!("deleted: {deleted}"))
            }
            Self::List { prefix, source } => list(prefix, source, output).await,
            Self::Watch { prefix, scope } => {
                wait_for("changes of values", watch(scope.connect(prefix).await?, output)).await
            }
            Self::KeepExpired(keep) => keep.run(output).await,
            Self::TakeExpired(take) => take.run(output).await,
            Self::AckExpired(ack) => ack.run(output).await,
            Self::Import(import) => {
                wait_with_progress("the keys of Redis", import.run(output)).await
            }
        }
    }
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let milliseconds = (TimeUnit::Seconds.parse(text)? * 1_000.0).round();
    if milliseconds < 1.0 {
        return Err("must be at least 1ms; a value without --ttl never expires".to_owned());
    }
    Ok(Duration::from_millis(milliseconds as u64))
}

async fn wait_for_input() -> Result<Vec<u8>, CommandError> {
    let awaited = "the value on standard input: end it with Ctrl-D, or give it after the key";
    let read = wait_for(awaited, tokio::task::spawn_blocking(read_input)).await;
    read.context("cannot read standard input")?
}

fn read_input() -> Result<Vec<u8>, CommandError> {
    let mut input = std::io::stdin().take(VALUE_BYTES_MAX as u64 + 1);
    let mut data = Vec::new();
    if input.read_to_end(&mut data).context("cannot read standard input")? > VALUE_BYTES_MAX {
        let message = format!("the value is too large: the limit is {VALUE_BYTES_MAX} bytes");
        return Err(CommandError::usage(message));
    }
    Ok(data)
}

async fn get(
    key: String,
    source: ValueSourceArgs,
    output: OutputFormat,
) -> Result<(), CommandError> {
    let name = source.scope.build_name(Some(key))?;
    let value = match &source.data {
        Some(dir) => embedded::get(dir, &name)?,
        None => source.scope.store.connect().await?.get_value(name.clone()).await?,
    };
    let missing = || CommandError::new(format!("`{}` has no value", format_user(&name.key)));
    let value = value.ok_or_else(missing)?;
    let mut out = std::io::stdout();
    if value.kind() == ValueKind::String && output == OutputFormat::Table && !out.is_terminal() {
        let written = out.write_all(&value.data).and_then(|()| out.flush());
        return written.map_err(|error| CommandError::write_output(&error));
    }
    let contents = ValueContents::decode(value.kind(), &value.data)?;
    let mut object = describe_with_kind(&name.key, &value);
    contents.insert_into(&mut object);
    output.print(&object, |_| contents.format())
}

async fn scan_all(client: &Client, prefix: ValueRef) -> Result<Vec<StoredValue>, CommandError> {
    let mut request = ScanValuesRequest {
        prefix: Some(prefix),
        after: None,
        limit: u32::MAX,
        without_data: true,
    };
    let mut values = Vec::new();
    loop {
        let page = client.scan_values(request.clone()).await?;
        values.extend(page.values);
        let Some(after) = page.next_after else { return Ok(values) };
        request.after = Some(after);
    }
}

async fn list(
    prefix: Option<String>,
    source: ValueSourceArgs,
    output: OutputFormat,
) -> Result<(), CommandError> {
    let prefix = source.scope.build_name(prefix)?;
    let values = match &source.data {
        Some(dir) => embedded::list(dir, &prefix)?,
        None => scan_all(&source.scope.store.connect().await?, prefix).await?,
    };
    let rows = values.iter().map(|it| {
        let key = format_user(&it.key);
        let expires = format_time(it.expires_at_ms);
        (describe_with_kind(&it.key, it), row![key, it.size, it.version, expires, kind_name(it)])
    });
    output.print_list(["key", "bytes", "version", "expires", "kind"], rows)
}

async fn watch(
    (client, prefix): (Client, ValueRef),
    output: OutputFormat,
) -> Result<(), CommandError> {
    let mut changes = client.watch_values(prefix);
    loop {
        let event = changes.next().await?;
        let change = event.change().as_str_name().to_lowercase();
        let mut object = event.value.map_or_else(|| json!({}), |it| describe(&it.key, &it));
        let line = format!("{change} {}", object["key"].as_str().unwrap_or_default());
        object["change"] = change.into();
        match output {
            OutputFormat::Json => print_json_line(&object)?,
            OutputFormat::Table => print_line(line.trim_end())?,
        }
    }
}

fn kind_name(value: &StoredValue) -> String {
    value.kind().as_str_name().to_lowercase()
}

fn describe_with_kind(key: &[u8], value: &StoredValue) -> Value {
    let mut object = describe(key, value);
    object["kind"] = kind_name(value).into();
    object
}

fn describe(key: &[u8], value: &StoredValue) -> Value {
    json!({
        "key": format_user(key),
        "bytes": value.size,
        "version": value.version,
        "version_str": value.version.to_string(),
        "expires_at_ms": Some(value.expires_at_ms).filter(|at_ms| *at_ms > 0),
    })
}

#[derive(Debug, Args)]
pub(crate) struct ValueImportArgs {
    /// Redis or Valkey to copy from; `rediss` uses TLS. The password can also be in REDISCLI_AUTH
    // The command parses it, because an error of clap would print the password.
    #[arg(long, value_name = "URL")]
    from: String,
    /// Namespace to copy into [default: that of the database in --from]
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Copy nothing: name the keys, and the commands in the statistics of Redis, that would not work
    #[arg(long)]
    dry_run: bool,
    /// Copy hashes whose fields expire (HEXPIRE); such a field then stays as long as its hash
    #[arg(long)]
    drop_field_lifetimes: bool,
    /// Delete the copies of keys that Redis lacks, even if it has restarted or lacks most of them
    #[arg(long, conflicts_with = "dry_run")]
    delete_missing: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl ValueImportArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let password = std::env::var(PASSWORD_VARIABLE).ok();
        let address = RedisAddress::parse("--from", &self.from, password)?;
        let database = address.database.unwrap_or(0);
        let namespace = choose_namespace(self.namespace, database)?;
        if self.dry_run {
            return survey_database(&address, self.drop_field_lifetimes, output).await;
        }
        let client = self.store.connect_with_timeout(IMPORT_TIMEOUT).await?;
        let options = ImportOptions {
            drops_field_lifetimes: self.drop_field_lifetimes,
            deletes_missing: self.delete_missing,
        };
        copy_database(&address, client, namespace, options, output).await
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
