//! Tests a connector with a clock and a network that the test controls.

mod home_cell;

use switchboard_api::device::v1::{Error, Redirect, Renewed, redirect};

use super::*;
use crate::protocol::Event;

const HOUR_MS: u64 = 3_600_000;
const ASKS: LoginToken = LoginToken::Requested { refusals_max: None };

struct Platform {
    connector: Connector,
    protocol: DeviceProtocol,
    now: Now,
}

impl Platform {
    /// Its first gateway is `b`.
    fn start(token: LoginToken) -> Self {
        let mut connector = Connector::new(ConnectorOptions {
            gateways: ["a", "b", "c"].map(str::to_owned).into(),
            follows_redirect: |address| address.starts_with("known"),
            user: "alice".into(),
            device: 1,
            window: 0,
            token,
            backoff: (Duration::from_secs(1), Duration::from_secs(4)),
            connect_timeout: Duration::from_secs(15),
            random: || 0.0,
        });
        connector.start();
        let now = Now { elapsed: Duration::ZERO, unix_ms: 0 };
        Self { connector, protocol: DeviceProtocol::new(true, 16), now }
    }

    fn online() -> Self {
        let mut platform = Self::start(LoginToken::Fixed(String::new()));
        platform.log_in(Welcome::default());
        platform
    }

    /// Waits for the next command, and returns the seconds that have passed too.
    fn next(&mut self) -> (u64, Command) {
        let start = self.now.elapsed;
        loop {
            if let Some(command) = self.connector.next_command(&mut self.protocol, self.now) {
                return ((self.now.elapsed - start).as_secs(), command);
            }
            let elapsed = self.connector.wake_at(&self.protocol).expect("stopped");
            self.now = Now { elapsed, unix_ms: elapsed.as_millis() as u64 };
        }
    }

    /// Continues until the `Hello`, and returns it.
    fn connect(&mut self) -> Hello {
        loop {
            match self.next().1 {
                Command::RequestToken => self.token(Ok("token")),
                Command::Open(_) => self.connector.opened(self.now),
                Command::Send(ClientFrame { frame: Some(Frame::Hello(hello)) }) => return hello,
                _ => {}
            }
        }
    }

    fn log_in(&mut self, welcome: Welcome) {
        self.connect();
        self.receive(server_frame::Frame::Welcome(welcome));
        assert!(matches!(self.protocol.take_event(), Some(Event::Online { .. })));
    }

    fn token(&mut self, token: Result<&str, &str>) {
        let token = token.map(str::to_owned).map_err(str::to_owned);
        self.connector.receive_token(&mut self.protocol, token, self.now);
    }

    fn receive(&mut self, frame: server_frame::Frame) {
        let frame = ServerFrame { frame: Some(frame) };
        self.connector.receive_frame(&mut self.protocol, frame, self.now);
    }

    fn refuse(&mut self, code: Code, retry_after_ms: u64) {
        self.connect();
        let error = Error { code: code.into(), retry_after_ms, ..Error::default() };
        self.receive(server_frame::Frame::Error(error));
    }

    fn fail(&mut self) {
        self.connector.fail(&mut self.protocol, "reset", false, self.now);
    }

    /// The reason of the next event, which must be `Offline`, and whether the device has stopped.
    fn offline(&mut self) -> (String, bool) {
        assert_eq!(self.next().1, Command::Abort);
        let event = self.protocol.take_event();
        let Some(Event::Offline { reason, replaced, fatal, .. }) = event else {
            panic!("{event:?}")
        };
        assert_eq!(self.connector.wake_at(&self.protocol).is_none(), replaced || fatal);
        (reason, replaced || fatal)
    }
}

fn open(gateway: &str) -> Command {
    Command::Open(gateway.to_owned())
}

#[test]
fn gateways_are_tried_in_turn_and_only_a_stable_connection_resets_the_pauses() {
    let mut platform = Platform::start(LoginToken::Fixed(String::new()));
    for (pause, gateway) in [(0, "b"), (1, "c"), (2, "a"), (4, "b"), (4, "c")] {
        assert_eq!(platform.next(), (pause, open(gateway)));
        platform.fail();
        assert_eq!(platform.offline(), (format!("{gateway}: reset"), false));
    }
    platform.log_in(Welcome::default());
    platform.fail();
    platform.offline();
    assert_eq!(platform.connector.deadline - platform.now.elapsed, Duration::from_secs(4));
    platform.log_in(Welcome::default());
    platform.next();
    platform.fail();
    platform.offline();
    assert_eq!(platform.next().0, 1);
}

#[test]
fn each_step_of_a_login_has_a_timeout() {
    let mut platform = Platform::start(ASKS);
    platform.next();
    assert!(platform.offline().0.ends_with("the application does not answer within 15s"));
    platform.next();
    platform.token(Ok("token"));
    platform.next();
    assert_eq!(platform.offline().0, "c: connecting timed out after 15s");
    platform.connect();
    assert_eq!(platform.offline().0, "a: no `Welcome` after 15s");
}

#[test]
fn a_gateway_says_when_and_where_to_connect() {
    let mut platform = Platform::start(LoginToken::Fixed(String::new()));
    platform.refuse(Code::Overloaded, 9_000);
    platform.offline();
    assert_eq!(platform.next(), (9, open("b")));
    for (address, expected) in [("known", "known"), ("unknown", "b")] {
        let mut platform = Platform::online();
        let redirect = Redirect { address: address.to_owned(), ..Redirect::default() };
        platform.connector.rotation = GatewayRotation::new(3, 0);
        platform.receive(server_frame::Frame::Redirect(redirect));
        platform.offline();
        assert_eq!(platform.next().1, open(expected));
    }
}

