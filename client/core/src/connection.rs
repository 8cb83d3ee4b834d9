//! Keeps a device connected: choice of gateway, login, renewal, pings and backoff. A platform
//! supplies a socket and a timer, and carries out [`Command`]s.
//!
//! ```text
//! Stopped ─▶ Paused ─▶ AwaitingToken ─▶ Opening ─▶ AwaitingWelcome ─▶ Online
//!    ▲         ▲             └─────────────┴──────────────┴─────────────┤
//!    │         └── failure ─────────────────────────────────────────────┤
//!    └──────────── stop, replaced, permanent error ─────────────────────┘
//! ```
//! The application learns of each change through the events of the [`DeviceProtocol`].

mod gateway_rotation;
mod home_cell;
#[cfg(test)]
mod tests;
mod timers;

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use switchboard_api::device::v1::{
    ClientFrame, Goodbye, Hello, Ping, Redirect, Renew, ServerFrame, Welcome, client_frame::Frame,
    error::Code, redirect::Reason, server_frame,
};

use self::{
    gateway_rotation::GatewayRotation,
    home_cell::{HomeCell, is_downgrade},
    timers::{Keepalive, TokenRenewal},
};
use crate::protocol::{DeviceProtocol, Disconnect, KeyStatus, Login};

/// A connection that has lasted this long resets the backoff. If a gateway closes each connection
/// at once, the pauses continue to grow.
const STABLE_CONNECTION_MIN: Duration = Duration::from_secs(1);

/// The timeout for opening a socket to a URL of the home cell.
const HOME_OPEN_TIMEOUT: Duration = Duration::from_secs(4);

/// What the platform has to do. It reports each failure to [`Connector::fail`].
#[derive(Debug, PartialEq)]
pub enum Command {
    /// Ask the application for a login token, for [`Connector::receive_token`]. Forget an earlier
    /// request.
    RequestToken,
    /// Open a socket to this address, and call [`Connector::opened`]. Its frames go to
    /// [`Connector::receive_frame`].
    Open(String),
    /// Write a frame to the socket.
    Send(ClientFrame),
    /// Write the remaining frames, and then do the same as for [`Self::Abort`].
    Close,
    /// Drop the socket and the request for a token, if there are any. Report nothing more of them.
    Abort,
}

#[derive(Debug)]
enum Phase {
    Stopped,
    Paused,
    AwaitingToken,
    Opening { token: String },
    AwaitingWelcome { is_hello_outdated: bool },
    Online { since: Duration, keepalive: Keepalive, renewal: TokenRenewal },
}

/// See the module documentation.
#[derive(Debug)]
pub struct Connector {
    options: ConnectorOptions,
    phase: Phase,
    /// When a pause ends, or a step of the login times out.
    deadline: Duration,
    commands: VecDeque<Command>,
    rotation: GatewayRotation,
    /// The address of the current attempt.
    gateway: String,
    /// The gateway that a redirect has named. Only the next attempt connects to it.
    redirect: Option<String>,
    home: HomeCell,
    /// Failures since the last stable connection.
    failures: u32,
    refused_tokens: u32,
    push_token: Option<String>,
    /// Whether the application has chosen no number for the device.
    is_number_assigned: bool,
}

impl Connector {
    /// Creates a stopped connector. It begins with a random gateway.
    #[must_use]
    pub fn new(options: ConnectorOptions) -> Self {
        let count = options.gateways.len();
        Self {
            rotation: GatewayRotation::new(count, ((options.random)() * count as f64) as usize),
            is_number_assigned: options.device == 0,
            options,
            phase: Phase::Stopped,
            deadline: Duration::ZERO,
            commands: VecDeque::new(),
            gateway: String::new(),
            redirect: None,
            home: HomeCell::default(),
            failures: 0,
            refused_tokens: 0,
            push_token: None,
        }
    }

    /// Connects now, also after the device was replaced or refused.
    pub fn start(&mut self) {
        if matches!(self.phase, Phase::Stopped) {
            self.phase = Phase::Paused;
            self.refused_tokens = 0;
        }
        self.retry_now();
    }

