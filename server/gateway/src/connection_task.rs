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
    pin::{Pin, pin},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::poll;
use switchboard_api::device::v1::{
    ServerFrame, client_frame, error::Code, redirect::Reason, server_frame::Frame,
};
use switchboard_process::event_loops::spawn_connection;
use tokio::{
    task::coop::consume_budget,
    time::{Sleep, sleep_until, timeout},
};

use self::{read_throttle::ReadThrottle, traces::ConnectionTraces};
use crate::{
    clock::{now, unix_ms},
    connection::{
        CloseReason, ConnectionHandle, ConnectionState, ConversationAction, ConversationContext,
        ConversationInput, DeviceConversation, WriteStallDetector,
    },
    gateway::{Gateway, RegisteredConnection},
    limits::{CLOSE_TIMEOUT, FINAL_ACKS_TIMEOUT, FRAMES_PER_TURN_MAX, WRITE_QUEUE_BYTES_MAX},
    metrics::GatewayMetrics,
    route::ChatStream,
    sessions::receipt_relay::build_answer,
    transport::{DeviceSocket, SocketError, SocketEvent},
    user_limits::Demand,
};

/// Everything that the gateway holds for a connected device.
struct ConnectionTask {
    socket: DeviceSocket,
    registration: RegisteredConnection,
    state: ConnectionState,
    throttle: ReadThrottle,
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
    let gateway = registration.gateway.clone();
    let mut task = ConnectionTask {
        socket,
        registration,
        state: ConnectionState::Active(conversation),
        throttle: ReadThrottle::default(),
        chat_stream: None,
        write_stall: WriteStallDetector::default(),
        is_renewing_token: false,
        traces: ConnectionTraces::default(),
    };
    spawn_connection(gateway.tasks.track_future(async move {
        let Err(reason) = task.serve().await;
        // Boxed, so that this future needs no memory while the device is connected.
        Box::pin(task.finish(reason)).await;
        drop(guard);
    }));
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

fn set_timer(timer: &mut Option<Pin<Box<Sleep>>>, at: Option<Instant>) {
    match (at.map(Into::into), timer.as_mut()) {
        (None, _) => *timer = None,
        (Some(at), None) => *timer = Some(Box::pin(sleep_until(at))),
        (Some(at), Some(timer)) if at != timer.deadline() => timer.as_mut().reset(at),
        (Some(_), Some(_)) => {}
    }
}

/// Waits for the timer. If there is none, waits forever.
async fn wait_for(timer: &mut Option<Pin<Box<Sleep>>>) {
    match timer {
        Some(timer) => timer.await,
        None => std::future::pending().await,
    }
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
            let _ = timeout(FINAL_ACKS_TIMEOUT, self.apply_final_acks()).await;
        }
        let has_missed_messages =
            applies_acks && self.state.active().is_some_and(|it| it.has_missed_messages());
        // At shutdown, no release is needed: ending the incarnation ends all its sessions with one
        // write.
        if has_missed_messages || (releases && !self.gateway().drain.is_shutting_down()) {
            self.registration.release(has_missed_messages);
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
        // The timer is boxed, so that an idle connection needs no memory for it.
        let mut timer = None;
        loop {
            // Buffered frames and events need no I/O, so nothing else would make this task yield.
            consume_budget().await;
            let pushes_due_at = self.process_events()?;
            // Most writes succeed at once, and then need no further turn and no timer.
            let queued_bytes = self.socket.queued_bytes();
            if queued_bytes > 0 && self.flush_now().await? && queued_bytes >= WRITE_QUEUE_BYTES_MAX
            {
                continue;
            }
            let stall_at = self.write_stall_at()?;
            let wake_at = self.state.active().and_then(|conversation| conversation.wake_at());
            let read_at = self.poll_throttle();
            let wake_at = [wake_at, stall_at, read_at, pushes_due_at].into_iter().flatten().min();
            set_timer(&mut timer, wake_at);
            let can_read = read_at.is_none() && self.socket.queued_bytes() < WRITE_QUEUE_BYTES_MAX;
            let event = tokio::select! {
                biased;
                event = self.socket.drive(can_read) => event,
                () = self.registration.handle.changed() => continue,
                () = wait_for(&mut timer) => continue,
            };
            match event {
                Ok(SocketEvent::Received(frame)) => self.handle_frames(frame.frame)?,
                Ok(SocketEvent::Flushed) => {}
                Ok(SocketEvent::Closed) => return Err(CloseReason::DeviceGone),
                Err(error) => return Err(socket_failure_reason(self.gateway(), &error)),
            }
        }
    }

