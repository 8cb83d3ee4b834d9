//! A listener that limits its connections and closes idle ones, at once when an outage begins.
//!
//! The listener of axum has no limit and never closes a connection that sends no request.

use std::{
    future::Future as _,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, Sleep, sleep},
};

use crate::{
    Readiness,
    limits::{HTTP_CONNECTIONS_MAX, HTTP_IDLE_AT_OUTAGE_MAX, HTTP_IDLE_MAX},
};

/// Accepts at most [`HTTP_CONNECTIONS_MAX`] connections at a time.
pub(super) struct BoundedListener {
    listener: TcpListener,
    permits: Arc<Semaphore>,
    readiness: Readiness,
}

impl BoundedListener {
    pub(super) fn new(listener: TcpListener, readiness: &Readiness) -> Self {
        let permits = Arc::new(Semaphore::new(HTTP_CONNECTIONS_MAX));
        Self { listener, permits, readiness: readiness.clone() }
    }
}

impl axum::serve::Listener for BoundedListener {
    type Io = IdleTimeoutStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (IdleTimeoutStream, SocketAddr) {
        loop {
            let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else {
                // Cannot happen: the semaphore is never closed.
                std::future::pending::<()>().await;
                continue;
            };
            let (stream, peer) = axum::serve::Listener::accept(&mut self.listener).await;
            // A relayed WebSocket has small frames. Without this option, they only arrive later.
            let _ = stream.set_nodelay(true);
            let timeout = Box::pin(sleep(HTTP_IDLE_MAX));
            let readiness = self.readiness.clone();
            let is_in_service = readiness.explain_outage().is_none();
            let outage = async move { drop(readiness.wait_for_outage().await) };
            let outage = is_in_service.then(|| outage.boxed());
            let connection =
                IdleTimeoutStream { stream, timeout, outage, has_request: false, _permit: permit };
            return (connection, peer);
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A connection that fails after [`HTTP_IDLE_MAX`] without reads and writes.
pub(super) struct IdleTimeoutStream {
    stream: TcpStream,
    timeout: Pin<Box<Sleep>>,
    /// `None` once an outage has begun.
    outage: Option<BoxFuture<'static, ()>>,
    /// True from a read until the next write.
    has_request: bool,
    _permit: OwnedSemaphorePermit,
}

impl IdleTimeoutStream {
    /// Restarts the timeout if `result` is ready. Fails if the timeout has passed.
    fn check_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.timeout.as_mut().reset(Instant::now() + HTTP_IDLE_MAX);
            return result;
        }
        if self.outage.take_if(|outage| outage.poll_unpin(context).is_ready()).is_some()
            && !self.has_request
        {
            self.timeout.as_mut().reset(Instant::now() + HTTP_IDLE_AT_OUTAGE_MAX);
        }
        self.timeout.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for IdleTimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.has_request |= result.is_ready();
        self.check_timeout(context, result)
    }
}

impl AsyncWrite for IdleTimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.has_request &= result.is_pending();
        self.check_timeout(context, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
