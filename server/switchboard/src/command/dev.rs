//! `dev`: the whole messenger in one process.
//!
//! The servers start in the order store, chat, gateway, and stop in the reverse order, so that the
//! gateway can still store the last acknowledgements of its devices.

mod vapid_key;
mod web_chat;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use serde::{Deserialize, Serialize};
use switchboard_chat::{ChatConfig, PushConfig};
use switchboard_gateway::{GatewayConfig, SigningKey};
use switchboard_process::addresses;
use switchboard_process::config::{Config, Faults, string_list};
use switchboard_process::ready;
use switchboard_process::telemetry::{self, LogConfig};
use switchboard_process::tls::{
    CertificateAuthority, CertificateError, CertificateRequest, CertificateRole, CredentialFiles,
};
use switchboard_process::traces::TracesConfig;
use switchboard_sdk::{Client, ClientOptions};
use switchboard_store::{Environment, StoreConfig};
use switchboard_transport::LocalNetwork;

use super::auth_flags::AuthFlags;
use super::block_on_with_shutdown_timeout;
use super::credentials::{CredentialArgs, require_roles};
use super::format::quote_argument;
use super::server::{
    ConfigArgs, RunningServer, announce_addresses, is_unset, shutdown_on_signals, start_error,
    start_traces,
};
use super::store::{start_store, write_addresses};
use crate::output::{CommandError, ErrorContext};

/// More shards have no benefit on a single machine, and each shard has a cost.
const SHARDS: u32 = 4;

/// The roles that a certificate needs, because store, chat and gateway share it.
const SERVER_ROLES: [CertificateRole; 3] =
    [CertificateRole::Node, CertificateRole::Chat, CertificateRole::Gateway];

/// The file with an API key, in the data directory.
const API_KEY_FILE: &str = "api-key";

/// Push services require a contact address.
const VAPID_SUBJECT: &str = "mailto:switchboard-dev@example.org";

/// The directory for certificates in the data directory.
const TLS_DIR: &str = "tls";
const AUTHORITY_DAYS: u32 = 3_650;
const CERTIFICATE_DAYS: u32 = 365;

/// Run store, chat and gateway in one process, for development
///
/// Devices can log in with any token, unless you set --auth-keys, --auth-secret-file or --auth-url.
/// Messages are kept in the data directory when `dev` is restarted. Store, chat and gateway share
/// the certificate in --cluster-cert, so it needs the roles node, chat and gateway.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard dev
  switchboard dev --ephemeral
  switchboard dev --data ./my-data --listen-tcp 127.0.0.1:9410
  switchboard dev --auth-secret-file ./login-secret
  switchboard dev --cluster-ca certs/ca.pem --cluster-cert certs/all.pem \\
      --cluster-key certs/all.key
  switchboard dev --free-ports --data ./my-data      then read ./my-data/addresses.json")]
pub(crate) struct DevCommand {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: DevFlags,
    /// Let the system choose the ports for all addresses that you do not set
    #[arg(long)]
    free_ports: bool,
}

