//! `mailbox stat|peek|purge USER[/DEV]`

use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_api::limits::FETCH_MESSAGES_MAX;
use switchboard_api::v1::{self, DeviceRef, FetchRequest, message, stat_request};
use switchboard_output::format::{
    DeviceName, encode_base64, format_device, format_id, format_time, format_user,
};
use switchboard_output::{CommandError, OutputFormat, object, row};
use switchboard_process::telemetry;
use switchboard_sdk::Client;

use super::store_client::{StoreArgs, check_status};

/// Inspect or empty the mailbox of a device
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard mailbox stat bob
  switchboard mailbox peek bob/2 --messages 5
  switchboard mailbox purge bob --reason \"asked for by bob, ticket 4711\"")]
pub(crate) enum MailboxCommand {
    Stat(MailboxStatArgs),
    Peek(MailboxPeekArgs),
    Purge(MailboxPurgeArgs),
}

/// Show how many messages and bytes a mailbox holds
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard mailbox stat bob
  switchboard mailbox stat bob/2 --output json")]
pub(crate) struct MailboxStatArgs {
    /// User and device [default device: 1]
    #[arg(value_name = "USER[/DEV]")]
    device: DeviceName,
    #[command(flatten)]
    store: StoreArgs,
}

/// Show the first messages of a mailbox without removing them
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard mailbox peek bob
  switchboard mailbox peek bob --messages 100 --bodies --output json")]
pub(crate) struct MailboxPeekArgs {
    /// User and device [default device: 1]
    #[arg(value_name = "USER[/DEV]")]
    device: DeviceName,
    /// Number of messages to show
    #[arg(long, value_name = "N", default_value_t = 20,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(FETCH_MESSAGES_MAX)))]
    messages: u32,
    /// Show only messages with a higher seq (position in the mailbox) than this
    #[arg(long, value_name = "SEQ", default_value_t = 0)]
    after: u64,
    /// Also show the bodies, in base64
    #[arg(long)]
    bodies: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Delete all messages of a mailbox; this cannot be undone
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard mailbox purge bob --reason \"asked for by bob, ticket 4711\"")]
pub(crate) struct MailboxPurgeArgs {
    /// User and device [default device: 1]
    #[arg(value_name = "USER[/DEV]")]
    device: DeviceName,
    /// Reason for the audit log
    #[arg(long)]
    reason: String,
    #[command(flatten)]
    store: StoreArgs,
}

impl MailboxCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            MailboxCommand::Stat(stat) => stat.run(output).await,
            MailboxCommand::Peek(peek) => peek.run(output).await,
            MailboxCommand::Purge(purge) => purge.run(output).await,
        }
    }
}

/// Returns the device that `name` has, or else device 1. In that case, it also prints the user's
/// other devices, whose mailboxes the command does not cover.
async fn choose_device(client: &Client, name: &DeviceName) -> DeviceRef {
    if name.device.is_none()
        && let Ok(located) = client.locate(vec![name.user.clone()], v1::Read::Local).await
    {
        let devices = located.results.iter().flat_map(|user| &user.devices);
        let others: Vec<String> = devices.filter(|it| **it != 1).map(u32::to_string).collect();
        if !others.is_empty() {
            let user = format_user(&name.user);
            let others = others.join(", ");
            telemetry::print(&format!(
                "this is only device 1; {user} also has {others}: name one as {user}/DEV"
            ));
        }
    }
    DeviceRef { user: name.user.clone(), device: name.device.unwrap_or(1).into() }
}

impl MailboxStatArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let device = choose_device(&client, &self.device).await;
        let item =
            stat_request::Item { device: Some(device.clone()), ..stat_request::Item::default() };
        let results = client.stat(vec![item]).await?;
        let result = results.into_iter().next().unwrap_or_default();
        check_status(result.status())?;
        let row = row![
            result.messages,
            result.bytes,
            format_time(result.oldest_at_ms),
            result.ack_floor,
            result.tail
        ];
        let stats = object! {
            user: format_user(&device.user),
            device: device.device,
            messages: result.messages,
            bytes: result.bytes,
            oldest_at_ms: result.oldest_at_ms,
            ack_floor: result.ack_floor,
            ack_floor_str: result.ack_floor.to_string(),
            tail: result.tail,
            tail_str: result.tail.to_string(),
        };
        output.print_row(&stats, ["messages", "bytes", "oldest", "acknowledged up to", "tail"], row)
    }
}

impl MailboxPeekArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let request = FetchRequest {
            device: Some(choose_device(&client, &self.device).await),
            after_seq: self.after,
            messages_max: self.messages,
            ..FetchRequest::default()
        };
        let page = client.fetch(request).await?;
        let mut columns = vec!["seq", "message", "from", "kind", "bytes", "enqueued", "expires"];
        columns.extend(self.bodies.then_some("body"));
        let messages = page.messages.iter().map(|message| self.to_json_and_row(message));
        output.print_list(columns, messages)?;
        if page.more
            && let Some(last) = page.messages.last()
        {
            eprintln!("there are more messages; see the next ones with --after {}", last.seq);
        }
        Ok(())
    }

    /// Formats a message both as a JSON object and as a table row.
    fn to_json_and_row(&self, message: &v1::Message) -> (impl Serialize + use<>, Vec<String>) {
        let kind = match message.kind() {
            message::Kind::Content | message::Kind::ContentWithDeadline => "content",
            message::Kind::Receipt => "receipt",
        };
        let from = message.from.as_ref();
        let from = from.map_or_else(String::new, |from| format_device(&from.user, from.device));
        let seq = message.seq;
        let message_id = format_id(&message.message_id);
        let enqueued_at_ms = message.enqueued_at_ms;
        let expires_at_ms = message.expires_at_ms;
        let enqueued = format_time(enqueued_at_ms);
        let expires = format_time(expires_at_ms);
        let bytes = message.body.len();
        let body_base64 = self.bodies.then(|| encode_base64(&message.body));
        let mut row = row![seq, message_id, from, kind, bytes, enqueued, expires].to_vec();
        row.extend(body_base64.clone());
        let object = object! {
            seq, seq_str: seq.to_string(), message_id, from, kind, bytes, enqueued_at_ms, expires_at_ms, body_base64,
        };
        (object, row)
    }
}

impl MailboxPurgeArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let purged = client.purge(choose_device(&client, &self.device).await, self.reason).await?;
        telemetry::print("the mailbox is purged, and this cannot be undone");
        let messages = purged.messages;
        let bytes = purged.bytes;
        let purged = object! { messages, bytes };
        output.print_row(&purged, ["messages deleted", "bytes"], row![messages, bytes])
    }
}
