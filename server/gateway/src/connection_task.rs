//! The task of one connection. It moves frames between the socket and the conversation, and passes
//! the conversation's actions to an executor.
//!
//! The task works in *turns*: it reads frames, handles the events from other tasks, and writes to
//! the socket once. Signals bypass the conversation, so an idle connection stays compacted.
//!
//! A task is as large as its largest `await`. So the handshake has its own task, and rare waits are
//! boxed.

mod executor;
mod key_requests;
mod read_throttle;
mod token_renewal;
mod traces;

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use switchboard_api::{
    device::v1::{
        SendSignal, ServerFrame, Signal, client_frame, error::Code, redirect::Reason,
        server_frame::Frame,
    },
    v1::ItemStatus,
    validate,
};
use switchboard_process::event_loops::spawn_yielding_connection;
use tokio::time::{Sleep, sleep_until, timeout};

use self::executor::{ActionExecutor, ConnectionIo};
use crate::{
    clock::{now, unix_ms},
    connection::{
        BusyMeter, CloseReason, CoarseInstant, ConnectionHandle, ConnectionState,
        ConversationContext, Deferral, DeferredEvents, DeviceConversation, PendingEvents,
        WriteStallDetector,
    },
    gateway::{Gateway, RegisteredConnection},
    limits::{
        CLOSE_TIMEOUT, READ_CHUNK_BYTES, SIGNAL_WRITE_QUEUE_BYTES_MAX, WRITE_QUEUE_BYTES_MAX,
    },
    metrics::GatewayMetrics,
    transport::{DeviceSocket, SocketError},
    user_limits::Demand,
};

/// Maximum number of frames that the task of a connection handles before it looks for other events.
const FRAMES_PER_TURN_MAX: usize = 64;

/// How long a closed connection waits for the store to apply its last acknowledgements.
const FINAL_ACKS_TIMEOUT: Duration = Duration::from_secs(2);

/// Everything that the gateway holds for a connected device.
struct ConnectionTask {
    io: ConnectionIo,
    registration: RegisteredConnection,
    state: ConnectionState,
    busy_meter: BusyMeter,
    /// Boxed, so that an idle connection needs no memory for it.
    timer: Option<Pin<Box<Sleep>>>,
    write_stall: WriteStallDetector,
    is_renewing_token: bool,
    /// The end of the current [`Deferral`].
    deferred_until: Option<CoarseInstant>,
}

/// Why a turn has stopped reading frames.
enum ReadEnd {
    NoMoreFrames,
    /// The socket may have more frames, but they wait for a later turn.
    Paused,
    /// The socket has ended or failed. The turn still completes, because the sends that were read
    /// before must go to a chat.
    SocketEnded(CloseReason),
}

/// Spawns the task that serves a device after its login. Drops `guard` when the connection ends.
///
/// The connection gets a new task, because reusing the login task would keep the memory of the
/// login's future allocated.
pub(crate) fn spawn(
    socket: DeviceSocket,
    registration: RegisteredConnection,
    conversation: Box<DeviceConversation>,
    guard: impl Send + 'static,
) {
    let gateway = registration.gateway.clone();
    let handle = Arc::downgrade(&registration.handle);
    let mut task = ConnectionTask {
        io: ConnectionIo::new(socket),
        registration,
        state: ConnectionState::Active(conversation),
        busy_meter: BusyMeter::new(gateway.connections.coarse_now()),
        timer: None,
        write_stall: WriteStallDetector::default(),
        is_renewing_token: false,
        deferred_until: None,
    };
    let serving = gateway.tasks.track_future(async move {
        let Err(reason) = task.serve().await;
        // Boxed, so that this future needs no memory while the device is connected.
        Box::pin(task.finish(reason)).await;
        drop(guard);
    });
    // The reference is weak, because the handle holds the task's waker.
    spawn_yielding_connection(serving, move || handle.upgrade().is_some_and(|it| it.is_busy()));
}

