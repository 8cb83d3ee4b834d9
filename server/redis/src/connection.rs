//! Moves bytes between a client's socket and its session.
//!
//! When memory is short, the connection slows down:
//!
//! | what has no room | what waits |
//! |---|---|
//! | a large command that is arriving | the connection does not read |
//! | the replies that the client has not taken | no command runs, and the input goes to the backlog |
//! | the reply to a step | the pipeline sends that step again later |

mod backlog;
mod buffers;
mod output;

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use switchboard_engine::{
    ValueKind,
    internal::{ValueKey, planted::PlantedBug},
};
use switchboard_node::LocalReader;
use switchboard_process::{
    budget::{Charge, ClientBudget, ClientTransfer, CutReason, IncomingRequest, TransferDirection},
    limits::BUDGET_FREE_BYTES,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, Sleep, sleep, sleep_until, timeout},
};
use tokio_util::io::poll_read_buf;

use self::{
    backlog::{Backlog, BacklogEvent},
    output::ReplyOutput,
};
use crate::{
    RespError, commands,
    fallback::open_pipeline,
    limits::{
        RESP_BUFFER_BYTES, RESP_LOGIN_BYTES_MAX, RESP_LOGIN_TIMEOUT, RESP_ORPHAN_TIME_MAX,
        RESP_QUEUE_ENTRIES_KEPT, RESP_STALL_TIMEOUT,
    },
    load,
    parser::{ParsedCommand, RespParser},
    pipeline::CommandPipeline,
    plan::PlannedWork,
    replies::ReplyWriter,
    server::stats::ReplyOrigin,
    session::{QueuedCommands, RespSession},
};

/// A subscriber takes this many bytes of publications before it writes them.
const RESP_PUBLICATIONS_PER_WRITE_BYTES: usize = 64 << 10;
/// The buffers of a connection are counted in steps of this size.
const RESP_BUFFER_STEP_BYTES: usize = 16 << 10;
/// While a pipeline goes from shard to shard, its replies leave once they have this many bytes.
const RESP_GATHER_BYTES: usize = 4 << 10;
/// Maximum time that a reply waits for more replies of its pipeline.
const RESP_GATHER_TIME: Duration = Duration::from_millis(20);

/// A client counts as stalled although it moves.
const PROGRESS_IGNORED: PlantedBug = PlantedBug("progress-ignored");

pub(crate) trait ClientSocket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientSocket for T {}

/// A client may close its sending side without the alert `close_notify` of TLS. That is a plain end
/// too, because a command that was cut short is never executed.
fn poll_input(
    socket: &mut Box<dyn ClientSocket>,
    context: &mut Context<'_>,
    input: &mut impl BufMut,
) -> Poll<io::Result<usize>> {
    match poll_read_buf(Pin::new(socket), context, input) {
        Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Poll::Ready(Ok(0))
        }
        read => read,
    }
}

struct RespConnection {
    socket: Box<dyn ClientSocket>,
    session: RespSession,
    pipeline: CommandPipeline,
    /// One for each reply that the pipeline owes.
    origins: VecDeque<ReplyOrigin>,
    output: ReplyOutput,
    /// Limits how long `output` waits for more replies before it is written.
    gather_timeout: Option<Pin<Box<Sleep>>>,
    parser: RespParser,
    input: BytesMut,
    /// True if `input` may have whole commands, which have had no room.
    has_unparsed: bool,
    backlog: Backlog,
    /// True if the client may have written input that will not be read.
    has_dropped_input: bool,
    /// Counts the buffers, as far as the backlog and the pipeline's replies do not.
    charge: Charge,
    incoming: IncomingRequest,
    /// Set while the client's unread replies keep the room of replies or of commands.
    blocked_transfers: [Option<ClientTransfer>; 2],
    bytes_without_login: usize,
    /// The account's moved bytes at the last check for a stall, if the client was awaited then.
    moved_at_check: Option<u64>,
}

