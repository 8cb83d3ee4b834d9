//! Moves bytes between a client's socket and its session.
//!
//! Many clients write a whole pipeline before they read a reply. While too many replies wait, the
//! connection executes nothing, but reads on into a backlog. If that fills up too, both sides would wait
//! for each other, so the client gets an error.

mod word_room;

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{BufMut as _, BytesMut};
use switchboard_engine::{ValueKey, ValueKind};
use switchboard_node::LocalReader;
use switchboard_process::budget::Charge;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, Sleep, sleep, sleep_until, timeout},
};
use tokio_util::io::{poll_read_buf, poll_write_buf};

use self::word_room::WordRoom;
use crate::{
    RespError, commands,
    fallback::open_pipeline,
    limits::{
        RESP_BACKLOG_BYTES_MAX, RESP_BACKLOG_TIMEOUT, RESP_BUFFER_BYTES, RESP_LOGIN_BYTES_MAX,
        RESP_LOGIN_TIMEOUT, RESP_ORPHAN_TIME_MAX, RESP_QUEUE_ENTRIES_KEPT, RESP_REPLY_BYTES_MAX,
        RESP_STALL_TIMEOUT, VALUE_RESPONSE_BYTES,
    },
    parser::{ParsedCommand, RespParser},
    pipeline::CommandPipeline,
    plan::PlannedWork,
    replies::ReplyWriter,
    server::stats::ReplyOrigin,
    session::RespSession,
};

/// A connection executes what it has read after at most this many bytes.
const RESP_READ_BYTES_MAX: usize = 64 << 10;
/// The buffers of a connection are counted in steps of this size.
const RESP_BUFFER_STEP_BYTES: usize = 16 << 10;
/// While a pipeline goes from shard to shard, its replies leave once they have this many bytes.
const RESP_GATHER_BYTES: usize = 4 << 10;
/// Maximum time that a reply waits for more replies of its pipeline.
const RESP_GATHER_TIME: Duration = Duration::from_millis(20);

pub(crate) trait ClientSocket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientSocket for T {}

struct RespConnection {
    socket: Box<dyn ClientSocket>,
    session: RespSession,
    pipeline: CommandPipeline,
    /// One for each reply that the pipeline owes.
    origins: VecDeque<ReplyOrigin>,
    /// The replies that wait for the socket.
    output: BytesMut,
    /// Limits how long `output` waits for more replies before it is written.
    gather_timeout: Option<Pin<Box<Sleep>>>,
    parser: RespParser,
    input: BytesMut,
    /// Input that is not parsed yet. An empty piece stands for the end of the input.
    backlog: VecDeque<BytesMut>,
    /// Runs while the backlog is full and the client reads nothing.
    backlog_timeout: Option<Pin<Box<Sleep>>>,
    /// Counts the commands and replies in the buffers.
    charge: Charge,
    word_room: WordRoom,
    bytes_without_login: usize,
    /// Whether a command has ended or a reply has left since the last check for a stall.
    has_progressed: bool,
}

pub(crate) async fn serve(socket: Box<dyn ClientSocket>, session: RespSession) -> io::Result<()> {
    let pipeline = open_pipeline(session.server().clone(), session.server().order);
    let charge = Charge::new(&session.client.account, 0);
    let mut connection = RespConnection {
        socket,
        session,
        pipeline,
        origins: VecDeque::new(),
        output: BytesMut::new(),
        gather_timeout: None,
        parser: RespParser::default(),
        input: BytesMut::new(),
        backlog: VecDeque::new(),
        backlog_timeout: None,
        charge,
        word_room: WordRoom::default(),
        bytes_without_login: 0,
        has_progressed: true,
    };
    let ended = connection.exchange().await;
    if let Err(error) = &ended {
        let has_client_left = error.kind() != io::ErrorKind::TimedOut;
        let _ =
            Box::pin(timeout(RESP_ORPHAN_TIME_MAX, connection.finish_alone(has_client_left))).await;
    }
    ended
}

