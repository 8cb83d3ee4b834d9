//! Devices with `--data`: they encrypt their messages and keep them.

use switchboard_harness::{Signal, parse_json};

use crate::dev::call_api;
use crate::support::{DevServer, run, run_successfully, start_process, text};

/// A server, and a directory for the databases of devices.
pub(crate) struct LinkedDevices {
    pub(crate) dev: DevServer,
    pub(crate) server_data: tempfile::TempDir,
    pub(crate) data: tempfile::TempDir,
}

impl LinkedDevices {
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    pub(crate) fn start_with(flags: &[&str]) -> Self {
        let server_data = tempfile::tempdir().unwrap();
        let data = tempfile::tempdir().unwrap();
        Self { dev: DevServer::start_with(server_data.path(), flags), server_data, data }
    }

    /// The arguments of a `device` command with the database of this device.
    pub(crate) fn args(&self, device: &str, args: &[&str]) -> Vec<String> {
        let data = self.data.path().join(device.replace('/', "-"));
        let mut all = vec!["--data", data.to_str().unwrap()];
        all.extend(args);
        self.dev.device_args(device, &all)
    }

    pub(crate) fn run(&self, device: &str, args: &[&str]) -> String {
        run_successfully(self.args(device, args))
    }

    /// The texts that a device receives.
    pub(crate) fn receive(&self, device: &str) -> Vec<String> {
        let received = self.run(device, &["recv"]);
        let text = |line: &str| {
            let message = parse_json(line);
            assert_eq!(message["encrypted"], true, "{line}");
            message["text"].as_str().unwrap().to_owned()
        };
        received.lines().map(text).collect()
    }
}

#[test]
fn encrypted_messages_are_kept_and_found() {
    let devices = LinkedDevices::start();
    assert_eq!(devices.receive("bob"), [""; 0]);
    let sent = devices.run("alice", &["send", "bob", "the secret plan", "--output", "json"]);
    assert_eq!(parse_json(&sent)["duplicate"], false);
    assert_eq!(devices.receive("bob"), ["the secret plan"]);
    assert_eq!(devices.receive("bob"), [""; 0], "it was shown");
    devices.run("bob", &["send", "alice", "understood"]);
    assert_eq!(devices.receive("alice"), ["understood"]);
    let found = devices.run("alice", &["search", "SECRET"]);
    assert_eq!(parse_json(&found)["text"], "the secret plan");
}

#[test]
fn an_encrypted_message_stays_in_the_mailbox_if_the_database_is_not_named() {
    let devices = LinkedDevices::start();
    devices.receive("bob");
    devices.run("alice", &["send", "bob", "for the database"]);
    run_successfully(devices.dev.device_args("carol", &["send", "bob", "for everybody"]));
    let without_data = run(devices.dev.device_args("bob", &["recv"]));
    assert_eq!(without_data.status.code(), Some(1));
    assert!(text(&without_data.stderr).contains("--data"), "{}", text(&without_data.stderr));
    assert_eq!(parse_json(&text(&without_data.stdout))["text"], "for everybody");
    let mut chat = start_process(devices.dev.device_args("bob", &["chat", "alice"]));
    chat.wait_for_message("an encrypted message from alice");
    chat.write_line("/quit");
    assert!(chat.wait().unwrap().success());
    assert_eq!(devices.receive("bob"), ["for the database"]);
}

#[test]
fn a_second_device_is_linked_and_gets_the_history_and_copies() {
    let devices = LinkedDevices::start();
    devices.receive("bob");
    devices.run("alice", &["send", "bob", "before"]);
    devices.receive("bob");
    let mut laptop = start_process(devices.args("bob/2", &["recv", "--follow"]));
    let code = laptop.wait_for_message("--data DIR link ");
    assert_eq!(devices.run("bob", &["link", &code]).trim(), "linked device 2");
    laptop.wait_for_message("has 1 of 1 earlier messages");
    devices.run("alice", &["send", "bob", "for both"]);
    assert_eq!(parse_json(&laptop.wait_for_line("for both"))["from"], "alice");
    assert!(laptop.terminate().unwrap().code().is_none_or(|code| code == 0));
    assert_eq!(devices.receive("bob"), ["for both"]);
    let found = devices.run("bob/2", &["search", "before"]);
    assert_eq!(parse_json(&found)["from"], "alice");

    devices.run("bob", &["remove", "2"]);
    devices.run("alice", &["send", "bob", "only the first"]);
    assert_eq!(devices.receive("bob"), ["only the first"]);
    let removed = run(devices.args("bob/2", &["remove", "1"]));
    assert!(text(&removed.stderr).contains("does not belong"), "{}", text(&removed.stderr));
}