    /// Skips the pause, for example because the network has returned. A socket that is still
    /// opening may belong to the old network, so it is replaced.
    pub fn retry_now(&mut self) {
        if matches!(self.phase, Phase::Opening { .. }) {
            self.commands.push_back(Command::Abort);
            self.phase = Phase::Paused;
        }
        if matches!(self.phase, Phase::Paused) {
            self.deadline = Duration::ZERO;
            self.failures = 0;
        }
    }

    /// Disconnects until [`Self::start`]. With `says_goodbye`, the gateway first gets the due
    /// acknowledgements and read receipts.
    pub fn stop(&mut self, protocol: &mut DeviceProtocol, says_goodbye: bool) {
        let is_online = self.is_online();
        if is_online && says_goodbye {
            self.commands
                .extend(std::iter::from_fn(|| protocol.next_ack_frame()).map(Command::Send));
            self.commands.extend(protocol.last_read_frames().map(Command::Send));
            self.commands.extend([send(Frame::Goodbye(Goodbye {})), Command::Close]);
        } else {
            self.commands.push_back(Command::Abort);
        }
        if is_online {
            protocol.end_connection(&Disconnect::temporary("went offline"));
        }
        self.phase = Phase::Stopped;
    }

    /// Sets the push token; an empty one ends wake-ups. Only a login carries it, so a connected
    /// device logs in again.
    pub fn set_push_token(&mut self, protocol: &mut DeviceProtocol, token: String) {
        self.push_token = Some(token);
        self.replace_hello(protocol);
    }

    /// Logs in again if the last `Hello` has been sent.
    fn replace_hello(&mut self, protocol: &mut DeviceProtocol) {
        if let Phase::AwaitingWelcome { is_hello_outdated } = &mut self.phase {
            *is_hello_outdated = true;
        } else if self.is_online() {
            self.stop(protocol, true);
            self.start();
        }
    }

    /// Whether the frames of [`DeviceProtocol::next_frame`] may be sent.
    #[must_use]
    pub fn is_online(&self) -> bool {
        matches!(self.phase, Phase::Online { .. })
    }

    /// Call it until it returns `None`: after each other call, and at [`Self::wake_at`].
    pub fn next_command(&mut self, protocol: &mut DeviceProtocol, now: Now) -> Option<Command> {
        let stored = protocol.stored_device();
        if self.is_number_assigned && stored != 0 && stored != self.options.device {
            self.options.device = stored;
            self.replace_hello(protocol);
        }
        if self.commands.is_empty() {
            self.run_timers(protocol, now);
        }
        self.commands.pop_front()
    }

    /// When the next command or frame is due, on the scale of [`Now::elapsed`].
    #[must_use]
    pub fn wake_at(&self, protocol: &DeviceProtocol) -> Option<Duration> {
        match &self.phase {
            Phase::Stopped => None,
            Phase::Online { keepalive, renewal, .. } => {
                let times = [
                    Some(keepalive.wake_at()),
                    renewal.wake_at(),
                    protocol.wake_at(),
                    self.home.retry_at(),
                ];
                times.into_iter().flatten().min()
            }
            _ => Some(self.deadline),
        }
    }

    fn run_timers(&mut self, protocol: &mut DeviceProtocol, now: Now) {
        if matches!(self.phase, Phase::Paused | Phase::Online { .. })
            && self.home.take_due_retry(now.elapsed)
        {
            self.replace_hello(protocol);
        }
        let timeout = self.step_timeout();
        let no_token =
            || Err(format!("the application does not answer within {}", format_timeout(timeout)));
        match &mut self.phase {
            Phase::Stopped => {}
            Phase::Online { keepalive, renewal, .. } => {
                match keepalive.take_due_ping(now) {
                    Ok(true) => self.commands.push_back(send(Frame::Ping(Ping::default()))),
                    Ok(false) => {}
                    Err(reason) => return self.fail(protocol, &reason, false, now),
                }
                if renewal.is_request_overdue(now.elapsed) {
                    self.receive_token(protocol, no_token(), now);
                } else if renewal.take_due_request(now.elapsed, timeout) {
                    self.commands.push_back(Command::RequestToken);
                }
            }
            _ if now.elapsed < self.deadline => {}
            Phase::Paused => self.begin_attempt(protocol, now),
            Phase::AwaitingToken => self.receive_token(protocol, no_token(), now),
            Phase::Opening { .. } => {
                self.fail(
                    protocol,
                    &format!("connecting timed out after {}", format_timeout(timeout)),
                    false,
                    now,
                );
            }
            Phase::AwaitingWelcome { .. } => {
                self.fail(
                    protocol,
                    &format!("no `Welcome` after {}", format_timeout(timeout)),
                    false,
                    now,
                );
            }
        }
    }

