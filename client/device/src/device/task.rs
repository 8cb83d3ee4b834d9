//! The task of a device. It connects, and passes frames between the connection and the protocol.
//!
//! ```text
//! idle ── Online ──▶ connect ── Welcome ──▶ serve ──▶ pause ──▶ connect
//!   ▲                   └────── failed ───────────────▲   │
//!   └───────────────── Offline, replaced, fatal ◀─────────┘
//! ```

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use rand::RngExt as _;
use switchboard_api::device::v1::{
    ClientFrame, Goodbye, Hello, Ping, Renew, ServerFrame, Welcome, client_frame, error::Code,
    server_frame,
};
use switchboard_core::protocol::{Disconnect, Event, KeyStatus};
use switchboard_transport::Backoff;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep_until, timeout},
};

use super::{
    control::{ConnectionMode, ModeChange, Offline, PushTokenChoice, SharedDeviceState},
    gateway_rotation::GatewayRotation,
    login_token::{TokenRenewal, TokenSource},
};
use crate::{
    connection::{Connection, ConnectionError, GatewayAddress, Trust},
    limits::{FAREWELL_TIMEOUT, FRAMES_A_TURN_MAX, KEEPALIVE_DEFAULT, WRITE_BUFFER_BYTES_MAX},
    options::DeviceOptions,
};

/// The device closes the connection after this number of keepalive intervals without a frame.
const SILENT_KEEPALIVES_MAX: u32 = 2;

pub(super) struct DeviceTask {
    /// The protocol counts time from this moment.
    started_at: Instant,
    options: DeviceOptions,
    tokens: TokenSource,
    shared: Arc<SharedDeviceState>,
    mode_change: watch::Receiver<ModeChange>,
    push_token: watch::Receiver<PushTokenChoice>,
    applied_change: watch::Sender<u64>,
    events: mpsc::Sender<Event>,
    backoff: Backoff,
    rotation: GatewayRotation,
    /// The gateway that a redirect has named. Only the next attempt connects to it.
    redirect: Option<GatewayAddress>,
}

impl DeviceTask {
    pub(crate) fn new(
        options: DeviceOptions,
        tokens: TokenSource,
        shared: Arc<SharedDeviceState>,
        mode_change: watch::Receiver<ModeChange>,
        applied_change: watch::Sender<u64>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        let count = options.gateways.len();
        let rotation = GatewayRotation::new(count, rand::rng().random_range(0..count.max(1)));
        let backoff = Backoff::new(options.backoff.0, options.backoff.1);
        Self {
            started_at: Instant::now(),
            options,
            tokens,
            push_token: shared.push_token.subscribe(),
            shared,
            mode_change,
            applied_change,
            events,
            backoff,
            rotation,
            redirect: None,
        }
    }

    pub(super) async fn run(mut self) {
        // Whether the device stays offline until the mode changes.
        let mut stays_offline = false;
        loop {
            // No connection is open here, so all earlier changes are applied.
            let ModeChange { number, mode } = *self.mode_change.borrow_and_update();
            let is_dropped = self.mode_change.has_changed().is_err();
            if mode == ConnectionMode::Closed || is_dropped {
                break;
            }
            self.applied_change.send_replace(number);
            if mode != ConnectionMode::Online || stays_offline {
                if !self.idle().await {
                    break;
                }
                stays_offline = false;
                continue;
            }
            let Some(mut disconnect) = self.connect_and_serve().await else { continue };
            if disconnect.code == Some(Code::ExpiredToken) && self.tokens.is_renewable() {
                disconnect.is_fatal = false;
            }
            self.shared.protocol.lock().end_connection(&disconnect);
            stays_offline = disconnect.is_fatal || disconnect.is_replaced;
            self.redirect = disconnect.next_gateway.parse().ok();
            if disconnect.code == Some(Code::Overloaded) && !disconnect.retry_after.is_zero() {
                self.rotation.retry_same_gateway_once();
            }
            let pause = self.backoff.next_at_least(disconnect.retry_after);
            if !stays_offline && !self.pause(pause).await {
                break;
            }
        }
        self.shared.protocol.lock().close();
        self.applied_change.send_replace(u64::MAX);
    }