    /// Writes without waiting. Returns whether the queue is empty now.
    async fn flush_now(&mut self) -> Result<bool, CloseReason> {
        let flushed = poll!(pin!(self.socket.drive(false)));
        Ok(flushed.map_err(|error| socket_failure_reason(self.gateway(), &error))?.is_ready())
    }

    fn poll_throttle(&mut self) -> Option<Instant> {
        let RegisteredConnection { gateway, handle, .. } = &self.registration;
        self.throttle.poll(&gateway.user_limits, handle.user(), self.socket.bytes_read())
    }

    /// Returns the time by which the device has to read more; `None` while nothing is queued. Fails
    /// if that time has passed, which ends the connection.
    fn write_stall_at(&mut self) -> Result<Option<Instant>, CloseReason> {
        let gateway = &self.registration.gateway;
        let timeout = Duration::from_millis(gateway.config.write_stall_ms);
        let (queued, written) = (self.socket.queued_bytes(), self.socket.bytes_written());
        let now_coarse = gateway.connections.coarse_now();
        match self.write_stall.time_left(queued, written, now_coarse, timeout) {
            None => Ok(None),
            Some(Duration::ZERO) => {
                gateway.metrics.write_stalls.increment(1);
                let message = "the device does not read what is sent to it";
                Err(CloseReason::error(Code::Overloaded, message, Duration::from_secs(1)))
            }
            Some(time_left) => Ok(Some(now() + time_left)),
        }
    }

    /// Handles the events that other tasks have sent, and then polls the conversation. Early pushes
    /// stay queued; the result is the time at which they stop waiting.
    fn process_events(&mut self) -> Result<Option<Instant>, CloseReason> {
        let (context, mut actions) = (self.context(), Vec::new());
        let (pending, pushes_due_at) = self.handle().take_due_events(context.now);
        if pending.tail != 0 {
            self.handle_input(ConversationInput::TailAdvanced(pending.tail), context, &mut actions);
        }
        for event in pending.events {
            if let Some(input) = event.into_input(self.handle().epoch())? {
                self.handle_input(input, context, &mut actions);
                self.execute(&mut actions)?;
            }
        }
        for signal in pending.signals {
            self.write_signal(signal);
        }
        if let Some(checked) = pending.checked_token {
            self.complete_renewal(checked);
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

    /// Handles `first`, and then the frames that are already in the socket's read buffer. Stops
    /// after `FRAMES_PER_TURN_MAX` frames, when the throttle is due, or when the write queue is
    /// full.
    fn handle_frames(&mut self, first: Option<client_frame::Frame>) -> Result<(), CloseReason> {
        self.handle().record_data(self.gateway().connections.coarse_now());
        let (context, mut actions) = (self.context(), Vec::new());
        let mut next = first;
        for handled in 1.. {
            self.throttle.count_received(next.as_ref());
            match next {
                Some(client_frame::Frame::Renew(renew)) => self.renew_token(renew.token),
                Some(client_frame::Frame::KeyRequest(request)) => self.answer_key_request(request),
                Some(client_frame::Frame::Signal(signal)) => self.relay_signal(&signal)?,
                Some(frame) => {
                    self.handle_input(ConversationInput::Frame(frame), context, &mut actions);
                    self.execute(&mut actions)?;
                }
                // A newer device may send frames of a kind that this gateway does not know.
                None => {}
            }
            if handled >= FRAMES_PER_TURN_MAX
                || self.throttle.is_due()
                || self.socket.queued_bytes() >= WRITE_QUEUE_BYTES_MAX
            {
                break;
            }
            // An error can be ignored here, because the next call of `drive` returns it again.
            let Ok(Some(frame)) = self.socket.next_buffered() else { break };
            next = frame.frame;
        }
        Ok(())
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
    async fn apply_final_acks(&mut self) {
        // A compacted conversation has no pending acknowledgements.
        if self.state.active().is_none() {
            return;
        }
        while self.process_events().is_ok()
            && let Some(conversation) = self.state.active()
            && !conversation.has_applied_acks()
        {
            let wake_at = conversation.wake_at();
            let wake_at = wake_at.unwrap_or_else(|| now() + Duration::from_secs(1));
            tokio::select! {
                () = self.registration.handle.changed() => {}
                () = sleep_until(wake_at.into()) => {}
            }
        }
    }
}
