//! Finds out what listens at an address at which a call has failed.

use std::{fmt, time::Duration};

use switchboard_api::v1::{ShardMapRequest, cluster_service_client::ClusterServiceClient};
use switchboard_transport::{Credentials, KeepAlive, endpoint};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

/// How long a probe waits for the answers of a port.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How a client of HTTP/2 begins: the preface, and an empty frame of settings (RFC 9113, section 3.4).
const HTTP2_OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The head of a frame of 64 bytes, of a type that HTTP/2 ignores. A gateway reads the first byte of
/// the opening as a length, and answers only when it has that many bytes.
const PADDING_HEAD: &[u8] = b"\0\0\x40\xfa\0\0\0\0\0";

/// The protobuf key of `ServerFrame.error`, with which a gateway answers what it cannot read.
const ERROR_FRAME_KEY: u8 = 8 << 3 | 2;

/// What a port speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortProtocol {
    Tls,
    /// The gRPC port of a store without certificates.
    StoreGrpc,
    /// The gRPC port of a gateway or a chat without certificates.
    OtherGrpc,
    /// Includes WebSocket.
    Http,
    Redis,
    /// The frames of devices, without TLS.
    DeviceFrames,
    Unknown,
}

impl fmt::Display for PortProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tls => "TLS",
            Self::StoreGrpc => "the gRPC of a store",
            Self::OtherGrpc => "the gRPC of another server, such as a gateway or a chat",
            Self::Http => "HTTP",
            Self::Redis => "the Redis protocol",
            Self::DeviceFrames => "the protocol between devices and gateways",
            Self::Unknown => "another protocol",
        })
    }
}

impl PortProtocol {
    /// `None` if nothing answers, as with a node that is down or frozen.
    pub async fn detect(address: &str) -> Option<Self> {
        tokio::time::timeout(PROBE_TIMEOUT, Box::pin(Self::ask(address))).await.ok()?
    }

    async fn ask(address: &str) -> Option<Self> {
        let mut socket = TcpStream::connect(address).await.ok()?;
        socket.write_all(&[HTTP2_OPENING, PADDING_HEAD, &[0; 64]].concat()).await.ok()?;
        let mut first_bytes = [0; 4];
        socket.read_exact(&mut first_bytes).await.ok()?;
        Some(match &first_bytes {
            // An alert, with the major version of TLS.
            [0x15, 3, ..] => Self::Tls,
            // A short frame of settings.
            [0, 0, _, 4] => return Self::ask_by_grpc(address).await,
            b"HTTP" => Self::Http,
            [_, ERROR_FRAME_KEY, _, 8] => Self::DeviceFrames,
            [b'-', ..] => Self::Redis,
            _ => Self::Unknown,
        })
    }

    /// The HTTP port of a server also speaks HTTP/2.
    async fn ask_by_grpc(address: &str) -> Option<Self> {
        let keep_alive = KeepAlive { interval: PROBE_TIMEOUT, timeout: PROBE_TIMEOUT };
        let plain = endpoint(address, PROBE_TIMEOUT, keep_alive, &Credentials::default()).ok()?;
        let channel = plain.connect().await.ok()?;
        match ClusterServiceClient::new(channel.clone()).shard_map(ShardMapRequest {}).await {
            Ok(_) => return Some(Self::StoreGrpc),
            Err(status) if status.code() == Code::Unimplemented => {}
            // A busy store, or a proxy whose node is still starting.
            Err(_) => return None,
        }
        let health = HealthClient::new(channel).check(HealthCheckRequest::default()).await;
        Some(if health.is_ok() { Self::OtherGrpc } else { Self::Http })
    }
}

/// Why a port that answers cannot be called as a store node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortMismatch {
    /// The port belongs to something else.
    Protocol(PortProtocol),
    /// The node has a certificate, and the caller has none.
    CertificateDemanded,
    /// The caller has a certificate, and the node has none.
    NoCertificate,
    /// Both speak TLS, so one may have refused the certificate of the other.
    TlsFailure,
}

impl PortMismatch {
    /// The advice for [`Self::Protocol`].
    pub const PORT_HELP: &str =
        "give the address that the node has in `listen`. Its port is 7400 by default";

    /// Probes an address at which a call with `credentials` has failed. `None` if nothing answers, or
    /// if a node has started there since.
    pub async fn find(address: &str, credentials: &Credentials) -> Option<Self> {
        Self::of(PortProtocol::detect(address).await?, credentials)
    }

    /// Like [`Self::find`], for a port that speaks `protocol`.
    #[must_use]
    pub fn of(protocol: PortProtocol, credentials: &Credentials) -> Option<Self> {
        let has_certificate = credentials.certificate().is_some();
        Some(match protocol {
            PortProtocol::Tls if has_certificate => Self::TlsFailure,
            PortProtocol::Tls => Self::CertificateDemanded,
            PortProtocol::StoreGrpc if has_certificate => Self::NoCertificate,
            PortProtocol::StoreGrpc => return None,
            other => Self::Protocol(other),
        })
    }

    /// Says what is wrong at `address`.
    #[must_use]
    pub fn describe(self, address: &str) -> String {
        match self {
            Self::Protocol(protocol) => {
                format!("{address} is not the gRPC port of a store: it speaks {protocol}")
            }
            Self::CertificateDemanded => format!("the node at {address} demands a certificate"),
            Self::NoCertificate => format!("the node at {address} has no certificate"),
            Self::TlsFailure => format!("{address} answers with TLS, but the call fails"),
        }
    }

    /// Like [`Self::describe`], with advice for the operator of a server that has made the call.
    #[must_use]
    pub fn explain_for_server(self, address: &str) -> String {
        let advice = match self {
            Self::Protocol(_) => Self::PORT_HELP,
            _ => "give all processes `cluster_ca`, `cluster_cert` and `cluster_key` of one cluster",
        };
        format!("{}; {advice}", self.describe(address))
    }
}
