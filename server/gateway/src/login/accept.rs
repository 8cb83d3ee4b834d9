//! Accepts the connections of devices: one task for each listener, one for each login.

#[cfg(test)]
mod tests;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use quinn::{Endpoint, Incoming, VarInt};
use rustls::ServerConfig;
use switchboard_api::device::v1::error::Code;
use switchboard_process::{event_loops, tasks::spawn_tracked};
use tokio::{
    io::join,
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::{debug, error, warn};

use super::{
    LoginService,
    address_limit::AddressSlot,
    handshake::{self, hello_timeout_reason},
    trusted_proxies::{client_of_request, is_trusted},
};
use crate::{
    connection::CloseReason,
    connection_task,
    limits::{ACCEPT_RETRY_PAUSE, CLOSE_TIMEOUT, TCP_UNSENT_BYTES_MAX},
    metrics::GatewayMetrics,
    transport::{
        DeviceSocket, DeviceStream, Listener, ListenerProtocol, TlsStream, read_proxy_header,
        upgrade,
    },
};

/// The first bytes of a WebSocket handshake. No frame of the device protocol begins with them,
/// because `E` is not a valid field tag in a frame.
const WEBSOCKET_PREFIX: &[u8] = b"GE";

/// Accepts connections until the gateway shuts down.
pub(crate) async fn accept_tcp(login: Arc<LoginService>, listener: Listener) {
    let Listener { name, socket, protocol } = listener;
    // The listener moves to the event loop of this task, so that no other thread has to notice a device.
    let socket = match socket.into_std().and_then(TcpListener::from_std) {
        Ok(socket) => socket,
        Err(error) => return error!(%error, listener = name, "cannot accept connections"),
    };
    loop {
        let event_loop = event_loops::pick();
        let accepted = tokio::select! {
            () = login.gateway.drain.wait_for_shutdown() => return,
            accepted = event_loops::accept_for(&event_loop, socket.accept()) => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                let (task_login, protocol) = (login.clone(), protocol.clone());
                let task = async move {
                    handle_tcp_connection(&task_login, stream, address, protocol).await;
                };
                let task = Box::pin(login.gateway.tasks.track_future(task));
                event_loop.spawn(async { event_loops::spawn_connection(task) });
            }
            Err(error) => {
                warn!(%error, listener = name, "cannot accept a connection");
                sleep(ACCEPT_RETRY_PAUSE).await;
            }
        }
    }
}

/// The client's IP address, and its slot in the per-address connection limit.
struct ClientAddress {
    ip: IpAddr,
    /// `None` if the address has reached its limit.
    slot: Option<AddressSlot>,
    /// Whether the connection comes from a trusted proxy that has sent no valid PROXY header.
    lacks_proxy_header: bool,
}

async fn handle_tcp_connection(
    login: &Arc<LoginService>,
    mut stream: TcpStream,
    address: SocketAddr,
    protocol: ListenerProtocol,
) {
    let hello_deadline = login.hello_deadline();
    let peer = address.ip().to_canonical();
    let client = match set_socket_options(&stream) {
        Ok(()) => identify_client(login, &mut stream, peer, hello_deadline).await,
        Err(error) => Err(error),
    };
    let client = match client {
        Ok(client) => client,
        Err(error) => return debug!(%peer, %error, "connection ended before its login"),
    };
    match protocol {
        ListenerProtocol::Tcp => {
            let socket = DeviceSocket::delimited(DeviceStream::Tcp(stream));
            log_in(login, socket, client, hello_deadline).await;
        }
        ListenerProtocol::WebSocket => {
            let stream = DeviceStream::Tcp(stream);
            Box::pin(handle_websocket_connection(login, stream, client, hello_deadline)).await;
        }
        ListenerProtocol::Tls(config) => {
            Box::pin(handle_tls_connection(login, stream, config, client, hello_deadline)).await;
        }
    }
}

fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // By default, the kernel buffers megabytes for a slow device. The gateway could then not tell
    // whether the device is reading.
    let socket = socket2::SockRef::from(stream);
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(TCP_UNSENT_BYTES_MAX)?;
    // Elsewhere the whole send buffer is limited. It also holds the bytes that are in flight.
    #[cfg(not(target_os = "linux"))]
    socket.set_send_buffer_size(2 * TCP_UNSENT_BYTES_MAX as usize)?;
    Ok(())
}

/// Determines the client's address. Reads a PROXY header only if `peer` is a trusted proxy, because
/// any other peer could forge it.
async fn identify_client(
    login: &LoginService,
    stream: &mut TcpStream,
    peer: IpAddr,
    hello_deadline: Instant,
) -> io::Result<ClientAddress> {
    let is_proxy = is_trusted(&login.gateway.config.trusted_proxies, peer);
    let header = match is_proxy {
        true => timeout_at(hello_deadline, read_proxy_header(stream)).await.unwrap_or(Ok(None))?,
        false => None,
    };
    let ip = header.and_then(|header| header.client).unwrap_or(peer);
    let slot = login.address_limiter.acquire(ip);
    Ok(ClientAddress { ip, slot, lacks_proxy_header: is_proxy && header.is_none() })
}

