//! `value keep-expired|take-expired|ack-expired`

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use switchboard_api::{
    DEADLINE_NAMESPACE,
    v1::{AckExpiredRequest, ExpiredValue, KeepExpiredRequest, TakeExpiredRequest},
};
use switchboard_engine::{
    ExpiryReceipt, TakeOptions,
    internal::{
        TakeRequest, check_expiry_rule,
        limits::{ACKED_NOTICES_MAX, NOTICE_LIFETIME_MS_DEFAULT},
    },
};
use switchboard_output::{
    CommandError, OutputFormat,
    format::{format_device, format_id, format_time, format_user, quote_argument},
    row, wait_for,
};
use switchboard_process::{config::TimeUnit, telemetry};
use switchboard_sdk::Client;

use super::contents::{ValueContents, insert_bytes};
use crate::command::{
    confirmation::{ask_yes_or_no, require_terminal},
    store_client::StoreArgs,
    store_figures::format_duration,
};

/// A table shows at most this many characters of a value or a note.
const CELL_CHARS_MAX: usize = 40;

#[derive(Debug, Args)]
pub(crate) struct ExpiryScopeArgs {
    /// Namespace; Redis database 0 is '', and the databases 1 to 15 have their numbers as names
    #[arg(value_parser = parse_namespace)]
    namespace: String,
    #[command(flatten)]
    store: StoreArgs,
}

impl ExpiryScopeArgs {
    fn namespace(&self) -> Bytes {
        self.namespace.clone().into()
    }
}

/// A rule for `0` would succeed, and keep nothing of the database that its user means.
fn parse_namespace(name: &str) -> Result<String, String> {
    if name == "0" {
        return Err("the namespace of database 0 is the default one: write ''".to_owned());
    }
    Ok(name.to_owned())
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let milliseconds = (TimeUnit::Seconds.parse(text)? * 1_000.0).round();
    Ok(Duration::from_millis(milliseconds as u64))
}

#[derive(Debug, Args)]
pub(crate) struct KeepExpiredArgs {
    #[command(flatten)]
    scope: ExpiryScopeArgs,
    /// How long a notice waits for a worker, in seconds or with a unit [default: 7d]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_time)]
    lifetime: Option<Duration>,
    /// Stop keeping expired values, and delete the waiting notices; this cannot be undone
    #[arg(long, conflicts_with = "lifetime")]
    off: bool,
    /// Do not ask before --off
    #[arg(long, short)]
    yes: bool,
}

impl KeepExpiredArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let namespace = self.scope.namespace();
        let default = Duration::from_millis(NOTICE_LIFETIME_MS_DEFAULT);
        let lifetime = if self.off { None } else { Some(self.lifetime.unwrap_or(default)) };
        check_expiry_rule(&namespace, lifetime).map_err(CommandError::usage)?;
        let name = quote_argument(&format_user(&namespace));
        let client = self.scope.store.connect().await?;
        if self.off && !self.yes {
            confirm_off(&client, &namespace, &name).await?;
        }
        let lifetime_ms = lifetime.map(|it| it.as_millis() as u64);
        let rule = KeepExpiredRequest {
            namespace,
            lifetime_ms: lifetime_ms.unwrap_or(0),
            off: self.off,
            ..Default::default()
        };
        client.keep_expired(rule).await?;
        let result = json!({ "namespace": self.scope.namespace, "lifetime_ms": lifetime_ms });
        output.print(&result, |_| match lifetime_ms {
            Some(ms) => {
                format!("namespace {name} keeps its expired values for {}", format_duration(ms))
            }
            None => format!("namespace {name} keeps no expired values"),
        })
    }
}

/// Says how many notices will be deleted, and asks. Without a rule, there is nothing to lose.
async fn confirm_off(client: &Client, namespace: &[u8], name: &str) -> Result<(), CommandError> {
    let rules = client.list_expiry_rules().await?;
    let Some(rule) = rules.iter().find(|rule| rule.namespace == namespace) else { return Ok(()) };
    telemetry::print(&format!(
        "This deletes the rule of namespace {name} and its waiting notices: {}. It cannot be undone.",
        rule.notices
    ));
    require_terminal()?;
    if !ask_yes_or_no("Delete them?")? {
        return Err(CommandError::new("declined: the rule and its notices stay"));
    }
    Ok(())
}

