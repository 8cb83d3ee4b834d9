//! The task of a device. It gives the connector of `client/core` a socket and a timer, and passes
//! events to the application.

use std::{
    fmt,
    future::pending,
    pin::Pin,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use switchboard_api::device::v1::ServerFrame;
use switchboard_core::{
    connection::{Command, Connector, ConnectorOptions, LoginToken, Now},
    protocol::Event,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};

use super::{ConnectionMode, ModeChange, Offline, SharedDeviceState, TokenCallback, TokenFuture};
use crate::{
    connection::{Connection, ConnectionError, GatewayAddress, Trust},
    limits::{FAREWELL_TIMEOUT, FRAMES_A_TURN_MAX, WRITE_BUFFER_BYTES_MAX},
    options::DeviceOptions,
};

type OpenFuture = Pin<Box<dyn Future<Output = Result<Connection, String>> + Send>>;

pub(super) struct DeviceTask {
    /// The connector and the protocol count time from this moment.
    started_at: Instant,
    options: DeviceOptions,
    tokens: Option<TokenCallback>,
    connector: Connector,
    token_request: Option<TokenFuture>,
    opening: Option<OpenFuture>,
    connection: Option<Connection>,
    shared: Arc<SharedDeviceState>,
    mode_change: watch::Receiver<ModeChange>,
    push_token: watch::Receiver<String>,
    applied_change: watch::Sender<u64>,
    events: mpsc::Sender<Event>,
}

impl DeviceTask {
    pub(crate) fn new(
        options: DeviceOptions,
        tokens: Option<TokenCallback>,
        shared: Arc<SharedDeviceState>,
        mode_change: watch::Receiver<ModeChange>,
        applied_change: watch::Sender<u64>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        let mut connector = Connector::new(ConnectorOptions {
            gateways: options.gateways.iter().map(ToString::to_string).collect(),
            follows_redirect: |url| GatewayAddress::from_redirect(url).is_ok(),
            user: options.user.clone(),
            device: options.device,
            window: options.window,
            token: match tokens {
                Some(_) => LoginToken::Requested { refusals_max: None },
                None => LoginToken::Fixed(options.token.clone()),
            },
            backoff: options.backoff,
            connect_timeout: options.connect_timeout,
            random: rand::random,
        });
        if !options.push_token.is_empty() {
            connector.set_push_token(&mut shared.protocol.lock(), options.push_token.clone());
        }
        Self {
            started_at: Instant::now(),
            options,
            tokens,
            connector,
            token_request: None,
            opening: None,
            connection: None,
            push_token: shared.push_token.subscribe(),
            shared,
            mode_change,
            applied_change,
            events,
        }
    }

    pub(super) async fn run(mut self) {
        // Frames received since an event was last passed to the application.
        let mut frames = 0;
        let mut is_running = self.apply_mode().await;
        while is_running {
            self.run_commands().await;
            let (has_events, wake_at) = {
                let protocol = self.shared.protocol.lock();
                (protocol.has_events(), self.connector.wake_at(&protocol))
            };
            let pause = wake_at.map(|at| at.saturating_sub(self.started_at.elapsed()));
            if !self.connector.is_online() {
                frames = 0;
            }
            let can_read = !has_events || frames < FRAMES_A_TURN_MAX;
            let connection = self.connection.as_mut();
            // The permit borrows the channel, so it is used within its future.
            let pass_event = async {
                let permit = self.events.reserve().await.ok()?;
                let event = self.shared.protocol.lock().take_event();
                event.map(|event| permit.send(event))
            };
            tokio::select! {
                biased;
                _ = self.mode_change.changed() => is_running = self.apply_mode().await,
                _ = self.push_token.changed() => {
                    let token = self.push_token.borrow_and_update().clone();
                    self.connector.set_push_token(&mut self.shared.protocol.lock(), token);
                }
                passed = pass_event, if has_events => {
                    frames = 0;
                    is_running = passed.is_some() || !self.events.is_closed();
                }
                frame = wait_for(connection.map(|it| it.drive(can_read))) => {
                    frames += self.receive_frames(frame);
                }
                () = self.shared.protocol_changed.notified() => {}
                token = wait_for(self.token_request.as_mut()) => {
                    self.token_request = None;
                    let now = self.now();
                    self.connector.receive_token(&mut self.shared.protocol.lock(), token, now);
                }
                opened = wait_for(self.opening.as_mut()) => self.use_connection(opened),
                () = self.shared.network_changed.notified() => {
                    if let Some(Err(error)) = self.connection.as_ref().map(Connection::rebind) {
                        self.fail(&error);
                    }
                }
                () = wait_for(pause.map(sleep)) => {}
            }
        }
        self.connection = None;
        self.shared.protocol.lock().close();
        self.applied_change.send_replace(u64::MAX);
    }

    fn now(&self) -> Now {
        let unix_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now { elapsed: self.started_at.elapsed(), unix_ms: unix_time.as_millis() as u64 }
    }

    fn fail(&mut self, error: &dyn fmt::Display) {
        let now = self.now();
        self.connector.fail(&mut self.shared.protocol.lock(), &error.to_string(), false, now);
    }

    /// Applies the mode that the application has requested. Returns false if the device shuts down.
    async fn apply_mode(&mut self) -> bool {
        let ModeChange { number, mode } = *self.mode_change.borrow_and_update();
        let is_closed = mode == ConnectionMode::Closed || self.mode_change.has_changed().is_err();
        if mode == ConnectionMode::Online && !is_closed {
            self.connector.start();
        } else {
            let says_goodbye = mode != ConnectionMode::Offline(Offline::Drop);
            self.connector.stop(&mut self.shared.protocol.lock(), says_goodbye);
            self.run_commands().await;
        }
        if !is_closed {
            self.applied_change.send_replace(number);
        }
        !is_closed
    }

    async fn run_commands(&mut self) {
        loop {
            let now = self.now();
            let command = self.connector.next_command(&mut self.shared.protocol.lock(), now);
            match command {
                Some(command) => self.execute(command).await,
                None => match self.queue_frames(now) {
                    Ok(()) => return,
                    Err(error) => self.fail(&error),
                },
            }
        }
    }

    async fn execute(&mut self, command: Command) {
        match command {
            Command::RequestToken => self.token_request = self.tokens.as_ref().map(|it| it()),
            Command::Open(address) => match self.open(&address) {
                Ok(opening) => self.opening = Some(opening),
                Err(error) => self.fail(&error),
            },
            Command::Send(frame) => {
                if let Some(Err(error)) = self.connection.as_mut().map(|it| it.queue(&frame)) {
                    self.fail(&error);
                }
            }
            Command::Close => {
                self.token_request = None;
                if let Some(connection) = self.connection.take() {
                    // A timeout is harmless: unapplied acknowledgements are sent again on the next
                    // connection.
                    let _ = timeout(FAREWELL_TIMEOUT, connection.close()).await;
                }
            }
            Command::Abort => {
                self.token_request = None;
                self.opening = None;
                self.connection = None;
            }
        }
    }

    fn open(&mut self, address: &str) -> Result<OpenFuture, Box<dyn std::error::Error>> {
        let gateway = match self.options.gateways.iter().find(|it| it.to_string() == address) {
            Some(configured) => configured.clone(),
            None => GatewayAddress::from_redirect(address)?,
        };
        if gateway.is_secure() && self.options.trust.is_none() {
            self.options.trust = Some(Trust::system()?);
        }
        let trust = self.options.trust.clone();
        let DeviceOptions { local_address, connect_timeout, .. } = self.options;
        Ok(Box::pin(async move {
            let opened =
                Connection::connect_from(&gateway, trust.as_ref(), local_address, connect_timeout);
            opened.await.map_err(|error| error.to_string())
        }))
    }

    fn use_connection(&mut self, opened: Result<Connection, String>) {
        self.opening = None;
        match opened {
            Ok(connection) => {
                self.connection = Some(connection);
                self.connector.opened(self.now());
            }
            Err(error) => self.fail(&error),
        }
    }

    /// Adds the frames of the protocol to the write buffer, up to its limit.
    fn queue_frames(&mut self, now: Now) -> Result<(), ConnectionError> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        if !self.connector.is_online() {
            return Ok(());
        }
        let mut protocol = self.shared.protocol.lock();
        while connection.queued_bytes() < WRITE_BUFFER_BYTES_MAX {
            let Some(frame) = protocol.next_frame(now.elapsed) else { break };
            connection.queue(&frame)?;
        }
        Ok(())
    }

    /// Passes a received frame and the buffered frames after it to the connector, at most
    /// [`FRAMES_A_TURN_MAX`] frames. Returns the number of frames.
    fn receive_frames(&mut self, mut next: Result<Option<ServerFrame>, ConnectionError>) -> usize {
        let now = self.now();
        let mut protocol = self.shared.protocol.lock();
        let mut count = 0;
        let reason = loop {
            match next {
                Ok(Some(frame)) => self.connector.receive_frame(&mut protocol, frame, now),
                Ok(None) if count == 0 => break "connection closed by the gateway".to_owned(),
                Ok(None) => return count,
                Err(error) => break error.to_string(),
            }
            count += 1;
            match &mut self.connection {
                Some(connection) if count < FRAMES_A_TURN_MAX => next = connection.next_buffered(),
                _ => return count,
            }
        };
        self.connector.fail(&mut protocol, &reason, false, now);
        count
    }
}

/// Without a future, waits forever.
async fn wait_for<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
