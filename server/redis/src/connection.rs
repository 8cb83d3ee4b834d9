//! Moves bytes between a client's socket and its session.
//!
//! Many clients write a whole pipeline before they read a reply. While too many replies wait, the
//! connection executes nothing, but reads on into a backlog. If that fills up too, both sides would wait
//! for each other, so the client gets an error.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::{BufMut as _, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, Sleep, sleep, sleep_until, timeout},
};
use tokio_util::io::{poll_read_buf, poll_write_buf};

use crate::{
    RespError, commands,
    limits::{
        RESP_BACKLOG_BYTES_MAX, RESP_BACKLOG_TIMEOUT, RESP_BUFFER_BYTES, RESP_LOGIN_BYTES_MAX,
        RESP_LOGIN_TIMEOUT, RESP_READ_BYTES_MAX, RESP_REPLY_BYTES_MAX, RESP_STALL_TIMEOUT,
    },
    parser::RespParser,
    session::RespSession,
};

pub(crate) trait ClientSocket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientSocket for T {}

struct RespConnection {
    socket: Box<dyn ClientSocket>,
    session: RespSession,
    parser: RespParser,
    input: BytesMut,
    /// Input that is not parsed yet. An empty piece stands for the end of the input.
    backlog: VecDeque<BytesMut>,
    /// Runs while the backlog is full and the client reads nothing.
    backlog_timeout: Option<Pin<Box<Sleep>>>,
    bytes_without_login: usize,
    /// Whether a command has ended or a reply has left since the last check for a stall.
    has_progressed: bool,
}

