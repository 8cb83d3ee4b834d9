//! Who can log in at a gateway and at `dev` under default settings.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;

use crate::support::{DevServer, command, run, run_successfully, start_ready, text};

const PACKAGED_CONFIG: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/config/gateway.toml");

fn packaged_gateway(flags: &[&str]) -> Command {
    let mut gateway = command(["gateway", "--config", PACKAGED_CONFIG]);
    for listener in ["--listen", "--listen-tcp", "--listen-ws", "--http"] {
        gateway.args([listener, "127.0.0.1:0"]);
    }
    gateway.args(flags);
    gateway
}

#[test]
fn a_gateway_that_checks_no_login_does_not_start_and_shows_how_to_make_a_key() {
    for flags in [&[][..], &["--insecure"], &["--with-chat", "--web-chat"]] {
        let mut gateway = packaged_gateway(&[&["--store", "127.0.0.1:1"], flags].concat());
        let output = gateway.env("SWITCHBOARD_AUTH_KEY", "misspelt.pub").output().unwrap();
        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{flags:?}: {errors}");
        for step in [
            "switchboard token key login-key",
            "--auth-keys login-key.pub",
            "SWITCHBOARD_ACCEPT_ANY_TOKEN=true",
        ] {
            assert!(errors.contains(step), "{flags:?}: {errors}");
        }
    }
}

#[test]
fn accept_any_token_lets_a_stranger_in_only_until_the_gateway_has_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let dev = DevServer::start(&dir.path().join("dev"));
    let key = dir.path().join("login-key").display().to_string();
    run_successfully(["token", "key", &key]);
    let token = run_successfully(["token", "mint", "--user", "bob", "--key", &key]);
    let public_key = format!("{key}.pub");
    for (flags, admits_strangers) in [(&["--auth-keys", &public_key][..], false), (&[], true)] {
        let mut gateway = packaged_gateway(flags);
        gateway.args(["--store", &dev.address("store-grpc")]);
        gateway.env("SWITCHBOARD_ACCEPT_ANY_TOKEN", "true");
        let gateway = start_ready(gateway);
        let address = gateway.address("gateway-tcp").unwrap().to_string();
        let bob = ["device", "--as", "bob", "--gateway", &address];
        assert_eq!(run([&bob[..], &["recv"]].concat()).status.success(), admits_strangers);
        run_successfully([&bob[..], &["--token", token.trim(), "recv"]].concat());
        if admits_strangers {
            gateway.wait_for_message("can log in as any user");
        }
    }
}

/// The status with which the gateway's port and the web chat answer a WebSocket of this page.
fn open_websocket(dev: &DevServer, origin: &str) -> [u16; 2] {
    [("gateway-ws", "/"), ("store-http", "/chat/gateway")].map(|(listener, path)| {
        let mut stream = TcpStream::connect(dev.address(listener)).unwrap();
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nOrigin: {origin}\r\n\
             Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
             Sec-WebSocket-Protocol: switchboard.v1\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut status_line = String::new();
        BufReader::new(stream).read_line(&mut status_line).unwrap();
        status_line.split(' ').nth(1).unwrap().parse().unwrap()
    })
}

#[test]
fn dev_without_tokens_admits_only_pages_on_loopback_and_those_that_it_is_given() {
    for allowed in [&[][..], &["https://app.example.org", "file://"]] {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("dev.toml");
        std::fs::write(&config, format!("allowed_origins = {allowed:?}")).unwrap();
        let flags = ["--config", config.to_str().unwrap()];
        let dev = DevServer::start_with(&dir.path().join("dev"), &flags);
        let local = [
            "http://localhost:5173",
            "https://127.0.0.1",
            "http://[::1]:7401",
            "http://shop.localhost",
            "capacitor://localhost",
        ];
        for origin in local.iter().chain(allowed) {
            assert_eq!(open_websocket(&dev, origin), [101; 2], "{origin}");
        }
        for origin in [
            "http://192.168.1.20:8080",
            "https://example.org",
            "http://localhost.example.org",
            "http://127.0.0.1.example.org:7401",
            "http://127.example.org",
            "http://notlocalhost",
            "http://0.0.0.0:7401",
            "null",
        ] {
            assert_eq!(open_websocket(&dev, origin), [403; 2], "{origin}");
        }
    }
}
