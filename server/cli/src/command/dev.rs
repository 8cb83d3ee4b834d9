//! `dev`: the store and the messenger in one process.
//!
//! The servers start in the order store, chat, gateway, and stop in the reverse order, so that the
//! gateway can still store the last acknowledgements of its devices.

mod config;
mod instructions;
mod keys;

use std::path::Path;

use clap::{Arg, Args};
use switchboard_chat::{ChatConfig, PushConfig};
use switchboard_gateway::GatewayConfig;
use switchboard_process::addresses;
use switchboard_process::config::ValueKind;
use switchboard_process::ready;
use switchboard_process::shared_settings::loopback;
use switchboard_sdk::{Client, ClientOptions};
use switchboard_store::{Environment, StoreConfig};

pub(crate) use self::config::DevConfig;
use self::config::SERVER_ROLES;
use self::instructions::print_instructions;
use self::keys::{ensure_vapid_key, issue_certificate, prepare_token_key};
use super::block_on_store;
use super::chat::start_chat;
use super::credentials::require_roles;
use super::gateway::gateway_error;
use super::server::{
    ConfigArgs, RunningServer, ServerLayout, address_of, announce_addresses, shutdown_on_signals,
    start_traces,
};
use super::settings::{SettingFlags, list_settings};
use super::store::{start_store, write_addresses};
use super::web_chat::{self, read_vapid_public_key};
use switchboard_output::{CommandError, ErrorContext};

/// The file with an API key, in the data directory.
const API_KEY_FILE: &str = "api-key";

/// Run store, chat and gateway in one process, for development
///
/// Devices can log in with any token, unless you set --auth-keys, --auth-secret-file, --auth-url or
/// --auth-issuer. The file of --config takes the settings of all three servers.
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
#[command(mut_arg("data", |data| data.conflicts_with("ephemeral")), mut_args(add_heading))]
pub(crate) struct DevCommand {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    flags: SettingFlags<DevConfig>,
    /// Let the system choose the ports for all addresses that you do not set
    #[arg(long)]
    free_ports: bool,
}

/// The headings of `dev --help`, each with the beginnings of the keys below it. The first match wins.
const HEADINGS: [(&str, &[&str]); 6] = [
    ("Redis clients", &["listen_resp", "resp_", "tls_resp_"]),
    ("Addresses", &["listen_", "http_", "free_ports", "insecure"]),
    ("Certificate for devices", &["tls_"]),
    ("Login tokens", &["auth_"]),
    ("Store", &["shards", "replace_after_ms"]),
    ("Wake-ups and events", &["push.", "events."]),
];

fn add_heading(flag: Arg) -> Arg {
    for (heading, prefixes) in HEADINGS {
        if prefixes.iter().any(|prefix| flag.get_id().as_str().starts_with(prefix)) {
            return flag.help_heading(heading);
        }
    }
    flag
}

impl DevCommand {
    pub(crate) fn run(mut self) -> Result<(), CommandError> {
        if self.free_ports {
            self.use_free_ports();
        }
        let Some(mut config) =
            self.config.load(&self.flags.values, |config: &DevConfig| &config.log)?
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
        block_on_store(serve(&config, &data))
    }

    /// Gives port 0 to each listener that is on by default and has no flag on the command line.
    fn use_free_ports(&mut self) {
        for setting in list_settings::<DevConfig>() {
            let is_address = matches!(setting.declaration.kind, ValueKind::Address);
            if is_address && !setting.default.is_null() && self.flags.values[&setting.key].is_null()
            {
                self.flags.values[&setting.key] = loopback(0).to_string().into();
            }
        }
    }
}

async fn serve(config: &DevConfig, data: &Path) -> Result<(), CommandError> {
    require_roles(&config.credentials, &SERVER_ROLES)?;
    let shutdown = shutdown_on_signals()?;
    let store_config =
        StoreConfig { listen: config.listen_store, http: config.http_store, ..config.store(data) };
    let web_chat_servers = web_chat::RunningServers::default();
    let mut environment = Environment::default();
    environment.pages = web_chat::router(&web_chat_servers);
    environment.founding_wait = None;
    let local = environment.local.clone();
    let mut store = start_store(store_config, environment, ServerLayout::Dev).await?;
    let store_address = address_of(store.addresses(), "store-grpc")
        .ok_or_else(|| CommandError::new("the store has no gRPC listener"))?;
    let store_addresses = vec![store_address.to_string()];
    let vapid_key_file =
        config.push.vapid_key_file.clone().map_or_else(|| ensure_vapid_key(data), Ok)?;
    let chat_config = ChatConfig {
        store: store_addresses.clone(),
        listen: config.listen_chat,
        http: config.http_chat,
        push: PushConfig { vapid_key_file: Some(vapid_key_file.clone()), ..config.push.clone() },
        ..config.chat()
    };
    let mut chat = start_chat(chat_config, local.clone(), ServerLayout::Dev).await?;
    let mut gateway_config = config.gateway();
    gateway_config.attachments.directory.get_or_insert_with(|| data.join("attachments"));
    let (certificate, key) = match gateway_config.tls_cert.take().zip(gateway_config.tls_key.take())
    {
        Some(configured) => configured,
        None => issue_certificate(config, data).context("cannot create a certificate")?,
    };
    let token_key = prepare_token_key(&mut gateway_config, data)?;
    let gateway_config = GatewayConfig {
        store: store_addresses.clone(),
        listen: config.listen_gateway,
        listen_tcp: config.listen_tcp,
        listen_tls: config.listen_tls,
        listen_ws: config.listen_ws,
        listen_quic: config.listen_quic,
        tls_cert: Some(certificate),
        tls_key: Some(key),
        http: config.http_gateway,
        ..gateway_config
    };
    let mut gateway = switchboard_gateway::start_in(gateway_config, local)
        .await
        .map_err(|error| gateway_error(&error, ServerLayout::Dev))?;

    if config.listen_ws.is_some() {
        let credentials = config.credentials.load().context("cannot read the certificate")?;
        let options = ClientOptions::default().with_credentials(credentials);
        let store = Client::connect(&store_addresses, options).context("cannot call the store")?;
        let push_key = Some(read_vapid_public_key(&vapid_key_file)?);
        if let Some(servers) = web_chat::Servers::new(&gateway, Some(store), push_key) {
            web_chat_servers.get_or_init(|| servers);
        }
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
