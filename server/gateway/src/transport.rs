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

mod byte_counting_stream;
mod delimited;
mod device_stream;
mod listeners;
mod proxy_header;
mod quic;
mod socket;
mod tls;
mod upgrade;
mod websocket;

pub(crate) use self::{
    device_stream::DeviceStream,
    listeners::{Listener, ListenerProtocol, Listeners, require_loopback},
    proxy_header::read_proxy_header,
    socket::{DeviceSocket, SocketEvent},
    tls::TlsStream,
    upgrade::upgrade,
};

use std::io;

use switchboard_api::{device::v1::error::Code, frame::FrameError, limits::DEVICE_FRAME_BYTES_MAX};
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
