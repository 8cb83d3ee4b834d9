//! `cluster prepare`, and the nodes that start from its folders.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use switchboard_harness::{TestProcess, free_address, parse_json, wait_until};
use switchboard_process::tls::{CertificateRequest, CertificateRole, Identity};

use crate::dev::request_api;
use crate::support::{
    binary, command, run, run_successfully, single_store_args, start_process, start_ready, text,
};

/// Returns the addresses of the nodes.
fn prepare(out: &Path, count: usize) -> Vec<String> {
    let mut ports = Vec::new();
    while ports.len() < count {
        let port = free_address().port();
        if ports.iter().all(|other| port.abs_diff(*other) > 2) {
            ports.push(port);
        }
    }
    let addresses = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}")));
    let nodes = (1..).zip(&addresses).map(|(id, address)| format!("--node={id}={address}"));
    let output = command(["cluster", "prepare", "--out"]).arg(out).args(nodes).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    addresses
}

fn start_node(out: &Path, id: usize) -> TestProcess {
    let config = out.join(format!("node-{id}/store.toml")).display().to_string();
    // The two ports after that of gRPC are not reserved for this test.
    let args = ["--config", &config, "--http", "127.0.0.1:0", "--listen-resp", "127.0.0.1:0"];
    let mut node = start_process([&["store"], &args[..]].concat());
    node.wait_listening(3).unwrap();
    node
}

/// Runs a command in a shell that has read the operator's variables.
fn operate(out: &Path, line: &str) -> Output {
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &format!(". \"$1\" && exec \"$2\" {line}"), "sh"]);
    shell.arg(out.join("operator/env")).arg(binary().path()).output().unwrap()
}

/// The ids of the API keys by their names.
fn list_keys(out: &Path) -> Option<BTreeMap<String, String>> {
    let output = Some(operate(out, "key list --output json")).filter(|it| it.status.success())?;
    let keys = parse_json(&text(&output.stdout));
    let field = |key: &serde_json::Value, name: &str| key[name].as_str().unwrap().to_owned();
    Some(keys.as_array()?.iter().map(|key| (field(key, "name"), field(key, "id"))).collect())
}

#[test]
fn the_balancer_passes_on_grpc_at_a_port_that_no_node_on_its_machine_has() {
    for (arguments, bind) in [
        ("--node=1=10.0.0.1 --balancer=10.0.0.10", "10.0.0.10:7400"),
        ("--node=1=10.0.0.1 --balancer=10.0.0.10:9000", "10.0.0.10:9001"),
        ("--node=1=127.0.0.1:7400", "127.0.0.1:7403"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("sessions");
        let mut prepare = command(["cluster", "prepare", "--out"]);
        let output = prepare.arg(&out).args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        let config = fs::read_to_string(out.join("haproxy/haproxy.cfg")).unwrap();
        assert!(
            config.contains(&format!("listen switchboard-grpc\n    bind {bind}\n")),
            "{config}"
        );
        assert!(config.contains(":7400 track switchboard/node-1\n"), "{config}");
    }
}

fn read_files(out: &Path) -> BTreeMap<PathBuf, String> {
    let list = |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = list(out).flat_map(|folder| list(&folder));
    files.map(|file| (file.clone(), fs::read_to_string(file).unwrap())).collect()
}

#[test]
fn secrets_are_private_and_nothing_is_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("new");
    prepare(&out, 3);
    let files = read_files(&out);
    let password = files[&out.join("operator/redis-password")].trim();
    for (path, content) in &files {
        let is_secret = content.contains("PRIVATE KEY") || content.contains("sb_");
        let mode = fs::metadata(path).unwrap().permissions().mode();
        assert!(!is_secret || mode & 0o077 == 0, "{path:?}");
        assert_eq!(content.contains(password), path.ends_with("redis-password"), "{path:?}");
    }
    let authorities = Vec::from_iter(files.keys().filter(|path| path.ends_with("ca.key")));
    assert_eq!(authorities, [&out.join("operator/ca.key")]);

    let out = out.to_str().unwrap();
    for (nodes, code) in [("4=a", 1), ("4=a,4=b", 2), ("4=a:1,5=a:3", 2)] {
        let refused = run(["cluster", "prepare", "--out", out, "--node", nodes]);
        assert_eq!(refused.status.code(), Some(code), "{nodes}: {}", text(&refused.stderr));
        assert_eq!(read_files(out.as_ref()), files);
    }
}

