//! Invalid arguments, configuration, completions and certificates.

use std::net::{TcpListener, UdpSocket};

use crate::support::{command, run, run_successfully, spawn, text};

#[test]
fn invalid_arguments_exit_with_2_and_an_error() {
    for args in [
        vec!["no-such-command"],
        vec!["device", "--as", "alice/0", "recv"],
        vec!["device", "recv"],
        vec!["bench", "replay"],
        vec!["bench", "replay", "x", "--offline-fraction", "2"],
        vec!["mailbox", "purge", "bob"],
        vec!["chat", "--listen", "nowhere"],
    ] {
        let output = run(&args);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {}", text(&output.stderr));
        assert!(text(&output.stderr).contains("error:"), "{args:?}");
        assert!(output.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn a_server_exits_with_1_if_a_key_file_is_missing_and_with_2_if_its_content_is_wrong() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let missing = path("missing");
    let wrong = path("wrong");
    let data = path("data");
    std::fs::write(&wrong, "not a key").unwrap();
    let data = data.as_str();
    let any = "127.0.0.1:0";
    for (file, exit_code) in [(missing.as_str(), 1), (wrong.as_str(), 2)] {
        let certificate = vec!["--cluster-ca", file, "--cluster-cert", file, "--cluster-key", file];
        let gateway = vec!["gateway", "--listen-tcp", any, "--listen-ws", any];
        let events = vec!["--events-webhook", "http://127.0.0.1/", "--events-secret-file", file];
        for args in [
            [gateway.clone(), vec!["--auth-keys", file]],
            [[gateway, vec!["--accept-any-token"]].concat(), certificate.clone()],
            [vec!["chat"], events],
            [vec!["store", "--single", "--data", data], certificate],
        ] {
            let args = [args.concat(), vec!["--listen", any, "--http", any]].concat();
            let output = run(&args);
            let errors = text(&output.stderr);
            assert_eq!(output.status.code(), Some(exit_code), "{args:?}: {errors}");
            assert!(errors.contains(file), "{errors}");
        }
    }
}

#[test]
fn a_store_exits_with_1_if_its_password_file_is_missing_and_with_2_if_the_passwords_are_wrong() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("good"), "a\n").unwrap();
    std::fs::write(path("empty"), "\n").unwrap();
    std::fs::write(path("three"), "a\nb\nc\n").unwrap();
    std::fs::write(path("latin-1"), b"s\xe9same\n").unwrap();
    for (file, variable, exit_code) in [
        (Some("missing"), None, 1),
        (Some("empty"), None, 2),
        (Some("three"), None, 2),
        (Some("latin-1"), None, 2),
        (Some("good"), Some("b"), 2),
        (None, Some(""), 2),
    ] {
        let mut store = command(["store", "--single", "--data", &path("data")]);
        for flag in ["--listen", "--http", "--listen-resp"] {
            store.args([flag, "127.0.0.1:0"]);
        }
        if let Some(file) = file {
            store.arg("--resp-password-file").arg(path(file));
        }
        store.envs(variable.map(|text| ("SWITCHBOARD_RESP_PASSWORD", text)));
        let output = store.output().unwrap();
        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(exit_code), "{file:?}, {variable:?}: {errors}");
        assert!(errors.to_lowercase().contains("resp_password"), "{errors}");
    }
}

#[test]
fn the_error_for_an_address_in_use_names_the_flag_that_changes_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    run_successfully(["cert", "init", "--dir", &path("")]);
    run_successfully(["cert", "issue", "gateway-1", "--dir", &path("")]);
    let tcp = TcpListener::bind("127.0.0.1:0");
    let udp = UdpSocket::bind("127.0.0.1:0");
    let tcp = tcp.unwrap();
    let udp = udp.unwrap();
    let tcp_address = tcp.local_addr().unwrap();
    let udp_address = udp.local_addr().unwrap();
    let tls = "--tls-cert gateway-1.pem --tls-key gateway-1.key";
    let gateway = format!("gateway --accept-any-token --store {tcp_address} {tls}");
    let devices = "listen-tcp listen-ws listen-tls listen-quic";
    let servers = "listen-store http-store listen-chat http-chat listen-gateway http-gateway";
    for (line, flags) in [
        ("store --single --data store".to_owned(), "listen http listen-resp".to_owned()),
        (format!("chat --store {tcp_address}"), "listen http".to_owned()),
        (gateway.clone(), format!("listen http {devices}")),
        (format!("{gateway} --with-chat"), format!("listen http {devices} chat-port")),
        ("dev --ephemeral".to_owned(), format!("{servers} {devices} listen-resp")),
    ] {
        for taken in flags.split(' ') {
            let mut server = command(line.split(' '));
            server.args(flags.split(' ').map(|flag| match (flag, flag == taken) {
                ("chat-port", true) => format!("--{flag}={}", tcp_address.port()),
                ("chat-port", false) => format!("--{flag}=0"),
                ("listen-quic", true) => format!("--{flag}={udp_address}"),
                (_, true) => format!("--{flag}={tcp_address}"),
                (_, false) => format!("--{flag}=127.0.0.1:0"),
            }));
            server.current_dir(&dir);
            let mut server = spawn(server);
            let status = server.wait().unwrap();
            let errors = server.stderr();
            let key = format!("(`{}`)", taken.replace('-', "_"));
            let advice =
                format!("set --{taken} {}", if taken == "chat-port" { "to" } else { &key });
            assert!(errors.contains("is in use") && errors.contains(&advice), "{line}: {errors}");
            assert_eq!(status.code(), Some(1), "{line}: {errors}");
        }
    }
}

