//! A store of one node gets two more: its missing copies are an alarm, and one command makes them.

use std::path::Path;

use serde_json::Value;
use switchboard_harness::{ProcessCluster, store_addresses, wait_until};

use crate::support::{binary, run, server_binary, spawn_on_terminal, start_process, text};

/// Larger than what a node keeps in memory.
const VALUE_BYTES: usize = 100_000;

/// Node 1 has all data, and the others are members without replicas.
fn start_grown_store(dir: &Path, flags: &[&str], node_count: u64) -> ProcessCluster {
    let start = |id: u64, flags: &[&str]| {
        server_binary("store").start_store(id, &dir.join(id.to_string()), flags).unwrap()
    };
    let mut first = start(1, &[&["--single"], flags].concat());
    first.wait_ready().unwrap();
    let mut cluster = ProcessCluster::new(binary(), vec![first]);
    cluster.operator.must(&format!("value put large {}", "v".repeat(VALUE_BYTES)));
    for id in 2..=node_count {
        cluster.stores.push(start(id, &[]));
        cluster.operator.must(&format!("node add {id} {}", cluster.node_address(id)));
        cluster.operator.addresses = store_addresses(&cluster.stores);
    }
    cluster
}

/// The output of `cluster status`, which fails while a node is unreachable.
fn read_status(cluster: &ProcessCluster) -> String {
    text(&cluster.operator.run("cluster status").stdout)
}

fn count_shards(cluster: &ProcessCluster) -> usize {
    cluster.operator.json("shard list").as_array().unwrap().len()
}

#[test]
fn missing_copies_are_an_alarm_and_never_called_balanced() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_grown_store(dir.path(), &[], 3);
    wait_until("the alarm is raised", || read_status(&cluster).contains("only 1 of the 3 copies"));
    let status = read_status(&cluster);
    assert!(
        status.starts_with("No node may fail.\nkeys 1 ") && !status.contains("messages"),
        "{status}"
    );

    cluster.stores[1].kill().unwrap();
    cluster.stores[2].kill().unwrap();
    let plan = text(&cluster.operator.run("shard plan").stdout);
    assert!(!plan.contains("balanced"), "{plan}");
}

#[test]
fn the_alarm_of_missing_copies_advises_no_rebalance_while_a_copy_is_being_made() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_grown_store(dir.path(), &["--shards", "1"], 3);
    cluster.operator.retry("shard move 0 --to 2");
    wait_until("a rebalance is advised", || read_status(&cluster).contains("rebalance` makes"));

    // A move to a dead node stays in progress. The store accepts the move, because nodes 1 and 2
    // are a majority.
    cluster.stores[2].kill().unwrap();
    let _move_command = start_process(cluster.operator.args("shard move 0 --to 3"));
    wait_until("the move is named", || read_status(&cluster).contains("replicas are being added"));
}

#[test]
fn one_rebalance_makes_all_copies_so_that_the_first_node_may_be_lost() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_grown_store(dir.path(), &["--shards", "2"], 3);
    let mut plan = Value::Null;
    wait_until("all nodes can take replicas", || {
        plan = cluster.operator.json("shard rebalance --dry-run");
        plan["moves"].as_array().unwrap().len() == 4
    });
    assert!(plan["bytes"].as_u64() >= Some(2 * VALUE_BYTES as u64), "{plan}");
    let unconfirmed = cluster.operator.run("shard rebalance");
    assert_eq!(unconfirmed.status.code(), Some(2), "{}", text(&unconfirmed.stderr));
    assert!(text(&unconfirmed.stdout).contains("4 moves copy about"), "{unconfirmed:?}");

    // On a busy machine, a node may seem to be down for a moment. The command then asks for a repeat.
    cluster.operator.retry("shard rebalance --yes");
    wait_until("the status says so", || read_status(&cluster).starts_with("1 node may fail."));
    assert!(!read_status(&cluster).contains("copies"));
    let repeated = cluster.operator.json("shard rebalance --dry-run");
    assert_eq!(repeated["moves"], Value::Array(Vec::new()));

    cluster.stores[0].kill().unwrap();
    wait_until("the value is read", || {
        cluster.operator.run("value get large").stdout.len() == VALUE_BYTES
    });
    wait_until("the status says so", || read_status(&cluster).starts_with("No node may fail."));
}