#[test]
fn folders_that_could_not_work_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("new");
    for (flags, reason) in [
        ("--node=1=a --balancer=a", "HAProxy and a node both need port 6379 of a"),
        ("--node=1=127.0.0.1", "HAProxy and a node both need port 6379 of localhost"),
        ("--node=1=localhost:9000,2=127.0.0.1:9000", "two nodes need port 9000"),
        ("--node=1=a --data=sessions", "is not an absolute path"),
    ] {
        let mut prepare = command(["cluster", "prepare", "--out"]);
        let refused = prepare.arg(&out).args(flags.split(' ')).output().unwrap();
        let errors = text(&refused.stderr);
        assert_eq!(refused.status.code(), Some(2), "{flags}: {errors}");
        assert!(errors.contains(reason) && !out.exists(), "{flags}: {errors}");
    }
}

#[test]
fn prepared_nodes_form_one_cluster_and_never_a_second_one() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("it's new");
    let addresses = prepare(&out, 3);
    let mut nodes = [3, 2, 1].map(|id| start_node(&out, id));
    wait_until("the cluster has its keys", || list_keys(&out).is_some_and(|keys| keys.len() == 2));
    let may_lose_one =
        || text(&operate(&out, "cluster status").stdout).starts_with("1 node may fail.");
    wait_until("the cluster has three copies", may_lose_one);
    wait_until("a value is written", || operate(&out, "value put k v").status.success());

    let password = fs::read_to_string(out.join("operator/redis-password")).unwrap();
    let id = list_keys(&out).unwrap()["redis"].clone();
    assert!(switchboard_store::hex(&switchboard_store::hash_key(password.trim())).starts_with(&id));
    operate(&out, &format!("key revoke {id}"));

    // The founder loses its disk.
    nodes[2].kill().unwrap();
    fs::remove_dir_all(out.join("node-1/data")).unwrap();
    nodes[2] = start_node(&out, 1);
    let remedy = format!("node add 1 {} --lost-disk", addresses[0]);
    nodes[2].wait_for_message(&remedy);
    assert!(!nodes[2].is_ready());
    wait_until("the node is added again", || operate(&out, &remedy).status.success());
    wait_until("the cluster has three copies again", may_lose_one);
    wait_until("the value is read", || operate(&out, "value get k").stdout == b"v");
    wait_until("the key stays revoked", || list_keys(&out).is_some_and(|keys| keys.len() == 1));
}

#[test]
fn a_single_node_gets_its_keys_only_once() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path(), 1);
    let mut node = start_node(dir.path(), 1);
    let founding = dir.path().join("node-1/data/founding");
    let has_keys = |count| list_keys(dir.path()).is_some_and(|keys| keys.len() == count);
    wait_until("the node has its keys", || has_keys(2) && !founding.exists());
    operate(dir.path(), &format!("key revoke {}", list_keys(dir.path()).unwrap()["redis"]));
    node.restart().unwrap();
    node.wait_ready().unwrap();
    assert!(has_keys(1) && !founding.exists());
}

/// Backs up a prepared node with the value `k`, after its password for Redis was revoked.
fn back_up_prepared_node(out: &Path) -> String {
    prepare(out, 1);
    let _node = start_node(out, 1);
    wait_until("the node has its keys", || list_keys(out).is_some_and(|keys| keys.len() == 2));
    let file = out.join("backup.sbb").display().to_string();
    let revoke = format!("key revoke {}", list_keys(out).unwrap()["redis"]);
    for line in ["value put k v", &revoke, &format!("backup create {file}")] {
        assert!(operate(out, line).status.success(), "{line}");
    }
    file
}

/// Restores `count` nodes into their folders in `out`. Returns the names of the added keys.
fn restore_into(out: &Path, count: usize, file: &str, flag: &str) -> serde_json::Value {
    let restored = out.join("restored");
    let out_flag = format!("--out={}", restored.display());
    let result = run_successfully(["backup", "restore", file, flag, &out_flag, "--output=json"]);
    for id in 1..=count {
        let name = format!("node-{id}");
        fs::rename(restored.join(&name), out.join(&name).join("data")).unwrap();
    }
    parse_json(&result)["added_api_keys"].clone()
}

