//! The commands and addresses that `dev` prints when it is ready.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use switchboard_output::format::quote_argument;
use switchboard_process::telemetry;

use super::config::DevConfig;
use super::gateway_keys::TLS_DIR;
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
    let ca = match config.servers.gateway.tls_cert {
        Some(_) => String::new(),
        None => format!(" --ca {}", data.join(TLS_DIR).join("ca.pem").display()),
    };
    let removed = if config.ephemeral { " (temporary)" } else { "" };
    telemetry::print(&format!(
        "\nIn two browser tabs:  open http://{pages}/chat/\n\n\
         In another terminal:  switchboard device --as alice{gateway}{alice} chat bob\n\
         and in a third one:   switchboard device --as bob{gateway}{bob} chat alice\n\n\
         The console:          http://{pages}/\n\
         To use TLS or QUIC:   --gateway quic://{quic}{ca}\n\
         Data directory{removed}: {}\nPress Ctrl-C to stop.",
        data.display()
    ));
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
