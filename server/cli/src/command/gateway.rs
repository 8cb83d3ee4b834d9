//! `gateway`: the process that devices connect to.

mod with_chat;

use std::net::SocketAddr;

use axum::Router;
use clap::Args;
use futures::TryFutureExt as _;
use switchboard_gateway::{GatewayConfig, GatewayServer, GatewayStartError};
use switchboard_output::CommandError;
use switchboard_process::{BindError, config::ConfigSources};
use switchboard_transport::InProcessNetwork;

use self::with_chat::{EmbeddedChatArgs, GatewayWithChat};
use super::block_on_servers;
use super::server::{ConfigArgs, ServerLayout, run_server, start_error, start_traces};
use super::settings::SettingFlags;
use super::web_chat::{self, RunningServers, read_vapid_public_key};

/// Run a gateway, which devices connect to over TCP, WebSocket, TLS and QUIC
///
/// Any number of gateways can run, each with its own name. For a second one on the same machine,
/// add --listen 127.0.0.1:0.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard gateway --store 127.0.0.1:7400 --name gateway-1
  switchboard gateway --store 10.0.0.1:7400 --name gateway-2 \\
      --listen 10.0.0.6:7415 \\
      --listen-tcp 0.0.0.0:7410 --listen-ws 0.0.0.0:7412 --insecure
  switchboard gateway --name gateway-3 --tls-cert certs/gateway-3.pem \\
      --tls-key certs/gateway-3.key --auth-keys login-key.pub
  switchboard gateway --name gateway-1 --with-chat
  switchboard gateway --with-chat --web-chat --auth-keys login-key.pub
  switchboard gateway --name gateway-2 --with-chat --listen 127.0.0.1:0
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
            if let Some(started) = web_chat::Servers::new(gateway, None, push_key) {
                servers.get_or_init(|| started);
            }
        };
        match chat {
            Some(chat) => {
                let start = GatewayWithChat::start(config, chat, pages, &sources);
                let start = start.inspect_ok(|both| serve_web_chat(&both.gateway));
                block_on_servers(run_server(start, |_| {}))
            }
            None => {
                let start = start_gateway(config, InProcessNetwork::default(), pages, &sources);
                block_on_servers(run_server(start.inspect_ok(serve_web_chat), |_| {}))
            }
        }
    }
}

fn check_web_chat(config: &GatewayConfig) -> Result<(), CommandError> {
    if config.listen_ws.is_none() {
        return Err(CommandError::usage("--web-chat needs WebSocket: set --listen-ws"));
    }
    if !config.checks_tokens() {
        tracing::warn!(
            "everybody who reaches the web chat can log in as any user: set `auth_keys`"
        );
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
        _ => start_error("gateway", error, error.is_configuration_error()),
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
