//! A listener that limits its connections and closes idle ones: after a timeout, to make room, and
//! when an outage begins.

use std::{
    future::Future as _,
    io,
    pin::Pin,
    sync::Weak,
    task::{Context, Poll},
};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::connection::{HttpConnection, SharedConnection};
use crate::{
    Readiness,
    budget::DeliveryWatch,
    connections::LimitedListener,
    limits::{HTTP_IDLE_AT_LIMIT_MIN, HTTP_IDLE_AT_OUTAGE_MAX, HTTP_IDLE_MAX},
};

/// The longest read from an HTTP connection. The server's buffer grows only if a read fills it, and
/// would otherwise keep 400 KiB for each connection that has once sent a large body.
const HTTP_READ_BYTES_MAX: usize = 16_000;

pub(super) struct BoundedListener {
    listener: LimitedListener,
    /// The admitted connections. Closed ones are removed before the list grows.
    admitted: Vec<Weak<SharedConnection>>,
    readiness: Readiness,
}

impl BoundedListener {
    pub(super) fn new(listener: LimitedListener, readiness: &Readiness) -> Self {
        Self { listener, admitted: Vec::new(), readiness: readiness.clone() }
    }

    fn close_longest_idle(&self) {
        let open = self.admitted.iter().filter_map(Weak::upgrade);
        let idle = open.filter_map(|connection| Some((connection.idle_since()?, connection)));
        if let Some((idle_since, connection)) = idle.min_by_key(|(idle_since, _)| *idle_since)
            && idle_since.elapsed() >= HTTP_IDLE_AT_LIMIT_MIN
        {
            self.listener.limit().note_full();
            connection.close_if_idle(idle_since);
        }
    }

    fn add_admitted(&mut self, connection: &HttpConnection) {
        if self.admitted.len() == self.admitted.capacity() {
            self.admitted.retain(|connection| connection.strong_count() > 0);
        }
        self.admitted.push(connection.downgrade());
    }

    pub(super) async fn accept(&mut self) -> IdleTimeoutStream {
        let (socket, peer) = self.listener.accept_uncounted().await;
        if self.listener.limit().is_full() {
            self.close_longest_idle();
        }
        let admission = self.listener.limit().admit().await;
        let _ = socket.set_nodelay(true);
        let spare_slot = admission.spare_slot().cloned();
        let connection = HttpConnection::new(socket, peer, admission);
        if spare_slot.is_none() {
            self.add_admitted(&connection);
        }
        let dismissal = spare_slot.map(|it| async move { it.wait_for_dismissal().await }.boxed());
        let timeout = Box::pin(sleep(HTTP_IDLE_MAX));
        let readiness = self.readiness.clone();
        let is_in_service = readiness.explain_outage().is_none();
        let outage = async move { drop(readiness.wait_for_outage().await) };
        let outage = is_in_service.then(|| outage.boxed());
        let delivery = DeliveryWatch::default();
        IdleTimeoutStream { connection, timeout, outage, dismissal, delivery }
    }
}

/// A connection that fails after [`HTTP_IDLE_MAX`] without reads and writes.
pub(super) struct IdleTimeoutStream {
    connection: HttpConnection,
    timeout: Pin<Box<Sleep>>,
    /// `None` once an outage has begun.
    outage: Option<BoxFuture<'static, ()>>,
    /// Resolves when a connection to a full port has had its time.
    dismissal: Option<BoxFuture<'static, ()>>,
    delivery: DeliveryWatch,
}

impl IdleTimeoutStream {
    pub(super) fn connection(&self) -> &HttpConnection {
        &self.connection
    }

    fn check_write(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        self.connection.set_write_blocked(result.is_pending());
        if let Some(account) = self.connection.opened_account() {
            let socket = || self.connection.lock_socket();
            if let Poll::Ready(Ok(bytes)) = result {
                self.delivery.note_written(account, bytes);
            } else if self.delivery.poll_delivery(context, account, socket) {
                self.timeout.as_mut().reset(Instant::now() + HTTP_IDLE_MAX);
            }
        }
        self.check_timeout(context, result)
    }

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
            && self.connection.is_idle()
        {
            self.timeout.as_mut().reset(Instant::now() + HTTP_IDLE_AT_OUTAGE_MAX);
        }
        if self.dismissal.take_if(|it| it.poll_unpin(context).is_ready()).is_some() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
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
        let length = buffer.remaining().min(HTTP_READ_BYTES_MAX);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(length));
        let result =
            self.connection.poll_socket(context, |it, context| it.poll_read(context, &mut part));
        let read_bytes = part.filled().len();
        buffer.advance(read_bytes);
        self.check_timeout(context, result)
    }
}

impl AsyncWrite for IdleTimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result =
            self.connection.poll_socket(context, |it, context| it.poll_write(context, bytes));
        self.check_write(context, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = self
            .connection
            .poll_socket(context, |it, context| it.poll_write_vectored(context, slices));
        self.check_write(context, result)
    }

    /// Otherwise the server copies each body into a buffer, which the connection then keeps.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A TCP socket has nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.poll_socket(context, AsyncWrite::poll_shutdown)
    }
}
