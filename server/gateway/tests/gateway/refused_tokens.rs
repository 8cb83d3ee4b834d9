//! What a device is told about an invalid login token, and what the metrics count.

use serde_json::json;
use switchboard_api::device::v1::{Hello, client_frame, error::Code};
use switchboard_process::metrics;

use crate::in_process::TestCluster;
use crate::support::{
    login_tokens::{now_s, sign, write_secret_file},
    raw_device::{RawDevice, hello},
};

/// The number of tokens that all gateways of this process have refused for a reason.
fn count_refusals(reason: &str) -> u64 {
    let series = format!("switchboard_gateway_tokens_refused_total{{reason=\"{reason}\"}} ");
    let page = metrics::render();
    page.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_refused_token_is_explained_to_the_device_and_counted() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start_with(|config| {
        config.auth_secret_file = Some(write_secret_file(dir.path()));
        config.auth_issuer = vec!["app".to_owned()];
        config.auth_audience = vec!["chat".to_owned()];
    })
    .await;
    let valid = json!({ "sub": "alice", "iss": "app", "aud": "chat", "exp": now_s() + 3_600.0 });
    let with = |name: &str, value| {
        let mut claims = valid.clone();
        claims[name] = value;
        sign(&claims)
    };
    let with_header = |header| format!("{header}.{}", sign(&valid).split_once('.').unwrap().1);
    // {"alg":"none"} and {"alg":"RS256"}
    let none = "eyJhbGciOiJub25lIn0";
    let rs256 = "eyJhbGciOiJSUzI1NiJ9";
    for (token, code, reason, explanation) in [
        (with_header(none), Code::Unauthenticated, "unsigned", "`none`"),
        (with_header(rs256), Code::Unauthenticated, "algorithm", "no key for the token's `alg`"),
        (with("iss", json!("other")), Code::Unauthenticated, "issuer", "`iss`"),
        (with("aud", json!("mail")), Code::Unauthenticated, "audience", "`aud`"),
        (with("exp", json!(null)), Code::Unauthenticated, "no_expiry", "no `exp`"),
        (with("sub", json!("bob")), Code::Unauthenticated, "other_user", "`sub`"),
        (with("device", json!(2)), Code::Unauthenticated, "other_device", "`device`"),
        (with("exp", json!(now_s() - 61.0)), Code::ExpiredToken, "expired", "expired"),
        ("x".repeat(100_000), Code::Invalid, "too_long", "token"),
    ] {
        let before = count_refusals(reason);
        let mut alice = RawDevice::connect(&cluster).await;
        alice.write_frame(client_frame::Frame::Hello(Hello { token, ..hello("alice") })).await;
        let error = alice.next_error().await;
        assert_eq!(error.code(), code, "{reason}");
        assert!(error.message.contains(explanation), "{reason}: {}", error.message);
        assert_eq!(alice.next_frame().await, None, "{reason}");
        assert!(count_refusals(reason) > before, "{reason}");
    }
    cluster.shutdown().await;
}
