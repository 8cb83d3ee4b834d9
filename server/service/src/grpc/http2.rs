//! Serves one connection of HTTP/2, directly on `h2`.
//!
//! `h2` guards its memory by closing the connection: when many cancelled calls wait to be accepted,
//! and when many small frames wait to be read. An ordinary client causes both while the server is
//! slow. So the connection is read in *turns*, and nothing piles up in `h2`:
//!
//! ```text
//!  read 64 KiB ─▶ start each new call ─▶ pack the unread frames ─▶ let the calls run ─▶ again
//! ```
//! Packed frames still count against the flow-control window, which slows the client down.
//!
//! Rejected alternatives:
//! - The server of tonic. It runs on hyper, which opens the window for each frame that is taken.
//! - Higher limits in `h2`. A window full of the smallest frames would take fifty times its size.

mod read_meter;
mod request_body;
mod response;

use std::{
    future::poll_fn,
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use h2::{
    Ping, PingPong, Reason, RecvStream,
    server::{Builder, Connection, SendResponse},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::codegen::http::Request;
use tracing::debug;

pub(super) use self::read_meter::ReadMeter;
use self::request_body::OpenRequests;
use super::{Caller, dispatch::Dispatcher};
use crate::limits::{GRPC_CANCELLED_CALLS_MAX, HTTP2_HEADER_BYTES_MAX, HTTP2_INVALID_STREAMS_MAX};

#[derive(Clone, Copy)]
pub(super) struct Http2Settings {
    /// The flow-control window of a stream and of a connection.
    pub(super) window_bytes: u32,
    pub(super) streams_max: u32,
    /// How long a client is silent before it gets a ping.
    pub(super) ping_interval: Duration,
    /// How long it may stay silent after that.
    pub(super) ping_timeout: Duration,
}

/// The calls of one connection.
pub(super) struct Http2Server {
    settings: Http2Settings,
    dispatcher: Dispatcher,
    caller: Caller,
    requests: OpenRequests,
    /// Grows with each call that is cancelled when it is read, and shrinks with each other call.
    cancelled_calls: usize,
}

impl Http2Server {
    pub(super) fn new(settings: Http2Settings, dispatcher: Dispatcher, caller: Caller) -> Self {
        Self { settings, dispatcher, caller, requests: OpenRequests::default(), cancelled_calls: 0 }
    }

    /// Serves until the connection ends. `meter` must count the reads of `stream`. `close` sends
    /// GOAWAY, after which the calls in flight go on.
    pub(super) async fn serve(
        mut self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        meter: &ReadMeter,
        close: CancellationToken,
    ) -> Result<(), h2::Error> {
        let settings = self.settings;
        let mut connection = configure(settings).handshake(stream).await?;
        let pings = connection.ping_pong().expect("nothing else takes the pings");
        let mut closing = pin!(close.cancelled().fuse());
        let serving = poll_fn(|context| {
            if closing.poll_unpin(context).is_ready() {
                connection.graceful_shutdown();
            }
            self.poll_turn(&mut connection, meter, context)
        });
        tokio::select! {
            biased;
            served = serving => served,
            () = wait_for_loss(pings, meter, settings) => {
                debug!("the client answers no ping");
                Ok(())
            }
        }
    }

    fn poll_turn(
        &mut self,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        meter: &ReadMeter,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), h2::Error>> {
        while let Poll::Ready(accepted) = connection.poll_accept(context) {
            let Some((request, mut responder)) = accepted.transpose()? else {
                return Poll::Ready(Ok(()));
            };
            self.count_cancellation(&mut responder);
            if self.cancelled_calls > GRPC_CANCELLED_CALLS_MAX {
                connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
                // A client that does not read gets no GOAWAY.
                let _ = connection.poll_closed(context);
                return Poll::Ready(Err(Reason::ENHANCE_YOUR_CALM.into()));
            }
            self.start_call(request, responder);
        }
        if meter.begin_turn_if_due() {
            self.requests.pack_unread_frames();
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn count_cancellation(&mut self, responder: &mut SendResponse<Bytes>) {
        if responder.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready() {
            self.cancelled_calls += 1;
        } else {
            self.cancelled_calls = self.cancelled_calls.saturating_sub(1);
        }
    }

    fn start_call(&mut self, request: Request<RecvStream>, responder: SendResponse<Bytes>) {
        let time_max = response::read_timeout(request.headers());
        let request = request.map(|frames| self.requests.add(frames));
        let call = self.dispatcher.start(request, &self.caller);
        tokio::spawn(response::answer(call, time_max, responder));
    }
}

fn configure(settings: Http2Settings) -> Builder {
    let mut builder = Builder::new();
    builder
        .initial_window_size(settings.window_bytes)
        .initial_connection_window_size(settings.window_bytes)
        .max_concurrent_streams(settings.streams_max)
        .max_header_list_size(HTTP2_HEADER_BYTES_MAX)
        .max_local_error_reset_streams(Some(HTTP2_INVALID_STREAMS_MAX))
        // The length of a turn bounds what these two would count.
        .max_pending_accept_reset_streams(usize::MAX)
        .data_frame_budget(usize::MAX);
    builder
}

/// Pings a silent client. Returns if it stays silent.
async fn wait_for_loss(mut pings: PingPong, meter: &ReadMeter, settings: Http2Settings) {
    loop {
        let due_at = meter.last_read_at() + settings.ping_interval;
        if Instant::now() < due_at {
            sleep_until(due_at).await;
            continue;
        }
        let mut pong = pin!(pings.ping(Ping::opaque()));
        loop {
            let read_at = meter.last_read_at();
            match timeout(settings.ping_timeout, &mut pong).await {
                Ok(Ok(_)) => break,
                // The answer may wait behind the client's requests.
                Err(_) if meter.last_read_at() > read_at => {}
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }
}