pub(crate) async fn serve(socket: Box<dyn ClientSocket>, session: RespSession) -> io::Result<()> {
    let account = &session.client.account;
    let mut connection = RespConnection {
        socket,
        pipeline: open_pipeline(session.server().clone(), session.server().order, Some(account)),
        origins: VecDeque::new(),
        output: ReplyOutput::default(),
        gather_timeout: None,
        parser: RespParser::default(),
        input: BytesMut::new(),
        has_unparsed: false,
        backlog: Backlog::new(Charge::new(account, 0)),
        has_dropped_input: false,
        charge: Charge::new(account, 0),
        incoming: IncomingRequest::new(account),
        blocked_transfers: [None, None],
        bytes_without_login: 0,
        moved_at_check: None,
        session,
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
        self.write_last_replies().await?;
        timeout(RESP_STALL_TIMEOUT, self.socket.shutdown()).await??;
        if self.has_dropped_input {
            // Closing with unread input would reset the connection, and could lose the replies.
            let mut sink = tokio::io::sink();
            let drain = timeout(RESP_STALL_TIMEOUT, tokio::io::copy(&mut self.socket, &mut sink));
            drop(Box::pin(self.session.stop.run_until_cancelled(drain)).await);
        }
        Ok(())
    }

    /// A client that has asked to close may take its time. It also may finish writing before it reads.
    async fn write_last_replies(&mut self) -> io::Result<()> {
        loop {
            let moved_before = self.session.client.account.moved_bytes();
            let write = poll_fn(|context| {
                let written = self.output.poll_write(&mut self.socket, &self.session, context);
                self.count_buffers();
                match written {
                    Poll::Pending => self.poll_dropping_input(context).map(Err),
                    written => written,
                }
            });
            let written = timeout(RESP_STALL_TIMEOUT, write).await;
            let has_moved = self.session.client.account.moved_bytes() > moved_before;
            if written.is_ok() || !has_moved || self.session.stop.is_cancelled() {
                return written?;
            }
        }
    }

    /// Runs the complete commands of a client that has left. If this node has ended the connection, the
    /// client may be repeating them elsewhere, so only a command that has begun is finished.
    async fn finish_alone(mut self, has_client_left: bool) {
        self.socket = Box::new(tokio::io::empty());
        self.output = ReplyOutput::default();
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
        self.session.is_closing = true;
        self.count_buffers();
        if self.pipeline.is_within_command() {
            poll_fn(|context| self.pipeline.poll_reply(context)).await;
        }
    }

    fn budget(&self) -> &ClientBudget {
        self.session.client.account.budget()
    }

    fn poll_and_count(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.poll_work(context);
        self.count_buffers();
        if polled.is_pending() && self.pipeline.is_empty() {
            buffers::give_back(&mut self.input);
            self.output.give_back_buffer();
        }
        polled
    }

    fn count_buffers(&mut self) {
        if self.session.is_closing {
            self.drop_input();
        }
        self.count_commands();
        self.session.client.activity.set_output_bytes(self.output.len());
        let queue = self.pipeline.size();
        let bytes = self.count_unfinished_bytes() + queue.bytes + self.output.memory_bytes();
        // Replies behind a step that has none keep no room, because that step may wait for it.
        let leaving_bytes = if self.pipeline.has_finished_reply() { queue.reply_bytes } else { 0 };
        let mut charged_bytes = 0;
        let mut transfers = [None, None];
        if let Some(replies) = self.pipeline.reply_charge() {
            replies.shrink_to(self.output.memory_bytes() + leaving_bytes);
            charged_bytes = replies.bytes();
            if self.output.is_blocked() {
                let direction = TransferDirection::Outgoing;
                transfers =
                    [replies.begin_transfer(direction), self.incoming.begin_transfer(direction)];
            }
        }
        self.blocked_transfers = transfers;
        let bytes = bytes - charged_bytes;
        // Small changes are ignored, because all event loops share the total.
        self.charge.set_bytes(bytes - bytes % RESP_BUFFER_STEP_BYTES);
    }

    /// The input, and the command or transaction that it belongs to.
    fn count_unfinished_bytes(&self) -> usize {
        let transaction = self.session.transaction.as_ref();
        let in_transaction = transaction.map_or(0, QueuedCommands::memory_bytes);
        self.input.len() + self.parser.buffered_bytes() + in_transaction
    }

    fn count_commands(&mut self) {
        let unparsed_bytes = if self.has_unparsed { self.input.len() } else { 0 };
        let arriving_bytes = self.count_unfinished_bytes() - unparsed_bytes;
        self.incoming.set_bytes(arriving_bytes, self.pipeline.size().large_command_bytes);
    }

    fn drop_input(&mut self) {
        self.has_dropped_input |= !self.backlog.is_empty() || self.has_unparsed;
        self.backlog.clear();
        self.input = BytesMut::new();
        self.has_unparsed = false;
        self.parser = RespParser::default();
        self.session.transaction = None;
    }

    fn is_finished(&self) -> bool {
        self.session.is_closing && self.pipeline.is_empty() && self.session.plan.work.is_empty()
    }

    /// Reads commands and writes replies. Returns `Ready` at the end, and to let other connections run.
    fn poll_work(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut bytes_read = 0;
        loop {
            let has_more_replies = self.take_replies(context);
            let is_blocked = !self.gathers_replies(context)
                && self.output.poll_write(&mut self.socket, &self.session, context)?.is_pending();
            let is_output_full = is_blocked && self.output.is_full(self.budget());
            if is_output_full {
                self.pipeline.collect_answers(context);
            }
            if is_output_full || (is_blocked && self.pipeline.is_waiting_for_room()) {
                self.incoming.pause();
                return self.poll_backlog(context);
            }
            if has_more_replies || self.is_finished() || bytes_read >= RESP_BUFFER_BYTES / 2 {
                return Poll::Ready(Ok(()));
            }
            if self.session.is_closing || !self.takes_commands() {
                self.incoming.pause();
                return Poll::Pending;
            }
            if self.has_unparsed {
                self.parse_input(0);
                bytes_read += RESP_BUFFER_BYTES;
                continue;
            }
            // In the inbox, a message is shared with the other subscribers.
            let has_publications = !is_blocked && self.take_publications(context);
            match self.poll_read(context)? {
                Poll::Ready(read) => {
                    bytes_read += read;
                    self.session.is_closing |= read == 0;
                    self.parse_input(read);
                }
                Poll::Pending if has_publications => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn takes_commands(&self) -> bool {
        // A subscriber gets its publications only while no reply is due.
        if self.session.subscriber.is_some() {
            return self.pipeline.is_empty();
        }
        self.pipeline.has_room() && !self.is_queue_too_long()
    }

    /// True if memory is short, and the pipeline has all that any connection may have.
    fn is_queue_too_long(&self) -> bool {
        self.pipeline.size().bytes >= BUDGET_FREE_BYTES && self.budget().is_short()
    }

    /// Moves finished replies to `output`. Returns true if `output` has had no room for all of them.
    fn take_replies(&mut self, context: &mut Context<'_>) -> bool {
        self.queue_planned_work();
        while !self.output.is_full(self.budget()) {
            let Poll::Ready(Some(reply)) = self.pipeline.poll_reply(context) else { return false };
            let origin = self.origins.pop_front().unwrap_or_default();
            self.session.server().stats.count_reply(&origin, &reply);
            if let Some(work) = self.pipeline.take_slow_work() {
                load::record_slow_call(&self.session, &origin, &work);
            }
            self.output.buffer().extend_from_slice(&reply);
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
        self.count_commands();
        let received_bytes = self.count_unfinished_bytes() - self.input.len();
        let expected_bytes = received_bytes + self.parser.awaited_bytes();
        let bytes_max = ready!(self.incoming.poll_room(context, expected_bytes));
        buffers::reserve_input(&mut self.input);
        let read = match self.backlog.take_piece(&mut self.input) {
            Some(read) => read,
            None => {
                let mut room = (&mut self.input).limit(bytes_max);
                let read = ready!(poll_input(&mut self.socket, context, &mut room))?;
                self.output.note_input(read, self.session.client.account.budget());
                read
            }
        };
        self.incoming.note_read(read);
        Poll::Ready(Ok(read))
    }

    /// Called between commands, so that no publication gets into the middle of a reply. Returns whether
    /// there is something new to write.
    fn take_publications(&mut self, context: &mut Context<'_>) -> bool {
        if self.session.subscriber.is_none() {
            return false;
        }
        self.session.forget_revoked_key();
        let Some(subscriber) = &mut self.session.subscriber else { return true };
        let replies = self.output.buffer();
        let before = replies.len();
        while replies.len() < before + RESP_PUBLICATIONS_PER_WRITE_BYTES
            && let Poll::Ready(publication) = subscriber.poll_next(context)
        {
            ReplyWriter::new(replies, self.session.plan.is_resp3).put(&publication);
        }
        replies.len() > before
    }

    /// Reads while the client does not. Returns `Ready` after each read, because commands may go on.
    fn poll_backlog(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.session.is_closing {
            return self.poll_dropping_input(context).map(Err);
        }
        match ready!(self.backlog.poll_read(&mut self.socket, context))? {
            BacklogEvent::Read(bytes) => {
                self.output.note_input(bytes, self.session.client.account.budget());
            }
            BacklogEvent::Overflow(error) => self.session.close_with(error),
        }
        Poll::Ready(Ok(()))
    }

    /// Lets a client finish writing to a connection that is closing. Only an error ends the wait.
    fn poll_dropping_input(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            buffers::reserve_input(&mut self.input);
            let read = poll_input(&mut self.socket, context, &mut self.input);
            self.input.clear();
            match ready!(read) {
                Ok(0) => return Poll::Pending,
                Ok(bytes) => self.incoming.note_read(bytes),
                Err(error) => return Poll::Ready(error),
            }
            self.has_dropped_input = true;
        }
    }

    fn report_status(&self) {
        let mut status = self.session.report_status();
        status.input_bytes = self.input.len();
        status.free_input_bytes = self.input.capacity() - self.input.len();
        status.argument_bytes = self.parser.buffered_bytes();
    }

    fn parse_input(&mut self, read: usize) {
        self.session.forget_revoked_key();
        let commands = self.parse_commands();
        if commands > 0 && self.session.transaction.is_none() {
            self.incoming.finish();
        }
        let is_too_large =
            self.count_unfinished_bytes() > self.session.server().command_bytes_max();
        if is_too_large && self.parser.is_in_command() && !self.has_unparsed {
            self.parser.skip_command();
            self.has_unparsed = !self.input.is_empty();
        }
        self.report_status();
        let session = &mut self.session;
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
        self.has_unparsed = false;
        while !self.session.is_closing {
            if count > 0 && (self.output.is_full(self.budget()) || self.is_queue_too_long()) {
                self.has_unparsed = !self.input.is_empty();
                break;
            }
            let session = &mut self.session;
            let is_next = self.pipeline.is_empty();
            match self.parser.parse(&mut self.input) {
                Ok(Some(ParsedCommand::TooLarge)) => {
                    session.plan.origin.command =
                        self.parser.command_name().and_then(commands::find_id);
                    commands::plan(session, &mut []);
                }
                Ok(Some(ParsedCommand::Words(words))) => {
                    load::sample_command(session, words);
                    let key = if is_next { find_plain_get(session, words) } else { None };
                    let is_answered = key.is_some_and(|key| {
                        let reader =
                            reader.get_or_insert_with(|| LocalReader::new(&server.store.values));
                        answer_get(session, reader, &key, self.output.buffer())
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
        if !self.session.is_logged_in() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let is_in_command = !self.input.is_empty() || self.parser.is_in_command();
        let waits_for_command =
            is_in_command && self.pipeline.is_empty() && !self.incoming.is_waiting();
        // TLS may still have replies that `output` has passed on.
        let has_unsent_replies = !self.output.is_empty() || self.output.is_blocked();
        let waits_for_client = waits_for_command || has_unsent_replies;
        let moved = waits_for_client.then(|| self.session.client.account.moved_bytes());
        let moved_before = std::mem::replace(&mut self.moved_at_check, moved);
        let has_moved = moved != moved_before && !PROGRESS_IGNORED.is_planted();
        if waits_for_client && !has_moved {
            self.budget().pressure().count_cut(CutReason::Pause);
            return Err(io::ErrorKind::TimedOut.into());
        }
        if self.pipeline.is_empty() {
            self.pipeline.shrink();
            self.origins.shrink_to_fit();
            self.session.plan.work.shrink_to_fit();
        }
        Ok(())
    }
}

/// The key of a `GET` that the client may run now.
fn find_plain_get(session: &RespSession, words: &[Bytes]) -> Option<ValueKey> {
    let [name, key] = words else { return None };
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
    session.client.activity.note_command([commands::GET as u8, 0]);
    ReplyWriter::new(output, session.plan.is_resp3).put_bulk(value.as_deref());
    true
}
