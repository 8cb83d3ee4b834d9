//! `gateway`: the process that devices connect to.
//!
//! With `--with-chat`, a chat runs in the same process, and the two exchange messages in memory. The
//! chat also registers at the store and listens for gRPC, because other gateways and the HTTP API
//! use it like any other chat.

use std::{net::SocketAddr, path::PathBuf};

use axum::Router;
use clap::Args;
use futures::TryFutureExt as _;
use serde::Serialize;
use switchboard_chat::{ChatConfig, ChatServer};
use switchboard_gateway::{GatewayConfig, GatewayServer, GatewayStartError};
use switchboard_output::CommandError;
use switchboard_process::{
    BindError,
    config::ConfigSources,
    shared_settings::loopback,
    tls::{CertificateRole, CredentialFiles},
};
use switchboard_transport::InProcessNetwork;

use super::{
    block_on_servers,
    server::{
        ConfigArgs, ServerLayout, find_store_obstacles, run_server, start_error, start_traces,
    },
    settings::SettingFlags,
    web_chat::{self, RunningServers, read_vapid_public_key},
};
use crate::command::{
    chat::start_chat,
    credentials::require_roles,
    server::{RunningServer, config_error},
};

pub(super) const ANY_TOKEN_WARNING: &str =
    "`accept_any_token` is set: whoever reaches the gateway can log in as any user";

/// What to do if a gateway has no keys for login tokens.
const LOGIN_KEY_HELP: &str = "make a key, and give its public half to the gateway:

  switchboard token key login-key
  switchboard gateway --auth-keys login-key.pub         or `auth_keys` in the file of --config
  switchboard token mint --user alice --key login-key   prints a token for a device

To go on without checking logins, set SWITCHBOARD_ACCEPT_ANY_TOKEN=true (--accept-any-token).";

/// Run a gateway, which devices connect to over TCP, WebSocket, TLS and QUIC
///
/// A gateway needs keys for login tokens: --auth-keys, --auth-secret-file, --auth-url or
/// --auth-issuer. Any number of gateways can run, each with its own name. For a second one on the
/// same machine, add --listen 127.0.0.1:0.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard token key login-key
  switchboard gateway --with-chat --auth-keys login-key.pub
  switchboard gateway --with-chat --web-chat --auth-keys login-key.pub
  switchboard gateway --store 10.0.0.1:7400 --name gateway-2 \\
      --listen 10.0.0.6:7415 --auth-keys login-key.pub \\
      --listen-tcp 0.0.0.0:7410 --listen-ws 0.0.0.0:7412 --insecure
  switchboard gateway --name gateway-3 --tls-cert certs/gateway-3.pem \\
      --tls-key certs/gateway-3.key --auth-keys login-key.pub
  switchboard gateway --name gateway-1 --print-config")]
pub(crate) struct GatewayCommand {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: SettingFlags<GatewayConfig>,
    /// Serve the web chat at /chat/ on the address of --http; the page asks for a login token if the
    /// gateway checks tokens
    #[arg(long, help_heading = "The web chat")]
    web_chat: bool,
    #[command(flatten)]
    chat: EmbeddedChatArgs,
}

impl GatewayCommand {
    pub(crate) fn run(self) -> Result<(), CommandError> {
        let Some(config) =
            self.config.load(&self.flags.values, |config: &GatewayConfig| &config.log)?
        else {
            return Ok(());
        };
        let name = config.name.as_ref().or(config.advertise.as_ref());
        start_traces(&config.traces, name.map_or(config.listen.to_string(), String::clone))?;
        let sources = self.config.sources(&self.flags.values)?;
        let chat = self.chat.load(&config)?;
        check_logins(&config)?;
        let servers = RunningServers::default();
        let mut pages = Router::new();
        let mut push_key = None;
        if self.web_chat {
            check_web_chat(&config)?;
            pages = web_chat::router(&servers);
            let key_file = chat.as_ref().and_then(|chat| chat.push.vapid_key_file.as_deref());
            push_key = key_file.map(read_vapid_public_key).transpose()?;
        }
        let serve_web_chat = |gateway: &GatewayServer| {
            if let Some(started) = web_chat::Servers::new(gateway, push_key) {
                servers.get_or_init(|| started);
            }
        };
        let awaited = "the store, a chat process, and any keys of login tokens";
        let awaited = find_store_obstacles(awaited, &config.store, &config.credentials);
        match chat {
            Some(chat) => {
                let start = GatewayWithChat::start(config, chat, pages, &sources);
                let start = start.inspect_ok(|both| serve_web_chat(&both.gateway));
                block_on_servers(run_server(start, awaited, |_| {}))
            }
            None => {
                let start = start_gateway(config, InProcessNetwork::default(), pages, &sources);
                block_on_servers(run_server(start.inspect_ok(serve_web_chat), awaited, |_| {}))
            }
        }
    }
}