/// Sends the last frame to the device and closes the socket.
pub(crate) async fn close(socket: &mut DeviceSocket, reason: CloseReason) {
    match &reason {
        CloseReason::Redirect { reason, .. } => GatewayMetrics::count_redirect(*reason),
        CloseReason::Home(_) => GatewayMetrics::count_redirect(Reason::Home),
        CloseReason::Error(error) => GatewayMetrics::count_refusal(error.code().as_str_name()),
        CloseReason::DeviceGone => {}
    }
    if let Some(frame) = reason.into_frame()
        && socket.queue(&ServerFrame { frame: Some(frame) }).is_ok()
    {
        let _ = timeout(CLOSE_TIMEOUT, socket.close()).await;
    }
}

/// Returns the reason for closing a connection whose socket has failed.
pub(crate) fn socket_failure_reason(gateway: &Gateway, error: &SocketError) -> CloseReason {
    let Some(code) = error.code() else { return CloseReason::DeviceGone };
    gateway.metrics.frames_refused.increment(1);
    CloseReason::error(code, error.to_string(), Duration::ZERO)
}

impl ConnectionTask {
    fn gateway(&self) -> &Arc<Gateway> {
        &self.registration.gateway
    }

    fn handle(&self) -> &Arc<ConnectionHandle> {
        &self.registration.handle
    }

    fn context(&self) -> ConversationContext {
        let queued_bytes = self.io.socket.queued_bytes();
        let now = now();
        let ack_delay = self.gateway().ack_schedule.gateway_wait(now);
        ConversationContext { now, unix_ms: unix_ms(), queued_bytes, ack_delay }
    }

    /// Closes the connection, waits for its acknowledgements, and releases the session if
    /// necessary.
    async fn finish(mut self, reason: CloseReason) {
        let applies_acks = reason.keeps_session_valid();
        let releases = reason.releases_session();
        self.handle().defer(DeferredEvents::None);
        self.close_conversation();
        let unacked_bytes = self.state.active().map_or(0, |it| it.unacked_bytes());
        self.io.throttle.count_close(unacked_bytes);
        self.poll_throttle();
        self.gateway().user_limits.charge_soon(self.handle().user());
        close(&mut self.io.socket, reason).await;
        if applies_acks {
            let _ = timeout(FINAL_ACKS_TIMEOUT, poll_fn(|cx| self.poll_final_acks(cx))).await;
        }
        // At shutdown, no release is needed: ending the incarnation ends all its sessions with one
        // write.
        if self.gateway().drain.is_shutting_down() {
            return;
        }
        if releases {
            self.registration.release();
        } else if applies_acks {
            self.registration.release_later();
        }
    }

    /// Stops deliveries and sends. Direct receipts without an answer go to a chat at once, even if
    /// the session is no longer valid, because storing a receipt needs no session.
    fn close_conversation(&mut self) {
        let context = self.context();
        let Some(conversation) = self.state.active() else { return };
        conversation.close();
        conversation.poll(context, &mut ActionExecutor::new(&mut self.io, &self.registration));
    }

    async fn serve(&mut self) -> Result<Infallible, CloseReason> {
        // Handle the events from the login first, so that their frames precede any answer.
        poll_fn(|cx| Poll::Ready(self.process_events(self.context(), cx))).await?;
        poll_fn(|cx| match self.take_turn(cx) {
            Ok(()) => Poll::Pending,
            Err(reason) => Poll::Ready(Err(reason)),
        })
        .await
    }