/// Flags that override the configuration. Field names are configuration keys.
#[derive(Debug, Args, Serialize)]
struct DevFlags {
    /// Data directory [default: switchboard/dev in $XDG_DATA_HOME or ~/.local/share]
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    data: Option<PathBuf>,
    /// Use a temporary data directory, which is removed at the end
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    ephemeral: bool,
    /// Address for devices over TCP [default: 127.0.0.1:7410]
    #[arg(long, value_name = "A")]
    listen_tcp: Option<SocketAddr>,
    /// Address for devices over TLS [default: 127.0.0.1:7411]
    #[arg(long, value_name = "A")]
    listen_tls: Option<SocketAddr>,
    /// Address for devices over WebSocket [default: 127.0.0.1:7412]
    #[arg(long, value_name = "A")]
    listen_ws: Option<SocketAddr>,
    /// Address for devices over QUIC [default: 127.0.0.1:7413]
    #[arg(long, value_name = "A")]
    listen_quic: Option<SocketAddr>,
    /// Address for gRPC of the store [default: 127.0.0.1:7400]
    #[arg(long, value_name = "A", visible_alias = "listen")]
    listen_store: Option<SocketAddr>,
    /// Address for gRPC of the gateway [default: 127.0.0.1:7415]
    #[arg(long, value_name = "A")]
    listen_gateway: Option<SocketAddr>,
    /// Address for gRPC of the chat [default: 127.0.0.1:7420]
    #[arg(long, value_name = "A")]
    listen_chat: Option<SocketAddr>,
    /// Address for health checks and metrics of the store [default: 127.0.0.1:7401]
    #[arg(long, value_name = "A", visible_alias = "http")]
    http_store: Option<SocketAddr>,
    /// Address for health checks and metrics of the gateway [default: 127.0.0.1:7416]
    #[arg(long, value_name = "A")]
    http_gateway: Option<SocketAddr>,
    /// Address for health checks and metrics of the chat [default: 127.0.0.1:7421]
    #[arg(long, value_name = "A")]
    http_chat: Option<SocketAddr>,
    #[command(flatten)]
    #[serde(flatten)]
    auth: AuthFlags,
    /// Allow unencrypted connections from other machines, even if login tokens are not checked
    #[arg(long)]
    #[serde(skip_serializing_if = "is_unset")]
    insecure: bool,
    #[command(flatten)]
    #[serde(flatten)]
    credentials: CredentialArgs,
}

/// The configuration of `dev`. Other settings have their defaults; to change them, run the servers
/// as separate processes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
struct DevConfig {
    data: PathBuf,
    ephemeral: bool,
    listen_tcp: SocketAddr,
    listen_tls: SocketAddr,
    listen_ws: SocketAddr,
    listen_quic: SocketAddr,
    listen_store: SocketAddr,
    listen_gateway: SocketAddr,
    listen_chat: SocketAddr,
    http_store: SocketAddr,
    http_gateway: SocketAddr,
    http_chat: SocketAddr,
    #[serde(deserialize_with = "string_list")]
    auth_keys: Vec<String>,
    auth_secret_file: Option<PathBuf>,
    auth_url: Option<String>,
    auth_issuer: Option<String>,
    auth_audience: Option<String>,
    insecure: bool,
    /// Store, chat and gateway share the certificate.
    #[serde(flatten)]
    credentials: CredentialFiles,
    /// Without `vapid_key_file`, `dev` keeps a key in the data directory.
    push: PushConfig,
    log: LogConfig,
    traces: TracesConfig,
}

impl Default for DevConfig {
    fn default() -> Self {
        let port = |port| SocketAddr::from(([127, 0, 0, 1], port));
        DevConfig {
            data: default_data_dir(),
            ephemeral: false,
            listen_tcp: port(7410),
            listen_tls: port(7411),
            listen_ws: port(7412),
            listen_quic: port(7413),
            listen_store: port(7400),
            listen_gateway: port(7415),
            listen_chat: port(7420),
            http_store: port(7401),
            http_gateway: port(7416),
            http_chat: port(7421),
            auth_keys: Vec::new(),
            auth_secret_file: None,
            auth_url: None,
            auth_issuer: None,
            auth_audience: None,
            insecure: false,
            credentials: CredentialFiles::default(),
            push: PushConfig { vapid_subject: VAPID_SUBJECT.to_owned(), ..PushConfig::default() },
            log: LogConfig {
                filter: "warn,openraft=error,traces=info".to_owned(),
                ..LogConfig::default()
            },
            // Only messages that ask for it are traced, so that the terminal stays quiet.
            traces: TracesConfig { one_in: u32::MAX, ..TracesConfig::default() },
        }
    }
}

impl Config for DevConfig {
    fn validate(&self, faults: &mut Faults) {
        let is_plain_text_allowed = self.insecure || self.credentials.are_set();
        for (key, address) in [
            ("listen_store", self.listen_store),
            ("listen_gateway", self.listen_gateway),
            ("listen_chat", self.listen_chat),
        ] {
            faults.check_plain_text(key, address, is_plain_text_allowed);
        }
        for (key, address) in [
            ("listen_tcp", self.listen_tcp),
            ("listen_tls", self.listen_tls),
            ("listen_ws", self.listen_ws),
            ("listen_quic", self.listen_quic),
            ("http_store", self.http_store),
            ("http_gateway", self.http_gateway),
            ("http_chat", self.http_chat),
        ] {
            faults.check_plain_text(key, address, self.insecure);
        }
        // This checks the settings that `dev` passes to the gateway and the chat. Their other
        // settings have valid defaults.
        self.gateway().validate(faults);
        ChatConfig { push: self.push.clone(), insecure: self.insecure, ..ChatConfig::default() }
            .validate(faults);
        self.log.validate("log", faults);
        self.traces.validate(self.insecure, faults);
    }
}