    fn begin_attempt(&mut self, protocol: &mut DeviceProtocol, now: Now) {
        let next = self.home.url().or_else(|| self.options.gateways.get(self.rotation.next()));
        let Some(gateway) = self.redirect.take().or_else(|| next.cloned()) else {
            let end = Disconnect::temporary("no gateway configured: add one to `gateways`");
            return self.end(protocol, Disconnect { is_fatal: true, ..end }, now);
        };
        self.gateway = gateway;
        match &self.options.token {
            LoginToken::Fixed(token) => self.open(token.clone(), now),
            LoginToken::Requested { .. } => {
                self.begin_step(Phase::AwaitingToken, Command::RequestToken, now);
            }
        }
    }

    fn open(&mut self, token: String, now: Now) {
        self.begin_step(Phase::Opening { token }, Command::Open(self.gateway.clone()), now);
    }

    fn begin_step(&mut self, phase: Phase, command: Command, now: Now) {
        self.phase = phase;
        self.deadline = now.elapsed.saturating_add(self.step_timeout());
        self.commands.push_back(command);
    }

    fn step_timeout(&self) -> Duration {
        match (&self.phase, self.home.url()) {
            (Phase::Opening { .. }, Some(_)) => self.options.connect_timeout.min(HOME_OPEN_TIMEOUT),
            _ => self.options.connect_timeout,
        }
    }

    /// Handles the application's answer to [`Command::RequestToken`].
    pub fn receive_token(
        &mut self,
        protocol: &mut DeviceProtocol,
        token: Result<String, String>,
        now: Now,
    ) {
        match (&mut self.phase, token) {
            (Phase::AwaitingToken, Ok(token)) => self.open(token, now),
            (Phase::AwaitingToken, Err(error)) => {
                self.fail(protocol, &format!("no login token: {error}"), false, now);
            }
            (Phase::Online { renewal, .. }, Ok(token)) => {
                renewal.await_answer();
                self.commands.push_back(send(Frame::Renew(Renew { token })));
            }
            (Phase::Online { renewal, .. }, Err(error)) => {
                renewal.retry(now.elapsed);
                protocol.report_renewal_failure(error);
            }
            _ => {}
        }
    }

    /// Logs in. Call it when the socket is open.
    pub fn opened(&mut self, now: Now) {
        let Phase::Opening { token } = &mut self.phase else { return };
        let hello = Frame::Hello(Hello {
            user: self.options.user.clone(),
            device: self.options.device.into(),
            token: std::mem::take(token),
            window: self.options.window,
            push_token: self.push_token.clone().unwrap_or_default(),
            forget_push_token: self.push_token.as_deref() == Some(""),
            accepts_signals: true,
            accepts_direct_receipts: true,
            accepts_home_redirect: self.home.accepts_redirect(),
            parks_sends: true,
        });
        self.begin_step(Phase::AwaitingWelcome { is_hello_outdated: false }, send(hello), now);
    }

    /// Handles a frame of the gateway. An empty one counts as a sign of life.
    pub fn receive_frame(&mut self, protocol: &mut DeviceProtocol, frame: ServerFrame, now: Now) {
        use server_frame::Frame;
        if let Phase::Online { keepalive, .. } = &mut self.phase {
            keepalive.receive(now.elapsed);
        }
        match (&mut self.phase, frame.frame) {
            (Phase::AwaitingWelcome { .. } | Phase::Online { .. }, Some(Frame::Redirect(it)))
                if it.reason() == Reason::Home && self.home.accepts_redirect() =>
            {
                self.go_home(protocol, it, now);
            }
            (Phase::Online { renewal, .. }, Some(Frame::Renewed(renewed))) => {
                renewal.receive_answer(renewed.token_expires_at_ms, now.elapsed);
                if let Some(error) = renewed.error {
                    protocol.report_renewal_failure(error.message);
                }
            }
            (Phase::Online { .. }, frame) => {
                if let Err(end) = protocol.receive_frame(ServerFrame { frame }, now.elapsed) {
                    self.end(protocol, end, now);
                }
            }
            (Phase::AwaitingWelcome { is_hello_outdated }, Some(frame)) => match frame {
                Frame::Welcome(_) if *is_hello_outdated => self.repeat_login(),
                Frame::Welcome(welcome) => self.go_online(protocol, welcome, now),
                Frame::Error(error) => self.end(protocol, Disconnect::from_error(&error), now),
                Frame::Redirect(it) => self.end(protocol, Disconnect::from_redirect(it), now),
                _ => self.fail(protocol, "the first frame is not a `Welcome`", false, now),
            },
            _ => {}
        }
    }

