//! `gateway --with-chat`: a gateway and a chat in one process.
//!
//! The two exchange messages in memory. The chat also registers at the store and listens for gRPC,
//! because other gateways and the HTTP API use it like any other chat.

use std::net::SocketAddr;
use std::path::PathBuf;

use axum::Router;
use clap::Args;
use serde::Serialize;
use switchboard_chat::{ChatConfig, ChatServer};
use switchboard_gateway::{GatewayConfig, GatewayServer};
use switchboard_output::CommandError;
use switchboard_process::config::ConfigSources;
use switchboard_process::shared_settings::loopback;
use switchboard_process::tls::{CertificateRole, CredentialFiles};
use switchboard_transport::InProcessNetwork;

use super::start_gateway;
use crate::command::chat::start_chat;
use crate::command::credentials::require_roles;
use crate::command::server::{RunningServer, ServerLayout, config_error};

/// Options for the chat in a gateway's process.
#[derive(Debug, Args)]
#[command(next_help_heading = "A chat in this process")]
pub(super) struct EmbeddedChatArgs {
    /// Also run a chat, so that no separate process is needed. It shares the store, name and
    /// certificate of the gateway; the certificate needs the roles gateway and chat
    #[arg(long)]
    with_chat: bool,
    /// Port for gRPC of the chat, on the address of --listen; other gateways connect to it [default:
    /// 7420, or a free port if --listen has port 0]
    #[arg(long, value_name = "PORT", requires = "with_chat")]
    chat_port: Option<u16>,
    /// TOML file with further settings of the chat, such as push and events
    #[arg(long, value_name = "FILE", requires = "with_chat")]
    chat_config: Option<PathBuf>,
}

/// The settings that the chat takes from its gateway. Field names are configuration keys.
#[derive(Debug, Serialize)]
struct InheritedSettings<'a> {
    store: &'a [String],
    name: Option<&'a str>,
    listen: SocketAddr,
    advertise: Option<String>,
    http: SocketAddr,
    insecure: bool,
    #[serde(flatten)]
    credentials: &'a CredentialFiles,
}

impl EmbeddedChatArgs {
    /// Loads the configuration of the chat; `None` without `--with-chat`.
    pub(super) fn load(&self, gateway: &GatewayConfig) -> Result<Option<ChatConfig>, CommandError> {
        if !self.with_chat {
            return Ok(None);
        }
        let advertised_host = gateway.advertise.as_deref().and_then(|it| it.rsplit_once(':'));
        let port = match self.chat_port {
            Some(port) => port,
            None if gateway.listen.port() == 0 && advertised_host.is_none() => 0,
            None => ChatConfig::default().listen.port(),
        };
        if advertised_host.is_some() && port == 0 {
            return Err(CommandError::usage("--chat-port 0 cannot be advertised: choose a port"));
        }
        let inherited = InheritedSettings {
            store: &gateway.store,
            name: gateway.name.as_deref(),
            listen: SocketAddr::new(gateway.listen.ip(), port),
            advertise: advertised_host.map(|(host, _)| format!("{host}:{port}")),
            // The gateway's HTTP address serves the metrics of both.
            http: loopback(0),
            insecure: gateway.insecure,
            credentials: &gateway.credentials,
        };
        let sources = ConfigSources::new().file(self.chat_config.as_deref());
        let sources = sources.flags(&inherited).map_err(|error| config_error(&error))?;
        for key in sources.overridden_keys() {
            tracing::warn!("ignored `{key}` of --chat-config: the chat takes it from the gateway");
        }
        sources.load().map(Some).map_err(|error| config_error(&error))
    }
}

/// A running gateway and its chat.
pub(super) struct GatewayWithChat {
    pub(super) gateway: GatewayServer,
    chat: ChatServer,
}

impl GatewayWithChat {
    pub(super) async fn start(
        gateway: GatewayConfig,
        chat: ChatConfig,
        pages: Router,
        sources: &ConfigSources,
    ) -> Result<Self, CommandError> {
        require_roles(&gateway.credentials, &[CertificateRole::Gateway, CertificateRole::Chat])?;
        let local = InProcessNetwork::default();
        let chat = start_chat(chat, local.clone(), ServerLayout::EmbeddedChat).await?;
        match start_gateway(gateway, local, pages, sources).await {
            Ok(gateway) => Ok(Self { gateway, chat }),
            Err(error) => {
                chat.shutdown().await;
                Err(error)
            }
        }
    }
}

impl RunningServer for GatewayWithChat {
    const NAME: &'static str = "gateway";

    fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        [self.gateway.addresses(), self.chat.addresses()].concat()
    }

    async fn ready(&self) {
        self.chat.ready().await;
        self.gateway.ready().await;
    }

    async fn wait(&mut self) -> String {
        tokio::select! {
            reason = RunningServer::wait(&mut self.gateway) => reason,
            reason = RunningServer::wait(&mut self.chat) => format!("its chat failed: {reason}"),
        }
    }

    /// Stops the gateway first, because it needs the chat for the last receipts of its devices.
    async fn shutdown(self) {
        self.gateway.shutdown().await;
        self.chat.shutdown().await;
    }
}