impl DevConfig {
    /// Ignores a certificate set through environment variables if it lacks the server roles.
    /// Operators set `SWITCHBOARD_CLUSTER_CERT` for their commands, and `dev` must also run in
    /// their shells.
    fn ignore_certificate_for_commands(&mut self) {
        let in_environment = std::env::var_os("SWITCHBOARD_CLUSTER_CERT").map(PathBuf::from);
        let is_from_environment =
            in_environment.is_some() && in_environment == self.credentials.cluster_cert;
        let listeners = [self.listen_store, self.listen_gateway, self.listen_chat];
        let is_plain_text_allowed =
            self.insecure || listeners.iter().all(|address| address.ip().is_loopback());
        if is_from_environment
            && is_plain_text_allowed
            && require_roles(&self.credentials, &SERVER_ROLES).is_err()
        {
            tracing::warn!(
                "running without certificates: the one in SWITCHBOARD_CLUSTER_CERT is not for store, \
                 chat and gateway"
            );
            self.credentials = CredentialFiles::default();
        }
    }

    /// Builds a gateway configuration with the login token settings.
    fn gateway(&self) -> GatewayConfig {
        GatewayConfig {
            auth_keys: self.auth_keys.clone(),
            auth_secret_file: self.auth_secret_file.clone(),
            auth_url: self.auth_url.clone(),
            auth_issuer: self.auth_issuer.clone(),
            auth_audience: self.auth_audience.clone(),
            insecure: self.insecure,
            credentials: self.credentials.clone(),
            ..GatewayConfig::default()
        }
    }
}

/// Returns a path in the user's application data directory, or in the current directory if there is
/// no home directory.
fn default_data_dir() -> PathBuf {
    let variable =
        |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    variable("XDG_DATA_HOME")
        .or_else(|| variable("HOME").map(|home| home.join(".local").join("share")))
        .map_or_else(
            || PathBuf::from("switchboard-data"),
            |dir| dir.join("switchboard").join("dev"),
        )
}

impl DevFlags {
    /// Sets every address not given by a flag to loopback port 0, so that the system picks a free
    /// port.
    fn use_free_ports(&mut self) {
        for address in [
            &mut self.listen_tcp,
            &mut self.listen_tls,
            &mut self.listen_ws,
            &mut self.listen_quic,
            &mut self.listen_store,
            &mut self.listen_gateway,
            &mut self.listen_chat,
            &mut self.http_store,
            &mut self.http_gateway,
            &mut self.http_chat,
        ] {
            address.get_or_insert(SocketAddr::from(([127, 0, 0, 1], 0)));
        }
    }
}

impl DevCommand {
    pub(crate) fn run(mut self) -> Result<(), CommandError> {
        if self.free_ports {
            self.flags.use_free_ports();
        }
        let Some(mut config) = self.config.load(&self.flags, |config: &DevConfig| &config.log)?
        else {
            return Ok(());
        };
        start_traces(&config.traces, "dev".to_owned())?;
        config.ignore_certificate_for_commands();
        // The temporary directory is removed when this value is dropped, after all servers have
        // stopped.
        let ephemeral = config
            .ephemeral
            .then(tempfile::tempdir)
            .transpose()
            .context("cannot create a temporary directory")?;
        let data = ephemeral.as_ref().map_or(config.data.clone(), |dir| dir.path().to_owned());
        block_on_with_shutdown_timeout(serve(&config, &data))
    }
}