    /// Passes events to the application until the mode changes. Returns false if the application
    /// has dropped the device.
    async fn idle(&mut self) -> bool {
        loop {
            let has_events = self.shared.protocol.lock().has_events();
            tokio::select! {
                changed = self.mode_change.changed() => return changed.is_ok(),
                permit = self.events.reserve(), if has_events => {
                    let Ok(permit) = permit else { return false };
                    send_event(&self.shared, permit);
                }
            }
        }
    }

    /// Waits before the next attempt to connect. Returns early if the mode changes, and false if
    /// the application has dropped the device.
    async fn pause(&mut self, pause: Duration) -> bool {
        let until = tokio::time::Instant::now() + pause;
        loop {
            let has_events = self.shared.protocol.lock().has_events();
            tokio::select! {
                () = sleep_until(until) => return true,
                changed = self.mode_change.changed() => return changed.is_ok(),
                permit = self.events.reserve(), if has_events => {
                    let Ok(permit) = permit else { return false };
                    send_event(&self.shared, permit);
                }
            }
        }
    }

    /// Serves one connection. Returns `None` if the application has changed the mode or the push
    /// token.
    async fn connect_and_serve(&mut self) -> Option<Disconnect> {
        let mut mode_change = self.mode_change.clone();
        let connected = tokio::select! {
            connected = self.connect() => connected,
            // `run` reads the change.
            _ = mode_change.changed() => return None,
        };
        let (connection, welcome) = match connected {
            Ok(connected) => connected,
            Err(disconnect) => return Some(disconnect),
        };
        let renewal = TokenRenewal::new(self.tokens.clone(), &welcome);
        let Welcome { epoch, server_time_ms, backlog, push_token_error, .. } = welcome;
        let key_status = KeyStatus {
            one_time_keys: welcome.one_time_keys,
            device_list_version: welcome.device_list_version,
        };
        {
            let mut protocol = self.shared.protocol.lock();
            protocol.set_key_status(key_status);
            protocol.start_connection(epoch, backlog, server_time_ms);
            if welcome.accepts_signals {
                protocol.enable_signals();
            }
            protocol.report_push_token_error(push_token_error);
        }
        let keepalive = match welcome.keepalive_ms {
            0 => KEEPALIVE_DEFAULT,
            ms => Duration::from_millis(ms.into()),
        };
        let connected_at = Instant::now();
        let disconnect = self.serve(connection, keepalive, renewal).await;
        // If the gateway closes each connection at once, the backoff is not reset, and the pauses
        // continue to grow.
        if connected_at.elapsed() > keepalive.min(Duration::from_secs(1)) {
            self.backoff.reset();
        }
        if disconnect.is_none() {
            self.backoff.reset();
            self.shared.protocol.lock().end_connection(&Disconnect::temporary("went offline"));
        }
        disconnect
    }