/// Returns the status line of a request with the folder's password.
fn read_with_password(out: &Path, node: &TestProcess) -> String {
    let password = fs::read_to_string(out.join("operator/redis-password")).unwrap();
    let address = node.address("store-http").unwrap().to_string();
    let response = request_api(&address, password.trim(), "GET /v1/values/k", "");
    response.lines().next().unwrap().to_owned()
}

#[test]
fn a_restore_onto_newly_prepared_machines_adds_their_passwords_once() {
    let dir = tempfile::tempdir().unwrap();
    let file = back_up_prepared_node(&dir.path().join("lost"));
    let out = dir.path().join("new");
    prepare(&out, 3);
    let added = restore_into(&out, 3, &file, &format!("--prepared={}", out.display()));
    assert_eq!(added, serde_json::json!(["redis", "haproxy"]));
    let mut nodes = [1, 2, 3].map(|id| start_node(&out, id));
    for node in &nodes {
        wait_until("the password works", || read_with_password(&out, node).contains(" 200 "));
    }
    wait_until("the status passes", || operate(&out, "cluster status").status.success());

    let revoke = format!("key revoke {}", list_keys(&out).unwrap()["redis"]);
    assert!(operate(&out, &revoke).status.success());
    nodes[0].restart().unwrap();
    nodes[0].wait_ready().unwrap();
    wait_until("the key stays revoked", || read_with_password(&out, &nodes[0]).contains(" 401 "));
    assert!(!text(&operate(&out, "cluster status").stdout).contains("first_api_keys"));
}

#[test]
fn a_restore_adds_no_key_without_the_flag_and_the_status_names_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let lost = dir.path().join("lost");
    let file = back_up_prepared_node(&lost);
    let out = dir.path().join("new");
    let addresses = prepare(&out, 1);
    let added = restore_into(&out, 1, &file, &format!("--peers=1={}", addresses[0]));
    assert_eq!(added, serde_json::json!([]));
    let mut node = start_node(&out, 1);
    node.wait_ready().unwrap();
    // Clients with a key of the backup would be served.
    let status = operate(&out, "cluster status");
    assert!(status.status.success() && text(&status.stdout).contains("key create"), "{status:?}");
    assert!(read_with_password(&out, &node).contains(" 401 "));
    let status = operate(&out, "cluster status");
    assert_eq!(status.status.code(), Some(1));
    assert!(text(&status.stderr).contains("`first_api_keys`"), "{status:?}");

    // With the flag, the old folder brings back its revoked key, and only that one.
    fs::remove_dir_all(lost.join("node-1/data")).unwrap();
    let added = restore_into(&lost, 1, &file, &format!("--prepared={}", lost.display()));
    assert_eq!(added, serde_json::json!(["redis"]));
}

fn prepare_with_names(out: &Path) -> String {
    let out = out.display().to_string();
    let flags =
        ["--node=1=a.example.org,2=10.0.0.2", "--balancer=lb.example.org", "--data=/srv/data"];
    run_successfully([&["cluster", "prepare", "--out", &out], &flags[..]].concat());
    out
}

#[test]
fn the_balancer_outlasts_a_full_node_a_failing_name_server_a_reload_and_silence() {
    let dir = tempfile::tempdir().unwrap();
    prepare_with_names(dir.path());
    let config = fs::read_to_string(dir.path().join("haproxy/haproxy.cfg")).unwrap();
    for line in [
        "expect rstring \"[+]PONG|-ERR max number of clients\"",
        "hold other 24d",
        "hold refused 24d",
        "server node-1-fixed a.example.org:6379 init-addr libc,none backup",
        "hard-stop-after 30s",
        "clitcpka-idle 180s",
    ] {
        assert!(config.contains(line), "{line} is missing:\n{config}");
    }
}