    fn may_follow(&self, url: &str) -> bool {
        (self.options.follows_redirect)(url) && !is_downgrade(&self.gateway, url)
    }

    fn go_home(&mut self, protocol: &mut DeviceProtocol, mut redirect: Redirect, now: Now) {
        let mut urls = std::mem::take(&mut redirect.home_urls);
        urls.retain(|url| self.may_follow(url));
        self.home.redirect(&self.gateway, urls, (self.options.random)());
        if self.is_online() {
            return self.end(protocol, Disconnect::from_redirect(redirect), now);
        }
        // A further redirect means that cells disagree. Their maps need time to catch up.
        let pause = if self.home.is_first_redirect() { Duration::ZERO } else { self.next_pause() };
        self.pause(pause, now);
    }

    /// Drops the socket, without an event for the application.
    fn pause(&mut self, pause: Duration, now: Now) {
        self.commands = VecDeque::from([Command::Abort]);
        self.phase = Phase::Paused;
        self.deadline = now.elapsed.saturating_add(pause);
    }

    fn repeat_login(&mut self) {
        self.commands.extend([send(Frame::Goodbye(Goodbye {})), Command::Close]);
        self.phase = Phase::Paused;
        self.deadline = Duration::ZERO;
    }

    fn go_online(&mut self, protocol: &mut DeviceProtocol, welcome: Welcome, now: Now) {
        let keepalive = Keepalive::new(welcome.keepalive_ms, now);
        let renewal = TokenRenewal::new(&self.options, &welcome, now.elapsed);
        self.phase = Phase::Online { since: now.elapsed, keepalive, renewal };
        self.refused_tokens = 0;
        self.home.log_in(now.elapsed, (self.options.random)());
        let Welcome { one_time_keys, device_list_version, mailbox_history, access_version, .. } =
            welcome;
        if self.options.device == 0 {
            self.options.device = u16::try_from(welcome.device).unwrap_or(0);
        }
        let key_status = KeyStatus { one_time_keys, device_list_version };
        protocol.set_login(Login {
            device: self.options.device,
            key_status,
            mailbox_history,
            access_version,
        });
        protocol.start_connection(welcome.epoch, welcome.backlog, welcome.server_time_ms);
        if welcome.accepts_signals {
            protocol.enable_signals();
        }
        protocol.report_push_token_error(welcome.push_token_error);
    }

    /// Handles a failure of the socket or the network. `is_fatal`: another attempt would fail too.
    pub fn fail(&mut self, protocol: &mut DeviceProtocol, reason: &str, is_fatal: bool, now: Now) {
        let reason = match self.phase {
            Phase::Stopped | Phase::Paused => return,
            Phase::Online { .. } => reason.to_owned(),
            _ => format!("{}: {reason}", self.gateway),
        };
        self.end(protocol, Disconnect { is_fatal, ..Disconnect::temporary(reason) }, now);
    }