    /// Handles the frames that have arrived and the events from other tasks, and then writes to the
    /// socket once. If there is more to do, the connection queues for another turn.
    fn take_turn(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        let context = self.context();
        if self.handle().is_busy() || self.busy_meter.sends_often() {
            self.count_items(0, self.gateway().connections.to_coarse(context.now));
        }
        let mut deferral = self.find_remaining_deferral(context.now);
        if deferral.events == DeferredEvents::Pushes {
            self.set_timer(deferral.ends_at(context.now), cx);
            return Ok(());
        }
        let bytes_before = self.io.socket.bytes_read();
        let read_end = self.read_frames(context, cx)?;
        let pushes_due_at = if deferral.events == DeferredEvents::None {
            let read_bytes = self.io.socket.bytes_read().wrapping_sub(bytes_before);
            let has_read_all = matches!(read_end, ReadEnd::NoMoreFrames);
            deferral = self.begin_deferral(has_read_all, read_bytes, context.now);
            let due_at = self.process_events(context, cx)?;
            // The deferral must not outlast the wait of an early push.
            if let Some(at) = due_at
                && let Some(ends_at) = deferral.ends_at(context.now)
                && at < ends_at
            {
                self.deferred_until = Some(self.gateway().connections.to_coarse(at));
            }
            due_at
        } else {
            self.poll_conversation(context)?;
            None
        };
        let was_full = self.is_write_queue_full();
        if self.io.socket.queued_bytes() > 0
            && let Poll::Ready(Err(error)) = self.io.socket.poll_flush(cx)
        {
            return Err(socket_failure_reason(self.gateway(), &error));
        }
        let has_read_all = match read_end {
            ReadEnd::NoMoreFrames => true,
            ReadEnd::Paused => false,
            ReadEnd::SocketEnded(reason) => return Err(reason),
        };
        let read_at = self.poll_throttle();
        let can_read_more = !has_read_all && read_at.is_none();
        if !self.is_write_queue_full() && (was_full || can_read_more) {
            cx.waker().wake_by_ref();
        }
        let stall_at = self.write_stall_at(context.now)?;
        let wake_at = self.state.active().and_then(|conversation| conversation.wake_at());
        let deadlines = [wake_at, stall_at, read_at, pushes_due_at, deferral.ends_at(context.now)];
        self.set_timer(deadlines.into_iter().flatten().min(), cx);
        Ok(())
    }

    /// Returns what is left of the current deferral. It ends early if an event has woken the task.
    fn find_remaining_deferral(&self, now: Instant) -> Deferral {
        let Some(until) = self.deferred_until else { return Deferral::default() };
        let duration = until.duration_since(self.gateway().connections.to_coarse(now));
        let events =
            if duration.is_zero() { DeferredEvents::None } else { self.handle().deferred_events() };
        Deferral { events, duration }
    }

    /// Decides which events wait for the next turn. Deferring pays only after a small turn, so
    /// nothing is deferred after a large turn or after one without work.
    fn begin_deferral(&mut self, has_read_all: bool, read_bytes: u32, now: Instant) -> Deferral {
        let is_small_turn = self.busy_meter.sends_often()
            && has_read_all
            && read_bytes < READ_CHUNK_BYTES as u32
            && (read_bytes > 0 || self.handle().has_events());
        let deferral = match &self.io.chat_stream {
            Some(stream) if is_small_turn => Deferral::for_route_delay(stream.delay(now)),
            _ => Deferral::default(),
        };
        self.handle().defer(deferral.events);
        self.deferred_until =
            deferral.ends_at(now).map(|at| self.gateway().connections.to_coarse(at));
        deferral
    }

    fn is_write_queue_full(&self) -> bool {
        self.io.socket.queued_bytes() >= WRITE_QUEUE_BYTES_MAX
    }

    fn set_timer(&mut self, at: Option<Instant>, cx: &mut Context<'_>) {
        let Some(at) = at else {
            self.timer = None;
            return;
        };
        let at = tokio::time::Instant::from_std(at);
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
        if at != timer.deadline() {
            timer.as_mut().reset(at);
        }
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }

    fn count_items(&mut self, items: u32, now: CoarseInstant) {
        let handle = &self.registration.handle;
        let is_busy = self.busy_meter.count(items, handle.is_busy(), now);
        handle.set_busy(is_busy);
    }

    fn poll_throttle(&mut self) -> Option<Instant> {
        let RegisteredConnection { gateway, handle, .. } = &self.registration;
        self.io.throttle.poll(&gateway.user_limits, handle.user(), self.io.socket.bytes_read())
    }