#[test]
fn a_renewal_keeps_roles_hosts_and_days_and_needs_the_key_of_the_authority() {
    let dir = tempfile::tempdir().unwrap();
    let out = prepare_with_names(dir.path());
    let operator = format!("{out}/operator");
    let before = read_files(dir.path());
    run_successfully(["cert", "renew", "--dir", &out]);
    run_successfully(["cert", "issue", "node-1", "--dir", &operator, "--replace"]);
    for file in ["node-1/node-1.pem", "operator/node-1.pem"] {
        let renewed = CertificateRequest::for_renewal(&dir.path().join(file)).unwrap();
        assert_eq!((renewed.roles, renewed.days), (vec![CertificateRole::Node], 365));
        assert_eq!(renewed.hosts, ["a.example.org", "lb.example.org"]);
    }
    let after = read_files(dir.path());
    assert_eq!(before.iter().filter(|(path, text)| after[*path] != **text).count(), 6);

    let other = tempfile::tempdir().unwrap();
    run_successfully(["cert", "init", "--dir", other.path().to_str().unwrap()]);
    fs::copy(other.path().join("ca.pem"), format!("{operator}/ca.pem")).unwrap();
    let before = read_files(dir.path());
    for words in ["cert renew", "cert issue node-1 --replace"] {
        let refused = command(words.split(' ')).args(["--dir", &operator]).output().unwrap();
        assert!(text(&refused.stderr).contains("belongs to no certificate in ca.pem"), "{words}");
    }
    assert_eq!(read_files(dir.path()), before);
}

#[test]
fn a_renewal_includes_a_node_whose_key_was_moved_to_its_machine() {
    let dir = tempfile::tempdir().unwrap();
    let out = prepare_with_names(dir.path());
    let key = dir.path().join("node-2/node-2.key");
    fs::remove_file(&key).unwrap();
    run_successfully(["cert", "renew", "--dir", &out]);
    assert!(Identity::load(&key.with_extension("pem"), &key).is_ok());
}

#[test]
fn a_further_node_takes_over_the_settings_and_a_clash_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let out = prepare_with_names(dir.path());
    run_successfully(["cluster", "prepare", "--out", &out, "--add", "3=10.0.0.3"]);
    let files = read_files(dir.path());
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    assert!(read("node-3/store.toml").contains("data = \"/srv/data\""));
    assert!(!read("node-3/store.toml").contains("peers"));
    assert!(read("operator/env").contains("10.0.0.2:7400,10.0.0.3:7400"));
    let config = read("haproxy/haproxy.cfg");
    let kept =
        Vec::from_iter(config.lines().filter(|line| !line.contains("server node-3 10.0.0.3:")));
    assert_eq!(kept, Vec::from_iter(read("haproxy/haproxy.cfg.old").lines()));
    assert_eq!(config.lines().count(), kept.len() + 2);
    let certificate =
        CertificateRequest::for_renewal(&dir.path().join("node-3/node-3.pem")).unwrap();
    assert_eq!(certificate.hosts, ["10.0.0.3", "lb.example.org"]);
    for clash in ["3=10.0.0.4", "4=10.0.0.3"] {
        let refused = run(["cluster", "prepare", "--out", &out, "--add", clash]);
        assert_eq!(refused.status.code(), Some(2), "{clash}");
        assert_eq!(read_files(dir.path()), files);
    }
}

#[test]
fn a_further_node_gets_the_data_directory_however_toml_spells_it() {
    let dir = tempfile::tempdir().unwrap();
    let out = prepare_with_names(dir.path());
    let model = dir.path().join("node-1/store.toml");
    let original = fs::read_to_string(&model).unwrap();
    let add_with = |id: u32, line: &str| {
        fs::write(&model, original.replace("data = \"/srv/data\"", line)).unwrap();
        run(["cluster", "prepare", "--out", &out, "--add", &format!("{id}=10.0.0.{id}")])
    };
    for (id, line) in (3..).zip(["data = \"/mnt/a\" # the big disk", "  'data'='/mnt/a'"]) {
        assert!(add_with(id, line).status.success(), "{line}");
        let config = fs::read_to_string(dir.path().join(format!("node-{id}/store.toml"))).unwrap();
        assert!(config.contains("data = \"/mnt/a\"\n"), "{line}: {config}");
    }
    for (line, cause) in [("data = /mnt/a", "is not valid TOML"), ("data = 7", "must be a path")] {
        let errors = text(&add_with(9, line).stderr);
        assert!(errors.contains(cause) && !dir.path().join("node-9").exists(), "{line}: {errors}");
    }
}

