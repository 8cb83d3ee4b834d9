//! A connection to a gateway, which sends and receives single frames.
//!
//! Frames to send are buffered. The buffer is also written while the connection waits for a
//! received frame, so that the two sides never wait for each other. All futures can be dropped
//! without losing data.

mod address;
mod byte_stream;
mod frame_transport;
mod trust;

use std::{future::poll_fn, io, net::IpAddr, pin::Pin, task::Poll, time::Duration};

use switchboard_api::{
    device::v1::{ClientFrame, ServerFrame},
    frame::FrameError,
};
use tokio_tungstenite::tungstenite::{self, http::Uri};

use self::{byte_stream::AnyStream, frame_transport::FrameTransport};

pub use self::{
    address::{AddressError, GatewayAddress},
    trust::{SUBPROTOCOL, Trust, TrustError},
};

/// A connection over TCP, TLS, QUIC or WebSocket.
///
/// ```no_run
/// use std::time::Duration;
/// use switchboard_api::device::v1::{ClientFrame, Hello, client_frame::Frame};
/// use switchboard_device::{Connection, GatewayAddress};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let gateway: GatewayAddress = "127.0.0.1:7410".parse()?;
/// let mut connection = Connection::connect(&gateway, Duration::from_secs(5)).await?;
/// let hello = Hello { user: "alice".into(), device: 1, ..Hello::default() };
/// connection.send(&ClientFrame { frame: Some(Frame::Hello(hello)) }).await?;
/// println!("{:?}", connection.next().await?);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Connection {
    transport: FrameTransport,
    is_resumed: bool,
    /// Set for QUIC, the only transport that can move to another network.
    quic_endpoint: Option<quinn::Endpoint>,
}

impl Connection {
    /// Connects to a gateway. TLS and QUIC trust the certificate authorities (CAs) of the system.
    ///
    /// # Errors
    /// When the transport or a handshake fails, or after `timeout`.
    pub async fn connect(
        gateway: &GatewayAddress,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        let trust = gateway.is_secure().then(Trust::system).transpose()?;
        Self::connect_with(gateway, trust.as_ref(), timeout).await
    }

    /// Like [`Connection::connect`], but trusts the given CAs. Resumes TLS sessions that were
    /// created with the same `trust` or a clone of it.
    ///
    /// # Errors
    /// When the transport or a handshake fails, or after `timeout`.
    pub async fn connect_with(
        gateway: &GatewayAddress,
        trust: Option<&Trust>,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        Self::connect_from(gateway, trust, None, timeout).await
    }

    /// Like [`Connection::connect_with`], but connects from a given local address.
    ///
    /// # Errors
    /// When the transport or a handshake fails, or after `timeout`.
    pub async fn connect_from(
        gateway: &GatewayAddress,
        trust: Option<&Trust>,
        from: Option<IpAddr>,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        Self::open_within(gateway, trust, from, timeout).await
    }