    /// Returns the time by which the device has to read more; `None` while nothing is queued. Fails
    /// if that time has passed, which ends the connection.
    fn write_stall_at(&mut self, now: Instant) -> Result<Option<Instant>, CloseReason> {
        let gateway = &self.registration.gateway;
        let timeout = Duration::from_millis(gateway.config.write_stall_ms);
        let queued = self.io.socket.queued_bytes();
        let written = self.io.socket.bytes_written();
        let now_coarse = gateway.connections.to_coarse(now);
        match self.write_stall.time_left(queued, written, now_coarse, timeout) {
            None => Ok(None),
            Some(Duration::ZERO) => {
                gateway.metrics.write_stalls.increment(1);
                let message = "the device does not read what is sent to it";
                Err(CloseReason::error(Code::Overloaded, message, Duration::from_secs(1)))
            }
            Some(time_left) => Ok(Some(now + time_left)),
        }
    }

    /// Handles the events that other tasks have sent, and then polls the conversation. Early pushes
    /// stay queued; the result is the time at which they stop waiting.
    fn process_events(
        &mut self,
        context: ConversationContext,
        cx: &Context<'_>,
    ) -> Result<Option<Instant>, CloseReason> {
        let (pending, pushes_due_at) = self.handle().take_due_events(context.now, cx.waker());
        if let Some(mut pending) = pending {
            self.handle_inputs(&mut pending, context)?;
            for signal in std::mem::take(&mut pending.signals) {
                self.write_signal(signal);
            }
            if let Some(checked) = pending.checked_token.take() {
                self.complete_renewal(checked);
            }
            pending.recycle();
        }
        self.poll_conversation(context)?;
        Ok(pushes_due_at)
    }

    fn poll_conversation(&mut self, context: ConversationContext) -> Result<(), CloseReason> {
        if let Some(conversation) = self.state.active() {
            let context = with_queued_bytes(context, &self.io);
            let mut executor = ActionExecutor::new(&mut self.io, &self.registration);
            conversation.poll(context, &mut executor);
            self.registration.handle.set_delivered_up_to(conversation.delivered_up_to());
            executor.check_open()?;
        }
        self.state.compact();
        Ok(())
    }

    /// Handles frames until the socket has no more. Pauses earlier after [`FRAMES_PER_TURN_MAX`]
    /// frames, when the connection becomes busy, when the throttle demands it, or when the write
    /// queue is full.
    fn read_frames(
        &mut self,
        context: ConversationContext,
        cx: &mut Context<'_>,
    ) -> Result<ReadEnd, CloseReason> {
        let was_calm = !self.handle().is_busy();
        let coarse_now = self.gateway().connections.to_coarse(context.now);
        for _ in 0..FRAMES_PER_TURN_MAX {
            let has_become_busy = was_calm && self.handle().is_busy();
            if has_become_busy
                || !self.io.throttle.allows_reading(context.now)
                || self.is_write_queue_full()
            {
                break;
            }
            let bytes_read = self.io.socket.bytes_read();
            let frame = match self.io.socket.poll_next(cx) {
                Poll::Pending => return Ok(ReadEnd::NoMoreFrames),
                Poll::Ready(Ok(Some(frame))) => frame.frame,
                Poll::Ready(Ok(None)) => return Ok(ReadEnd::SocketEnded(CloseReason::DeviceGone)),
                Poll::Ready(Err(error)) => {
                    let reason = socket_failure_reason(self.gateway(), &error);
                    return Ok(ReadEnd::SocketEnded(reason));
                }
            };
            self.handle().record_data(coarse_now);
            let work = self.io.throttle.count_received(frame.as_ref());
            let kibibytes = self.io.socket.bytes_read().wrapping_sub(bytes_read) / 1024;
            self.count_items(work.saturating_add(kibibytes), coarse_now);
            // A newer device may send frames of a kind that this gateway does not know.
            let Some(frame) = frame else { continue };
            match frame {
                client_frame::Frame::Renew(renew) => self.renew_token(renew.token),
                client_frame::Frame::KeyRequest(request) => self.answer_key_request(request),
                client_frame::Frame::Signal(signal) => self.relay_signal(&signal)?,
                frame => self.handle_frame(frame, context)?,
            }
        }
        Ok(ReadEnd::Paused)
    }

