//! The byte stream of a device's connection.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use quinn::{RecvStream, SendStream};
use tokio::{
    io::{AsyncRead, AsyncWrite, Join, ReadBuf},
    net::TcpStream,
};

use super::tls::TlsStream;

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