impl RespConnection {
    async fn exchange(&mut self) -> io::Result<()> {
        let mut stopped = pin!(self.session.stop.clone().cancelled_owned());
        let mut check = pin!(sleep(RESP_LOGIN_TIMEOUT));
        while !self.is_finished() {
            tokio::select! {
                biased;
                () = &mut stopped, if !self.session.is_closing => self.session.is_closing = true,
                () = &mut check => {
                    self.check_stall()?;
                    check.set(sleep_until(Instant::now() + RESP_STALL_TIMEOUT));
                }
                ready = poll_fn(|context| self.poll_and_count(context)) => {
                    ready?;
                    tokio::task::yield_now().await;
                }
            }
        }
        if self.session.subscriber.take().is_some_and(|it| it.has_overflowed()) {
            return Err(io::Error::other("the subscriber does not read"));
        }
        timeout(RESP_STALL_TIMEOUT, async {
            poll_fn(|context| self.poll_last_replies(context)).await?;
            self.socket.shutdown().await
        })
        .await?
    }

    /// Runs the complete commands of a client that has left. If this node has ended the connection, the
    /// client may be repeating them elsewhere, so only a command that has begun is finished.
    async fn finish_alone(mut self, has_client_left: bool) {
        self.socket = Box::new(tokio::io::empty());
        self.output = BytesMut::new();
        self.session.subscriber = None;
        let stop = self.session.stop.clone();
        let run_all = async {
            while has_client_left && !self.is_finished() {
                // The new socket takes all replies, and has no input.
                let _ = poll_fn(|context| self.poll_and_count(context)).await;
                tokio::task::yield_now().await;
            }
        };
        stop.run_until_cancelled(run_all).await;
        self.backlog.clear();
        self.count_buffers();
        if self.pipeline.is_within_command() {
            poll_fn(|context| self.pipeline.poll_reply(context)).await;
        }
    }

    fn poll_and_count(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.poll_work(context);
        self.count_buffers();
        polled
    }

    fn count_buffers(&mut self) {
        let unparsed = self.input.len() + self.backlog.len() * RESP_READ_BYTES_MAX;
        let in_transaction = self.session.transaction.as_ref().map_or(0, |it| it.bytes);
        let commands = self.parser.buffered_bytes() + in_transaction + self.pipeline.bytes();
        let bytes = unparsed + commands + self.output.len();
        // Small changes are ignored, because all event loops share the total.
        self.charge.set_bytes(bytes - bytes % RESP_BUFFER_STEP_BYTES);
    }

    fn is_finished(&self) -> bool {
        self.session.is_closing && self.pipeline.is_empty() && self.session.plan.work.is_empty()
    }