    fn end(&mut self, protocol: &mut DeviceProtocol, mut end: Disconnect, now: Now) {
        // A busy home cell would be just as busy with a forwarded login.
        let is_busy = matches!(end.code, Some(Code::Overloaded | Code::RateLimited));
        if matches!(self.phase, Phase::Opening { .. } | Phase::AwaitingWelcome { .. }) && !is_busy {
            let is_home = self.home.url().is_some();
            self.home.fail_attempt();
            if is_home {
                // Only a configured gateway can make a login fail.
                tracing::debug!(reason = end.reason, "home cell not reached");
                return self.pause(end.retry_after, now);
            }
        }
        if let Some(code @ (Code::Unauthenticated | Code::ExpiredToken)) = end.code {
            // After a revocation, a provider may return its cached token for an hour. That does not count.
            let awaits_newer_token = code == Code::ExpiredToken && !end.retry_after.is_zero();
            self.refused_tokens =
                if awaits_newer_token { 0 } else { self.refused_tokens.saturating_add(1) };
            // A gateway whose clock is behind refuses good tokens, and names a pause.
            let is_temporary = code == Code::ExpiredToken || !end.retry_after.is_zero();
            end.is_fatal = !self.options.token.may_retry(is_temporary, self.refused_tokens);
        }
        if let Phase::Online { since, keepalive, .. } = &self.phase
            && now.elapsed.saturating_sub(*since) > keepalive.interval().min(STABLE_CONNECTION_MIN)
        {
            self.failures = 0;
        }
        if end.code == Some(Code::Overloaded) && !end.retry_after.is_zero() {
            self.rotation.retry_same_gateway_once();
        }
        protocol.end_connection(&end);
        let pause = self.next_pause().max(end.retry_after);
        self.pause(pause, now);
        if end.is_fatal || end.is_replaced {
            self.phase = Phase::Stopped;
        }
        self.redirect = Some(end.next_gateway).filter(|it| self.may_follow(it));
    }

    /// Each pause is twice as long as the previous one. A random part of up to half is subtracted,
    /// so that devices that failed at the same time do not return at the same time.
    fn next_pause(&mut self) -> Duration {
        let (first, longest) = self.options.backoff;
        let whole = first.saturating_mul(1 << self.failures.min(20)).min(longest);
        self.failures = self.failures.saturating_add(1);
        shorten(whole, (self.options.random)())
    }
}

fn send(frame: Frame) -> Command {
    Command::Send(ClientFrame { frame: Some(frame) })
}

/// The web package is built without the code of `Debug`.
fn format_timeout(timeout: Duration) -> String {
    match timeout.subsec_millis() {
        0 => format!("{}s", timeout.as_secs()),
        _ => format!("{}ms", timeout.as_millis() as u64),
    }
}

/// The time of a call.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// By a clock that never goes back, since any fixed moment. It may stop during a sleep.
    pub elapsed: Duration,
    /// By the wall clock. It is used only to detect a sleep.
    pub unix_ms: u64,
}

/// Where login tokens come from.
#[derive(Clone, Debug)]
pub enum LoginToken {
    /// The same token for each login. It may be empty.
    Fixed(String),
    /// The application is asked before each login, and before its token expires.
    Requested {
        /// The device stops after this many refused logins in a row. `None`: it stops at the first
        /// invalid token, and never for one that has expired or is not valid yet. In both cases it
        /// goes on while the gateway asks for a newer token after a revocation.
        refusals_max: Option<u32>,
    },
}

impl LoginToken {
    /// Whether to try again after the last of `refusals` refused logins.
    fn may_retry(&self, is_temporary: bool, refusals: u32) -> bool {
        match self {
            Self::Fixed(_) => false,
            Self::Requested { refusals_max: None } => is_temporary,
            Self::Requested { refusals_max: Some(max) } => refusals < *max,
        }
    }
}

/// What a platform tells a [`Connector`].
#[derive(Clone, Debug)]
pub struct ConnectorOptions {
    /// Addresses, in the form that the platform can open.
    pub gateways: Vec<String>,
    /// Whether the platform connects to an address that a gateway has named. It may be empty.
    pub follows_redirect: fn(&str) -> bool,
    /// The id of the user.
    pub user: Bytes,
    /// The number of the device; 0 if the gateway has to assign one.
    pub device: u16,
    /// The maximum number of unacknowledged messages; 0 for the default of the gateway.
    pub window: u32,
    /// Authenticates the device.
    pub token: LoginToken,
    /// The first and the longest pause between attempts.
    pub backoff: (Duration, Duration),
    /// The timeout for each step of a login, and for each request for a token.
    pub connect_timeout: Duration,
    /// Returns a random number that is at least 0 and below 1.
    pub random: fn() -> f64,
}

/// Subtracts up to half of a pause. `Duration::mul_f64` would make the web package larger.
fn shorten(pause: Duration, random: f64) -> Duration {
    pause.saturating_sub(Duration::from_micros((pause.as_secs_f64() * random * 500_000.0) as u64))
}
