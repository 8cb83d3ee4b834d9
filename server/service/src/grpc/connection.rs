//! A connection that its server can cut, and that ends with its server.
//!
//! tonic runs each connection in a task of its own, which outlives the server until the client answers.
//! That task holds the handlers, so a silent client would keep the data directory locked.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

use super::{
    Caller,
    incoming::{AcceptedConnection, SocketOrPipe},
};

pub(super) struct ServedConnection {
    accepted: AcceptedConnection,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    _reports_close: DropGuard,
}

impl ServedConnection {
    pub(super) fn new(
        accepted: AcceptedConnection,
        cut: CancellationToken,
        reports_close: DropGuard,
    ) -> Self {
        Self { accepted, cut: Box::pin(cut.cancelled_owned()), _reports_close: reports_close }
    }

    /// Polls a read or a write. Once the connection is cut, it fails instead of waiting.
    fn poll_stream<T>(
        &mut self,
        context: &mut Context<'_>,
        poll_io: impl FnOnce(Pin<&mut SocketOrPipe>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match poll_io(Pin::new(&mut self.accepted.stream), context) {
            Poll::Pending => {
                let end = self.cut.as_mut().poll(context);
                end.map(|()| Err(io::ErrorKind::ConnectionAborted.into()))
            }
            ready => ready,
        }
    }
}

impl Connected for ServedConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.accepted.caller.clone()
    }
}

impl AsyncRead for ServedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_stream(context, |stream, context| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for ServedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_stream(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_stream(context, |stream, context| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.accepted.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(context, |stream, context| stream.poll_shutdown(context))
    }
}
