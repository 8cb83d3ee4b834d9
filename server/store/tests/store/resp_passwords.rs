//! The passwords of the Redis port.

use std::time::{Duration, Instant};

use switchboard_harness::RespClient;
use switchboard_store::StoreConfig;

use crate::{harness::config, resp_steps::start_with, retries::wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_rotated_without_a_restart_and_guessing_takes_time() {
    let secrets = tempfile::tempdir().unwrap();
    let file = secrets.path().join("password");
    std::fs::write(&file, "old word\r\n").unwrap();
    let (_dir, store) = start_with(|config| config.resp_password_file = Some(file.clone())).await;
    let mut client = RespClient::connect(&store).await;
    let steps = "GET k => -NOAUTH
                 password => -ERR unknown command
                 AUTH old => -WRONGPASS
                 AUTH default 'old word' => OK
                 RESET => RESET
                 GET k => -NOAUTH
                 AUTH 'old word' => OK";
    client.expect_pipelined(steps).await;
    assert!(!client.call("INFO everything").await.contains("password"));

    let log_in =
        async |word: &str| RespClient::connect(&store).await.call(&format!("AUTH '{word}'")).await;
    std::fs::write(&file, "old word\nnew\n").unwrap();
    wait_until("the new password works", async || log_in("new").await == "OK").await;
    assert_eq!(log_in("old word").await, "OK");
    std::fs::write(&file, "new").unwrap();
    wait_until("the old password is gone", async || log_in("old word").await != "OK").await;
    client.expect("GET k => nil").await;

    let began = Instant::now();
    for guess in 0..15 {
        assert!(log_in(&guess.to_string()).await.starts_with("-WRONGPASS"));
    }
    assert!(began.elapsed() >= Duration::from_secs(1));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_without_one_or_two_passwords_stops_the_start_and_is_not_shown() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("s3cret");
    for (content, reason) in [
        (None, "cannot read"),
        (Some(" \n"), "has 0 passwords"),
        (Some("s3cret\nb\nc"), "has 3 passwords"),
        (Some("# s3cret of Redis\nword"), "`resp_password_file` has a comment in line 1"),
    ] {
        content.into_iter().for_each(|content| std::fs::write(&file, content).unwrap());
        let config = StoreConfig {
            resp_password_file: Some(file.clone()),
            ..config(&dir.path().join("data"))
        };
        let error = switchboard_store::start(config).await.err().unwrap().to_string();
        assert!(error.contains(reason) && !error.contains("s3cret"), "{error}");
    }
}