async fn handle_tls_connection(
    login: &Arc<LoginService>,
    stream: TcpStream,
    config: Arc<ServerConfig>,
    client: ClientAddress,
    hello_deadline: Instant,
) {
    let address = client.ip;
    let mut stream = match timeout_at(hello_deadline, TlsStream::accept(stream, config)).await {
        Ok(Ok(stream)) => Box::new(stream),
        Ok(Err(error)) => return debug!(%address, %error, "TLS handshake failed"),
        Err(_) => return debug!(%address, "TLS handshake timed out"),
    };
    let is_http = stream.has_negotiated_http()
        || match timeout_at(hello_deadline, stream.peek(WEBSOCKET_PREFIX.len())).await {
            Ok(Ok(bytes)) => bytes.starts_with(WEBSOCKET_PREFIX),
            Ok(Err(error)) => {
                return debug!(%address, %error, "TLS connection ended before its login");
            }
            Err(_) => {
                let mut socket = DeviceSocket::delimited(DeviceStream::Tls(stream));
                let reason = hello_timeout_reason(login.hello_timeout());
                return connection_task::close(&mut socket, reason).await;
            }
        };
    let stream = DeviceStream::Tls(stream);
    if is_http {
        handle_websocket_connection(login, stream, client, hello_deadline).await;
    } else {
        log_in(login, DeviceSocket::delimited(stream), client, hello_deadline).await;
    }
}

async fn handle_websocket_connection(
    login: &Arc<LoginService>,
    mut stream: DeviceStream,
    mut client: ClientAddress,
    hello_deadline: Instant,
) {
    let (config, peer) = (&login.gateway.config, client.ip);
    let mut address = peer;
    let upgrading = upgrade(&mut stream, hello_deadline, &config.allowed_origins, |headers| {
        address = client_of_request(&config.trusted_proxies, peer, headers);
    });
    if let Err(status) = Box::pin(upgrading).await {
        debug!(%address, %status, "WebSocket refused");
        GatewayMetrics::count_refusal(status.as_str());
        let _ = timeout(CLOSE_TIMEOUT, DeviceSocket::delimited(stream).close()).await;
        return;
    }
    if address != peer {
        client.slot = login.address_limiter.acquire(address);
    }
    // An HTTP proxy passes the client's address in `X-Forwarded-For`, so it needs no PROXY header.
    client = ClientAddress { ip: address, lacks_proxy_header: false, ..client };
    log_in(login, DeviceSocket::websocket(stream).await, client, hello_deadline).await;
}

/// Accepts connections until the gateway shuts down. Open connections continue.
pub(crate) async fn accept_quic(login: Arc<LoginService>, endpoint: Endpoint) {
    loop {
        let incoming = tokio::select! {
            () = login.gateway.drain.wait_for_shutdown() => break,
            incoming = endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { break };
        let task_login = login.clone();
        spawn_tracked(&login.gateway.tasks, async move {
            handle_quic_connection(&task_login, incoming).await
        });
    }
    endpoint.set_server_config(None);
}

async fn handle_quic_connection(login: &Arc<LoginService>, incoming: Incoming) {
    let hello_deadline = login.hello_deadline();
    let connection = match timeout_at(hello_deadline, incoming).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%error, "QUIC handshake failed"),
        Err(_) => return debug!("QUIC handshake timed out"),
    };
    // The handshake has proven that the device owns this address. The address may change later, but
    // the connection still counts against the limit of the first address.
    let ip = connection.remote_address().ip().to_canonical();
    let slot = login.address_limiter.acquire(ip);
    let (send, receive) = match timeout_at(hello_deadline, connection.accept_bi()).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            return debug!(address = %ip, %error, "QUIC connection ended before its login");
        }
        // Without a stream, only the close code can tell the device the reason.
        Err(_) => {
            let name = Code::HandshakeTimeout.as_str_name();
            GatewayMetrics::count_refusal(name);
            let code = VarInt::from_u32(Code::HandshakeTimeout as u32);
            return connection.close(code, name.as_bytes());
        }
    };
    // The stream keeps the connection open after `connection` is dropped.
    let client = ClientAddress { ip, slot, lacks_proxy_header: false };
    let socket = DeviceSocket::delimited(DeviceStream::Quic(Box::new(join(receive, send))));
    log_in(login, socket, client, hello_deadline).await;
}

/// Logs a device in and starts its connection's task, or tells the device why it is refused.
async fn log_in(
    login: &Arc<LoginService>,
    mut socket: DeviceSocket,
    client: ClientAddress,
    hello_deadline: Instant,
) {
    let address = client.ip;
    let logged_in = match client.slot {
        _ if client.lacks_proxy_header => {
            let message = "no valid PROXY header before the first frame: the proxy must send one";
            Err(CloseReason::error(Code::Protocol, message, Duration::ZERO))
        }
        None => {
            let message = "too many connections from this address";
            Err(CloseReason::error(Code::TooManyConnections, message, Duration::from_secs(5)))
        }
        Some(slot) => {
            let logged_in = handshake::log_in(login, &mut socket, hello_deadline).await;
            logged_in.map(|device| (device, slot))
        }
    };
    match logged_in {
        Ok(((registration, conversation), slot)) => {
            debug!(%address, connection_id = registration.handle.connection_id, "logged in");
            connection_task::spawn(socket, registration, conversation, slot);
        }
        Err(reason) => {
            debug!(%address, ?reason, "login refused");
            connection_task::close(&mut socket, reason).await;
        }
    }
}
