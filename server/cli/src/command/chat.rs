//! `chat`: a router between gateways and the store.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use switchboard_chat::ChatConfig;
use switchboard_output::CommandError;

use super::block_on_servers;
use super::credentials::CredentialArgs;
use super::server::{ConfigArgs, is_unset, run_server, start_error, start_traces};

/// Run a chat: a stateless router between gateways and the store
///
/// Any number of chats can run; gateways find them through the store.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard chat --store 127.0.0.1:7400
  switchboard chat --store 10.0.0.1:7400,10.0.0.2:7400 --name chat-1 \\
      --listen 10.0.0.5:7420 --http 10.0.0.5:7421 --insecure
  switchboard chat --push-webhook https://push.example.org/wake \\
      --push-secret-file /etc/switchboard/push
  switchboard chat --vapid-key-file vapid.pem \\
      --vapid-subject mailto:ops@example.org
  switchboard chat --print-config")]
pub(crate) struct ChatCommand {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: ChatFlags,
}

/// Flags that override the configuration. Field names are configuration keys.
#[derive(Debug, Args, Serialize)]
#[allow(rustdoc::broken_intra_doc_links, reason = "brackets of help texts are not links")]
struct ChatFlags {
    /// Store nodes, as host:port [default: 127.0.0.1:7400; env: SWITCHBOARD_STORE]
    #[arg(long, value_name = "A[,A]", value_delimiter = ',')]
    store: Option<Vec<String>>,
    /// Name in the store's registry. Keep the name when you restart: the new process then replaces
    /// the old process at once [default: chat@ADDRESS]
    #[arg(long)]
    name: Option<String>,
    /// Address for gRPC, where gateways connect [default: 127.0.0.1:7420]
    #[arg(long, value_name = "A")]
    listen: Option<SocketAddr>,
    /// Address that gateways connect to, as host:port, if it differs from --listen
    #[arg(long, value_name = "A")]
    advertise: Option<String>,
    /// Address for health checks and metrics [default: 127.0.0.1:7421]
    #[arg(long, value_name = "A")]
    http: Option<SocketAddr>,
    /// Allow unencrypted connections from other machines
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    insecure: bool,
    #[command(flatten)]
    #[serde(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    #[serde(flatten)]
    notifier: NotifierFlags,
}

/// The flags for wake-ups and events, shared by `chat` and `dev`.
#[derive(Debug, Args, Serialize)]
pub(super) struct NotifierFlags {
    #[command(flatten)]
    push: PushFlags,
    #[command(flatten)]
    events: EventsFlags,
}

/// Flags of the section `[push]`.
#[derive(Debug, Args, Serialize)]
struct PushFlags {
    /// URL to which wake-ups for offline devices are posted
    #[arg(long = "push-webhook", value_name = "URL")]
    webhook: Option<String>,
    /// File with the secret that signs requests to --push-webhook; at least 32 bytes
    #[arg(long = "push-secret-file", value_name = "FILE")]
    webhook_secret_file: Option<PathBuf>,
    /// Private key for Web Push to browsers: P-256, in PEM (PKCS#8)
    #[arg(long, value_name = "FILE")]
    vapid_key_file: Option<PathBuf>,
    /// Contact for operators of Web Push services, as a mailto: or https: URL
    #[arg(long, value_name = "URL")]
    vapid_subject: Option<String>,
    /// Shortest interval between wake-ups of one device, in ms [default: 30000]
    #[arg(long = "push-interval-ms", value_name = "MS")]
    interval_ms: Option<u64>,
}

/// Flags of the section `[events]`.
#[derive(Debug, Args, Serialize)]
struct EventsFlags {
    /// URL to which events are posted: a device connects or disconnects, or a message waits for an
    /// offline device
    #[arg(id = "events_webhook", long = "events-webhook", value_name = "URL")]
    webhook: Option<String>,
    /// File with the secret that signs requests to --events-webhook; at least 32 bytes
    #[arg(id = "events_secret_file", long = "events-secret-file", value_name = "FILE")]
    webhook_secret_file: Option<PathBuf>,
}

impl ChatCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let Some(config) = self.config.load(&self.flags, |config: &ChatConfig| &config.log)? else {
            return Ok(());
        };
        let name = config.name.as_ref().or(config.advertise.as_ref());
        start_traces(&config.traces, name.map_or(config.listen.to_string(), String::clone))?;
        block_on_servers(async {
            let start = async {
                switchboard_chat::start(config)
                    .await
                    .map_err(|error| start_error("chat", &error, error.is_configuration_error()))
            };
            run_server(start, |_| {}).await
        })
    }
}