#[test]
fn a_rebalance_fails_and_names_a_dead_node_that_has_replicas() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_grown_store(dir.path(), &[], 3);
    cluster.operator.retry("shard rebalance --yes");
    cluster.stores[2].kill().unwrap();
    wait_until("the node is named", || {
        let refused = cluster.operator.run("shard rebalance --yes");
        assert!(!refused.status.success(), "{refused:?}");
        text(&refused.stderr).contains("node 3 (unreachable)")
    });
}

#[test]
fn adding_a_node_names_the_next_step_for_growth_and_for_a_replacement() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_grown_store(dir.path(), &[], 1);
    let second = server_binary("store").start_store(2, &dir.path().join("2"), &[]).unwrap();
    let added = cluster.operator.must(&format!("node add 2 {}", second.arg("--listen")));
    assert!(added.contains("shard rebalance") && added.contains("node drain"), "{added}");
    assert!(added.contains("the room in memory stays at"), "{added}");
}

#[test]
fn the_status_comes_from_the_majority_if_a_replaced_node_returns() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_grown_store(dir.path(), &[], 4);
    cluster.operator.retry("shard rebalance --yes");
    cluster.stores[0].kill().unwrap();
    for line in ["node drain 1 --wait", "node remove 1"] {
        cluster.operator.retry(line);
    }

    cluster.stores[0].respawn().unwrap();
    let removed = cluster.stores[0].arg("--listen");
    wait_until("the removed node says so", || {
        text(&run(["cluster", "status", "--store", &removed]).stderr).contains("was removed")
    });
    wait_until("the others answer", || read_status(&cluster).starts_with("1 node may fail."));
}

#[test]
fn a_rebalance_names_the_split_that_would_use_all_nodes_and_does_not_make_it() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_grown_store(dir.path(), &[], 4);
    wait_until("the split is advised", || {
        let plan = cluster.operator.must("shard rebalance --dry-run");
        plan.contains("shard split --to 4") && plan.contains("{tag}")
    });
    assert_eq!(count_shards(&cluster), 1);
}

#[test]
fn a_look_or_a_refused_command_splits_nothing_and_a_move_says_so_first() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_grown_store(dir.path(), &[], 1);
    for (line, succeeds) in [
        ("shard compare 15", true),
        ("shard transfer-leader 15 --to 1", true),
        ("shard move 15 --from 1 --to 4", false),
        ("cell move 15 --to west", false),
    ] {
        let output = cluster.operator.run(line);
        let errors = text(&output.stderr);
        assert_eq!(output.status.success(), succeeds, "{line}: {errors}");
        assert_eq!(errors.contains("shard 15 is a part of shard 0"), succeeds, "{line}: {errors}");
        assert_eq!(count_shards(&cluster), 1, "{line}");
    }

    let second = server_binary("store").start_store(2, &dir.path().join("2"), &[]).unwrap();
    cluster.operator.must(&format!("node add 2 {}", second.arg("--listen")));
    let mut errors = String::new();
    wait_until("the replica is added", || {
        let moved = cluster.operator.run("shard move 15 --to 2");
        errors += &text(&moved.stderr);
        moved.status.success()
    });
    assert!(errors.contains("first splits the cluster into 16 shards"), "{errors}");
    assert_eq!(count_shards(&cluster), 16);
}

#[test]
fn a_split_asks_first_only_on_a_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_grown_store(dir.path(), &["--shards", "1"], 1);
    let program = binary().path().display().to_string();
    let store = cluster.node_address(1);
    let split =
        |rest| spawn_on_terminal(&format!("'{program}' shard split --store {store} {rest}"));
    for (answer, shards) in [("n", 1), ("y", 2)] {
        let mut command = split("--to 2");
        command.wait_for_line("cannot be undone");
        command.write_line(answer);
        assert_eq!(command.wait().unwrap().success(), shards == 2, "answer `{answer}`");
        assert_eq!(count_shards(&cluster), shards);
    }
    for (rest, shards) in
        [("--to 2", 2), ("--to 4 --yes", 4), ("--to 8 2>/dev/null", 8), ("--to 16 </dev/null", 16)]
    {
        assert!(split(rest).wait().unwrap().success(), "{rest}");
        assert_eq!(count_shards(&cluster), shards);
    }
}
