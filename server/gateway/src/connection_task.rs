//! The task of one connection: moves frames between the socket and the conversation, and executes
//! the conversation's actions.

mod key_requests;
mod read_throttle;
mod routing;
mod signals;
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

use switchboard_api::device::v1::{
    ServerFrame, client_frame, error::Code, redirect::Reason, server_frame::Frame,
};
use switchboard_process::event_loops::spawn_yielding_connection;
use tokio::time::{Sleep, sleep_until, timeout};

use self::{read_throttle::ReadThrottle, traces::ConnectionTraces};
use crate::{
    clock::{now, unix_ms},
    connection::{
        BusyMeter, CloseReason, ConnectionHandle, ConnectionState, ConversationAction,
        ConversationContext, ConversationInput, DeviceConversation, WriteStallDetector,
    },
    gateway::{Gateway, RegisteredConnection},
    limits::{CLOSE_TIMEOUT, FINAL_ACKS_TIMEOUT, FRAMES_PER_TURN_MAX, WRITE_QUEUE_BYTES_MAX},
    metrics::GatewayMetrics,
    route::ChatStream,
    sessions::receipt_relay::build_answer,
    transport::{DeviceSocket, SocketError},
    user_limits::Demand,
};

/// Everything that the gateway holds for a connected device.
struct ConnectionTask {
    socket: DeviceSocket,
    registration: RegisteredConnection,
    state: ConnectionState,
    throttle: ReadThrottle,
    busy_meter: BusyMeter,
    /// Boxed, so that an idle connection needs no memory for it.
    timer: Option<Pin<Box<Sleep>>>,
    /// The stream to a chat. The connection uses the same stream until the stream ends.
    chat_stream: Option<Arc<ChatStream>>,
    write_stall: WriteStallDetector,
    is_renewing_token: bool,
    traces: ConnectionTraces,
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
    let (gateway, handle) = (registration.gateway.clone(), Arc::downgrade(&registration.handle));
    let mut task = ConnectionTask {
        socket,
        registration,
        state: ConnectionState::Active(conversation),
        throttle: ReadThrottle::default(),
        busy_meter: BusyMeter::new(gateway.connections.coarse_now()),
        timer: None,
        chat_stream: None,
        write_stall: WriteStallDetector::default(),
        is_renewing_token: false,
        traces: ConnectionTraces::default(),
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
        let queued_bytes = self.socket.queued_bytes();
        let now = now();
        let ack_delay = self.gateway().ack_schedule.gateway_wait(now);
        ConversationContext { now, unix_ms: unix_ms(), queued_bytes, ack_delay }
    }

    /// Updates a context after frames were queued. All inputs of a turn share one reading of the
    /// clocks.
    fn with_queued_bytes(&self, context: ConversationContext) -> ConversationContext {
        ConversationContext { queued_bytes: self.socket.queued_bytes(), ..context }
    }

    /// Closes the connection, waits for its acknowledgements, and releases the session if
    /// necessary.
    async fn finish(mut self, reason: CloseReason) {
        let (applies_acks, releases) = (reason.keeps_session_valid(), reason.releases_session());
        self.close_conversation();
        self.throttle.count_close(self.state.active().map_or(0, |it| it.unacked_bytes()));
        self.poll_throttle();
        self.gateway().user_limits.charge_soon(self.handle().user());
        close(&mut self.socket, reason).await;
        if applies_acks {
            let _ = timeout(FINAL_ACKS_TIMEOUT, poll_fn(|cx| self.poll_final_acks(cx))).await;
        }
        let has_missed_messages =
            applies_acks && self.state.active().is_some_and(|it| it.has_missed_messages());
        // At shutdown, no release is needed: ending the incarnation ends all its sessions with one
        // write.
        if has_missed_messages || (releases && !self.gateway().drain.is_shutting_down()) {
            self.registration.release(has_missed_messages);
        } else if applies_acks && !self.gateway().drain.is_shutting_down() {
            self.registration.release_later();
        }
    }

    /// Stops deliveries and sends. Direct receipts without an answer go to a chat at once, even if
    /// the session is no longer valid, because storing a receipt needs no session.
    fn close_conversation(&mut self) {
        let (context, mut actions) = (self.context(), Vec::new());
        let Some(conversation) = self.state.active() else { return };
        conversation.close();
        conversation.poll(context, &mut actions);
        // An error only gives another reason to close.
        let _ = self.execute(&mut actions);
    }