async fn serve(config: &DevConfig, data: &Path) -> Result<(), CommandError> {
    require_roles(&config.credentials, &SERVER_ROLES)?;
    let shutdown = shutdown_on_signals()?;
    let store_config = StoreConfig {
        data: data.to_owned(),
        single: true,
        shards: SHARDS,
        listen: config.listen_store,
        http: config.http_store,
        insecure: config.insecure,
        credentials: config.credentials.clone(),
        ..StoreConfig::default()
    };
    let web_chat_servers = web_chat::RunningServers::default();
    let mut environment = Environment::default();
    environment.pages = web_chat::router(&web_chat_servers);
    let mut store = start_store(store_config, environment).await?;
    let store_address = address_of(store.addresses(), "store-grpc")
        .ok_or_else(|| CommandError::new("the store has no gRPC listener"))?;
    let store_addresses = vec![store_address.to_string()];
    let vapid_key_file =
        config.push.vapid_key_file.clone().map_or_else(|| vapid_key::ensure_file(data), Ok)?;
    let local = LocalNetwork::default();
    let chat_config = ChatConfig {
        store: store_addresses.clone(),
        name: Some("dev".to_owned()),
        listen: config.listen_chat,
        http: config.http_chat,
        insecure: config.insecure,
        credentials: config.credentials.clone(),
        push: PushConfig { vapid_key_file: Some(vapid_key_file.clone()), ..config.push.clone() },
        ..ChatConfig::default()
    };
    let mut chat = switchboard_chat::start_in(chat_config, local.clone())
        .await
        .map_err(|error| start_error("chat", &error, error.is_configuration_error()))?;
    let (certificate, key) =
        issue_certificate(config, data).context("cannot create a certificate")?;
    let mut gateway_config = config.gateway();
    let token_key = prepare_token_key(&mut gateway_config, data)?;
    let gateway_config = GatewayConfig {
        store: store_addresses.clone(),
        name: Some("dev".to_owned()),
        listen: config.listen_gateway,
        listen_tcp: Some(config.listen_tcp),
        listen_tls: Some(config.listen_tls),
        listen_ws: Some(config.listen_ws),
        listen_quic: Some(config.listen_quic),
        tls_cert: Some(certificate),
        tls_key: Some(key),
        http: config.http_gateway,
        ..gateway_config
    };
    let mut gateway = switchboard_gateway::start_in(gateway_config, local)
        .await
        .map_err(|error| start_error("gateway", &error, error.is_configuration_error()))?;

    if let Some(websocket) = address_of(&gateway.addresses(), "gateway-ws") {
        let credentials = config.credentials.load().context("cannot read the certificate")?;
        let options = ClientOptions::default().with_credentials(credentials);
        let store = Client::connect(&store_addresses, options).context("cannot call the store")?;
        let push_key = vapid_key::read_public_key(&vapid_key_file)?;
        let _ = web_chat_servers.set(web_chat::Servers { websocket, store, push_key });
    }
    announce_addresses(&store);
    announce_addresses(&chat);
    announce_addresses(&gateway);
    let listeners =
        [RunningServer::addresses(&store), chat.addresses(), gateway.addresses()].concat();
    write_addresses(data, &listeners);
    let all_ready = async {
        chat.ready().await;
        gateway.ready().await;
    };
    let is_stopping = tokio::select! {
        () = all_ready => false,
        () = shutdown.triggered() => true,
    };
    if !is_stopping {
        if let Err(error) = store.ensure_api_key("dev", &data.join(API_KEY_FILE)).await {
            tracing::warn!(%error, "cannot create an API key for the HTTP API");
        }
        ready();
        print_instructions(config, data, &listeners, token_key.as_deref());
    }
    let failure = tokio::select! {
        reason = RunningServer::wait(&mut store) => Some(format!("the store failed: {reason}")),
        reason = RunningServer::wait(&mut chat) => Some(format!("the chat failed: {reason}")),
        reason = RunningServer::wait(&mut gateway) => Some(format!("the gateway failed: {reason}")),
        () = shutdown.triggered() => None,
    };
    gateway.shutdown().await;
    chat.shutdown().await;
    store.shutdown().await;
    addresses::remove(data);
    failure.map_or(Ok(()), |failure| Err(CommandError::new(failure)))
}