    fn handle_frame(
        &mut self,
        frame: client_frame::Frame,
        context: ConversationContext,
    ) -> Result<(), CloseReason> {
        self.io.traces.observe_frame(&frame);
        let context = with_queued_bytes(context, &self.io);
        let RegisteredConnection { gateway, handle, .. } = &self.registration;
        let mut executor = ActionExecutor::new(&mut self.io, &self.registration);
        activate(&mut self.state, &self.registration).handle_frame(
            frame,
            |frame| {
                let demand = Demand::of_frame(frame);
                gateway.user_limits.admit(handle.user_and_device(), &demand, context.now)
            },
            context,
            &mut executor,
        );
        executor.check_open()
    }

    fn handle_inputs(
        &mut self,
        pending: &mut PendingEvents,
        context: ConversationContext,
    ) -> Result<(), CloseReason> {
        let mut executor = ActionExecutor::new(&mut self.io, &self.registration);
        for input in pending.drain_inputs(self.registration.handle.epoch()) {
            let input = input?;
            executor.io.traces.observe_input(&input);
            let context = with_queued_bytes(context, executor.io);
            activate(&mut self.state, &self.registration).handle(input, context, &mut executor);
            executor.check_open()?;
        }
        Ok(())
    }

    /// Waits until the store has applied what the device acknowledged before the connection ended.
    fn poll_final_acks(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // A compacted conversation has no pending acknowledgements.
        if self.state.active().is_some()
            && self.process_events(self.context(), cx).is_ok()
            && let Some(conversation) = self.state.active()
            && !conversation.has_applied_acks()
        {
            let wake_at = conversation.wake_at();
            self.set_timer(wake_at, cx);
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Passes on a signal of the device. The device gets no answer, so it does not learn whether
    /// the recipient is connected. An invalid signal ends the connection.
    fn relay_signal(&mut self, signal: &SendSignal) -> Result<(), CloseReason> {
        validate::signal(signal).map_err(|fault| {
            let code = match fault.status() {
                ItemStatus::TooLarge => Code::TooLarge,
                _ => Code::Invalid,
            };
            CloseReason::error(code, fault.to_string(), Duration::ZERO)
        })?;
        if !self.gateway().user_limits.admit_signal(self.handle().user_and_device(), now()) {
            self.gateway().metrics.signals_rate_limited.increment(1);
        } else {
            self.gateway().metrics.signals_accepted.increment(1);
            self.gateway().signals.submit(self.handle().device_ref(), signal);
        }
        Ok(())
    }

    /// Writes a signal to the device, unless the device reads too slowly.
    fn write_signal(&mut self, signal: Signal) {
        let frame = ServerFrame { frame: Some(Frame::Signal(signal)) };
        let has_room = self.io.socket.queued_bytes() < SIGNAL_WRITE_QUEUE_BYTES_MAX;
        if has_room && self.io.socket.queue(&frame).is_ok() {
            self.gateway().metrics.signals_delivered.increment(1);
        } else {
            self.gateway().metrics.signals_dropped.increment(1);
        }
    }
}

/// Updates a context after frames were queued. The times stay, because a turn reads the clocks
/// only once.
fn with_queued_bytes(context: ConversationContext, io: &ConnectionIo) -> ConversationContext {
    ConversationContext { queued_bytes: io.socket.queued_bytes(), ..context }
}

fn activate<'a>(
    state: &'a mut ConnectionState,
    registration: &RegisteredConnection,
) -> &'a mut DeviceConversation {
    let RegisteredConnection { gateway, handle, parks_sends, .. } = registration;
    let conversation = state.activate(handle.name());
    if gateway.store.client().has_other_cells() {
        conversation.use_cells(&gateway.cells, *parks_sends);
    }
    conversation
}