#[test]
fn a_replaced_device_connects_again_only_on_request() {
    let mut platform = Platform::online();
    let reason = redirect::Reason::Replaced.into();
    platform.receive(server_frame::Frame::Redirect(Redirect { reason, ..Redirect::default() }));
    assert!(platform.offline().1);
    platform.connector.retry_now();
    assert_eq!(platform.connector.wake_at(&platform.protocol), None);
    platform.connector.start();
    assert_eq!(platform.next(), (0, open("c")));
}

#[test]
fn a_refused_token_stops_the_device_unless_another_one_may_help() {
    let twice = LoginToken::Requested { refusals_max: Some(2) };
    let expired = Code::ExpiredToken;
    let invalid = Code::Unauthenticated;
    for (token, codes) in [
        (LoginToken::Fixed("token".to_owned()), &[expired][..]),
        (ASKS, &[expired, expired, expired, invalid]),
        (twice, &[invalid, expired]),
    ] {
        let mut platform = Platform::start(token);
        for (attempt, code) in (1..).zip(codes) {
            platform.refuse(*code, 0);
            assert_eq!(platform.offline().1, attempt == codes.len());
        }
    }
}

#[test]
fn after_the_revocation_of_another_device_it_asks_for_tokens_until_one_is_new_enough() {
    for token in [ASKS, LoginToken::Requested { refusals_max: Some(2) }] {
        let mut platform = Platform::start(token);
        for _ in 0..10 {
            platform.refuse(Code::ExpiredToken, 1_000);
            assert!(!platform.offline().1);
        }
        assert_eq!(platform.next(), (4, Command::RequestToken));
        platform.token(Ok("newer"));
        platform.log_in(Welcome::default());
    }
}

#[test]
fn a_silent_gateway_is_left_but_a_late_timer_is_not_silence() {
    let ping = || send(Frame::Ping(Ping::default()));
    let mut platform = Platform::online();
    platform.now = Now { elapsed: Duration::from_secs(70), unix_ms: 70_000 };
    assert_eq!(platform.next(), (0, ping()));
    platform.receive(server_frame::Frame::Pong(Default::default()));
    (0..3).for_each(|_| assert_eq!(platform.next(), (15, ping())));
    assert_eq!(platform.offline(), ("the gateway does not respond".to_owned(), false));
    assert_eq!(platform.now.elapsed, Duration::from_secs(70 + 60));
}

#[test]
fn a_device_that_has_slept_logs_in_again() {
    let mut platform = Platform::online();
    platform.now.unix_ms += HOUR_MS;
    assert_eq!(platform.offline(), ("this device has slept for 59 minutes".to_owned(), false));
}

#[test]
fn a_token_is_renewed_by_the_clock_of_the_gateway_until_that_succeeds() {
    let server_time_ms = 50 * HOUR_MS;
    let token_expires_at_ms = 51 * HOUR_MS;
    let welcome = Welcome {
        server_time_ms,
        token_expires_at_ms,
        keepalive_ms: u32::MAX,
        ..Welcome::default()
    };
    let mut fixed = Platform::start(LoginToken::Fixed("token".to_owned()));
    fixed.log_in(welcome.clone());
    assert_eq!(fixed.next().1, send(Frame::Ping(Ping::default())));

    let mut platform = Platform::start(ASKS);
    platform.log_in(welcome);
    assert_eq!(platform.next(), (1_800, Command::RequestToken));
    platform.token(Err("back end is down"));
    assert_eq!(platform.next(), (900, Command::RequestToken));
    assert_eq!(platform.next(), (15 + 442, Command::RequestToken), "after a timeout");
    platform.token(Ok("next"));
    assert_eq!(platform.next().1, send(Frame::Renew(Renew { token: "next".to_owned() })));
    let error = Some(Error::default());
    platform.receive(server_frame::Frame::Renewed(Renewed { token_expires_at_ms, error }));
    assert_eq!(platform.next(), (221, Command::RequestToken));
    for _ in 0..3 {
        assert!(matches!(platform.protocol.take_event(), Some(Event::RenewalFailed { .. })));
    }
    platform.token(Ok("endless"));
    platform.next();
    platform.receive(server_frame::Frame::Renewed(Renewed::default()));
    assert_eq!(platform.next().1, send(Frame::Ping(Ping::default())));
}

#[test]
fn a_device_is_not_reported_online_with_an_outdated_push_token() {
    let mut platform = Platform::start(ASKS);
    assert!(!platform.connect().forget_push_token);
    platform.connector.set_push_token(&mut platform.protocol, String::new());
    platform.receive(server_frame::Frame::Welcome(Welcome::default()));
    assert_eq!(platform.protocol.take_event(), None);
    assert!(platform.connect().forget_push_token);
}

#[test]
fn a_read_receipt_leaves_before_the_goodbye() {
    let mut platform = Platform::online();
    platform.protocol.read(&"bob".into(), vec![[7; 16]]);
    platform.connector.stop(&mut platform.protocol, true);
    let first = platform.next().1;
    assert!(matches!(first, Command::Send(ClientFrame { frame: Some(Frame::Read(_)) })));
    assert_eq!(platform.next().1, send(Frame::Goodbye(Goodbye {})));
    assert_eq!(platform.protocol.stats().reads_pending, 1, "no gateway has accepted it");
}

#[test]
fn a_gateway_whose_clock_is_behind_does_not_stop_a_device() {
    let mut platform = Platform::start(ASKS);
    platform.refuse(Code::Unauthenticated, 1_000);
    assert!(!platform.offline().1);
    platform.log_in(Welcome::default());
    assert_eq!(platform.connector.gateway, "c");
}