    async fn connect(&mut self) -> Result<(Connection, Welcome), Disconnect> {
        let position = self.rotation.next();
        let next = self.redirect.take().or_else(|| self.options.gateways.get(position).cloned());
        let Some(gateway) = next else {
            let disconnect = Disconnect::temporary("no gateway configured: add one to `gateways`");
            return Err(Disconnect { is_fatal: true, ..disconnect });
        };
        let connect_failure =
            |error: &dyn fmt::Display| Disconnect::temporary(format!("{gateway}: {error}"));
        let connect_timeout = self.options.connect_timeout;
        if gateway.is_secure() && self.options.trust.is_none() {
            let trust = Trust::system().map_err(|error| connect_failure(&error))?;
            self.options.trust = Some(trust);
        }
        let token = timeout(connect_timeout, self.tokens.token())
            .await
            .map_err(|_| {
                connect_failure(&format_args!("no login token after {connect_timeout:?}"))
            })?
            .map_err(|error| connect_failure(&format_args!("no login token: {error}")))?;
        let (trust, from) = (self.options.trust.as_ref(), self.options.local_address);
        let mut connection = Connection::connect_from(&gateway, trust, from, connect_timeout)
            .await
            .map_err(|error| connect_failure(&error))?;
        let push_token = self.push_token.borrow_and_update().clone();
        let (push_token, forget_push_token) = match push_token {
            PushTokenChoice::Use(token) => (token, false),
            PushTokenChoice::Forget => (String::new(), true),
        };
        let hello = client_frame::Frame::Hello(Hello {
            user: self.options.user.clone(),
            device: self.options.device.into(),
            token,
            window: self.options.window,
            push_token,
            forget_push_token,
            accepts_signals: true,
            accepts_direct_receipts: true,
        });
        let first_frame = async {
            connection.queue(&ClientFrame { frame: Some(hello) })?;
            connection.next().await
        };
        let first_frame = timeout(connect_timeout, first_frame)
            .await
            .map_err(|_| connect_failure(&format_args!("no `Welcome` after {connect_timeout:?}")))?
            .map_err(|error| connect_failure(&error))?;
        match first_frame.and_then(|frame| frame.frame) {
            Some(server_frame::Frame::Welcome(welcome)) => Ok((connection, welcome)),
            Some(server_frame::Frame::Error(error)) => Err(Disconnect::from_error(&error)),
            Some(server_frame::Frame::Redirect(redirect)) => {
                Err(Disconnect::from_redirect(redirect))
            }
            Some(_) => Err(connect_failure(&"the first frame is not a `Welcome`")),
            None => Err(connect_failure(&"connection closed before the `Welcome`")),
        }
    }

    /// Passes frames until the connection ends. Returns `None` if the application has changed the
    /// mode or the push token.
    async fn serve(
        &mut self,
        mut connection: Connection,
        keepalive: Duration,
        mut renewal: TokenRenewal,
    ) -> Option<Disconnect> {
        let ping_interval = keepalive / 2;
        let mut ping_at = Instant::now() + ping_interval;
        let mut last_received_at = Instant::now();
        // Frames received since an event was last passed to the application.
        let mut frames = 0;
        loop {
            if let Err(error) = self.queue_frames(&mut connection) {
                return Some(Disconnect::temporary(error.to_string()));
            }
            let (has_events, wake_at) = {
                let protocol = self.shared.protocol.lock();
                let wake_at = protocol.wake_at().map(|time| self.started_at + time);
                (protocol.has_events(), wake_at)
            };
            let silence_timeout = last_received_at + keepalive * SILENT_KEEPALIVES_MAX;
            let wake_at = wake_at.map_or(ping_at, |at| at.min(ping_at)).min(silence_timeout);
            let can_read = !has_events || frames < FRAMES_A_TURN_MAX;
            tokio::select! {
                biased;
                changed = self.mode_change.changed() => {
                    let ModeChange { number, mode } = *self.mode_change.borrow();
                    if changed.is_err() || mode != ConnectionMode::Online {
                        self.disconnect(connection, mode).await;
                        return None;
                    }
                    // The device went offline and online again before this task noticed it.
                    self.applied_change.send_replace(number);
                }
                _ = self.push_token.changed() => {
                    self.disconnect(connection, ConnectionMode::Offline(Offline::Goodbye)).await;
                    return None;
                }
                permit = self.events.reserve(), if has_events => {
                    let Ok(permit) = permit else {
                        return Some(Disconnect::temporary("the application dropped the events"));
                    };
                    send_event(&self.shared, permit);
                    frames = 0;
                }
                frame = connection.drive(can_read) => {
                    last_received_at = Instant::now();
                    match self.receive_frames(frame, &mut connection, &mut renewal) {
                        Ok(count) => frames += count,
                        Err(disconnect) => return Some(disconnect),
                    }
                }
                () = self.shared.protocol_changed.notified() => {}
                token = renewal.next_token() => {
                    let renew = client_frame::Frame::Renew(Renew { token });
                    if let Err(error) = connection.queue(&ClientFrame { frame: Some(renew) }) {
                        return Some(Disconnect::temporary(error.to_string()));
                    }
                }
                () = self.shared.network_changed.notified() => {
                    if let Err(error) = connection.rebind() {
                        return Some(Disconnect::temporary(error.to_string()));
                    }
                }
                () = sleep_until(wake_at.into()) => {
                    let now = Instant::now();
                    if now >= silence_timeout {
                        return Some(Disconnect::temporary("the gateway does not respond"));
                    }
                    if now >= ping_at {
                        ping_at = now + ping_interval;
                        let ping = client_frame::Frame::Ping(Ping { nonce: rand::rng().random() });
                        if let Err(error) = connection.queue(&ClientFrame { frame: Some(ping) }) {
                            return Some(Disconnect::temporary(error.to_string()));
                        }
                    }
                }
            }
        }
    }

