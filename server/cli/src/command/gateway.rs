//! `gateway`: the process that devices connect to.

mod with_chat;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use switchboard_gateway::GatewayConfig;
use switchboard_output::CommandError;

use self::with_chat::{EmbeddedChatArgs, GatewayWithChat};
use super::auth_flags::AuthFlags;
use super::block_on_servers;
use super::credentials::CredentialArgs;
use super::server::{ConfigArgs, is_unset, run_server, start_error, start_traces};

/// Run a gateway, which devices connect to over TCP, WebSocket, TLS and QUIC
///
/// Any number of gateways can run, each with its own name.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard gateway --store 127.0.0.1:7400 --name gateway-1
  switchboard gateway --store 10.0.0.1:7400 --name gateway-2 \\
      --listen 10.0.0.6:7415 \\
      --listen-tcp 0.0.0.0:7410 --listen-ws 0.0.0.0:7412 --insecure
  switchboard gateway --name gateway-3 --tls-cert certs/gateway-3.pem \\
      --tls-key certs/gateway-3.key --auth-keys login-key.pub
  switchboard gateway --name gateway-1 --with-chat
  switchboard gateway --name gateway-1 --print-config")]
pub(crate) struct GatewayCommand {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: GatewayFlags,
    #[command(flatten)]
    chat: EmbeddedChatArgs,
}

/// Flags that override the configuration. Field names are configuration keys.
#[derive(Debug, Args, Serialize)]
#[allow(rustdoc::broken_intra_doc_links, reason = "brackets of help texts are not links")]
struct GatewayFlags {
    /// Store nodes, as host:port [default: 127.0.0.1:7400; env: SWITCHBOARD_STORE]
    #[arg(long, value_name = "A[,A]", value_delimiter = ',')]
    store: Option<Vec<String>>,
    /// Name in the store's registry. Keep the name when you restart: the new process then replaces
    /// the old process at once [default: gateway@ADDRESS]
    #[arg(long)]
    name: Option<String>,
    /// Address for gRPC, where chats connect [default: 127.0.0.1:7415]
    #[arg(long, value_name = "A")]
    listen: Option<SocketAddr>,
    /// Address that chats connect to, as host:port, if it differs from --listen
    #[arg(long, value_name = "A")]
    advertise: Option<String>,
    /// Address for devices over TCP [default: 127.0.0.1:7410]
    #[arg(long, value_name = "A")]
    listen_tcp: Option<SocketAddr>,
    /// Address for devices over TLS, with or without WebSocket; needs a certificate [default:
    /// 127.0.0.1:7411]
    #[arg(long, value_name = "A")]
    listen_tls: Option<SocketAddr>,
    /// Address for devices over WebSocket [default: 127.0.0.1:7412]
    #[arg(long, value_name = "A")]
    listen_ws: Option<SocketAddr>,
    /// Address for devices over QUIC; needs a certificate [default: 127.0.0.1:7413]
    #[arg(long, value_name = "A")]
    listen_quic: Option<SocketAddr>,
    /// Certificate for TLS and QUIC, for example from `switchboard cert issue`; reloaded when it
    /// changes
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Private key of the certificate in --tls-cert
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    auth: AuthFlags,
    /// Address for health checks and metrics [default: 127.0.0.1:7416]
    #[arg(long, value_name = "A")]
    http: Option<SocketAddr>,
    /// Allow unencrypted connections from other machines, even if login tokens are not checked
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    insecure: bool,
    #[command(flatten)]
    #[serde(flatten)]
    credentials: CredentialArgs,
}

impl GatewayCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let Some(config) = self.config.load(&self.flags, |config: &GatewayConfig| &config.log)?
        else {
            return Ok(());
        };
        let name = config.name.as_ref().or(config.advertise.as_ref());
        start_traces(&config.traces, name.map_or(config.listen.to_string(), String::clone))?;
        if let Some(chat) = self.chat.load(&config)? {
            let start = GatewayWithChat::start(config, chat);
            return block_on_servers(run_server(start, |_| {}));
        }
        block_on_servers(async {
            let start = async {
                switchboard_gateway::start(config)
                    .await
                    .map_err(|error| start_error("gateway", &error, error.is_configuration_error()))
            };
            run_server(start, |_| {}).await
        })
    }
}