    /// Reads commands and writes replies. Returns `Ready` at the end, and to let other connections run.
    fn poll_work(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut bytes_read = 0;
        loop {
            let has_more_replies = self.take_replies(context);
            self.word_room.note_progress(self.parser.awaited_bytes(), self.pipeline.is_empty());
            let is_blocked =
                !self.gathers_replies(context) && self.poll_write(context)?.is_pending();
            if is_blocked && self.output.len() >= RESP_REPLY_BYTES_MAX {
                self.pipeline.collect_answers(context);
                return self.poll_backlog(context).map(Err);
            }
            if has_more_replies || self.is_finished() || bytes_read >= RESP_BUFFER_BYTES / 2 {
                return Poll::Ready(Ok(()));
            }
            // A subscriber gets its publications only while no reply is due.
            let has_room = if self.session.subscriber.is_some() {
                self.pipeline.is_empty()
            } else {
                self.pipeline.has_room()
            };
            if self.session.is_closing || !has_room {
                return Poll::Pending;
            }
            // In the inbox, a message is shared with the other subscribers.
            let has_publications = !is_blocked && self.take_publications(context);
            match self.poll_read(context)? {
                Poll::Ready(read) => {
                    bytes_read += read;
                    self.parse_input(read);
                }
                Poll::Pending if has_publications => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Moves finished replies to `output`. Returns true if `output` has had no room for all of them.
    fn take_replies(&mut self, context: &mut Context<'_>) -> bool {
        self.queue_planned_work();
        let bytes_max = RESP_REPLY_BYTES_MAX.min(self.output.len() + VALUE_RESPONSE_BYTES);
        while self.output.len() < bytes_max {
            let Poll::Ready(Some(reply)) = self.pipeline.poll_reply(context) else { return false };
            let origin = self.origins.pop_front().unwrap_or_default();
            self.session.server().stats.count_reply(&origin, &reply);
            self.output.extend_from_slice(&reply);
        }
        true
    }

    /// True if `output` should wait for more replies. A pipeline that goes from shard to shard gets one
    /// reply for each commit, and waiting lets several replies share a write to the socket.
    fn gathers_replies(&mut self, context: &mut Context<'_>) -> bool {
        let is_short = (1..RESP_GATHER_BYTES).contains(&self.output.len());
        if is_short && self.pipeline.is_taking_turns() {
            let timer =
                self.gather_timeout.get_or_insert_with(|| Box::pin(sleep(RESP_GATHER_TIME)));
            if timer.as_mut().poll(context).is_pending() {
                return true;
            }
        }
        self.gather_timeout = None;
        false
    }

    fn queue_planned_work(&mut self) {
        if self.origins.is_empty() {
            self.origins.shrink_to(RESP_QUEUE_ENTRIES_KEPT);
        }
        let mut origin = std::mem::take(&mut self.session.plan.origin);
        origin.is_logged_in = self.session.is_logged_in();
        self.origins.extend(std::iter::repeat_n(origin, self.session.plan.work.len()));
        for work in self.session.plan.work.drain(..) {
            match work {
                PlannedWork::Reply(reply) => self.pipeline.push_reply(reply),
                PlannedWork::Step(step) => self.pipeline.push_step(step),
                PlannedWork::Publication(publication) => {
                    self.pipeline.push_publication(publication)
                }
                PlannedWork::Task(task) | PlannedWork::DatabaseTask(task) => {
                    self.pipeline.push_task(task)
                }
            }
        }
        self.session.plan.work.shrink_to(RESP_QUEUE_ENTRIES_KEPT);
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.session.is_logged_in() {
            let account = &self.session.client.account;
            let word_bytes = self.parser.awaited_bytes();
            ready!(self.word_room.poll_room(
                account,
                word_bytes,
                self.pipeline.is_empty(),
                context
            ));
        }
        // Words that wait keep their buffer alive, so a new one is only for when that is nearly full.
        if !self.input.try_reclaim(RESP_BUFFER_BYTES)
            && self.input.capacity() - self.input.len() < RESP_BUFFER_BYTES / 4
        {
            self.input.reserve(RESP_BUFFER_BYTES);
        }
        free_if_large(&mut self.input);
        if let Some(piece) = self.backlog.pop_front() {
            self.input.extend_from_slice(&piece);
            return Poll::Ready(Ok(piece.len()));
        }
        let mut room = (&mut self.input).limit(RESP_READ_BYTES_MAX);
        poll_read_buf(Pin::new(&mut self.socket), context, &mut room)
    }

    /// Called between commands, so that no publication gets into the middle of a reply. Returns whether
    /// there is something new to write.
    fn take_publications(&mut self, context: &mut Context<'_>) -> bool {
        if self.session.subscriber.is_none() {
            return false;
        }
        self.session.forget_revoked_key();
        let Some(subscriber) = &mut self.session.subscriber else { return true };
        let replies = &mut self.output;
        let before = replies.len();
        while replies.len() < before + RESP_READ_BYTES_MAX
            && let Poll::Ready(publication) = subscriber.poll_next(context)
        {
            ReplyWriter::new(replies, self.session.plan.is_resp3).put(&publication);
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
            if !piece.is_empty() {
                self.backlog.push_back(piece);
            }
            match ready!(read) {
                Ok(0) => self.backlog.push_back(BytesMut::new()),
                Ok(_) => self.has_progressed = true,
                Err(error) => return Poll::Ready(error),
            }
        }
        Poll::Pending
    }

    /// Writes the remaining replies. Also reads, because a client may finish writing before it reads.
    fn poll_last_replies(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.poll_write(context) {
            Poll::Pending => self.poll_backlog(context).map(Err),
            written => written,
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let replies = &mut self.output;
        while !replies.is_empty() {
            match ready!(poll_write_buf(Pin::new(&mut self.socket), context, replies))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.session.server().totals.output_bytes.add(written),
            }
            self.has_progressed = true;
            self.backlog_timeout = None;
        }
        free_if_large(replies);
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn parse_input(&mut self, read: usize) {
        self.session.is_closing |= read == 0;
        self.session.forget_revoked_key();
        let commands = self.parse_commands();
        if commands > 0 {
            self.word_room.finish_word();
        }
        let session = &mut self.session;
        // A command with a million keys may take long to arrive.
        self.has_progressed |= commands > 0 || read >= RESP_BUFFER_BYTES / 2;
        session.server().totals.commands.add(commands);
        session.server().totals.input_bytes.add(read);
        if session.is_logged_in() {
            self.bytes_without_login = 0;
            return;
        }
        self.bytes_without_login += read;
        if self.bytes_without_login > RESP_LOGIN_BYTES_MAX {
            session.close_with(RespSession::no_login());
        }
    }

    /// Returns the number of commands that it has parsed.
    fn parse_commands(&mut self) -> usize {
        let server = self.session.server().clone();
        let mut reader = None;
        let mut count = 0;
        while !self.session.is_closing {
            let session = &mut self.session;
            let is_next = self.pipeline.is_empty() && self.output.len() < VALUE_RESPONSE_BYTES;
            match self.parser.parse(&mut self.input) {
                Ok(Some(ParsedCommand::TooLarge)) => {
                    session.plan.origin.command =
                        self.parser.command_name().and_then(commands::find_id);
                    commands::plan(session, &mut []);
                }
                Ok(Some(command)) => {
                    let key = if is_next { find_plain_get(session, &command) } else { None };
                    let is_answered = key.is_some_and(|key| {
                        let reader =
                            reader.get_or_insert_with(|| LocalReader::new(&server.store.values));
                        answer_get(session, reader, &key, &mut self.output)
                    });
                    if !is_answered {
                        commands::plan(session, self.parser.words_mut());
                    }
                }
                Ok(None) => break,
                Err(error) => session.close_with(RespError::new(error.to_string())),
            }
            self.queue_planned_work();
            count += 1;
        }
        count
    }

    /// Fails if the client has stalled or has not logged in. An idle client does not count as stalled.
    fn check_stall(&mut self) -> io::Result<()> {
        let is_in_command = !self.input.is_empty() || self.parser.is_in_command();
        let waits_for_client =
            !self.output.is_empty() || (is_in_command && self.pipeline.is_empty());
        let is_idle = !waits_for_client || self.word_room.is_waiting();
        let has_progressed = std::mem::replace(&mut self.has_progressed, is_idle);
        let is_alive = self.session.is_logged_in() && (is_idle || has_progressed);
        if is_alive { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
    }
}

/// The key of a `GET` that the client may run now.
fn find_plain_get(session: &RespSession, command: &ParsedCommand<'_>) -> Option<ValueKey> {
    let ParsedCommand::Words([name, key]) = command else { return None };
    let may_run =
        session.is_logged_in() && session.transaction.is_none() && session.subscriber.is_none();
    if may_run && name.eq_ignore_ascii_case(b"get") { session.plan.key(key).ok() } else { None }
}

/// The most frequent command needs no executor, if this node leads and no command waits before it.
/// Returns false if it has to take the usual way.
fn answer_get(
    session: &RespSession,
    reader: &mut LocalReader<'_>,
    key: &ValueKey,
    output: &mut BytesMut,
) -> bool {
    let totals = &session.server().totals;
    let Some(value) = reader.get(key) else { return false };
    match &value {
        Some(value) if value.info().kind() != ValueKind::String => return false,
        Some(_) => totals.hits.add(1),
        None => totals.misses.add(1),
    }
    session.server().stats.count_call(commands::GET);
    ReplyWriter::new(output, session.plan.is_resp3).put_bulk(value.as_deref());
    true
}

/// One large value must not make a pooled connection large for hours.
fn free_if_large(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(4 * RESP_BUFFER_BYTES) {
        *buffer = BytesMut::with_capacity(RESP_BUFFER_BYTES);
    }
}