#[test]
fn a_missing_certificate_and_a_wrong_port_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let secured = prepare(dir.path(), 1).remove(0);
    let _node = start_node(dir.path(), 1);
    let plain = start_ready(command(single_store_args(&dir.path().join("plain"))));
    let port = |name| plain.address(name).unwrap().to_string();
    let backup = format!("backup create {}/new.sbb", dir.path().display());
    let without_variables = |line: &str, store: &str| {
        command(line.split(' ')).args(["--store", store]).output().unwrap()
    };
    let cases = [
        ("cluster status", secured.clone(), "demands a certificate"),
        ("node list", format!("{},{secured}", free_address()), "demands a certificate"),
        (&backup, secured, "demands a certificate"),
        ("cluster status", port("store-http"), "it speaks HTTP"),
        ("cluster status", port("store-resp"), "it speaks the Redis protocol"),
    ];
    // Each command waits for some seconds, because the node may be starting.
    std::thread::scope(|scope| {
        for (line, store, cause) in &cases {
            scope.spawn(move || {
                let errors = text(&without_variables(line, store).stderr);
                assert!(errors.contains(cause) && !errors.contains("start a store"), "{errors}");
            });
        }
        let refused = operate(dir.path(), &format!("node list --store {}", port("store-grpc")));
        assert!(text(&refused.stderr).contains("has no certificate"), "{refused:?}");
    });
}

/// Gives node 1 a certificate that began a year ago, and ends after `days_left`.
fn age_certificate(out: &Path, days_left: i64) -> [PathBuf; 2] {
    let read = |name: &str| fs::read_to_string(out.join(name)).unwrap();
    let authority = rcgen::KeyPair::from_pem(&read("operator/ca.key")).unwrap();
    let authority = rcgen::Issuer::from_ca_cert_pem(&read("operator/ca.pem"), authority).unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params
        .subject_alt_names
        .push(rcgen::SanType::URI(CertificateRole::Node.uri().try_into().unwrap()));
    params.not_before = time::OffsetDateTime::now_utc() - time::Duration::days(365);
    params.not_after = time::OffsetDateTime::now_utc() + time::Duration::days(days_left);
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let files = ["node-1/node-1.pem", "node-1/node-1.key"].map(|name| out.join(name));
    fs::write(&files[0], params.signed_by(&pair, &authority).unwrap().pem()).unwrap();
    fs::write(&files[1], pair.serialize_pem()).unwrap();
    files
}

#[test]
fn the_status_names_a_certificate_that_ends_soon_until_it_is_renewed() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path(), 1);
    age_certificate(dir.path(), 2);
    let mut node = start_node(dir.path(), 1);
    node.wait_ready().unwrap();
    let status = || operate(dir.path(), "cluster status");
    let warned = status();
    assert!(warned.status.success(), "{}", text(&warned.stderr));
    assert!(
        text(&warned.stdout)
            .contains("alarm: node 1: the certificate in `cluster_cert` expires on")
    );
    run_successfully(["cert", "renew", "--dir", dir.path().to_str().unwrap()]);
    node.signal(switchboard_harness::Signal::HUP).unwrap();
    wait_until("the alarm has ended", || !text(&status().stdout).contains("the certificate in"));
}

#[test]
fn the_links_between_nodes_move_to_renewed_certificates() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path(), 2);
    let mut nodes = [1, 2].map(|id| start_node(dir.path(), id));
    nodes.iter_mut().for_each(|node| drop(node.wait_ready().unwrap()));
    run_successfully(["cert", "renew", "--dir", dir.path().to_str().unwrap()]);
    // Each command opens connections, at which the nodes read their files again.
    assert!(operate(dir.path(), "node list").status.success());
    for node in &nodes {
        node.wait_for_message("link moves to the renewed certificate");
    }
    let put = operate(dir.path(), "value put key value");
    assert!(put.status.success(), "{}", text(&put.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_names_the_expired_certificate_of_a_node() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path(), 1);
    let [certificate, key] = age_certificate(dir.path(), -1);
    let config = Identity::load(&certificate, &key).unwrap().server_config(&[b"h2"]).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let line =
        format!("cluster status --store {},{}", free_address(), listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(acceptor.accept(socket));
        }
    });
    let errors = text(&operate(dir.path(), &line).stderr);
    assert!(errors.contains("certificate expired") && errors.contains("cert renew"), "{errors}");
}
