//! The byte streams that carry frames: TCP, TLS and QUIC.

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    pin::Pin,
    task::{Context, Poll},
};

use quinn::{Endpoint, RecvStream, SendStream};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream, lookup_host},
};
use tokio_rustls::TlsConnector;

use super::{ConnectError, trust::Trust};

/// A stream of any transport.
pub(super) trait ByteStream:
    AsyncRead + AsyncWrite + Unpin + Send + Sync + fmt::Debug
{
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync + fmt::Debug> ByteStream for S {}

/// A boxed [`ByteStream`].
pub(super) type AnyStream = Box<dyn ByteStream>;

/// Connects over TCP.
pub(super) async fn connect_tcp(
    authority: &str,
    from: Option<IpAddr>,
) -> Result<TcpStream, ConnectError> {
    let stream = match from {
        None => TcpStream::connect(authority).await?,
        Some(from) => {
            let socket = if from.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            socket.bind(SocketAddr::new(from, 0))?;
            socket.connect(resolve(authority).await?).await?
        }
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A connected TLS stream.
pub(super) struct ConnectedTls {
    pub(super) stream: AnyStream,
    /// Whether an earlier session was resumed.
    pub(super) is_resumed: bool,
}

/// Connects over TLS. `is_web_socket` selects the application protocol.
pub(super) async fn connect_tls(
    authority: &str,
    from: Option<IpAddr>,
    trust: &Trust,
    is_web_socket: bool,
) -> Result<ConnectedTls, ConnectError> {
    let name = server_name(authority)?;
    let config = if is_web_socket { trust.web_socket_config() } else { trust.frame_config() };
    let connector = TlsConnector::from(config);
    let stream = connector.connect(name, connect_tcp(authority, from).await?).await?;
    let is_resumed = stream.get_ref().1.handshake_kind() == Some(rustls::HandshakeKind::Resumed);
    Ok(ConnectedTls { stream: Box::new(stream), is_resumed })
}

/// Connects over QUIC and opens the only stream of the connection.
pub(super) async fn connect_quic(
    authority: &str,
    from: Option<IpAddr>,
    trust: &Trust,
) -> Result<(QuicStream, Endpoint), ConnectError> {
    let name = server_name(authority)?;
    let address = resolve(authority).await?;
    let local_address =
        from.map_or_else(|| unspecified_address(address), |from| SocketAddr::new(from, 0));
    let endpoint = Endpoint::client(local_address)?;
    let config = trust.quic_config().map_err(io::Error::other)?;
    let connecting = endpoint
        .connect_with(config, address, &name.to_str())
        .map_err(|error| ConnectError::Quic(error.to_string()))?;
    let connection = connecting.await.map_err(|error| ConnectError::Quic(error.to_string()))?;
    let (send, recv) = connection.open_bi().await.map_err(io::Error::from)?;
    Ok((QuicStream { send, recv, connection }, endpoint))
}

async fn resolve(authority: &str) -> io::Result<SocketAddr> {
    lookup_host(authority).await?.next().ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Moves an endpoint to a new socket on the current network.
pub(super) fn rebind(endpoint: &Endpoint) -> io::Result<()> {
    let local_address = endpoint.local_addr()?;
    endpoint.rebind(UdpSocket::bind(unspecified_address(local_address))?)
}

/// Returns the address `0.0.0.0` or `::`, whichever has the same family as `address`, with port 0.
fn unspecified_address(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

fn server_name(authority: &str) -> Result<ServerName<'static>, ConnectError> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned())
        .map_err(|_| ConnectError::ServerName { host: host.to_owned() })
}

/// The only stream of a QUIC connection. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct QuicStream {
    send: SendStream,
    recv: RecvStream,
    connection: quinn::Connection,
}

impl QuicStream {
    /// Replaces an error by the reason that the gateway gave when it closed the connection.
    fn with_close_reason(&self, error: io::Error) -> io::Error {
        match self.connection.close_reason() {
            Some(reason) => io::Error::new(error.kind(), reason),
            None => error,
        }
    }
}

impl AsyncRead for QuicStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = AsyncRead::poll_read(Pin::new(&mut this.recv), cx, buf);
        read.map_err(|error| this.with_close_reason(error))
    }
}

impl AsyncWrite for QuicStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = AsyncWrite::poll_write(Pin::new(&mut this.send), cx, data);
        written.map_err(|error| this.with_close_reason(error))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.get_mut().send), cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_shutdown(Pin::new(&mut self.get_mut().send), cx)
    }
}

/// Wraps the stream below a WebSocket to detect partial messages. The WebSocket itself reports only
/// whole messages.
#[derive(Debug)]
pub(super) struct MonitoredStream {
    stream: AnyStream,
    /// Set when bytes arrive. The owner of the stream clears it.
    pub(super) has_received: bool,
}

impl MonitoredStream {
    pub(super) fn new(stream: AnyStream) -> Self {
        Self { stream, has_received: false }
    }
}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        this.has_received |= buf.filled().len() > filled;
        read
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, data)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
