//! Lets the user of an endpoint refuse a new connection, and close it later.

use std::{
    fmt,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::future::{BoxFuture, FutureExt as _, MaybeDone, maybe_done};
use hyper::rt::{Read, ReadBufCursor, Write};

/// Decides whether a new connection may be used. A refusal counts as a failed connect.
#[derive(Clone)]
pub struct ConnectionCheck(Arc<dyn Fn() -> PendingCheck + Send + Sync>);

type PendingCheck = BoxFuture<'static, Result<ConnectionEnd, String>>;

/// Resolves when a connection that has passed its check must be closed.
pub type ConnectionEnd = BoxFuture<'static, ()>;

impl ConnectionCheck {
    /// `check` fails with the reason for a refusal.
    pub fn new(check: impl Fn() -> PendingCheck + Send + Sync + 'static) -> Self {
        Self(Arc::new(check))
    }

    pub(crate) fn run(&self) -> PendingCheck {
        (self.0)()
    }
}

impl fmt::Debug for ConnectionCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionCheck").finish_non_exhaustive()
    }
}

/// A connection whose reads fail after its end. HTTP/2 always reads, so all its calls fail then.
pub(crate) struct CheckedConnection<T> {
    io: T,
    end: Option<MaybeDone<ConnectionEnd>>,
}

impl<T> CheckedConnection<T> {
    pub(crate) fn new(io: T, end: Option<ConnectionEnd>) -> Self {
        Self { io, end: end.map(maybe_done) }
    }
}

impl<T: Read + Unpin> Read for CheckedConnection<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.io).poll_read(context, buffer);
        let (Poll::Pending, Some(end)) = (&read, &mut self.end) else { return read };
        ready!(end.poll_unpin(context));
        let message = "the client no longer uses this server";
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, message)))
    }
}

impl<T: Write + Unpin> Write for CheckedConnection<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
