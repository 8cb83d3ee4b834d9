//! `switchboard bench values`

use switchboard_harness::parse_json;

use crate::support::{command, text};
use crate::value_import::RedisServer;

#[test]
fn each_load_runs_without_errors_and_leaves_only_its_own_keys_with_lifetimes() {
    let mut server = RedisServer::start();
    for load in ["visit", "login", "hot", "window", "read", "write"] {
        let line = format!(
            "bench values --redis {} --load {load} --users 3 --connections 2 --in-flight 3 \
             --warmup 0 --seconds 0.3 --quiet --output json",
            server.url()
        );
        let output = command(line.split(' ')).env_remove("REDISCLI_AUTH").output().unwrap();
        let stderr = text(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        let report = parse_json(&text(&output.stdout));
        assert_eq!(report["load"], load);
        assert_eq!(report["errors"], 0, "{report}");
        assert_eq!(report["miscounted"], 0, "{report}");
        assert!(report["items"].as_u64() > Some(0), "{report}");
    }
    let keys = server.keys();
    for kind in [":rate:", ":session:", ":logins:"] {
        assert!(keys.iter().any(|key| key.contains(kind)), "{keys:?}");
    }
    for key in keys {
        assert!(key.starts_with("bench:"), "{key}");
        assert!(server.ttl(&key) > 0, "{key}");
    }
}

#[test]
fn a_quiet_benchmark_does_not_say_what_it_waits_for() {
    let server = RedisServer::start();
    // Other commands speak after two seconds.
    let line = format!(
        "bench values --redis {} --users 3 --rate 10 --warmup 0 --seconds 3 --quiet",
        server.url()
    );
    let output = command(line.split(' ')).env_remove("REDISCLI_AUTH").output().unwrap();
    let stderr = text(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(!stderr.contains("waiting for"), "{stderr}");
}