#[test]
fn a_user_who_lost_all_devices_starts_again() {
    let devices = LinkedDevices::start();
    devices.receive("bob");
    devices.run("alice", &["send", "bob", "lost"]);
    devices.run("bob/2", &["reset"]);
    let held = run(devices.args("alice", &["send", "bob", "found"]));
    assert!(text(&held.stderr).contains("confirm bob"), "{}", text(&held.stderr));
    let refused = run(devices.args("bob/2", &["remove", "2"]));
    assert!(text(&refused.stderr).contains("this device"), "{}", text(&refused.stderr));

    // Looking at the safety number confirms nothing.
    let mut alice = start_process(devices.args("alice", &["chat", "bob"]));
    alice.wait_for_message("the key of bob has changed");
    alice.write_line("/safety");
    alice.wait_for_line("safety number");
    alice.kill().unwrap();
    assert_eq!(devices.receive("bob/2"), [""; 0]);
    assert_eq!(devices.run("alice", &["confirm", "bob"]).trim(), "confirmed the new key of bob");
    let mut received = devices.receive("bob/2");
    received.sort();
    assert_eq!(received, ["found", "lost"]);
}

#[test]
fn the_server_numbers_a_device_and_an_operator_removes_it() {
    let devices = LinkedDevices::start();
    devices.receive("bob/auto");
    devices.run("alice", &["send", "bob", "for the only device"]);
    assert_eq!(devices.receive("bob/auto"), ["for the only device"]);
    let store = devices.dev.address("store-grpc");
    let list = || {
        let args = ["user", "devices", "bob", "--store", &store, "--output", "json"];
        parse_json(&run_successfully(args))["devices"].as_array().unwrap().clone()
    };
    let [device] = &list()[..] else { panic!("{:?}", list()) };
    assert!(device["linked"] == true && device["device"].as_u64() >= Some(1_000), "{device}");
    let name = format!("bob/{}", device["device"]);
    run_successfully(["user", "remove-device", &name, "--store", &store]);
    assert!(list().iter().all(|other| other["device"] != device["device"]));
}

#[test]
fn a_message_that_a_back_end_sends_for_a_user_appears_on_the_devices_of_both() {
    let devices = LinkedDevices::start();
    devices.receive("alice/auto");
    // The hash of this id and the recipient has the UUID version that `own_copy` reserves.
    let body = r#"{"from": "alice", "to": "bob", "text": "your order",
        "id": "01a2b6fa-8a8b-74ab-8305-e94285b37d33"}"#;
    let sent = call_api(&devices.dev, devices.server_data.path(), "POST /v1/messages", body);
    assert_eq!(sent["copied"], true, "{sent}");
    assert_eq!(parse_json(&devices.run("bob/auto", &["recv"]))["text"], "your order");
    devices.receive("alice/auto");
    let copy = parse_json(&devices.run("alice/auto", &["search", "order"]));
    assert!(copy["to"] == "bob" && copy["encrypted"] == false, "{copy}");
}

#[test]
fn a_chat_shows_the_history_marks_and_the_safety_number() {
    let devices = LinkedDevices::start();
    devices.receive("bob");
    devices.run("alice", &["send", "bob", "first"]);
    let mut bob = start_process(devices.args("bob", &["chat", "alice"]));
    assert!(bob.wait_for_line("first").contains("alice: first"));
    let mut alice = start_process(devices.args("alice", &["chat", "bob"]));
    assert!(alice.wait_for_line("first").contains("UTC  alice: first  ✓"));
    alice.write_line("hello bob");
    assert_eq!(bob.wait_for_line("hello"), "alice: hello bob");
    alice.wait_for_line("✓✓ read hello bob");
    alice.write_line("/safety");
    bob.write_line("/safety");
    let number = alice.wait_for_line("safety number");
    assert_eq!(number, bob.wait_for_line("safety number"));
    assert_eq!(number.chars().filter(char::is_ascii_digit).count(), 60);
    alice.write_line("/quit");
    assert!(alice.wait().unwrap().success());
}

#[test]
fn a_chat_shows_and_sends_only_what_belongs_to_it() {
    let devices = LinkedDevices::start();
    for user in ["alice", "bob", "carol"] {
        devices.receive(user);
    }
    let mut alice = start_process(devices.args("alice", &["chat", "bob"]));
    devices.run("carol", &["send", "alice", "do not tell bob"]);
    alice.wait_for_message("carol has written to you");
    for line in ["/saftey", "/remove 1", "switchboard-link:AgB3", "//shrug", "two"] {
        alice.write_line(line);
    }
    alice.wait_for_line("`/saftey` is not a command");
    alice.wait_for_line("this is the number of this device");
    alice.wait_for_line("the code of a new device is secret");
    alice.write_line("/quit");
    assert!(alice.wait().unwrap().success());
    assert_eq!(devices.receive("bob"), ["/shrug", "two"]);
    assert_eq!(devices.receive("alice"), ["do not tell bob"]);
    let found = parse_json(&devices.run("alice", &["search", "shrug"]));
    assert_eq!(found["to"], "bob");
    assert!(["delivered", "read"].contains(&found["state"].as_str().unwrap()), "{found}");
}

