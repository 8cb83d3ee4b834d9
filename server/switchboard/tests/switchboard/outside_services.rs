//! `dev` and `push test` with the servers of others: identity providers, proxies, push services.

use std::fs;
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use axum::Router;
use axum::http::{StatusCode, request::Parts};
use switchboard_harness::{TIMEOUT, dev_args, http_get, parse_json, wait_until};

use crate::dev::{read_api_response, request_api};
use crate::events::wait_for_refusal_metric;
use crate::support::{DevServer, command, run, run_successfully, spawn, start_process, text};

/// Starts a server that gives one answer to all requests. Returns its URL and the requests.
pub(crate) fn serve(status: StatusCode, body: &'static str) -> (String, Receiver<(Parts, String)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = channel();
    let answer = async move |head: Parts, request: String| {
        let _ = sender.send((head, request));
        (status, body)
    };
    std::thread::spawn(move || {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            axum::serve(listener, Router::new().fallback(answer)).await
        })
    });
    (url, requests)
}

#[test]
fn an_empty_variable_does_not_turn_logins_off() {
    let refused = command(["gateway", "--print-config"]).env("SWITCHBOARD_AUTH_KEYS", "").output();
    let refused = refused.unwrap();
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("`auth_keys` in the environment is empty"));
}

#[test]
fn a_gateway_that_gets_no_keys_through_its_proxy_is_not_ready_and_fails_the_status() {
    let data = tempfile::tempdir().unwrap();
    let (proxy, requests) = serve(StatusCode::NOT_FOUND, "");
    let mut store = start_process(dev_args(data.path()));
    let store_address = store.wait_ready().unwrap()["store-grpc"].to_string();
    let mut gateway = command(["gateway", "--store", &store_address, "--insecure"]);
    gateway.args(["--auth-issuer", "http://login.test", "--auth-audience", "app"]);
    gateway.env("http_proxy", proxy);
    for listener in ["--listen", "--http", "--listen-tcp", "--listen-ws"] {
        gateway.args([listener, "127.0.0.1:0"]);
    }
    gateway.env("no_proxy", "other.test");
    let mut gateway = spawn(gateway);
    let http = gateway.wait_ready().unwrap()["gateway-http"];
    let (request, _) = requests.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(request.uri, "http://login.test/.well-known/openid-configuration");
    assert!(request.headers.contains_key("user-agent"));
    wait_until("the alarm names the cause", || {
        run_successfully(["gateway-ctl", "list", "--store", &store_address]).contains("answers 404")
    });
    assert!(http_get(http, "/readyz").0.contains(" 503 "));

    let status = run(["cluster", "status", "--output=json", "--store", &store_address]);
    assert_eq!(status.status.code(), Some(1));
    let problem = &parse_json(&text(&status.stdout))["problems"][0];
    assert_eq!(problem["severity"], "critical", "{problem}");
    assert!(problem["remedy"].as_str().unwrap().contains("answers 404"), "{problem}");
    wait_for_refusal_metric(&store);
}

#[test]
fn dev_sends_events_and_accepts_the_tokens_that_it_tells_how_to_mint() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    fs::write(path("secret"), "x".repeat(32)).unwrap();
    let (url, requests) = serve(StatusCode::OK, r#"{"keys": []}"#);
    let events = ["--events-webhook", &url, "--events-secret-file", &path("secret")];
    let logins = ["--auth-issuer", &url, "--auth-audience", "app", "--auth-user-claim", "uid"];
    let dev = DevServer::start_with(&dir.path().join("data"), &[&events[..], &logins].concat());
    let mint = dev.process.wait_for_message("--token \"$(switchboard ");
    let token = run_successfully(mint.split_once(')').unwrap().0.split(' '));
    run_successfully(dev.device_args("alice", &["--token", token.trim(), "recv"]));
    while !requests.recv_timeout(TIMEOUT).unwrap().1.contains(r#""type":"connected""#) {}

    let key = fs::read_to_string(path("data/api-key")).unwrap();
    let cluster = || request_api(&dev.address("store-http"), key.trim(), "GET /v1/cluster", "");
    wait_until("the empty key set is an alarm", || {
        read_api_response(&cluster())["gateways"].to_string().contains("no key for signatures")
    });
}

#[test]
fn the_wake_up_of_push_test_expires_like_a_real_one() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    let config = dir.path().join("chat.toml");
    fs::write(&secret, "x".repeat(32)).unwrap();
    let (url, requests) = serve(StatusCode::OK, "");
    let settings = format!("[push]\nwebhook = '{url}'\nwebhook_secret_file = {secret:?}");
    fs::write(&config, settings).unwrap();
    run_successfully(["push", "test", "token", "--config", config.to_str().unwrap()]);
    let (_, body) = requests.recv_timeout(TIMEOUT).unwrap();
    assert!(parse_json(&body)["wake_ups"][0]["expires_at_ms"].is_u64(), "{body}");
}

#[test]
fn push_test_explains_the_answer() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key.p8");
    let config = dir.path().join("chat.toml");
    fs::write(
        &key,
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
    )
    .unwrap();
    for (status, body, token, code, explanation) in [
        (StatusCode::OK, "", "apns:00ff", 0, "accepted"),
        (StatusCode::BAD_REQUEST, r#"{"reason":"BadDeviceToken"}"#, "apns:00ff", 1, "sandbox"),
        (StatusCode::OK, "", "fcm:abc", 1, "needs `[push.fcm]`"),
    ] {
        let (url, _requests) = serve(status, body);
        let names = "key_id = 'ABC123DEFG'\nteam_id = 'DEF123GHIJ'\ntopic = 'org.example.chat'";
        fs::write(&config, format!("[push.apns]\nkey_file = {key:?}\nurl = '{url}'\n{names}"))
            .unwrap();
        let output =
            run(["push", "test", token, "--output", "json", "--config", config.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let trial = parse_json(&text(&output.stdout));
        assert!(trial["explanation"].as_str().unwrap().contains(explanation), "{trial}");
    }
}