    async fn serve(&mut self) -> Result<Infallible, CloseReason> {
        // What the login has started comes before the answer to any frame.
        poll_fn(|cx| Poll::Ready(self.process_events(self.context(), cx))).await?;
        poll_fn(|cx| match self.take_turn(cx) {
            Ok(()) => Poll::Pending,
            Err(reason) => Poll::Ready(Err(reason)),
        })
        .await
    }

    /// Reads what has arrived, handles it and the events of other tasks, and writes the socket once. If
    /// there is more to do, the connection queues for another turn.
    fn take_turn(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        let context = self.context();
        if self.handle().is_busy() {
            self.count_items(0, context.now);
        }
        let read = self.read_frames(context, cx)?;
        let pushes_due_at = self.process_events(context, cx)?;
        let was_full = self.is_write_queue_full();
        if self.socket.queued_bytes() > 0
            && let Poll::Ready(Err(error)) = self.socket.poll_flush(cx)
        {
            return Err(socket_failure_reason(self.gateway(), &error));
        }
        let has_read_all = read.map(|ended| ended.map_or(Ok(()), Err))?.is_pending();
        let read_at = self.poll_throttle();
        if !self.is_write_queue_full() && (was_full || (!has_read_all && read_at.is_none())) {
            cx.waker().wake_by_ref();
        }
        let stall_at = self.write_stall_at(context.now)?;
        let wake_at = self.state.active().and_then(|conversation| conversation.wake_at());
        self.set_timer([wake_at, stall_at, read_at, pushes_due_at].into_iter().flatten().min(), cx);
        Ok(())
    }

    fn is_write_queue_full(&self) -> bool {
        self.socket.queued_bytes() >= WRITE_QUEUE_BYTES_MAX
    }

    fn set_timer(&mut self, at: Option<Instant>, cx: &mut Context<'_>) {
        let Some(at) = at.map(Into::into) else { return self.timer = None };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
        if at != timer.deadline() {
            timer.as_mut().reset(at);
        }
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }

    fn count_items(&mut self, items: u32, now: Instant) {
        let RegisteredConnection { gateway, handle, .. } = &self.registration;
        let now = gateway.connections.to_coarse(now);
        handle.set_busy(self.busy_meter.count(items, handle.is_busy(), now));
    }

    fn poll_throttle(&mut self) -> Option<Instant> {
        let RegisteredConnection { gateway, handle, .. } = &self.registration;
        self.throttle.poll(&gateway.user_limits, handle.user(), self.socket.bytes_read())
    }

    /// Returns the time by which the device has to read more; `None` while nothing is queued. Fails
    /// if that time has passed, which ends the connection.
    fn write_stall_at(&mut self, now: Instant) -> Result<Option<Instant>, CloseReason> {
        let gateway = &self.registration.gateway;
        let timeout = Duration::from_millis(gateway.config.write_stall_ms);
        let (queued, written) = (self.socket.queued_bytes(), self.socket.bytes_written());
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
        let mut actions = Vec::new();
        if let Some(pending) = pending {
            if pending.tail != 0 {
                self.handle_input(
                    ConversationInput::TailAdvanced(pending.tail),
                    context,
                    &mut actions,
                );
            }
            for event in pending.events {
                let Some(input) = event.into_input(self.handle().epoch())? else { continue };
                self.handle_input(input, context, &mut actions);
                self.execute(&mut actions)?;
            }
            for signal in pending.signals {
                self.write_signal(signal);
            }
            if let Some(checked) = pending.checked_token {
                self.complete_renewal(checked);
            }
        }
        let context = self.with_queued_bytes(context);
        if let Some(conversation) = self.state.active() {
            conversation.poll(context, &mut actions);
            self.registration.handle.set_delivered_up_to(conversation.delivered_up_to());
        }
        self.execute(&mut actions)?;
        self.state.compact();
        Ok(pushes_due_at)
    }