    /// Adds the frames of the protocol to the write buffer, up to its limit.
    fn queue_frames(&self, connection: &mut Connection) -> Result<(), ConnectionError> {
        let mut protocol = self.shared.protocol.lock();
        while connection.queued_bytes() < WRITE_BUFFER_BYTES_MAX {
            let Some(frame) = protocol.next_frame(self.started_at.elapsed()) else { break };
            connection.queue(&frame)?;
        }
        Ok(())
    }

    /// Passes a received frame and the buffered frames after it to the protocol, at most
    /// [`FRAMES_A_TURN_MAX`] frames. Returns the number of frames.
    fn receive_frames(
        &self,
        first: Result<Option<ServerFrame>, ConnectionError>,
        connection: &mut Connection,
        renewal: &mut TokenRenewal,
    ) -> Result<usize, Disconnect> {
        let mut protocol = self.shared.protocol.lock();
        let mut next = first;
        let mut count = 0;
        loop {
            let frame = match next {
                Ok(Some(frame)) => frame,
                Ok(None) if count == 0 => {
                    return Err(Disconnect::temporary("connection closed by the gateway"));
                }
                Ok(None) => return Ok(count),
                Err(error) => return Err(Disconnect::temporary(error.to_string())),
            };
            match frame.frame {
                Some(server_frame::Frame::Renewed(renewed)) => renewal.handle_answer(&renewed),
                _ => protocol.receive_frame(frame, self.started_at.elapsed())?,
            }
            count += 1;
            if count >= FRAMES_A_TURN_MAX {
                return Ok(count);
            }
            next = connection.next_buffered();
        }
    }

    /// Disconnects in the way that the application has chosen. Does not wait for the application to
    /// receive events.
    async fn disconnect(&self, mut connection: Connection, mode: ConnectionMode) {
        if mode == ConnectionMode::Offline(Offline::Drop) {
            return;
        }
        let goodbye = client_frame::Frame::Goodbye(Goodbye {});
        {
            let mut protocol = self.shared.protocol.lock();
            while let Some(frame) = protocol.next_ack_frame() {
                if connection.queue(&frame).is_err() {
                    return;
                }
            }
        }
        if connection.queue(&ClientFrame { frame: Some(goodbye) }).is_ok() {
            // A timeout is harmless: unapplied acknowledgements are sent again on the next
            // connection.
            let _ = timeout(FAREWELL_TIMEOUT, connection.close()).await;
        }
    }
}

/// Passes the next event to the application.
fn send_event(shared: &SharedDeviceState, permit: mpsc::Permit<'_, Event>) {
    if let Some(event) = shared.protocol.lock().take_event() {
        permit.send(event);
    }
}
