//! Redirects to the cell of the user.

use super::*;

impl Platform {
    /// Has sent a `Hello` to its only gateway. It has no QUIC.
    fn away(gateway: &str) -> Self {
        let mut platform = Self::start(LoginToken::Fixed(String::new()));
        let options = &mut platform.connector.options;
        options.gateways.fill(gateway.to_owned());
        options.follows_redirect = |url| url.contains("://") && !url.starts_with("quic");
        platform.expect_hello(gateway, true);
        platform
    }

    #[track_caller]
    fn expect_hello(&mut self, gateway: &str, accepts_redirect: bool) {
        let hello = self.connect();
        assert_eq!(
            (&*self.connector.gateway, hello.accepts_home_redirect),
            (gateway, accepts_redirect)
        );
    }

    fn redirect(&mut self, urls: &[&str]) {
        let reason = Reason::Home.into();
        let home_urls = urls.iter().map(|it| it.to_string()).collect();
        self.receive(server_frame::Frame::Redirect(Redirect {
            reason,
            home_urls,
            ..<_>::default()
        }));
    }

    /// The application must have seen no failure.
    #[track_caller]
    fn welcome(&mut self) {
        self.receive(server_frame::Frame::Welcome(Welcome {
            keepalive_ms: u32::MAX,
            ..<_>::default()
        }));
        assert!(matches!(self.protocol.take_event(), Some(Event::Online { .. })));
    }
}

#[test]
fn a_device_goes_home_at_once_on_its_transport_and_follows_a_move() {
    let mut platform = Platform::away("wss://a");
    platform.redirect(&["tls://b", "wss://b"]);
    platform.expect_hello("wss://b", true);
    platform.welcome();
    assert_eq!(platform.now.elapsed, Duration::ZERO);
    platform.redirect(&["quic://c", "tls://c"]);
    assert_eq!(platform.offline(), ("redirected: HOME".to_owned(), false));
    platform.expect_hello("tls://c", true);
}

#[test]
fn a_redirect_never_leads_from_tls_to_plain_text() {
    for gateway in ["tls://a", "quic://a", "wss://a", "WSS://a", "https://a"] {
        let mut platform = Platform::away(gateway);
        platform.redirect(&["tcp://b", "ws://b", "", "quic://b"]);
        platform.expect_hello(gateway, false);
        platform.welcome();
        let redirect = Redirect { address: "tcp://b".to_owned(), ..<_>::default() };
        platform.receive(server_frame::Frame::Redirect(redirect));
        platform.expect_hello(gateway, false);
    }
}

#[test]
fn cells_that_name_each_other_or_themselves_cause_no_loop() {
    for urls in [["tcp://b", "tcp://a", "tcp://b"], ["tcp://a"; 3]] {
        let mut platform = Platform::away("tcp://a");
        for (url, accepts_redirect) in urls.into_iter().zip([true, true, false]) {
            platform.redirect(&[url]);
            platform.expect_hello(url, accepts_redirect);
        }
        platform.welcome();
    }
}

#[test]
fn a_device_that_cannot_reach_its_home_is_served_away_and_tries_again_ever_later() {
    let mut platform = Platform::away("tcp://a");
    for pause in [300, 600, 1_200] {
        platform.redirect(&["tcp://b", "tcp://c", "tcp://d", "tcp://e"]);
        let steps = [(); 3].map(|()| platform.next());
        assert_eq!(steps, [(0, Command::Abort), (0, open("tcp://b")), (4, Command::Abort)]);
        assert_eq!(platform.next(), (0, open("tcp://c")));
        platform.connector.fail(
            &mut platform.protocol,
            "forbidden by the page",
            true,
            platform.now,
        );
        platform.refuse(Code::Unauthenticated, 0);
        platform.expect_hello("tcp://a", false);
        platform.welcome();
        assert_eq!(platform.next(), (pause, send(Frame::Goodbye(Goodbye {}))));
        assert!(matches!(
            platform.protocol.take_event(),
            Some(Event::Offline { fatal: false, .. })
        ));
        platform.expect_hello("tcp://a", true);
    }
}

#[test]
fn a_device_returns_home_while_its_configured_gateways_are_gone() {
    let mut platform = Platform::away("tcp://a");
    platform.redirect(&["tcp://b"]);
    platform.log_in(Welcome::default());
    for _ in 0..3 {
        platform.fail();
        platform.expect_hello("tcp://b", true);
        platform.fail();
        platform.expect_hello("tcp://a", false);
    }
}

#[test]
fn a_device_waits_for_a_busy_home() {
    let mut platform = Platform::away("tcp://a");
    platform.redirect(&["tcp://b"]);
    platform.refuse(Code::Overloaded, 7_000);
    platform.offline();
    assert_eq!(platform.next(), (7, open("tcp://b")));
}
