//! Kinds of content, attachments and recovery on the command line.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use switchboard_api::{
    device::v1::{
        FileRequest, file_request::Operation, file_response::Outcome, key_request::Request,
        key_response::Response,
    },
    files::{CHUNK_BYTES, SEALED_CHUNK_BYTES},
    silent_message::is_silent,
};
use switchboard_core::text_ids::parse_message_id;
use switchboard_device::{Device, DeviceOptions};
use switchboard_harness::{parse_json, wait_until};

use crate::{
    encrypted_devices::LinkedDevices,
    support::{run, run_successfully, start_process, text},
};

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let mut files: Vec<_> =
        paths.flat_map(|it| if it.is_dir() { files_below(&it) } else { vec![it] }).collect();
    files.sort();
    files
}

impl LinkedDevices {
    /// Bob has logged in.
    pub(crate) fn with_attachments(settings: &str) -> Self {
        let config = tempfile::NamedTempFile::with_suffix(".toml").unwrap();
        fs::write(&config, format!("[attachments]\n{settings}")).unwrap();
        let devices = Self::start_with(&["--config", config.path().to_str().unwrap()]);
        devices.receive("bob");
        devices
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.data.path().join(name).display().to_string()
    }

    pub(crate) fn chunks(&self) -> Vec<PathBuf> {
        files_below(&self.server_data.path().join("attachments"))
    }

    pub(crate) fn lines(&self, device: &str, args: &[&str]) -> Vec<Value> {
        self.run(device, args).lines().map(parse_json).collect()
    }

    pub(crate) fn field(&self, device: &str, args: &[&str], name: &str) -> String {
        parse_json(&self.run(device, &[args, &["--output", "json"]].concat()))[name]
            .as_str()
            .unwrap()
            .to_owned()
    }

    pub(crate) fn send_file(&self, name: &str, content: &[u8]) -> String {
        fs::write(self.path(name), content).unwrap();
        self.field("alice", &["send", "bob", "--file", &self.path(name)], "message_id")
    }

    pub(crate) fn expect_error(&self, device: &str, args: &[&str], part: &str) {
        let output = run(self.args(device, args));
        assert!(!output.status.success() && text(&output.stderr).contains(part), "{output:?}");
    }
}

#[test]
fn a_conversation_is_changed_and_then_restored_from_the_key() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    let [kept, deleted] = ["at eight", "a regret"]
        .map(|it| devices.field("alice", &["send", "bob", it], "message_id"));
    devices.receive("bob");
    let key = devices.field("bob", &["backup"], "recovery_key");
    devices.expect_error("bob", &["edit", "alice", &kept, "never"], "only the author");
    let reaction = devices.field("bob", &["react", "alice", &kept, "👍"], "message_id");
    let wakes = |id: &str| !is_silent(&parse_message_id(id).unwrap(), b"bob", b"alice");
    assert!(wakes(&kept) && !wakes(&reaction));
    devices.run("bob", &["send", "alice", "fine", "--reply-to", &kept]);
    devices.run("alice", &["edit", "bob", &kept, "at nine"]);
    devices.run("alice", &["delete", "bob", &deleted, "--everyone"]);
    assert_eq!(
        (devices.receive("alice"), devices.receive("bob")),
        (vec!["fine".to_owned()], vec![])
    );
    let history = devices.lines("bob", &["history", "alice"]);
    let found = [
        &history[0]["text"],
        &history[0]["reactions"],
        &history[1]["deleted"],
        &history[2]["reply_to"],
    ];
    assert_eq!(json!(found), json!(["at nine", { "bob": "👍" }, true, kept]));
    assert_eq!(
        devices.run("bob", &["search", "regret"]) + &devices.run("bob", &["search", "eight"]),
        ""
    );

    fs::remove_dir_all(devices.path("bob")).unwrap();
    devices.expect_error("bob", &["restore", "--recovery-key", "1234"], "not a recovery key");
    devices.run("bob", &["restore", "--recovery-key", &key]);
    assert_eq!(devices.lines("bob", &["history", "alice"]), history);
    devices.run("alice", &["send", "bob", "without a confirmation"]);
    assert_eq!(devices.receive("bob"), ["without a confirmation"]);
    devices.run("bob", &["clear", "alice"]);
    assert_eq!(devices.run("bob", &["search", ""]), "");
}

#[test]
fn files_arrive_whole_replace_nothing_and_go_with_their_user() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0\nsweep_ms = 200");
    let name = "n".repeat(251) + ".txt";
    let saved = devices.path("saved");
    let contents = [vec![], vec![b'x'; CHUNK_BYTES], vec![b'x'; CHUNK_BYTES + 1]];
    contents.iter().for_each(|content| drop(devices.send_file(&name, content)));
    devices.run("alice", &["backup"]);
    let lines = devices.lines("bob", &["recv", "--save-to", &saved]);
    let paths = lines.iter().map(|it| it["file"]["path"].as_str().unwrap());
    assert!(paths.filter(|it| it.ends_with(".txt")).map(|it| fs::read(it).unwrap()).eq(contents));
    assert!(devices.chunks().iter().all(|it| !text(&fs::read(it).unwrap()).contains("xxxxxxxx")));

    let mut chat = start_process(devices.args("alice", &["chat", "bob"]));
    chat.write_line(&format!("/save {}", devices.path("own")));
    chat.write_line("/quit");
    assert!(chat.wait().unwrap().success());
    assert_eq!(
        fs::read(&files_below(devices.path("own").as_ref())[0]).unwrap().len(),
        CHUNK_BYTES + 1
    );

    run_successfully([
        "user",
        "erase",
        "alice",
        "--yes",
        "--store",
        &devices.dev.address("store-grpc"),
    ]);
    wait_until("the chunks are deleted", || devices.chunks().is_empty());
}

