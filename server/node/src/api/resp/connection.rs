//! Moves bytes between a client's socket and its session.
//!
//! Many clients write a whole pipeline before they read a reply. So the connection keeps reading
//! while replies wait, up to `RESP_REPLY_BYTES_MAX`.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::{BufMut as _, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::io::{poll_read_buf, poll_write_buf};

use super::{commands, parser::RespParser, replies::RespError, session::RespSession};
use crate::limits::{
    RESP_BUFFER_BYTES, RESP_LOGIN_BYTES_MAX, RESP_LOGIN_TIMEOUT, RESP_READ_BYTES_MAX,
    RESP_REPLY_BYTES_MAX, RESP_STALL_TIMEOUT,
};

pub(super) trait ClientSocket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientSocket for T {}

struct RespConnection {
    socket: Box<dyn ClientSocket>,
    session: RespSession,
    parser: RespParser,
    input: BytesMut,
    bytes_without_login: usize,
    /// Whether a command has ended or a reply has left since the last check for a stall.
    has_progressed: bool,
}

pub(super) async fn serve(socket: Box<dyn ClientSocket>, session: RespSession) -> io::Result<()> {
    let store = session.store.clone();
    let (parser, input) = Default::default();
    let mut connection = RespConnection {
        socket,
        session,
        parser,
        input,
        bytes_without_login: 0,
        has_progressed: true,
    };
    // A child token has a lock of its own, which the connections of other loops do not share.
    let mut stopped = pin!(store.shutdown.token().child_token().cancelled_owned());
    let mut check = pin!(sleep(RESP_LOGIN_TIMEOUT));
    while !connection.session.is_closing || !connection.session.pipeline.steps.is_empty() {
        tokio::select! {
            biased;
            () = &mut stopped, if !connection.session.is_closing => connection.session.is_closing = true,
            () = &mut check => {
                connection.check_stall()?;
                check.set(sleep_until(Instant::now() + RESP_STALL_TIMEOUT));
            }
            ready = poll_fn(|context| connection.poll_steps(context)) => {
                ready?;
                connection.session.pipeline.run(&store.values).await;
                if connection.session.pipeline.replies.bytes.len() > RESP_BUFFER_BYTES {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
    timeout(RESP_STALL_TIMEOUT, async {
        poll_fn(|context| connection.poll_write(context)).await?;
        connection.socket.shutdown().await
    })
    .await?
}

impl RespConnection {
    /// Writes replies, and reads until there may be steps to run.
    fn poll_steps(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let is_blocked = self.poll_write(context)?.is_pending();
        if is_blocked && self.session.pipeline.replies.bytes.len() >= RESP_REPLY_BYTES_MAX {
            return Poll::Pending;
        }
        if self.session.pipeline.steps.is_empty() {
            self.session.pipeline.steps.shrink_to(64);
            self.input.reserve(RESP_BUFFER_BYTES);
            free_if_large(&mut self.input);
            let mut room = (&mut self.input).limit(RESP_READ_BYTES_MAX);
            let read = ready!(poll_read_buf(Pin::new(&mut self.socket), context, &mut room))?;
            self.parse_input(read);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let replies = &mut self.session.pipeline.replies.bytes;
        while !replies.is_empty() {
            if ready!(poll_write_buf(Pin::new(&mut self.socket), context, replies))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.has_progressed = true;
        }
        free_if_large(replies);
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn parse_input(&mut self, read: usize) {
        let session = &mut self.session;
        session.is_closing |= read == 0;
        session.forget_revoked_key();
        while !session.is_closing {
            match self.parser.parse(&mut self.input) {
                Ok(Some(command)) => commands::plan(session, &command),
                Ok(None) => break,
                Err(error) => session.close_with(RespError::new(error.to_string())),
            }
            self.has_progressed = true;
        }
        if !session.is_logged_in() {
            self.bytes_without_login += read;
            if self.bytes_without_login > RESP_LOGIN_BYTES_MAX {
                session.close_with(RespSession::no_login());
            }
        }
    }

    /// An idle connection stays, if it has logged in.
    fn check_stall(&mut self) -> io::Result<()> {
        let has_replies = !self.session.pipeline.replies.bytes.is_empty();
        let is_idle = self.input.is_empty() && !self.parser.is_in_command() && !has_replies;
        let has_progressed = std::mem::replace(&mut self.has_progressed, is_idle);
        let is_alive = self.session.is_logged_in() && (is_idle || has_progressed);
        if is_alive { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
    }
}

/// One large value must not make a pooled connection large for hours.
fn free_if_large(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(4 * RESP_BUFFER_BYTES) {
        *buffer = BytesMut::with_capacity(RESP_BUFFER_BYTES);
    }
}
