//! Accepts the connections of devices: one task for each listener, one for each login.

#[cfg(test)]
mod tests;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::BoxFuture;
use quinn::{Connection, Incoming, VarInt};
use rustls::ServerConfig;
use switchboard_api::device::v1::error::Code;
use switchboard_process::{
    connections::{Admission, ConnectionSlot, PortLimit},
    event_loops,
    http::{DetachedConnection, HttpConnection, RequestHead},
    tasks::spawn_tracked,
};
use tokio::{
    io::{AsyncReadExt as _, join, split},
    net::TcpStream,
    runtime::Handle,
    time::{Instant, timeout, timeout_at},
};
use tracing::debug;

use super::{
    LoginService,
    addresses::{AddressSlot, client_of_request, is_trusted},
    handshake::{self, hello_timeout_reason},
};
use crate::{
    connection::CloseReason,
    connection_task,
    limits::{CLOSE_TIMEOUT, TCP_UNSENT_BYTES_MAX},
    metrics::GatewayMetrics,
    transport::{
        DeviceSocket, DeviceStream, Listener, ListenerProtocol, QuicListener, TlsStream,
        read_proxy_header, upgrade,
    },
};

/// The first bytes of a WebSocket handshake. No frame of the device protocol begins with them,
/// because `E` is not a valid field tag in a frame.
const WEBSOCKET_PREFIX: &[u8] = b"GE";

/// Accepts connections until the gateway shuts down.
pub(crate) async fn accept_tcp(login: &Arc<LoginService>, listener: &Listener) {
    let Listener { socket, protocol, .. } = listener;
    loop {
        let event_loop = event_loops::pick();
        let (stream, address, admission) = tokio::select! {
            () = login.gateway.drain.wait_for_shutdown() => return,
            accepted = event_loops::accept_for(&event_loop, socket.accept()) => accepted,
        };
        let task_login = login.clone();
        let protocol = protocol.clone();
        spawn_login(login, &event_loop, socket.limit(), admission, move |room| async move {
            handle_tcp_connection(&task_login, stream, address, protocol, room).await;
        });
    }
}

/// Whether the port that a device has come to has room for it.
enum PortRoom {
    Admitted(ConnectionSlot),
    Full,
}

/// Runs `serve` on `event_loop`. A device that is only going to be refused gets little time.
fn spawn_login<F: Future<Output = ()> + Send + 'static>(
    login: &LoginService,
    event_loop: &Handle,
    limit: &PortLimit,
    admission: Admission,
    serve: impl FnOnce(PortRoom) -> F,
) {
    let task: BoxFuture<'static, ()> = match admission {
        Admission::Admitted(slot) => Box::pin(serve(PortRoom::Admitted(slot))),
        Admission::Spare(spare) => {
            limit.note_full();
            let refusal = Box::pin(serve(PortRoom::Full));
            Box::pin(async move {
                tokio::select! {
                    () = refusal => {}
                    () = spare.wait_for_dismissal() => {}
                }
            })
        }
    };
    let task = login.gateway.tasks.track_future(task);
    event_loop.spawn(async { event_loops::spawn_connection(task) });
}

/// The WebSocket port of a gateway, for devices that have connected to an HTTP port of its process.
#[derive(Clone)]
pub struct WebSocketPort {
    login: Weak<LoginService>,
    limit: Arc<PortLimit>,
}

impl WebSocketPort {
    pub(crate) fn of(login: &Arc<LoginService>, listener: &Listener) -> Option<Self> {
        let is_websocket = matches!(listener.protocol, ListenerProtocol::WebSocket);
        let limit = listener.socket.limit().clone();
        is_websocket.then(|| Self { login: Arc::downgrade(login), limit })
    }

    /// Takes over the connection of `request` and answers it, as if the device had connected to this
    /// port. The future is boxed, so that its code is compiled in this crate, which is optimized.
    ///
    /// # Errors
    /// If the gateway is stopping, or the connection has ended.
    pub fn adopt<'a>(&'a self, request: &'a RequestHead) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let login = self.login.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?;
            let connection = HttpConnection::of_request(request);
            let connection = connection.ok_or(io::ErrorKind::NotConnected)?;
            let admission = self.limit.admit().await;
            let detached = connection.detach(request)?;
            let task_login = login.clone();
            spawn_login(
                &login,
                &event_loops::pick(),
                &self.limit,
                admission,
                move |room| async move {
                    handle_adopted_connection(&task_login, detached, room).await;
                },
            );
            Ok(())
        })
    }
}

async fn handle_adopted_connection(
    login: &Arc<LoginService>,
    DetachedConnection { socket, peer, request }: DetachedConnection,
    room: PortRoom,
) {
    let ip = peer.ip().to_canonical();
    let stream =
        match TcpStream::from_std(socket).and_then(|it| set_socket_options(&it).map(|()| it)) {
            Ok(stream) => DeviceStream::Tcp(stream),
            Err(error) => return debug!(peer = %ip, %error, "connection ended before its login"),
        };
    let slot = login.address_limiter.acquire(ip);
    let client = ClientAddress { ip, slot, room, lacks_proxy_header: false };
    handle_websocket_connection(login, stream, &request, client, login.hello_deadline()).await;
}

