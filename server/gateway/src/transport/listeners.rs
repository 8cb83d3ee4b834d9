//! The sockets on which devices connect.

use std::{io, net::SocketAddr, sync::Arc};

use rustls::ServerConfig;
use switchboard_process::{
    BindError, bind,
    connections::{LimitedListener, PortLimit, PortRule, ServerPorts},
    tls::{Credentials, Identity},
};

use super::quic;
use crate::{config::GatewayConfig, start_error::GatewayStartError};

/// The ALPN id of the device protocol over TLS and QUIC.
const ALPN_FRAMES: &[u8] = b"switchboard.v1";
/// The ALPN id that browsers offer when they open a WebSocket.
pub(super) const ALPN_HTTP: &[u8] = b"http/1.1";

/// The protocol of a TCP listener.
#[derive(Debug, Clone)]
pub(crate) enum ListenerProtocol {
    Tcp,
    WebSocket,
    /// TLS with frames or WebSocket inside.
    Tls(Arc<ServerConfig>),
}

impl ListenerProtocol {
    fn port_rule(&self) -> PortRule {
        device_port_rule(match self {
            Self::Tcp => "TCP",
            Self::WebSocket => "WebSocket",
            Self::Tls(_) => "TLS",
        })
    }
}

/// Devices may have all open files that the process can spare. A device on QUIC counts as one file
/// too, so that one number bounds the devices of a gateway, and with them its memory.
fn device_port_rule(name: &'static str) -> PortRule {
    let advice = "raise the limit of open files, or add gateways";
    PortRule { name, connections_max: usize::MAX, files_divisor: 1, advice }
}

/// A bound TCP listener.
pub(crate) struct Listener {
    pub(crate) name: &'static str,
    pub(crate) socket: LimitedListener,
    pub(crate) protocol: ListenerProtocol,
}

#[derive(Clone)]
pub(crate) struct QuicListener {
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) limit: Arc<PortLimit>,
}

pub(crate) struct Listeners {
    pub(crate) tcp: Vec<Listener>,
    pub(crate) quic: Option<QuicListener>,
    /// The certificate of TLS and QUIC.
    pub(crate) identity: Option<Arc<Identity>>,
}

impl Listeners {
    pub(crate) fn bind(
        config: &GatewayConfig,
        credentials: &Credentials,
        ports: &ServerPorts,
    ) -> Result<Self, GatewayStartError> {
        let identity = match (&config.tls_cert, &config.tls_key) {
            (Some(certificate), Some(key)) => {
                Some(Identity::load_beside(certificate, key, credentials)?)
            }
            _ => None,
        };
        let mut tcp = Vec::new();
        for (key, name, address, protocol) in [
            ("listen_tcp", "gateway-tcp", config.listen_tcp, ListenerProtocol::Tcp),
            ("listen_ws", "gateway-ws", config.listen_ws, ListenerProtocol::WebSocket),
        ] {
            if let Some(address) = address {
                if !config.insecure && !address.ip().is_loopback() {
                    return Err(GatewayStartError::Insecure { key, address });
                }
                let socket = ports.limit(bind(key, address)?, protocol.port_rule());
                tcp.push(Listener { name, socket, protocol });
            }
        }
        let mut quic = None;
        if let Some(identity) = &identity {
            if let Some(address) = config.listen_tls {
                let tls = Arc::new(identity.server_config(&[ALPN_FRAMES, ALPN_HTTP])?);
                let protocol = ListenerProtocol::Tls(tls);
                let socket = ports.limit(bind("listen_tls", address)?, protocol.port_rule());
                tcp.push(Listener { name: "gateway-tls", socket, protocol });
            }
            if let Some(address) = config.listen_quic {
                let tls = identity.server_config(&[ALPN_FRAMES])?;
                let endpoint = quic::StatelessResetKey::of_gateway(config)
                    .and_then(|reset_key| quic::bind(tls, reset_key, address, config.keepalive()));
                let error = |source: io::Error| match source.kind() {
                    io::ErrorKind::AddrInUse => {
                        BindError::InUse { address, key: "listen_quic".to_owned() }.into()
                    }
                    _ => GatewayStartError::Quic { address, source },
                };
                let limit = ports.add(device_port_rule("QUIC"));
                quic = Some(QuicListener { endpoint: endpoint.map_err(error)?, limit });
            }
        }
        Ok(Self { tcp, quic, identity })
    }

    /// The bound addresses, by name.
    pub(crate) fn addresses(&self) -> io::Result<Vec<(&'static str, SocketAddr)>> {
        let mut addresses = Vec::new();
        for listener in &self.tcp {
            addresses.push((listener.name, listener.socket.local_addr()?));
        }
        if let Some(listener) = &self.quic {
            addresses.push(("gateway-quic", listener.endpoint.local_addr()?));
        }
        Ok(addresses)
    }
}
