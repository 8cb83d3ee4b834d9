//! The commands and addresses that `dev` prints when it is ready.

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use switchboard_output::format::quote_argument;
use switchboard_process::telemetry;

use super::config::DevConfig;
use super::keys::TLS_DIR;
use crate::command::credentials::CredentialArgs;
use crate::command::server::address_of;

/// Prints instructions for getting started. `token_key` is the path of the token signing key, or
/// `None` if no tokens are required.
pub(super) fn print_instructions(
    config: &DevConfig,
    data: &Path,
    listeners: &[(&'static str, SocketAddr)],
    token_key: Option<&Path>,
) {
    let default = DevConfig::default().listen_tcp;
    let gateway = address_of(listeners, "gateway-tcp").filter(|address| Some(*address) != default);
    let gateway = gateway.map_or_else(String::new, |address| format!(" --gateway {address}"));
    let quic =
        address_of(listeners, "gateway-quic").map_or_else(String::new, |quic| quic.to_string());
    let token = |user| token_key.map_or_else(String::new, |key| token_flag(config, user, key));
    let alice = token("alice");
    let bob = token("bob");
    let pages = reachable(address_of(listeners, "store-http").unwrap_or(config.http_store));
    let store = store_flags(config, listeners);
    let ca = match config.servers.gateway.tls_cert {
        Some(_) => String::new(),
        None => {
            let path = data.join(TLS_DIR).join("ca.pem");
            format!(" --ca {}", quote_argument(&path.display().to_string()))
        }
    };
    let removed = if config.ephemeral { " (temporary)" } else { "" };
    telemetry::print(&format!(
        "\nPut a value:          switchboard value put greeting hello --ttl 1h{store}\n\
         and get it:           switchboard value get greeting{store}\n\n\
         In two browser tabs:  open http://{pages}/chat/\n\n\
         In another terminal:  switchboard device --as alice{gateway}{alice} chat bob\n\
         and in a third one:   switchboard device --as bob{gateway}{bob} chat alice\n\n\
         The console:          http://{pages}/\n\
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

/// Formats the `--token` flag for a printed `switchboard device` command. The value is a shell
/// command substitution that mints the token.
fn token_flag(config: &DevConfig, user: &str, key: &Path) -> String {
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
    format!(" --token \"$(switchboard token mint --user {user} --key {key}{claims})\"")
}