    /// Handles frames until the socket has no more, and then returns `Pending`. Stops earlier after
    /// `FRAMES_PER_TURN_MAX` frames, when the connection becomes busy, when the throttle demands it, or
    /// when the write queue is full.
    ///
    /// The end of the socket is a result and no error, because the sends before it must still go to a chat.
    fn read_frames(
        &mut self,
        context: ConversationContext,
        cx: &mut Context<'_>,
    ) -> Result<Poll<Option<CloseReason>>, CloseReason> {
        let (mut actions, was_calm) = (Vec::new(), !self.handle().is_busy());
        for _ in 0..FRAMES_PER_TURN_MAX {
            let has_become_busy = was_calm && self.handle().is_busy();
            if has_become_busy
                || !self.throttle.allows_reading(context.now)
                || self.is_write_queue_full()
            {
                break;
            }
            let bytes_read = self.socket.bytes_read();
            let frame = match self.socket.poll_next(cx) {
                Poll::Pending => return Ok(Poll::Pending),
                Poll::Ready(Ok(Some(frame))) => frame.frame,
                Poll::Ready(Ok(None)) => return Ok(Some(CloseReason::DeviceGone).into()),
                Poll::Ready(Err(error)) => {
                    return Ok(Some(socket_failure_reason(self.gateway(), &error)).into());
                }
            };
            self.handle().record_data(self.gateway().connections.to_coarse(context.now));
            let work = self.throttle.count_received(frame.as_ref());
            let kibibytes = self.socket.bytes_read().wrapping_sub(bytes_read) / 1024;
            self.count_items(work.saturating_add(kibibytes), context.now);
            // A newer device may send frames of a kind that this gateway does not know.
            let Some(frame) = frame else { continue };
            match frame {
                client_frame::Frame::Renew(renew) => self.renew_token(renew.token),
                client_frame::Frame::KeyRequest(request) => self.answer_key_request(request),
                client_frame::Frame::Signal(signal) => self.relay_signal(&signal)?,
                frame => {
                    self.handle_input(ConversationInput::Frame(frame), context, &mut actions);
                    self.execute(&mut actions)?;
                }
            }
        }
        Ok(Poll::Ready(None))
    }

    fn handle_input(
        &mut self,
        input: ConversationInput,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
    ) {
        self.traces.observe_input(&input);
        let context = self.with_queued_bytes(context);
        let RegisteredConnection { gateway, handle, .. } = &self.registration;
        let demand = match &input {
            ConversationInput::Frame(frame) => Demand::of_frame(frame),
            _ => None,
        };
        let mut rate_limit_pause =
            || gateway.user_limits.admit(handle.user_and_device(), demand.as_ref()?, context.now);
        let conversation = self.state.activate(|| handle.device_ref());
        if gateway.store.client().has_other_cells() {
            conversation.use_cells(&gateway.cells, self.registration.parks_sends);
        }
        conversation.handle(input, &mut rate_limit_pause, context, actions);
    }

    fn execute(&mut self, actions: &mut Vec<ConversationAction>) -> Result<(), CloseReason> {
        for action in actions.drain(..) {
            self.traces.observe_action(&action);
            match action {
                ConversationAction::Write(frame) => {
                    self.throttle.count_written(&frame);
                    match &frame {
                        Frame::Deliver(_) | Frame::Receipt(_) => {
                            self.gateway().metrics.delivered.increment(1);
                        }
                        Frame::Error(error) => {
                            GatewayMetrics::count_refusal(error.code().as_str_name());
                        }
                        _ => {}
                    }
                    let queued = self.socket.queue(&ServerFrame { frame: Some(frame) });
                    queued.map_err(|_| CloseReason::DeviceGone)?;
                }
                ConversationAction::Fetch(request) => {
                    self.gateway().metrics.fetches.increment(1);
                    self.gateway().store.fetch(self.handle().clone(), request);
                }
                ConversationAction::Ack { id, item, may_wait } => {
                    if may_wait {
                        self.gateway().ack_schedule.count_ack(now());
                    }
                    self.gateway().store.ack(self.handle(), id, item, may_wait);
                }
                ConversationAction::RouteSends(sends) => self.route_sends(sends),
                ConversationAction::RouteReceipts { id, batch } => self.route_receipts(id, batch),
                ConversationAction::SendDirectReceipt(receipt) => self.send_direct_receipt(receipt),
                ConversationAction::AnswerDirectReceipt { answer_to, is_acknowledged } => {
                    self.relay(build_answer(answer_to, is_acknowledged));
                }
                ConversationAction::Close(reason) => return Err(reason),
            }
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
}