#[test]
fn a_bad_chunk_saves_nothing_and_the_conversation_goes_on() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    devices.send_file("photo.png", &vec![7; 2 * CHUNK_BYTES]);
    let head = devices.chunks().remove(0);
    let saved = devices.path("saved");
    let mut first = fs::read(&head).unwrap();
    let last = first.split_off(SEALED_CHUNK_BYTES);
    // Each chunk becomes an object of its own, as release 0.3 stores them.
    fs::write(&head, &first).unwrap();
    devices.run("alice", &["send", "bob", "after it"]);
    let output = text(&run(devices.args("bob", &["recv", "--save-to", &saved])).stdout);
    assert!(output.contains("not at the server") && output.contains("after it"), "{output}");
    for bad in [first, [&[!last[0]], &last[1..]].concat(), last.repeat(3), last[..16].to_vec()] {
        fs::write(head.with_file_name("1"), bad).unwrap();
        devices.expect_error(
            "bob",
            &["history", "alice", "--save-to", &saved],
            "chunk 1 is not authentic",
        );
    }
    assert!(files_below(saved.as_ref()).is_empty());
    fs::write(head.with_file_name("1"), last).unwrap();
    devices.run("bob", &["history", "alice", "--save-to", &saved]);
    assert!(fs::read(devices.path("saved/photo.png")).unwrap() == [7; 2 * CHUNK_BYTES]);
}

#[test]
fn a_full_quota_or_disk_refuses_only_the_file() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0\nquota_bytes = 300000");
    let id = devices.send_file("one", b"1");
    let path = devices.path("one");
    devices.expect_error("alice", &["send", "bob", "--file", &path], "quota");
    devices.run("alice", &["delete", "bob", &id, "--everyone"]);
    wait_until("the chunk is deleted", || devices.chunks().is_empty());
    devices.send_file("one", b"1");

    let full = LinkedDevices::with_attachments("reserve_bytes = 9000000000000000000");
    full.expect_error("alice", &["send", "bob", "--file", &path], "disk of the server is full");
    full.run("alice", &["send", "bob", "a text"]);
    assert_eq!(full.receive("bob"), ["a text"]);
}

#[tokio::test]
async fn a_device_writes_only_the_chunks_that_it_has_reserved() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    let start = |user: &'static str| {
        Device::start(DeviceOptions::new(
            user,
            1,
            vec![devices.dev.address("gateway-tcp").parse().unwrap()],
        ))
    };
    let (owner, _events) = start("../owner");
    let (other, _other_events) = start("other");
    let ask = async |device: &Device, operation: Operation, index, length| {
        let request = FileRequest {
            operation: operation.into(),
            id: vec![7; 16].into(),
            owner: "../owner".into(),
            index,
            data: vec![0; length].into(),
            bytes: SEALED_CHUNK_BYTES as u64 + 20,
            ..<_>::default()
        };
        match device.send_key_request(Request::File(request)).await {
            Ok(Response::File(response)) => Some((response.outcome(), response.data.to_vec())),
            _ => None,
        }
    };
    assert_eq!(ask(&owner, Operation::Create, 0, 0).await, Some((Outcome::Done, vec![0, 0])));
    for (index, length) in [(0, 20), (0, SEALED_CHUNK_BYTES + 1), (1, 21), (2, 0), (u32::MAX, 20)] {
        assert_eq!(ask(&owner, Operation::Write, index, length).await, None);
    }
    ask(&owner, Operation::Write, 1, 20).await;
    assert_eq!(ask(&other, Operation::Write, 1, 20).await, Some((Outcome::NotFound, vec![])));
    ask(&other, Operation::Delete, 0, 0).await;
    assert_eq!(ask(&owner, Operation::Create, 0, 0).await, Some((Outcome::Done, vec![0, 1])));
    assert_eq!(devices.chunks().len(), 1);
}

#[test]
fn the_certificate_of_a_gateway_reaches_the_records_of_files_and_no_other_values() {
    let certs = tempfile::tempdir().unwrap();
    let dir = certs.path().to_str().unwrap();
    run_successfully(["cert", "init", "--dir", dir]);
    run_successfully(["cert", "issue", "all", "--dir", dir, "--role", "node,chat,gateway"]);
    let flags = [("ca", "ca.pem"), ("cert", "all.pem"), ("key", "all.key")]
        .map(|(flag, file)| format!("--cluster-{flag}={dir}/{file}"));
    let flags = flags.each_ref().map(String::as_str);
    let devices = LinkedDevices::start_with(&flags);
    devices.run("alice", &["backup"]);
    let store = devices.dev.address("store-grpc");
    for command in [&["value", "get", "key"][..], &["value", "put", "key", "1"], &["value", "list"]]
    {
        let refused = run([command, &["--store", &store], &flags].concat());
        assert!(text(&refused.stderr).contains("needs the role operator"), "{refused:?}");
    }
}