#[test]
fn commands_with_one_directory_share_a_connection() {
    let devices = LinkedDevices::start();
    for user in ["bob", "carol"] {
        devices.receive(user);
    }
    let mut first = start_process(devices.args("alice", &["chat", "bob"]));
    first.write_line("typed");
    first.wait_for_line("✓ typed");
    devices.run("alice", &["send", "bob", "from a script"]);
    assert!(first.wait_for_line("from a script").starts_with("alice: from a script"));
    let refused = run(devices.args("alice", &["reset"]));
    assert!(text(&refused.stderr).contains("end it first"), "{}", text(&refused.stderr));

    let mut second = start_process(devices.args("alice", &["chat", "carol"]));
    let mut carol = start_process(devices.args("carol", &["chat", "alice"]));
    second.write_line("from another terminal");
    carol.wait_for_line("alice: from another terminal");
    carol.write_line("hello alice");
    second.wait_for_line("carol: hello alice");
    carol.wait_for_line("✓✓ read hello alice");

    first.write_line("/quit");
    assert!(first.wait().unwrap().success());
    second.write_line("the second chat has connected");
    carol.wait_for_line("the second chat has connected");
    assert_eq!(devices.receive("bob"), ["typed", "from a script"]);
}

#[test]
fn a_chat_shows_all_messages_that_another_chat_has_received_at_once() {
    // The chat that holds the connection is either also with Bob, or with a different user.
    for user in ["bob", "carol"] {
        let devices = LinkedDevices::start();
        devices.receive("bob");
        devices.receive("carol");
        let mut connected = start_process(devices.args("alice", &["chat", user]));
        connected.write_line("one");
        connected.wait_for_line("✓ one");
        let mut waiting = start_process(devices.args("alice", &["chat", "bob"]));
        waiting.write_line("two");
        waiting.wait_for_line("✓ two");
        // Bob's messages pile up while the connected chat is stopped.
        connected.pause().unwrap();
        let mut bob = start_process(devices.args("bob", &["chat", "alice"]));
        let texts: Vec<String> = (0..50).map(|n| format!("message {n:02}")).collect();
        texts.iter().for_each(|text| bob.write_line(text));
        bob.wait_for_line("✓ message 49");
        connected.signal(Signal::CONT).unwrap();
        for text in &texts {
            waiting.wait_for_line(&format!("bob: {text}"));
        }
    }
}

#[test]
fn the_other_devices_know_of_a_removal_when_the_command_ends() {
    let devices = LinkedDevices::start();
    devices.receive("bob");
    let link = |device: &str, by: &str| {
        let new = start_process(devices.args(device, &["recv", "--follow"]));
        let code = new.wait_for_message("--data DIR link ");
        devices.run(by, &["link", &code]);
        new.wait_for_message("earlier messages");
        new
    };
    assert!(link("bob/2", "bob").terminate().unwrap().code().is_none_or(|code| code == 0));
    // `bob/1` has to obtain a key of `bob/3` before it can write to that device.
    let third = link("bob/3", "bob/2");
    devices.run("bob", &["remove", "2"]);
    third.wait_for_message("bob has removed a device: 2");
}

#[test]
fn no_command_waits_for_a_missing_server_or_contact() {
    let devices = LinkedDevices::start();
    let mut alice = start_process(devices.args("alice", &["chat", "nobody"]));
    alice.write_line("are you there?");
    alice.write_line("/quit");
    assert_eq!(alice.wait().unwrap().code(), Some(1));
    assert!(alice.stderr().contains("the text is stored"));
    let data = devices.data.path().join("alice").display().to_string();
    for command in [
        &["recv"][..],
        &["send", "bob", "hello"],
        &["link", "switchboard-link:AgB3"],
        &["remove", "2"],
        &["reset"],
    ] {
        // No server listens on port 1, because only root can bind it.
        let device = ["device", "--as", "alice", "--gateway", "127.0.0.1:1", "--data", &data];
        let failed = run([&device[..], command].concat());
        assert_eq!(failed.status.code(), Some(1), "{command:?}");
        assert!(text(&failed.stderr).contains("cannot connect"), "{}", text(&failed.stderr));
    }
}

#[test]
fn a_wrong_directory_or_key_is_refused_with_a_reason() {
    let devices = LinkedDevices::start();
    devices.receive("bob");
    let data = devices.data.path().join("bob");
    let as_other = ["--data", data.to_str().unwrap(), "recv"];
    let refused = run(devices.dev.device_args("carol", &as_other));
    assert!(text(&refused.stderr).contains("another device: bob/1"), "{}", text(&refused.stderr));
    let key = data.join("key");
    let original = std::fs::read(&key).unwrap();
    std::fs::write(&key, [7; 32]).unwrap();
    let refused = run(devices.args("bob", &["recv"]));
    assert!(text(&refused.stderr).contains("wrong key"), "{}", text(&refused.stderr));
    std::fs::remove_file(&key).unwrap();
    let refused = run(devices.args("bob", &["recv"]));
    assert!(text(&refused.stderr).contains("is missing"), "{}", text(&refused.stderr));
    std::fs::write(&key, original).unwrap();
    devices.receive("bob");
    let refused = run(devices.dev.device_args("bob", &["search", "x"]));
    assert!(text(&refused.stderr).contains("--data"), "{}", text(&refused.stderr));
}
