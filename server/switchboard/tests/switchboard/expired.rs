//! `switchboard value keep-expired|take-expired|ack-expired`

use serde_json::json;
use switchboard_harness::{BlockingRespClient, TestProcess, parse_json};

use crate::support::{
    binary, command, run, run_successfully, single_store_args, spawn_on_terminal, start_ready,
    store_flag, text,
};

/// `''` in `line` is an empty argument.
fn value_args(node: &TestProcess, line: &str) -> Vec<String> {
    let words = line.split(' ').map(|word| word.replace("''", ""));
    ["value".to_owned()].into_iter().chain(words).chain([store_flag(node)]).collect()
}

#[test]
fn a_redis_hash_is_taken_whole_and_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_ready(command(single_store_args(dir.path())));
    let value = |line: &str| run_successfully(value_args(&node, line));
    let refused = run(value_args(&node, "keep-expired 0"));
    assert!(text(&refused.stderr).contains("write ''"), "{}", text(&refused.stderr));
    assert_eq!(run(value_args(&node, "take-expired ''")).status.code(), Some(1));
    assert!(value("keep-expired '' --for 2h").contains("for 2 h"));
    let mut redis = BlockingRespClient::connect(&node);
    redis.call("HSET cart tea 2 note \x1b[2J");
    redis.call("PEXPIRE cart 1");

    let table = value("take-expired '' --lease 1ms");
    assert!(table.contains("tea=2") && !table.contains('\x1b'), "{table}");
    let notices = parse_json(&value("take-expired '' --lease 1ms --output json"));
    let fields = json!([{ "name": "note", "text": "\x1b[2J" }, { "name": "tea", "text": "2" }]);
    assert_eq!(notices[0]["fields"], fields);
    let receipt = notices[0]["receipt"].as_str().unwrap();
    assert!(table.contains(receipt), "{table}");
    value(&format!("ack-expired '' {receipt}"));
    assert_eq!(parse_json(&value("take-expired '' --wait 50ms --output json")), json!([]));
    for line in ["ack-expired '' cart", "take-expired '' --max 0", "keep-expired '' --for 0"] {
        assert_eq!(run(value_args(&node, line)).status.code(), Some(2), "{line}");
    }
}

#[test]
fn turning_a_rule_off_asks_with_the_number_of_its_notices() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_ready(command(single_store_args(dir.path())));
    let value = |line: &str| run(value_args(&node, line));
    let has_rule = || value("take-expired carts --wait 0").status.success();
    value("keep-expired carts");
    value("put cart tea --namespace carts --user ann --ttl 1ms");
    assert!(text(&value("take-expired carts").stdout).contains("ann"));

    let unasked = value("keep-expired carts --off");
    assert!(text(&unasked.stderr).contains("--yes") && has_rule());
    let program = binary().path().display().to_string();
    let off = format!("'{program}' value keep-expired carts --off {}", store_flag(&node));
    for (answer, stays) in [("n", true), ("y", false)] {
        let mut question = spawn_on_terminal(&off);
        question.wait_for_line("waiting notices: 1.");
        question.write_line(answer);
        assert_eq!(question.wait().unwrap().success(), !stays);
        assert_eq!(has_rule(), stays);
    }
    value("keep-expired carts");
    assert!(value("keep-expired carts --off --yes").status.success() && !has_rule());
}
