//! The stream of a connection, which measures its reads and notices a lost client.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    http2::ReadMeter,
    incoming::{AcceptedConnection, SocketOrPipe},
    silence::SilenceWatch,
};
use crate::budget::DeliveryWatch;

pub(super) struct ServedConnection<'a> {
    accepted: AcceptedConnection,
    meter: &'a ReadMeter,
    delivery: DeliveryWatch,
    ping_interval: Duration,
    /// Started by the first wait of a connection with an account.
    silence: Option<SilenceWatch>,
}

impl<'a> ServedConnection<'a> {
    pub(super) fn new(
        accepted: AcceptedConnection,
        meter: &'a ReadMeter,
        ping_interval: Duration,
    ) -> Self {
        Self { accepted, meter, delivery: DeliveryWatch::default(), ping_interval, silence: None }
    }

    /// Polls a read or a write. Once the client is lost, it fails instead of waiting.
    fn poll_stream<T>(
        &mut self,
        context: &mut Context<'_>,
        poll_io: impl FnOnce(Pin<&mut SocketOrPipe>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let result = poll_io(Pin::new(&mut self.accepted.stream), context);
        if result.is_pending() && self.poll_is_client_lost(context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        result
    }

    /// Also measures the pace of the client. Only a connection with an account is watched.
    fn poll_is_client_lost(&mut self, context: &mut Context<'_>) -> bool {
        let Some(account) = &self.accepted.caller.account else { return false };
        if account.is_sending() {
            self.delivery.poll_delivery(context, account, || self.accepted.socket());
        }
        let silence = self.silence.get_or_insert_with(|| SilenceWatch::new(self.ping_interval));
        silence.poll_is_lost(context, || account.count_undelivered(self.accepted.socket()?))
    }

    fn note_written(&mut self, result: &Poll<io::Result<usize>>) {
        let Some(account) = &self.accepted.caller.account else { return };
        let Poll::Ready(Ok(bytes)) = result else { return };
        self.delivery.note_written(account, *bytes);
        self.silence.iter_mut().for_each(|silence| silence.note_written(*bytes));
    }
}

impl AsyncRead for ServedConnection<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.meter.is_turn_over() {
            return Poll::Pending;
        }
        let filled_bytes = buffer.filled().len();
        let result = self.poll_stream(context, |stream, context| stream.poll_read(context, buffer));
        if result.is_ready() {
            self.meter.note_read(buffer.filled().len() - filled_bytes);
            self.silence.iter_mut().for_each(SilenceWatch::note_read);
        }
        result
    }
}

impl AsyncWrite for ServedConnection<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = self.poll_stream(context, |stream, context| stream.poll_write(context, bytes));
        self.note_written(&result);
        result
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = self
            .poll_stream(context, |stream, context| stream.poll_write_vectored(context, slices));
        self.note_written(&result);
        result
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
