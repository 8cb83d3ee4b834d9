//! How bytes and frames travel between devices and the gateway. Nothing in this module interprets a
//! frame.
//!
//! ```text
//!   TCP ───────┬─▶ length-prefixed frames ─────┐
//!     └─ TLS ──┤                               ├─▶ DeviceSocket
//!              └─▶ WebSocket messages ─────────┤
//!   QUIC stream ─▶ length-prefixed frames ─────┘
//! ```
//! Behind a proxy, a TCP connection starts with the header of the PROXY protocol.

mod delimited;
mod listeners;
mod proxy_header;
pub(crate) mod quic;
mod socket;
mod tls;
mod upgrade;
mod websocket;

pub(crate) use self::{
    listeners::{Listener, ListenerProtocol, Listeners, QuicListener},
    proxy_header::read_proxy_header,
    socket::{DeviceSocket, SocketEvent},
    tls::TlsStream,
    upgrade::upgrade,
};

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use quinn::{RecvStream, SendStream};
use switchboard_api::{device::v1::error::Code, frame::FrameError, limits::DEVICE_FRAME_BYTES_MAX};
use tokio::{
    io::{AsyncRead, AsyncWrite, Join, ReadBuf},
    net::TcpStream,
};
use tokio_tungstenite::tungstenite::{Error as WebSocketError, error::CapacityError};

/// Why a socket cannot be used any more.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SocketError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("WebSocket message exceeds the maximum frame size of {DEVICE_FRAME_BYTES_MAX} bytes")]
    MessageTooLarge,
    #[error("invalid WebSocket data: {0}")]
    WebSocket(String),
    #[error("unexpected WebSocket text message: each frame must be a binary message")]
    NotBinary,
}

impl SocketError {
    /// The error code for the device; `None` if the device cannot be reached.
    pub(crate) fn code(&self) -> Option<Code> {
        match self {
            Self::Io(_) => None,
            Self::MessageTooLarge | Self::Frame(FrameError::TooLarge { .. }) => {
                Some(Code::TooLarge)
            }
            Self::Frame(_) | Self::WebSocket(_) | Self::NotBinary => Some(Code::Protocol),
        }
    }
}

impl From<WebSocketError> for SocketError {
    fn from(error: WebSocketError) -> Self {
        match error {
            WebSocketError::Io(error) => Self::Io(error),
            WebSocketError::Capacity(CapacityError::MessageTooLong { .. }) => Self::MessageTooLarge,
            WebSocketError::ConnectionClosed | WebSocketError::AlreadyClosed => {
                Self::Io(io::ErrorKind::ConnectionReset.into())
            }
            other => Self::WebSocket(other.to_string()),
        }
    }
}

/// One type for all transports, so that the login and the connection's task are compiled once. The
/// larger streams are boxed, so that a TCP connection needs no memory for them.
pub(crate) enum DeviceStream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Quic(Box<Join<RecvStream, SendStream>>),
    /// For tests with a paused clock, which would run ahead while a socket waits.
    #[cfg(test)]
    Memory(tokio::io::DuplexStream),
}

const _: () = assert!(size_of::<DeviceStream>() == size_of::<TcpStream>());

/// Calls a method of the stream inside a pinned `DeviceStream`.
macro_rules! call_inner {
    ($stream:ident.$method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).$method($($argument),*),
            Self::Tls(stream) => Pin::new(stream).$method($($argument),*),
            Self::Quic(stream) => Pin::new(stream).$method($($argument),*),
            #[cfg(test)]
            Self::Memory(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for DeviceStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        call_inner!(self.poll_read(cx, buffer))
    }
}

impl AsyncWrite for DeviceStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        call_inner!(self.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        call_inner!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        call_inner!(self.poll_shutdown(cx))
    }
}