#[derive(Debug, Args)]
pub(crate) struct TakeExpiredArgs {
    #[command(flatten)]
    scope: ExpiryScopeArgs,
    /// Most notices to take
    #[arg(long, value_name = "N", default_value_t = 100)]
    max: usize,
    /// Time after which a notice comes again, unless it is acknowledged
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "30s")]
    lease: Duration,
    /// How long to wait if there is no notice, up to 60s
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "20s")]
    wait: Duration,
}

impl TakeExpiredArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let namespace = self.scope.namespace();
        let options = TakeOptions::new().max(self.max).lease(self.lease).wait(self.wait);
        TakeRequest::new(&namespace, options).map_err(CommandError::usage)?;
        let request = TakeExpiredRequest {
            namespace: namespace.clone(),
            max: self.max as u32,
            lease_ms: self.lease.as_millis() as u64,
            wait_ms: self.wait.as_millis() as u64,
        };
        let client = self.scope.store.connect().await?;
        let notices = wait_for("the next expiry", client.take_expired(request)).await?;
        if namespace == DEADLINE_NAMESPACE {
            let rows = notices.iter().map(describe_deadline).collect::<Result<Vec<_>, _>>()?;
            return output.print_list(["to", "from", "id", "note", "expired", "receipt"], rows);
        }
        let rows = notices.iter().map(describe_value).collect::<Result<Vec<_>, _>>()?;
        output.print_list(["user", "key", "version", "value", "expired", "receipt"], rows)
    }
}

fn describe_value(notice: &ExpiredValue) -> Result<(Value, [String; 6]), CommandError> {
    let contents = ValueContents::decode(notice.kind(), &notice.data)?;
    let mut object = describe_notice(notice);
    object["kind"] = notice.kind().as_str_name().to_lowercase().into();
    contents.insert_into(&mut object);
    let user = if notice.user.is_empty() { "-".to_owned() } else { format_user(&notice.user) };
    let key = format_user(&notice.key);
    let value = shorten(contents.format_line());
    let expired = format_time(notice.expired_at_ms);
    Ok((object, row![user, key, notice.version, value, expired, notice.receipt]))
}

fn describe_deadline(notice: &ExpiredValue) -> Result<(Value, [String; 6]), CommandError> {
    let invalid = || CommandError::new("the store has sent a notice without its deadline");
    let deadline = notice.deadline.as_ref().ok_or_else(invalid)?;
    let from = deadline.from.as_ref().ok_or_else(invalid)?;
    let id = format_id(&deadline.message_id);
    let mut object = describe_notice(notice);
    insert_bytes(&mut object, ["from", "from_base64"], &from.user);
    object["from_device"] = from.device.into();
    object["id"] = id.as_str().into();
    ValueContents::String(&deadline.note).insert_into(&mut object);
    let to = format_user(&notice.user);
    let from = format_device(&from.user, from.device);
    let note = shorten(format_user(&deadline.note));
    let expired = format_time(notice.expired_at_ms);
    Ok((object, row![to, from, id, note, expired, notice.receipt]))
}

/// Returns what every notice has.
fn describe_notice(notice: &ExpiredValue) -> Value {
    let mut object = json!({});
    if notice.user.is_empty() {
        object["user"] = Value::Null;
    } else {
        insert_bytes(&mut object, ["user", "user_base64"], &notice.user);
    }
    insert_bytes(&mut object, ["key", "key_base64"], &notice.key);
    object["version"] = notice.version.into();
    object["version_str"] = notice.version.to_string().into();
    object["expired_at_ms"] = notice.expired_at_ms.into();
    object["receipt"] = notice.receipt.as_str().into();
    object
}

fn shorten(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(CELL_CHARS_MAX) {
        text.replace_range(end.., "…");
    }
    text
}

#[derive(Debug, Args)]
pub(crate) struct AckExpiredArgs {
    #[command(flatten)]
    scope: ExpiryScopeArgs,
    /// Receipts from take-expired; an unknown or repeated one is ignored
    #[arg(value_name = "RECEIPT", required = true)]
    receipts: Vec<ExpiryReceipt>,
}

impl AckExpiredArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.scope.store.connect().await?;
        for receipts in self.receipts.chunks(ACKED_NOTICES_MAX) {
            let namespace = self.scope.namespace();
            let receipts = receipts.iter().map(ToString::to_string).collect();
            client.ack_expired(AckExpiredRequest { namespace, receipts }).await?;
        }
        let count = self.receipts.len();
        output.print(&json!({ "receipts": count }), |_| format!("receipts acknowledged: {count}"))
    }
}
