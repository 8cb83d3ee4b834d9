//! What `device --data DIR chat` shows, and what it takes.

use std::fs;

use switchboard_harness::parse_json;

use crate::{encrypted_devices::LinkedDevices, support::start_process};

/// Alice has written to Bob. Returns the id of her message.
fn start_conversation() -> (LinkedDevices, String) {
    let devices = LinkedDevices::start();
    devices.receive("bob");
    let sent = devices.run("alice", &["send", "bob", "at eight", "--output", "json"]);
    devices.receive("bob");
    (devices, parse_json(&sent)["message_id"].as_str().unwrap().to_owned())
}

#[test]
fn both_users_see_the_safety_number_of_the_current_keys() {
    let (devices, _) = start_conversation();
    let ask_at_once = |device, user| {
        let mut chat = start_process(devices.args(device, &["chat", user]));
        chat.write_line("/safety");
        chat.wait_for_line("safety number: ")
    };
    let before = ask_at_once("alice", "bob");
    devices.run("bob/2", &["reset"]);
    let hers = ask_at_once("alice", "bob");
    assert_ne!(hers, before);
    assert_eq!(hers, ask_at_once("bob/2", "alice"));
}

#[test]
fn a_safety_number_without_an_answer_of_the_server_has_a_warning() {
    let (devices, _) = start_conversation();
    let mut receiver = start_process(devices.args("alice", &["recv", "--follow"]));
    devices.run("bob", &["send", "alice", "connected?"]);
    receiver.wait_for_line("connected?");
    let mut chat = start_process(devices.args("alice", &["chat", "bob"]));
    chat.write_line("/safety");
    chat.wait_for_line("it is outdated if bob has a new key");
}

#[test]
fn the_history_shows_edits_reactions_and_quotes() {
    let (devices, id) = start_conversation();
    devices.run("bob", &["react", "alice", &id, "👍"]);
    devices.run("bob", &["send", "alice", "fine", "--reply-to", &id]);
    devices.run("alice", &["edit", "bob", &id, "at nine"]);
    devices.receive("bob");
    let mut chat = start_process(devices.args("bob", &["chat", "alice"]));
    chat.write_line("/search NINE");
    for line in [
        "UTC  alice (edited): at nine",
        "  + bob reacted with 👍",
        "  > alice: at nine",
        "UTC  bob: fine",
        "UTC  alice (edited): at nine",
    ] {
        chat.wait_for_line(line);
    }
    let mistyped = start_process(devices.args("bob", &["chat", "Alice"]));
    mistyped.wait_for_message("Alice is not your contact alice");
}

#[test]
fn a_file_in_quotes_is_sent_and_then_found_by_its_name() {
    let (devices, _) = start_conversation();
    let path = devices.data.path().join("my Résumé.txt");
    fs::write(&path, "content").unwrap();
    let mut chat = start_process(devices.args("alice", &["chat", "bob"]));
    chat.write_line(&format!("/file '{}'", path.display()));
    chat.write_line("/quit");
    assert!(chat.wait().unwrap().success());
    let sent = parse_json(&devices.run("alice", &["search", "resume"]));
    devices.run("alice", &["edit", "bob", sent["message_id"].as_str().unwrap(), "a caption"]);
    devices.receive("bob");
    assert_eq!(parse_json(&devices.run("bob", &["search", "resume"]))["text"], "a caption");
}
