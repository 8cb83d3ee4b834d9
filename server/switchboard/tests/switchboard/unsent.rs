//! What a user has done on the command line is kept until it has left, and a backup is not lost.

use std::{fs, net::TcpListener, path::Path, process::Command};

use switchboard_harness::{Signal, parse_json, wait_until};

use crate::{
    earlier_date::run_on_date,
    encrypted_devices::LinkedDevices,
    support::{DevServer, run, run_successfully, start_process, text},
};

impl LinkedDevices {
    /// Alice and Bob know each other.
    fn introduced() -> Self {
        let devices = Self::with_attachments("reserve_bytes = 0");
        devices.run("alice", &["send", "bob", "hello"]);
        devices.receive("bob");
        devices
    }

    /// The arguments of a command whose gateway closes each connection at once.
    fn offline_args(&self, device: &str, args: &[&str]) -> Vec<String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let gateway = self.dev.address("gateway-tcp");
        let closed = listener.local_addr().unwrap();
        std::thread::spawn(move || listener.incoming().for_each(drop));
        let replace = |it: String| if it == gateway { closed.to_string() } else { it };
        self.args(device, args).into_iter().map(replace).collect()
    }

    /// Alice sends a file to Bob.
    fn queue_file_offline(&self, caption: &str) {
        let path = self.path("scan.pdf");
        fs::write(&path, caption).unwrap();
        run(self.offline_args("alice", &["send", "bob", caption, "--file", &path, "--timeout=0"]));
    }

    /// When a text of Alice disappears on a device of Bob.
    fn expiry_ms(&self, device: &str, text: &str) -> Option<u64> {
        let history = self.lines(device, &["history", "alice"]);
        history.iter().find(|line| line["text"] == text).unwrap()["expires_at_ms"].as_u64()
    }

    fn texts(&self, device: &str, user: &str) -> Vec<String> {
        let history = self.lines(device, &["history", user]);
        history.iter().map(|it| it["text"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
fn a_chat_ends_only_when_its_deletion_has_left() {
    let devices = LinkedDevices::introduced();
    devices.run("alice", &["send", "bob", "the password"]);
    devices.dev.process.pause().unwrap();
    let mut chat = start_process(devices.args("alice", &["chat", "bob"]));
    chat.write_line("/delete\n/quit");
    wait_until("it is deleted", || devices.run("alice", &["search", "password"]).is_empty());
    devices.dev.process.signal(Signal::CONT).unwrap();
    assert!(chat.wait().unwrap().success(), "{}", chat.stderr());
    devices.receive("bob");
    assert_eq!(devices.texts("bob", "alice"), ["hello", "This message was deleted."]);
}

#[test]
fn an_interrupted_chat_names_what_has_not_left_and_the_next_command_sends_it() {
    let devices = LinkedDevices::introduced();
    devices.send_file("regret.txt", b"regret");
    let path = devices.path("notes.txt");
    fs::write(&path, "the notes").unwrap();
    let mut chat = start_process(devices.offline_args("alice", &["chat", "bob"]));
    chat.write_line(&format!("/delete\n/file {path}\n/devices"));
    chat.wait_for_line("alice: 1");
    chat.signal(Signal::INT).unwrap();
    assert_eq!(chat.wait().unwrap().code(), Some(1));
    let printed = chat.stderr();
    assert!(printed.contains("notes.txt") && printed.contains("deleted a message"), "{printed}");

    fs::remove_file(path).unwrap();
    devices.receive("alice");
    let received = devices.lines("bob", &["recv", "--save-to", &devices.path("saved")]);
    let saved = received.last().unwrap()["file"]["path"].as_str().unwrap();
    assert_eq!(fs::read(saved).unwrap(), b"the notes");
    assert_eq!(devices.run("bob", &["search", "regret"]), "");
    wait_until("the deleted file has left the server", || devices.chunks().len() == 1);
}

#[test]
fn a_queued_file_keeps_the_timer_with_which_it_was_sent() {
    let devices = LinkedDevices::introduced();
    devices.run("alice", &["timer", "bob", "3600"]);
    devices.queue_file_offline("my passport");
    run(devices.offline_args("alice", &["timer", "bob", "0"]));
    devices.queue_file_offline("a recipe");
    devices.receive("alice");
    devices.receive("bob");
    assert!(devices.expiry_ms("bob", "my passport").is_some());
    assert_eq!(devices.expiry_ms("bob", "a recipe"), None);
}

#[test]
fn the_timer_of_a_file_does_not_start_while_the_file_cannot_be_saved() {
    let devices = LinkedDevices::introduced();
    devices.run("alice", &["timer", "bob", "3600"]);
    devices.send_file("scan.pdf", b"scan");
    let storage = devices.server_data.path().join("attachments");
    let unmounted = devices.path("away");
    let saved = devices.path("saved");
    let save = ["recv", "--save-to", saved.as_str()];
    let read_state = || devices.lines("bob", &["history", "alice"]).pop().unwrap()["state"].clone();

    fs::rename(&storage, &unmounted).unwrap();
    fs::write(&storage, "not a directory").unwrap();
    devices.expect_error("bob", &save, "the storage of files has failed");
    assert_eq!(read_state(), "unread");
    fs::remove_file(&storage).unwrap();
    fs::rename(&unmounted, &storage).unwrap();

    let offline = run(devices.offline_args("bob", &["recv"]));
    assert!(text(&offline.stdout).contains("scan.pdf"), "{offline:?}");
    assert_eq!(read_state(), "unread");

    assert_eq!(devices.lines("bob", &["recv"]).len(), 1);
    assert_eq!(read_state(), "read");
}

#[test]
fn what_a_command_has_shown_and_removed_does_not_appear_on_another_device() {
    let devices = LinkedDevices::introduced();
    let key = devices.field("bob", &["backup"], "recovery_key");
    devices.run("bob/2", &["restore", "--recovery-key", &key]);
    devices.run("alice", &["timer", "bob", "1"]);
    devices.run("alice", &["send", "bob", "her secret"]);
    assert!(devices.run("bob", &["recv"]).contains("her secret"));
    // The second of a later message has passed too, so a slow login cannot hide the first.
    for _ in 0..2 {
        devices.run("alice", &["send", "bob", "tick"]);
        wait_until("it has disappeared", || devices.run("alice", &["search", "tick"]).is_empty());
    }
    let received = devices.run("bob/2", &["recv"]);
    assert!(received.contains("tick") && !received.contains("secret"), "{received}");
}

#[test]
fn a_file_that_was_sent_offline_leaves_once_with_its_caption() {
    let devices = LinkedDevices::introduced();
    let small = devices.path("small.txt");
    let large = devices.path("large.bin");
    fs::write(&small, "QzXjWvKp").unwrap();
    fs::File::create(&large).unwrap().set_len((32 << 20) + 1).unwrap();
    for (path, caption) in [(&small, "please sign"), (&small, "please sign"), (&large, "a film")] {
        let args = devices.offline_args("alice", &["send", "bob", caption, "--file", path]);
        let failed = run([args, vec!["--timeout=0".to_owned()]].concat());
        assert!(text(&failed.stderr).contains("do not send it again"), "{failed:?}");
    }
    let database = fs::read(devices.path("alice/messages.db")).unwrap();
    assert!(!["QzXjWvKp", "please sign"].iter().any(|it| text(&database).contains(it)));

    fs::remove_file(large).unwrap();
    let printed = text(&run(devices.args("alice", &["recv"])).stderr);
    assert!(
        printed.contains(r#""large.bin" to bob with the caption "a film" was not sent"#),
        "{printed}"
    );
    assert_eq!(devices.receive("bob"), ["please sign"]);
    let mut chat = start_process(devices.args("alice", &["chat", "bob"]));
    chat.write_line("/cancel\n/quit");
    assert!(chat.wait().unwrap().success());
    assert!(!text(&run(devices.args("alice", &["recv"])).stderr).contains("large.bin"));
}

#[test]
fn a_deleted_conversation_takes_its_queued_files_along() {
    let devices = LinkedDevices::introduced();
    let path = devices.path("regret.txt");
    fs::write(&path, "regret").unwrap();
    run(devices.offline_args("alice", &["send", "bob", "--file", &path, "--timeout=0"]));
    run(devices.offline_args("alice", &["clear", "bob"]));
    devices.receive("alice");
    assert_eq!(devices.receive("bob"), [""; 0]);
    assert!(devices.chunks().is_empty());
}

#[test]
fn after_the_removal_of_the_last_device_only_a_reset_starts_anew() {
    let devices = LinkedDevices::introduced();
    let key = devices.field("bob", &["backup"], "recovery_key");
    let remove = |device| {
        run_successfully([
            "user",
            "remove-device",
            device,
            "--store",
            &devices.dev.address("store-grpc"),
        ])
    };
    remove("bob/1");
    devices.expect_error("bob/2", &["recv"], "restore --recovery-key");
    devices.run("bob/2", &["restore", "--recovery-key", &key]);
    assert_eq!(devices.texts("bob/2", "alice"), ["hello"]);

    remove("bob/2");
    let reset = run(devices.args("bob/3", &["reset"]));
    assert!(reset.status.success() && text(&reset.stderr).contains("has a backup"), "{reset:?}");
    devices.expect_error("bob/3", &["backup"], "--new-key");
    assert_ne!(devices.field("bob/3", &["backup", "--new-key"], "recovery_key"), key);
}

fn tar(flags: &str, archive: &Path, directory: &Path) {
    let mut command = Command::new("tar");
    command.args(["--exclude=lock", "--exclude=tls", flags]).arg(archive);
    assert!(command.arg("-C").arg(directory).arg(".").status().unwrap().success());
}

/// Starts the server and the devices of an archive. With `UPDATE_RELEASED` and the binary of a
/// release, `prepare` makes an archive that is missing.
fn open_archive(name: &str, prepare: fn(&LinkedDevices)) -> LinkedDevices {
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/switchboard/released").join(name);
    if std::env::var_os("UPDATE_RELEASED").is_some() && !archive.exists() {
        let devices = LinkedDevices::introduced();
        prepare(&devices);
        let LinkedDevices { dev, server_data, data } = devices;
        drop(dev);
        fs::rename(server_data.path(), data.path().join("server")).unwrap();
        tar("-cSzf", &archive, data.path());
    }
    let data = tempfile::tempdir().unwrap();
    tar("-xzf", &archive, data.path());
    let dev = DevServer::start(&data.path().join("server"));
    LinkedDevices { dev, server_data: tempfile::tempdir().unwrap(), data }
}

fn prepare_accounts(devices: &LinkedDevices) {
    let typo = devices.field("alice", &["send", "bob", "at eight"], "message_id");
    devices.send_file("plan.txt", b"the plan");
    devices.receive("bob");
    devices.run("bob", &["react", "alice", &typo, "👍"]);
    devices.run("bob", &["mute", "alice"]);
    fs::write(devices.path("key"), devices.field("bob", &["backup"], "recovery_key")).unwrap();
    devices.receive("alice");
    devices.receive("bob");
    run(devices.offline_args("alice", &["edit", "bob", &typo, "at nine"]));
    run(devices.offline_args("alice", &["send", "bob", "it has waited"]));
}

#[test]
fn the_devices_and_the_backup_of_release_0_3_open_whole() {
    let name = "unsent::the_devices_and_the_backup_of_release_0_3_open_whole";
    // The day after the archive was made: 2026-12-30.
    run_on_date(1_798_588_800, name, check_accounts_of_release_0_3);
}

fn check_accounts_of_release_0_3() {
    let devices = open_archive("accounts-0.3.tar.gz", prepare_accounts);
    let key = fs::read_to_string(devices.path("key")).unwrap();
    let history = devices.lines("bob", &["history", "alice"]);
    assert_eq!(history[1]["reactions"], parse_json(r#"{"bob": "👍"}"#));
    devices.run("bob/2", &["restore", "--recovery-key", &key]);
    assert_eq!(devices.lines("bob/2", &["history", "alice"]), history);

    devices.receive("alice");
    for device in ["bob", "bob/2"] {
        devices.receive(device);
        let expected = ["hello", "at nine", "(file: plan.txt)", "it has waited"];
        assert_eq!(devices.texts(device, "alice"), expected);
    }
    assert_eq!(devices.field("bob", &["backup"], "recovery_key"), key);
}

fn prepare_timers(devices: &LinkedDevices) {
    devices.run("alice", &["timer", "bob", &u32::MAX.to_string()]);
    devices.run("alice", &["send", "bob", "it runs"]);
    devices.receive("bob");
    fs::write(devices.path("key"), devices.field("bob", &["backup"], "recovery_key")).unwrap();
    devices.receive("alice");
    devices.receive("bob");
    devices.queue_file_offline("it has waited");
}

#[test]
fn the_timers_the_queued_file_and_the_backup_of_release_0_4_open_whole() {
    let name = "unsent::the_timers_the_queued_file_and_the_backup_of_release_0_4_open_whole";
    // The day after the archive was made: 2026-12-31.
    run_on_date(1_798_675_200, name, check_timers_of_release_0_4);
}

fn check_timers_of_release_0_4() {
    let devices = open_archive("accounts-0.4.tar.gz", prepare_timers);
    let key = fs::read_to_string(devices.path("key")).unwrap();
    let expiry_ms = devices.expiry_ms("bob", "it runs").unwrap();
    devices.run("bob/2", &["restore", "--recovery-key", &key]);
    devices.receive("alice");
    for device in ["bob", "bob/2"] {
        devices.receive(device);
        assert_eq!(devices.expiry_ms(device, "it runs"), Some(expiry_ms));
        assert!(devices.expiry_ms(device, "it has waited").is_some());
    }
}
