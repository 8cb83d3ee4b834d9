//! Checks the addresses of store nodes that a user has typed, and says why one does not answer.

use futures::future::join_all;
use switchboard_output::CommandError;
use switchboard_process::config::is_host_port;
use switchboard_process::port_probe::{PortMismatch, PortProtocol};
use switchboard_sdk::Credentials;

/// Parses the address of a store node.
pub(super) fn parse_store_address(text: &str) -> Result<String, String> {
    if is_host_port(text) {
        return Ok(text.to_owned());
    }
    Err("must be HOST:PORT without a scheme, such as 127.0.0.1:7400".to_owned())
}

/// Probes the port after a failed call, and returns an error if the port does not suit these
/// credentials. `failure` is the error of that call.
pub(super) async fn explain_port(
    address: &str,
    credentials: &Credentials,
    failure: &str,
) -> Option<CommandError> {
    let mismatch = PortMismatch::find(address, credentials).await?;
    let message = mismatch.describe(address);
    Some(match mismatch {
        PortMismatch::Protocol(_) => CommandError::new(message).with_help(PortMismatch::PORT_HELP),
        PortMismatch::TlsFailure => {
            CommandError::new(format!("{message}: {failure}")).with_help(format!(
                "check that --cluster-ca, --cluster-cert and --cluster-key are those of this \
                 cluster, and {}",
                PortMismatch::PORT_HELP
            ))
        }
        PortMismatch::CertificateDemanded => CommandError::new(message).with_help(
            "set --cluster-ca, --cluster-cert and --cluster-key. After `switchboard cluster \
             prepare`, `. operator/env` does that",
        ),
        PortMismatch::NoCertificate => CommandError::new(message).with_help(
            "leave out --cluster-ca, --cluster-cert and --cluster-key, and unset their variables",
        ),
    })
}

/// Says why no store node can be called at `address`. `None` if the port shows no reason.
///
/// A node may reach an address that this process cannot. So this only explains a wait or a failure.
pub(super) async fn describe_obstacle(address: &str, credentials: &Credentials) -> Option<String> {
    let Some(protocol) = PortProtocol::detect(address).await else {
        return Some(format!("nothing answers at {address}"));
    };
    match PortMismatch::of(protocol, credentials)? {
        // Without a failed call, this is just a node with a certificate.
        PortMismatch::TlsFailure => None,
        mismatch => Some(mismatch.explain_for_server(address)),
    }
}

/// Appends the obstacles at `addresses` to the description of a wait or a failure.
pub(super) async fn append_obstacles(
    text: &str,
    addresses: &[String],
    credentials: &Credentials,
) -> String {
    let probes = addresses.iter().map(|address| describe_obstacle(address, credentials));
    let obstacles = Vec::from_iter(join_all(probes).await.into_iter().flatten());
    if obstacles.is_empty() {
        return text.to_owned();
    }
    format!("{text}: {}", obstacles.join("; "))
}