fn check_web_chat(config: &GatewayConfig) -> Result<(), CommandError> {
    if config.listen_ws.is_none() {
        return Err(CommandError::usage("--web-chat needs WebSocket: set --listen-ws"));
    }
    Ok(())
}

/// Runs before the chat of `--with-chat` starts, so that a refused gateway registers nothing.
fn check_logins(config: &GatewayConfig) -> Result<(), CommandError> {
    switchboard_gateway::require_login_check(config)
        .map_err(|error| gateway_error(&error, ServerLayout::Separate))?;
    if !config.checks_tokens() {
        tracing::warn!("{ANY_TOKEN_WARNING}");
    }
    Ok(())
}

/// Starts a gateway. If `listen` has port 0, a listener that `sources` do not set gets a free port
/// when its default is in use. The default is tried first, because devices look for it there.
async fn start_gateway(
    mut config: GatewayConfig,
    local: InProcessNetwork,
    pages: Router,
    sources: &ConfigSources,
) -> Result<GatewayServer, CommandError> {
    loop {
        let start =
            switchboard_gateway::start_with_pages(config.clone(), local.clone(), pages.clone());
        let error = match start.await {
            Ok(gateway) => return Ok(gateway),
            Err(error) => error,
        };
        if let GatewayStartError::Bind(BindError::InUse { address, key }) = &error
            && config.listen.port() == 0
            && address.port() != 0
            && !sources.sets(key)
            && let Some(listener) = find_listener(&mut config, key)
        {
            tracing::warn!("{address} is in use, so `{key}` gets a free port");
            listener.set_port(0);
        } else {
            return Err(gateway_error(&error, ServerLayout::Separate));
        }
    }
}

fn find_listener<'a>(config: &'a mut GatewayConfig, key: &str) -> Option<&'a mut SocketAddr> {
    match key {
        "listen_tcp" => config.listen_tcp.as_mut(),
        "listen_tls" => config.listen_tls.as_mut(),
        "listen_ws" => config.listen_ws.as_mut(),
        "listen_quic" => config.listen_quic.as_mut(),
        "http" => Some(&mut config.http),
        _ => None,
    }
}

pub(super) fn gateway_error(error: &GatewayStartError, layout: ServerLayout) -> CommandError {
    match error {
        GatewayStartError::Bind(error) => layout.bind_error("gateway", error),
        GatewayStartError::NoLoginCheck => {
            start_error("gateway", error, true).with_help(LOGIN_KEY_HELP)
        }
        _ => start_error("gateway", error, error.is_configuration_error()),
    }
}

/// Options for the chat in a gateway's process.
#[derive(Debug, Args)]
#[command(next_help_heading = "A chat in this process")]
struct EmbeddedChatArgs {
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
    fn load(&self, gateway: &GatewayConfig) -> Result<Option<ChatConfig>, CommandError> {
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
struct GatewayWithChat {
    gateway: GatewayServer,
    chat: ChatServer,
}

impl GatewayWithChat {
    async fn start(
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

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use switchboard_process::shared_settings::loopback;

    use super::*;

    #[tokio::test]
    async fn with_port_0_in_listen_only_a_default_address_that_is_in_use_is_replaced() {
        let other_process = TcpListener::bind(loopback(0)).unwrap();
        let taken = other_process.local_addr().unwrap();
        let dir = tempfile::tempdir().unwrap();
        // `taken` stands for the defaults, because no source sets these addresses.
        let mut config = GatewayConfig {
            store: vec![taken.to_string()],
            listen: loopback(0),
            listen_tcp: Some(taken),
            listen_ws: Some(taken),
            http: taken,
            accept_any_token: true,
            ..GatewayConfig::default()
        };
        config.attachments.directory = Some(dir.path().to_owned());
        let start = async |config: &GatewayConfig, sources: ConfigSources| {
            start_gateway(config.clone(), InProcessNetwork::default(), Router::new(), &sources)
                .await
        };
        let gateway = start(&config, ConfigSources::new()).await.unwrap();
        assert!(gateway.addresses().iter().all(|(_, address)| *address != taken));

        let variable = ("SWITCHBOARD_LISTEN_WS".to_owned(), taken.to_string());
        let error = start(&config, ConfigSources::new().environment([variable])).await.err();
        assert!(error.unwrap().message().contains("--listen-ws"));
        config.listen = taken;
        let error = start(&config, ConfigSources::new()).await.err();
        assert!(error.unwrap().message().contains("--listen-tcp"));
    }
}
