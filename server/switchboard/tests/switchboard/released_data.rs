//! The directories of released nodes start with this binary, and have all their data.
//!
//! `scripts/released-data` has filled and killed these nodes. It has made the same writes before a
//! checkpoint and after it. The nodes' date lies far ahead, so nothing has expired.

use std::path::Path;
use std::process::Command;

use switchboard_engine::internal::FORMAT_OLDEST_SERVED;
use switchboard_harness::TestProcess;

use crate::last_copies::expect_reply;
use crate::released::released_folder;
use crate::support::{operator_at, start_node, text};

/// Each release with its format.
const RELEASES: [(&str, u32); 4] = [("0.5", 7), ("0.6", 8), ("0.7", 9), ("0.8", 10)];
const PARTS: [&str; 2] = ["checkpoint", "log"];

fn unpack_nodes(release: &str) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let archive = released_folder().join(format!("nodes-{release}.tar.gz"));
    let tar = Command::new("tar").arg("-xzf").arg(archive).current_dir(&root).status();
    assert!(tar.unwrap().success());
    root
}

/// Starts the first `count` nodes, and tells them their new addresses.
fn start_nodes(dir: &Path, count: usize) -> Vec<TestProcess> {
    let mut nodes = Vec::from_iter((1..=count).map(|id| start_node(dir, id)));
    if count > 1 {
        let name =
            |node: &TestProcess| format!("{}={}", node.arg("--node-id"), node.arg("--listen"));
        let peers = Vec::from_iter(nodes.iter().map(name)).join(",");
        operator_at(&nodes[0]).retry(&format!("cluster init --peers {peers}"));
    }
    for node in &mut nodes {
        node.wait_ready().unwrap();
    }
    nodes
}

fn check_values(node: &TestProcess, part: &str) {
    for (command, key, rest, reply) in [
        ("GET", "text", "", "$5\r\nhello\r\n"),
        ("GET", "session", "", "$3\r\nann\r\n"),
        ("TTL", "session", "", ":8"),
        ("GETRANGE", "large", " 99998 -1", "$2\r\nxx\r\n"),
        ("HGET", "hash", " field", "$5\r\nvalue\r\n"),
        ("SISMEMBER", "set", " member", ":1\r\n"),
        ("ZRANK", "ranks", " second", ":1\r\n"),
        ("GET", "count", "", "$1\r\n3\r\n"),
        ("EXISTS", "deleted", "", ":0\r\n"),
    ] {
        expect_reply(node, &format!("{command} {part}:{key}{rest}"), reply);
    }
    let login = operator_at(node).retry(&format!("value get login --namespace {part} --user ann"));
    assert_eq!(text(&login.stdout), "phone");
}

fn check_contents(node: &TestProcess) {
    for part in PARTS {
        check_values(node, part);
    }
    let list_sizes = |user: &str| {
        let messages = operator_at(node).json(&format!("mailbox peek {user}"));
        Vec::from_iter(messages.as_array().unwrap().iter().map(|it| it["bytes"].clone()))
    };
    assert_eq!(list_sizes("bob"), PARTS.map(str::len), "the body of each message is its part");
    assert!(list_sizes("dave").is_empty(), "acknowledged messages stay removed");
}

fn check_before_and_after_upgrade(node: &TestProcess, format: u32) {
    check_contents(node);
    let operator = operator_at(node);
    // An old format rises to that of the release before, and no further.
    let served = format.max(FORMAT_OLDEST_SERVED);
    assert_eq!(operator.json("cluster upgrade --dry-run")["format_before"], served);
    operator.retry("shard compare");
    operator.retry("cluster upgrade");
    operator.retry("value put after upgrade");
    check_contents(node);
    operator.retry("shard compare");
}

#[test]
fn one_node_of_each_release_has_all_its_data() {
    for (release, format) in RELEASES {
        let root = unpack_nodes(release);
        let nodes = start_nodes(&root.path().join("one"), 1);
        check_before_and_after_upgrade(&nodes[0], format);
    }
}

#[test]
fn three_nodes_of_each_release_have_all_their_data() {
    for (release, format) in RELEASES {
        let root = unpack_nodes(release);
        let nodes = start_nodes(&root.path().join("three"), 3);
        check_before_and_after_upgrade(&nodes[1], format);
    }
}

#[test]
fn two_of_three_nodes_of_each_release_have_all_their_data() {
    for (release, _) in RELEASES {
        let root = unpack_nodes(release);
        let nodes = start_nodes(&root.path().join("three"), 2);
        check_contents(&nodes[1]);
        expect_reply(&nodes[0], "SET after loss", "+OK");
    }
}
