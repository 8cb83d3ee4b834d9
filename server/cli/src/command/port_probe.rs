//! Finds out what listens at an address at which no store has answered.

use switchboard_api::v1::{ShardMapRequest, cluster_service_client::ClusterServiceClient};
use switchboard_output::CommandError;
use switchboard_sdk::Credentials;
use switchboard_transport::{KeepAlive, endpoint};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::limits::NODE_PROBE_TIMEOUT;

/// How a client of HTTP/2 begins: the preface, and an empty frame of settings (RFC 9113, section 3.4).
const HTTP2_OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

const PORT_HELP: &str =
    "give the address that the node has in `listen`. Its port is 7400 by default";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortProtocol {
    Tls,
    /// The gRPC port of a store without certificates.
    PlainGrpc,
    Http,
    Redis,
    Unknown,
}

impl PortProtocol {
    fn from_answer(first_bytes: [u8; 4]) -> Self {
        match &first_bytes {
            // An alert, with the major version of TLS.
            [0x15, 3, ..] => Self::Tls,
            // A short frame of settings, or an answer of HTTP/1.
            [0, 0, _, 4] | b"HTTP" => Self::Http,
            [b'-', ..] => Self::Redis,
            _ => Self::Unknown,
        }
    }

    /// `None` if nothing answers, as with a node that is down or frozen.
    async fn detect(address: &str) -> Option<Self> {
        let exchange = async {
            let mut socket = TcpStream::connect(address).await.ok()?;
            socket.write_all(HTTP2_OPENING).await.ok()?;
            let mut first_bytes = [0; 4];
            socket.read_exact(&mut first_bytes).await.ok()?;
            Some(match Self::from_answer(first_bytes) {
                Self::Http if call_without_tls(address).await.is_some() => Self::PlainGrpc,
                protocol => protocol,
            })
        };
        tokio::time::timeout(NODE_PROBE_TIMEOUT, exchange).await.ok()?
    }
}

/// Succeeds at the gRPC port of a store. Its HTTP port also speaks HTTP/2.
async fn call_without_tls(address: &str) -> Option<()> {
    let keep_alive = KeepAlive { interval: NODE_PROBE_TIMEOUT, timeout: NODE_PROBE_TIMEOUT };
    let plain = endpoint(address, NODE_PROBE_TIMEOUT, keep_alive, &Credentials::default()).ok()?;
    let mut node = ClusterServiceClient::new(plain.connect().await.ok()?);
    node.shard_map(ShardMapRequest {}).await.ok().map(drop)
}

/// Returns the error to show if the port answers, but not as these credentials need it. `failure` says
/// how a call to it has failed.
pub(super) async fn explain_port(
    address: &str,
    credentials: &Credentials,
    failure: &str,
) -> Option<CommandError> {
    let has_certificate = credentials.certificate().is_some();
    let wrong_port = |what: &str| {
        CommandError::new(format!("{address} is not the gRPC port of a store: it speaks {what}"))
            .with_help(PORT_HELP)
    };
    Some(match PortProtocol::detect(address).await? {
        PortProtocol::Tls if has_certificate => {
            CommandError::new(format!("{address} answers with TLS, but the call fails: {failure}"))
                .with_help(format!(
                    "check that --cluster-ca, --cluster-cert and --cluster-key are those of this \
                     cluster, and {PORT_HELP}"
                ))
        }
        PortProtocol::Tls => {
            CommandError::new(format!("the node at {address} demands a certificate")).with_help(
                "set --cluster-ca, --cluster-cert and --cluster-key. After `switchboard cluster \
                 prepare`, `. operator/env` does that",
            )
        }
        PortProtocol::PlainGrpc if has_certificate => CommandError::new(format!(
            "the node at {address} has no certificate"
        ))
        .with_help(
            "leave out --cluster-ca, --cluster-cert and --cluster-key, and unset their variables",
        ),
        // The node has just started.
        PortProtocol::PlainGrpc => return None,
        PortProtocol::Http => wrong_port("HTTP"),
        PortProtocol::Redis => wrong_port("the Redis protocol"),
        PortProtocol::Unknown => wrong_port("another protocol"),
    })
}