/// Returns the path of the token signing key to use in the printed instructions, or `None` if the
/// gateway requires no tokens. Uses the shared secret if one is configured. Otherwise uses a key in
/// the data directory, creates it if missing, and configures the gateway to accept it.
fn prepare_token_key(
    gateway: &mut GatewayConfig,
    data: &Path,
) -> Result<Option<PathBuf>, CommandError> {
    if !gateway.checks_tokens() || gateway.auth_secret_file.is_some() {
        return Ok(gateway.auth_secret_file.clone());
    }
    let (key, public_key) = (data.join("token-key"), data.join("token-key.pub"));
    if !key.exists() || !public_key.exists() {
        // If an earlier start was interrupted, only one of the two files exists.
        let _ = (fs::remove_file(&key), fs::remove_file(&public_key));
        SigningKey::create(&key).map_err(CommandError::new)?;
    }
    gateway.auth_keys.push(public_key.display().to_string());
    Ok(Some(key))
}

/// Issues a certificate for TLS and QUIC. Each start issues a new certificate, because a stored
/// certificate would expire. The CA is kept in the data directory, so that devices need to trust it
/// only once.
fn issue_certificate(
    config: &DevConfig,
    data: &Path,
) -> Result<(PathBuf, PathBuf), CertificateError> {
    let dir = data.join(TLS_DIR);
    let authority = match CertificateAuthority::open(&dir) {
        Err(CertificateError::NoAuthority { .. }) => {
            CertificateAuthority::create(&dir, "Switchboard dev CA", AUTHORITY_DAYS)?
        }
        opened => opened?,
    };
    let mut hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    for address in [config.listen_tls, config.listen_quic] {
        let host = address.ip().to_string();
        if !address.ip().is_unspecified() && !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    let name = "gateway".to_owned();
    let request = CertificateRequest {
        name,
        roles: vec![CertificateRole::Gateway],
        hosts,
        days: CERTIFICATE_DAYS,
    };
    authority.issue(&request)?.replace(&dir, "gateway")
}

fn address_of(listeners: &[(&'static str, SocketAddr)], listener: &str) -> Option<SocketAddr> {
    listeners.iter().find(|(name, _)| *name == listener).map(|(_, address)| *address)
}

/// Prints instructions for getting started. `token_key` is the path of the token signing key, or
/// `None` if no tokens are required.
fn print_instructions(
    config: &DevConfig,
    data: &Path,
    listeners: &[(&'static str, SocketAddr)],
    token_key: Option<&Path>,
) {
    let default = DevConfig::default().listen_tcp;
    let gateway = address_of(listeners, "gateway-tcp").filter(|address| *address != default);
    let gateway = gateway.map_or_else(String::new, |address| format!(" --gateway {address}"));
    let quic =
        address_of(listeners, "gateway-quic").map_or_else(String::new, |quic| quic.to_string());
    let token = |user| token_key.map_or_else(String::new, |key| token_flag(config, user, key));
    let (alice, bob) = (token("alice"), token("bob"));
    let mut pages = address_of(listeners, "store-http").unwrap_or(config.http_store);
    if pages.ip().is_unspecified() {
        pages.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let removed = if config.ephemeral { " (temporary)" } else { "" };
    telemetry::print(&format!(
        "\nIn two browser tabs:  open http://{pages}/chat/\n\n\
         In another terminal:  switchboard device --as alice{gateway}{alice} chat bob\n\
         and in a third one:   switchboard device --as bob{gateway}{bob} chat alice\n\n\
         The console:          http://{pages}/\n\
         To use TLS or QUIC:   --gateway quic://{quic} --ca {}\n\
         Data directory{removed}: {}\nPress Ctrl-C to stop.",
        data.join(TLS_DIR).join("ca.pem").display(),
        data.display()
    ));
}

/// Formats the `--token` flag for a printed `switchboard device` command. The value is a shell
/// command substitution that mints the token.
fn token_flag(config: &DevConfig, user: &str, key: &Path) -> String {
    let claim = |flag, value: &Option<String>| {
        value
            .as_ref()
            .map_or_else(String::new, |value| format!(" --{flag} {}", quote_argument(value)))
    };
    let issuer = claim("issuer", &config.auth_issuer);
    let audience = claim("audience", &config.auth_audience);
    let key = std::path::absolute(key).unwrap_or_else(|_| key.to_owned());
    let key = quote_argument(&key.display().to_string());
    format!(" --token \"$(switchboard token mint --user {user} --key {key}{issuer}{audience})\"")
}