#[test]
fn an_unreachable_server_exits_with_1_and_help() {
    // No server listens on port 1, because only root can bind it.
    for args in [
        vec!["device", "--as", "alice", "--gateway", "127.0.0.1:1", "send", "bob", "hi"],
        vec!["session", "locate", "alice", "--store", "127.0.0.1:1"],
    ] {
        let output = run(&args);
        assert_eq!(output.status.code(), Some(1), "{args:?}");
        assert!(text(&output.stderr).contains("switchboard dev"), "{}", text(&output.stderr));
    }
}

#[test]
fn an_unknown_key_is_reported_with_the_most_similar_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("chat.toml");
    std::fs::write(&path, "listten = \"127.0.0.1:0\"\n").unwrap();
    let output = run(["chat", "--config", path.to_str().unwrap()]);
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{errors}");
    assert!(errors.contains("`listten`") && errors.contains("`listen`"), "{errors}");
}

#[test]
fn flags_override_variables_and_these_override_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("chat.toml");
    std::fs::write(&path, "name = \"file\"\nhttp = \"127.0.0.1:1\"\nreceipt_merge_ms = 3\n")
        .unwrap();
    let output = command(["chat", "--print-config", "--config"])
        .arg(&path)
        .args(["--name", "flag"])
        .env("SWITCHBOARD_NAME", "environment")
        .env("SWITCHBOARD_HTTP", "127.0.0.1:2")
        .output()
        .unwrap();
    let out = text(&output.stdout);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let config: toml::Table = toml::from_str(&out).unwrap();
    assert_eq!(config["name"].as_str(), Some("flag"));
    assert_eq!(config["http"].as_str(), Some("127.0.0.1:2"));
    assert_eq!(config["receipt_merge_ms"].as_integer(), Some(3));
}

#[test]
fn optional_keys_are_printed_as_comments() {
    for (process, keys) in [
        ("gateway", &["name", "advertise", "tls_cert", "tls_key"][..]),
        ("chat", &["name", "advertise", "webhook", "webhook_secret_file", "vapid_key_file"]),
    ] {
        let printed = run_successfully([process, "--print-config"]);
        for key in keys {
            assert!(printed.contains(&format!("\n# {key} = ")), "{process} {key}: {printed}");
        }
    }
}

#[test]
fn plain_text_beyond_loopback_requires_the_insecure_flag() {
    let output = run(["chat", "--listen", "0.0.0.0:0", "--advertise", "10.0.0.1:7420"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("--insecure"), "{}", text(&output.stderr));
}

#[test]
fn completions_are_printed_for_every_shell() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        assert!(run_successfully(["completions", shell]).contains("switchboard"), "{shell}");
    }
}

#[test]
fn certificates_are_created_and_never_overwritten() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("certs");
    let dir = dir.to_str().unwrap();
    let early = run(["cert", "issue", "gateway-1", "--dir", dir]);
    assert_eq!(early.status.code(), Some(1));
    assert!(text(&early.stderr).contains("switchboard cert init"), "{}", text(&early.stderr));
    run_successfully(["cert", "init", "--dir", dir]);
    let made = run_successfully(["cert", "issue", "gateway-1", "--dir", dir, "--output", "json"]);
    let made: serde_json::Value = serde_json::from_str(&made).unwrap();
    assert_eq!(made["role"], "gateway");
    assert!(std::path::Path::new(made["key"].as_str().unwrap()).exists());
    for again in [vec!["cert", "init"], vec!["cert", "issue", "gateway-1"]] {
        let output = run([again, vec!["--dir", dir]].concat());
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output.stderr).contains("already exists"), "{}", text(&output.stderr));
    }
}

#[test]
fn the_packaged_configurations_are_valid() {
    let packaged = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/config");
    for process in ["store", "gateway", "chat"] {
        let file = format!("{packaged}/{process}.toml");
        let printed = run_successfully([process, "--config", &file, "--print-config"]);
        assert!(printed.contains("insecure = false"), "{printed}");
    }
}

/// The commit of an archive or a checkout. A plain copy of the sources has none.
fn find_commit_of_sources() -> Option<String> {
    let build_script = include_str!("../../build.rs");
    let (_, archived) = build_script.split_once("ARCHIVED_COMMIT: &str = \"").unwrap();
    if !archived.starts_with('$') {
        return Some(archived[..12].to_owned());
    }
    let mut git = std::process::Command::new("git");
    git.args(["rev-parse", "--show-prefix", "HEAD"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    let printed = text(&git.output().ok()?.stdout);
    printed.strip_prefix("server/switchboard/\n")?.get(..12).map(str::to_owned)
}

#[test]
fn the_version_names_the_commit() {
    let version = text(&run(["--version"]).stdout);
    let commit = find_commit_of_sources().unwrap_or_else(|| "unknown".to_owned());
    let expected = format!("switchboard {} (commit {commit}", env!("CARGO_PKG_VERSION"));
    assert!(version.starts_with(&expected), "{version}");
}

#[test]
fn only_an_unoptimized_binary_warns_before_a_benchmark() {
    let errors = text(&run(["bench", "replay", "no-such-file"]).stderr);
    assert_eq!(errors.contains("this binary is unoptimized"), cfg!(unoptimized), "{errors}");
}

#[test]
fn a_number_of_threads_below_1_is_a_usage_error() {
    let output = command(["shard", "list"]).env("TOKIO_WORKER_THREADS", "0").output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", text(&output.stderr));
}
