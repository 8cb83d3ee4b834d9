//! `dev`: the store and the messenger in one process.
//!
//! The servers start in the order store, chat, gateway, and stop in the reverse order, so that the
//! gateway can still store the last acknowledgements of its devices.
//!
//! `dev` keeps keys in its data directory: for login tokens, for TLS and QUIC, and for Web Push.

mod config;

use std::{
    env, fs,
    io::{self, IsTerminal as _, Write as _},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use clap::{Arg, Args};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use switchboard_chat::{ChatConfig, PushConfig};
use switchboard_gateway::{GatewayConfig, SigningKey};
use switchboard_output::{CommandError, ErrorContext, format::quote_argument};
use switchboard_process::{
    addresses,
    config::ValueKind,
    ready,
    shared_settings::loopback,
    telemetry,
    tls::{CertificateAuthority, CertificateError, CertificateRequest, CertificateRole},
};
use switchboard_store::{Environment, StoreConfig};
use tempfile::NamedTempFile;

use self::config::SERVER_ROLES;
use super::{
    block_on_store,
    chat::start_chat,
    credentials::require_roles,
    gateway::{ANY_TOKEN_WARNING, gateway_error},
    server::{
        ConfigArgs, RunningServer, ServerLayout, address_of, announce_addresses, log_long_wait,
        shutdown_on_signals, start_traces,
    },
    settings::{SettingFlags, list_settings},
    store::{start_store, write_addresses},
    web_chat::{self, read_vapid_public_key},
};
use crate::command::credentials::CredentialArgs;

pub(crate) use self::config::DevConfig;

/// The file with an API key, in the data directory.
const API_KEY_FILE: &str = "api-key";
/// The directory for certificates in the data directory.
const TLS_DIR: &str = "tls";
const AUTHORITY_DAYS: u32 = 3_650;
const CERTIFICATE_DAYS: u32 = 365;

/// Run store, chat and gateway in one process, for development
///
/// While all its addresses are on loopback, devices need no login token, unless you set
/// --auth-keys, --auth-secret-file, --auth-url or --auth-issuer. Beyond loopback, they need one that
/// is signed with `token-key` in the data directory.
/// The file of --config takes the settings of all three servers.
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
    ("Login tokens", &["auth_", "accept_any_token"]),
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
    let start = start_store(store_config, environment, ServerLayout::Dev);
    let mut store =
        log_long_wait(async { switchboard_store::StoreServer::AWAITED_AT_START.to_owned() }, start)
            .await?;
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
    let token_key = prepare_logins(&mut gateway_config, config.is_on_loopback(), data)?;
    let gateway_config = GatewayConfig {
        store: store_addresses,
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
        let push_key = Some(read_vapid_public_key(&vapid_key_file)?);
        if let Some(servers) = web_chat::Servers::new(&gateway, push_key) {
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
    let awaited = async { "the chat, the gateway, and any keys of login tokens".to_owned() };
    let is_stopping = tokio::select! {
        () = log_long_wait(awaited, all_ready) => false,
        () = shutdown.triggered() => true,
    };
    if !is_stopping {
        let api_key = store.ensure_api_key("dev", &data.join(API_KEY_FILE)).await;
        if let Err(error) = &api_key {
            tracing::warn!(%error, "cannot create an API key for the HTTP API");
        }
        ready();
        print_instructions(config, data, &listeners, token_key.as_deref(), api_key.ok());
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

/// Decides who may log in. Returns the path of the key that signs the tokens of the printed
/// commands, or `None` if the gateway requires no tokens.
fn prepare_logins(
    gateway: &mut GatewayConfig,
    is_on_loopback: bool,
    data: &Path,
) -> Result<Option<PathBuf>, CommandError> {
    if !gateway.checks_tokens() && (is_on_loopback || gateway.accept_any_token) {
        if !is_on_loopback {
            tracing::warn!("{ANY_TOKEN_WARNING}");
        }
        gateway.accept_any_token = true;
        // A page from anywhere reaches loopback through the browser of this machine.
        gateway.expects_local_pages = true;
        return Ok(None);
    }
    if gateway.auth_secret_file.is_some() {
        return Ok(gateway.auth_secret_file.clone());
    }
    let key = data.join("token-key");
    let public_key = data.join("token-key.pub");
    if !key.exists() || !public_key.exists() {
        // An interrupted start leaves one of the two files. But so does a user who has moved the
        // other one, so the file is kept.
        for path in [&key, &public_key].into_iter().filter(|path| path.exists()) {
            fs::rename(path, path.with_added_extension("old"))
                .context(format_args!("cannot rename {}", path.display()))?;
        }
        SigningKey::create(&key).map_err(CommandError::new)?;
    }
    gateway.additional_auth_key = Some(public_key);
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
    for address in [config.listen_tls, config.listen_quic].into_iter().flatten() {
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

/// Returns the path of the key that signs Web Push requests, and creates it at the first start. The
/// key must stay the same, because the subscriptions of browsers are bound to it.
fn ensure_vapid_key(data: &Path) -> Result<PathBuf, CommandError> {
    let path = data.join("vapid.pem");
    if !path.exists() {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .context("cannot create a key for Web Push")?;
        // A temporary file is readable only by its owner, as a private key requires.
        let written = NamedTempFile::new_in(data).and_then(|mut file| {
            file.write_all(key.serialize_pem().as_bytes())?;
            file.as_file().sync_all()?;
            Ok(file.persist(&path)?)
        });
        written.context("cannot write vapid.pem in the data directory")?;
    }
    Ok(path)
}

/// Prints instructions for getting started. `token_key` is the path of the token signing key, or
/// `None` if no tokens are required.
fn print_instructions(
    config: &DevConfig,
    data: &Path,
    listeners: &[(&'static str, SocketAddr)],
    token_key: Option<&Path>,
    api_key: Option<String>,
) {
    let default = DevConfig::default().listen_tcp;
    let gateway = address_of(listeners, "gateway-tcp").map(reachable);
    let gateway = gateway.filter(|address| Some(*address) != default);
    let gateway = gateway.map_or_else(String::new, |address| format!(" --gateway {address}"));
    let quic = address_of(listeners, "gateway-quic").map(reachable);
    let quic = quic.map_or_else(String::new, |quic| quic.to_string());
    let mint = |user| token_key.map(|key| mint_command(config, user, key));
    let token = |user| mint(user).map_or_else(String::new, |it| format!(" --token \"$({it})\""));
    let alice = token("alice");
    let bob = token("bob");
    let page_token =
        mint("alice").map_or_else(String::new, |it| format!("Each needs a token:   {it}\n"));
    let pages = reachable(address_of(listeners, "store-http").unwrap_or(config.http_store));
    let store = store_flags(config, listeners);
    let ca = match config.servers.gateway.tls_cert {
        Some(_) => String::new(),
        None => {
            let path = data.join(TLS_DIR).join("ca.pem");
            format!(" --ca {}", quote_argument(&path.display().to_string()))
        }
    };
    // Output that is no terminal often goes to a log, which must not have the key.
    let sign_in = match api_key {
        Some(key) if io::stderr().is_terminal() => format!("#key={key}"),
        _ => format!(" (its key is the file {API_KEY_FILE} in the data directory)"),
    };
    let removed = if config.ephemeral { " (temporary)" } else { "" };
    telemetry::print(&format!(
        "\nPut a value:          switchboard value put greeting hello --ttl 1h{store}\n\
         and get it:           switchboard value get greeting{store}\n\n\
         In two browser tabs:  open http://{pages}/chat/\n{page_token}\n\
         In another terminal:  switchboard device --as alice{gateway}{alice} chat bob\n\
         and in a third one:   switchboard device --as bob{gateway}{bob} chat alice\n\n\
         The console:          http://{pages}/{sign_in}\n\
         To use TLS or QUIC:   --gateway quic://{quic}{ca}\n\
         Data directory{removed}: {}\nPress Ctrl-C to stop.",
        data.display()
    ));
}

/// Replaces the address of all interfaces with loopback.
fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address
}

/// Formats the flags with which a printed command reaches the store of this process.
fn store_flags(config: &DevConfig, listeners: &[(&'static str, SocketAddr)]) -> String {
    let store = reachable(address_of(listeners, "store-grpc").unwrap_or(config.listen_store));
    let mut flags = CredentialArgs(config.credentials.clone()).arguments();
    // Without the flag, the variable would lead the command to another store.
    if store != DevConfig::default().listen_store || env::var_os("SWITCHBOARD_STORE").is_some() {
        flags.splice(..0, ["--store".to_owned(), store.to_string()]);
    }
    flags.iter().map(|flag| format!(" {}", quote_argument(flag))).collect()
}

/// Formats the command that prints a token for `user`.
fn mint_command(config: &DevConfig, user: &str, key: &Path) -> String {
    let flag = |name, value: Option<&String>| {
        value.map_or_else(String::new, |value| format!(" --{name} {}", quote_argument(value)))
    };
    let gateway = &config.servers.gateway;
    let claims = [
        flag("issuer", gateway.auth_issuer.first()),
        flag("audience", gateway.auth_audience.first()),
        flag("user-claim", gateway.auth_user_claim.as_ref()),
    ]
    .concat();
    let key = std::path::absolute(key).unwrap_or_else(|_| key.to_owned());
    let key = quote_argument(&key.display().to_string());
    format!("switchboard token mint --user {user} --key {key}{claims}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_loopback_dev_checks_tokens_with_a_key_that_it_keeps() {
        let data = tempfile::tempdir().unwrap();
        let prepare = |mut gateway: GatewayConfig| {
            let key = prepare_logins(&mut gateway, false, data.path()).unwrap();
            (gateway, key.map(|path| fs::read(path).unwrap()))
        };
        let (gateway, key) = prepare(GatewayConfig { insecure: true, ..GatewayConfig::default() });
        assert!(gateway.checks_tokens() && key.is_some());
        assert!(!gateway.expects_local_pages, "the web chat has the name of any machine");
        assert_eq!(prepare(GatewayConfig::default()).1, key);

        let (open, key) =
            prepare(GatewayConfig { accept_any_token: true, ..GatewayConfig::default() });
        assert!(!open.checks_tokens() && key.is_none() && open.expects_local_pages);
    }
}