pub(crate) async fn serve(socket: Box<dyn ClientSocket>, session: RespSession) -> io::Result<()> {
    let (server, mut stopped) =
        (session.server().clone(), pin!(session.stop.clone().cancelled_owned()));
    let (parser, input, backlog) = Default::default();
    let mut connection = RespConnection {
        socket,
        session,
        parser,
        input,
        backlog,
        backlog_timeout: None,
        bytes_without_login: 0,
        has_progressed: true,
    };
    let mut check = pin!(sleep(RESP_LOGIN_TIMEOUT));
    while !connection.session.is_closing || !connection.session.pipeline.plan.steps.is_empty() {
        tokio::select! {
            biased;
            () = &mut stopped, if !connection.session.is_closing => connection.session.is_closing = true,
            () = &mut check => {
                connection.check_stall()?;
                check.set(sleep_until(Instant::now() + RESP_STALL_TIMEOUT));
            }
            ready = poll_fn(|context| connection.poll_steps(context)) => {
                ready?;
                connection.session.pipeline.run(&server).await;
                if connection.session.pipeline.replies.len() > RESP_BUFFER_BYTES || !connection.backlog.is_empty() {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
    if connection.session.subscriber.take().is_some_and(|it| it.has_overflowed()) {
        return Err(io::Error::other("the subscriber does not read"));
    }
    timeout(RESP_STALL_TIMEOUT, async {
        poll_fn(|context| connection.poll_last_replies(context)).await?;
        connection.socket.shutdown().await
    })
    .await?
}

impl RespConnection {
    /// Writes replies, and reads until there may be steps to run.
    fn poll_steps(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let is_blocked = self.poll_write(context)?.is_pending();
        if is_blocked && self.session.pipeline.replies.len() >= RESP_REPLY_BYTES_MAX {
            return self.poll_backlog(context).map(Err);
        }
        if !self.session.pipeline.plan.steps.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let has_publications = self.take_publications(context);
        self.session.pipeline.plan.steps.shrink_to(64);
        // Words that wait keep their buffer alive, so a new one is only for when that is nearly full.
        if !self.input.try_reclaim(RESP_BUFFER_BYTES)
            && self.input.capacity() - self.input.len() < RESP_BUFFER_BYTES / 4
        {
            self.input.reserve(RESP_BUFFER_BYTES);
        }
        free_if_large(&mut self.input);
        let read = match self.backlog.pop_front() {
            Some(piece) => {
                self.input.extend_from_slice(&piece);
                Poll::Ready(piece.len())
            }
            None => {
                let mut room = (&mut self.input).limit(RESP_READ_BYTES_MAX);
                poll_read_buf(Pin::new(&mut self.socket), context, &mut room)?
            }
        };
        match read {
            Poll::Ready(read) => self.parse_input(read),
            Poll::Pending if has_publications => {}
            Poll::Pending => return Poll::Pending,
        }
        Poll::Ready(Ok(()))
    }

    /// Called between commands, so that no publication gets into the middle of a reply. Returns whether
    /// there is something new to write.
    fn take_publications(&mut self, context: &mut Context<'_>) -> bool {
        if self.session.subscriber.is_none() {
            return false;
        }
        self.session.forget_revoked_key();
        let Some(subscriber) = &mut self.session.subscriber else { return true };
        let replies = &mut self.session.pipeline.replies;
        let before = replies.len();
        while replies.len() < before + RESP_READ_BYTES_MAX
            && let Poll::Ready(publication) = subscriber.poll_next(context)
        {
            replies.put(&publication);
        }
        replies.len() > before
    }

    /// Reads while the client does not. A connection that is closing drops what it reads. Only an error
    /// ends the wait.
    fn poll_backlog(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        while self.backlog.back().is_none_or(|piece| !piece.is_empty()) {
            if self.session.is_closing {
                self.backlog.clear();
            } else if self.backlog.len() * RESP_READ_BYTES_MAX > RESP_BACKLOG_BYTES_MAX {
                let timer = self
                    .backlog_timeout
                    .get_or_insert_with(|| Box::pin(sleep(RESP_BACKLOG_TIMEOUT)));
                ready!(timer.as_mut().poll(context));
                self.session.close_with(RespError::new(format!(
                    "ERR the pipeline is too long, and the rest was not executed: read replies before \
                     you have written {RESP_BACKLOG_BYTES_MAX} bytes"
                )));
                continue;
            }
            let open = self.backlog.pop_back_if(|piece| piece.len() < RESP_READ_BYTES_MAX);
            let mut piece = open.unwrap_or_else(|| BytesMut::with_capacity(RESP_READ_BYTES_MAX));
            let room = RESP_READ_BYTES_MAX - piece.len();
            let read =
                poll_read_buf(Pin::new(&mut self.socket), context, &mut (&mut piece).limit(room));
            self.backlog.extend(Some(piece).filter(|piece| !piece.is_empty()));
            match ready!(read) {
                Ok(0) => self.backlog.push_back(BytesMut::new()),
                Ok(_) => self.has_progressed = true,
                Err(error) => return Poll::Ready(error),
            }
        }
        Poll::Pending
    }

    /// The client may still be writing, and read only afterwards.
    fn poll_last_replies(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.poll_write(context) {
            Poll::Pending => self.poll_backlog(context).map(Err),
            written => written,
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let pipeline = &mut self.session.pipeline;
        let replies = &mut pipeline.replies.bytes;
        while !replies.is_empty() {
            match ready!(poll_write_buf(Pin::new(&mut self.socket), context, replies))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => pipeline.plan.server.totals.output_bytes.add(written),
            }
            (self.has_progressed, self.backlog_timeout) = (true, None);
        }
        free_if_large(replies);
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn parse_input(&mut self, read: usize) {
        let (session, mut commands) = (&mut self.session, 0);
        session.is_closing |= read == 0;
        session.forget_revoked_key();
        while !session.is_closing {
            match self.parser.parse(&mut self.input) {
                Ok(Some(command)) => commands::plan(session, &command),
                Ok(None) => break,
                Err(error) => session.close_with(RespError::new(error.to_string())),
            }
            commands += 1;
        }
        // A command with a million keys may take long to arrive.
        self.has_progressed |= commands > 0 || read >= RESP_BUFFER_BYTES / 2;
        session.server().totals.commands.add(commands);
        session.server().totals.input_bytes.add(read);
        if !session.is_logged_in() {
            self.bytes_without_login += read;
            if self.bytes_without_login > RESP_LOGIN_BYTES_MAX {
                session.close_with(RespSession::no_login());
            }
        } else {
            self.bytes_without_login = 0;
        }
    }

    /// An idle connection stays, if it has logged in.
    fn check_stall(&mut self) -> io::Result<()> {
        let has_replies = self.session.pipeline.replies.len() > 0;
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