/// The client's IP address, and its slots in the limits of connections.
struct ClientAddress {
    ip: IpAddr,
    /// `None` if the address has reached its limit.
    slot: Option<AddressSlot>,
    room: PortRoom,
    /// Whether the connection comes from a trusted proxy that has sent no valid PROXY header.
    lacks_proxy_header: bool,
}

async fn handle_tcp_connection(
    login: &Arc<LoginService>,
    mut stream: TcpStream,
    address: SocketAddr,
    protocol: ListenerProtocol,
    room: PortRoom,
) {
    let hello_deadline = login.hello_deadline();
    let peer = address.ip().to_canonical();
    let client = match set_socket_options(&stream) {
        Ok(()) => identify_client(login, &mut stream, peer, room, hello_deadline).await,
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
            Box::pin(handle_websocket_connection(login, stream, &[], client, hello_deadline)).await;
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
    room: PortRoom,
    hello_deadline: Instant,
) -> io::Result<ClientAddress> {
    let is_proxy = is_trusted(&login.gateway.config.trusted_proxies, peer);
    let header = if is_proxy {
        timeout_at(hello_deadline, read_proxy_header(stream)).await.unwrap_or(Ok(None))?
    } else {
        None
    };
    let ip = header.and_then(|header| header.client).unwrap_or(peer);
    let slot = login.address_limiter.acquire(ip);
    Ok(ClientAddress { ip, slot, room, lacks_proxy_header: is_proxy && header.is_none() })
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
        handle_websocket_connection(login, stream, &[], client, hello_deadline).await;
    } else {
        log_in(login, DeviceSocket::delimited(stream), client, hello_deadline).await;
    }
}

/// `received` has been read from `stream` already.
async fn handle_websocket_connection(
    login: &Arc<LoginService>,
    mut stream: DeviceStream,
    received: &[u8],
    mut client: ClientAddress,
    hello_deadline: Instant,
) {
    let config = &login.gateway.config;
    let peer = client.ip;
    let mut address = peer;
    let upgrading = async {
        let (reader, writer) = split(&mut stream);
        let mut whole = join(received.chain(reader), writer);
        let find_client = |headers: &_| {
            address = client_of_request(&config.trusted_proxies, peer, headers);
        };
        upgrade(&mut whole, hello_deadline, config, find_client).await
    };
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
pub(crate) async fn accept_quic(login: Arc<LoginService>, listener: QuicListener) {
    let QuicListener { endpoint, limit } = listener;
    loop {
        let incoming = tokio::select! {
            () = login.gateway.drain.wait_for_shutdown() => break,
            incoming = endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { break };
        spawn_tracked(&login.gateway.tasks, admit_quic(login.clone(), incoming, limit.clone()));
    }
    endpoint.set_server_config(None);
}

/// Counts a connection only after its handshake, because a first packet can have a forged sender.
async fn admit_quic(login: Arc<LoginService>, incoming: Incoming, limit: Arc<PortLimit>) {
    let hello_deadline = login.hello_deadline();
    let connection = match timeout_at(hello_deadline, incoming).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%error, "QUIC handshake failed"),
        Err(_) => return debug!("QUIC handshake timed out"),
    };
    let admission = limit.admit().await;
    let task_login = login.clone();
    spawn_login(&login, &Handle::current(), &limit, admission, move |room| async move {
        handle_quic_connection(&task_login, connection, room, hello_deadline).await;
    });
}

async fn handle_quic_connection(
    login: &Arc<LoginService>,
    connection: Connection,
    room: PortRoom,
    hello_deadline: Instant,
) {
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
    let client = ClientAddress { ip, slot, room, lacks_proxy_header: false };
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
    let logged_in = match (client.slot, client.room) {
        _ if client.lacks_proxy_header => {
            let message = "no valid PROXY header before the first frame: the proxy must send one";
            Err(CloseReason::error(Code::Protocol, message, Duration::ZERO))
        }
        (_, PortRoom::Full) => Err(too_many_connections("this gateway has too many connections")),
        (None, _) => Err(too_many_connections("too many connections from this address")),
        (Some(address_slot), PortRoom::Admitted(port_slot)) => {
            let logged_in = handshake::log_in(login, &mut socket, hello_deadline).await;
            logged_in.map(|device| (device, (address_slot, port_slot)))
        }
    };
    match logged_in {
        Ok(((registration, conversation), slots)) => {
            debug!(%address, connection_id = registration.handle.connection_id, "logged in");
            connection_task::spawn(socket, registration, conversation, slots);
        }
        Err(reason) => {
            debug!(%address, ?reason, "login refused");
            connection_task::close(&mut socket, reason).await;
        }
    }
}

fn too_many_connections(message: &'static str) -> CloseReason {
    CloseReason::error(Code::TooManyConnections, message, Duration::from_secs(5))
}