    /// Returns a boxed future, so that the handshakes are compiled in this crate, and not in each
    /// caller.
    fn open_within<'a>(
        gateway: &'a GatewayAddress,
        trust: Option<&'a Trust>,
        from: Option<IpAddr>,
        timeout: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Self, ConnectError>> + Send + 'a>> {
        Box::pin(async move {
            let opened = tokio::time::timeout(timeout, Self::open(gateway, trust, from)).await;
            opened.map_err(|_| ConnectError::Timeout(timeout))?
        })
    }

    async fn open(
        gateway: &GatewayAddress,
        trust: Option<&Trust>,
        from: Option<IpAddr>,
    ) -> Result<Self, ConnectError> {
        let required_trust = || trust.ok_or(ConnectError::NoTrust);
        let mut is_resumed = false;
        let mut quic_endpoint = None;
        let transport = match gateway {
            GatewayAddress::Tcp(authority) => FrameTransport::delimited(Box::new(
                byte_stream::connect_tcp(authority, from).await?,
            )),
            GatewayAddress::Tls(authority) => {
                let tls =
                    byte_stream::connect_tls(authority, from, required_trust()?, false).await?;
                is_resumed = tls.is_resumed;
                FrameTransport::delimited(tls.stream)
            }
            GatewayAddress::Quic(authority) => {
                let (stream, endpoint) =
                    byte_stream::connect_quic(authority, from, required_trust()?).await?;
                quic_endpoint = Some(endpoint);
                FrameTransport::delimited(Box::new(stream))
            }
            GatewayAddress::WebSocket(url) => {
                let uri = parse_url(url)?;
                let authority = uri.authority().map(|a| a.as_str().to_owned()).unwrap_or_default();
                let stream: AnyStream = if gateway.is_secure() {
                    let tls =
                        byte_stream::connect_tls(&authority, from, required_trust()?, true).await?;
                    is_resumed = tls.is_resumed;
                    tls.stream
                } else {
                    Box::new(byte_stream::connect_tcp(&authority, from).await?)
                };
                FrameTransport::open_web_socket(uri, stream).await?
            }
        };
        Ok(Self { transport, is_resumed, quic_endpoint })
    }

    /// Whether TLS has resumed an earlier session.
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// Moves a QUIC connection to a new socket, after the network has changed. For any other
    /// transport, it does nothing and returns false.
    ///
    /// # Errors
    /// When no socket can be opened.
    pub fn rebind(&self) -> io::Result<bool> {
        match &self.quic_endpoint {
            Some(endpoint) => byte_stream::rebind(endpoint).map(|()| true),
            None => Ok(false),
        }
    }

    /// Returns the local address of a QUIC connection; `None` for other transports.
    #[must_use]
    pub fn quic_address(&self) -> Option<std::net::SocketAddr> {
        self.quic_endpoint.as_ref()?.local_addr().ok()
    }

    /// Adds a frame to the write buffer.
    ///
    /// # Errors
    /// When the frame is larger than 128 KiB, or the WebSocket is closed.
    pub fn queue(&mut self, frame: &ClientFrame) -> Result<(), ConnectionError> {
        self.transport.queue(frame)
    }

    /// Returns the size of the write buffer; for WebSocket an upper bound.
    pub fn queued_bytes(&self) -> usize {
        self.transport.queued_bytes()
    }

    /// Writes the whole buffer.
    ///
    /// # Errors
    /// When the transport fails.
    pub async fn flush(&mut self) -> Result<(), ConnectionError> {
        poll_fn(|cx| self.transport.poll_flush(cx)).await
    }

    /// Adds a frame to the write buffer and writes the whole buffer.
    ///
    /// # Errors
    /// See [`Connection::queue`] and [`Connection::flush`].
    pub async fn send(&mut self, frame: &ClientFrame) -> Result<(), ConnectionError> {
        self.queue(frame)?;
        self.flush().await
    }

    /// Waits for the next frame, and writes the buffer meanwhile. Returns `None` at the end of the
    /// stream.
    ///
    /// # Errors
    /// When the transport fails or the gateway sends an invalid frame.
    pub async fn next(&mut self) -> Result<Option<ServerFrame>, ConnectionError> {
        loop {
            match self.drive(true).await? {
                Some(frame) if frame.frame.is_none() => {}
                next => return Ok(next),
            }
        }
    }

    /// Like [`Connection::next`], but also returns an empty frame if only a part of a frame has
    /// arrived. If `read` is false, nothing is read: the call writes the buffer, and stays pending
    /// unless writing fails.
    pub(crate) async fn drive(
        &mut self,
        read: bool,
    ) -> Result<Option<ServerFrame>, ConnectionError> {
        poll_fn(|cx| match self.transport.poll_flush(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ if read => self.transport.poll_next(cx),
            _ => Poll::Pending,
        })
        .await
    }

    /// Returns the next frame if it was already read from the socket.
    ///
    /// # Errors
    /// When the gateway has sent an invalid frame.
    pub fn next_buffered(&mut self) -> Result<Option<ServerFrame>, ConnectionError> {
        self.transport.next_buffered()
    }

    /// Writes the buffer, closes the connection, and waits until the gateway has closed it too. The
    /// gateway does so after it has applied all acknowledgements. Frames received meanwhile are
    /// ignored.
    ///
    /// # Errors
    /// When the transport fails before the buffer is written.
    pub async fn close(mut self) -> Result<(), ConnectionError> {
        self.transport.close().await?;
        while let Ok(Some(_)) = self.next().await {}
        Ok(())
    }
}

fn parse_url(url: &str) -> Result<Uri, ConnectError> {
    url.parse().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error).into())
}

/// Why a device cannot connect.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The transport failed.
    #[error("cannot connect: {0}")]
    Io(#[from] io::Error),
    /// The WebSocket handshake failed.
    #[error("WebSocket handshake failed: {0}")]
    WebSocket(Box<tungstenite::Error>),
    /// The QUIC handshake failed.
    #[error("QUIC handshake failed: {0}")]
    Quic(String),
    /// The host is neither a valid host name nor an IP address, so no certificate can match it.
    #[error("invalid host `{host}`: use a host name or an IP address")]
    ServerName {
        /// The host in the address.
        host: String,
    },
    /// The address needs TLS, but no trusted CAs are given.
    #[error("no trusted CA configured: set `trust` or use the CAs of the system")]
    NoTrust,
    /// The trusted CAs cannot be loaded.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The connection was not established in time.
    #[error("connecting timed out after {0:?}")]
    Timeout(Duration),
}

/// Why a connection has failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The transport failed.
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    /// The WebSocket failed.
    #[error("WebSocket failed: {0}")]
    WebSocket(Box<tungstenite::Error>),
    /// The gateway sent an invalid frame, or a frame to send is too large.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The gateway sent a text message.
    #[error("the gateway sent a WebSocket text message instead of a binary one")]
    NotBinary,
}

impl From<tungstenite::Error> for ConnectError {
    fn from(error: tungstenite::Error) -> Self {
        match error {
            tungstenite::Error::Io(error) => Self::Io(error),
            other => Self::WebSocket(Box::new(other)),
        }
    }
}

impl From<tungstenite::Error> for ConnectionError {
    fn from(error: tungstenite::Error) -> Self {
        match error {
            tungstenite::Error::Io(error) => Self::Io(error),
            other => Self::WebSocket(Box::new(other)),
        }
    }
}
