//! Operator commands that add and remove nodes and move replicas. Commands that would reduce the
//! number of copies are refused.

use std::path::Path;

use serde_json::Value;
use switchboard_api::shard_of;
use switchboard_harness::{
    BlockingRespClient, ProcessCluster, Signal, TestProcess, store_addresses, wait_until,
};

use crate::support::{
    binary, operator_at, run, run_successfully, start_cluster, start_node, start_process,
    start_single_store, text,
};

const SHARDS: u32 = 2;

fn start_three_nodes(dir: &Path) -> ProcessCluster {
    ProcessCluster::new(binary(), start_cluster(dir, SHARDS))
}

/// Starts another store and adds it to the cluster. The operator does not learn its address.
fn add_node(cluster: &mut ProcessCluster, dir: &Path, node: u64) {
    cluster.stores.push(start_node(dir, node as usize));
    let id = node.to_string();
    let address = cluster.node_address(node);
    for (zone, state) in [("rack-a", "added"), ("rack-b", "updated")] {
        let changed = cluster.operator.json(&["node", "add", &id, &address, "--zone", zone]);
        assert_eq!(changed["state"], state, "{changed}");
    }
    cluster.stores.last_mut().expect("pushed").wait_ready().unwrap();
}

/// Waits until `shard list` shows these replicas. The list may lag behind a move.
fn wait_for_replicas(cluster: &ProcessCluster, shard: usize, expected: [u64; 3]) {
    wait_until("the shard list shows the replicas", || {
        let mut replicas = list_replicas(cluster, shard);
        replicas.sort_unstable();
        replicas == expected
    });
}

/// The nodes that have a replica of a shard.
fn list_replicas(cluster: &ProcessCluster, shard: usize) -> Vec<u64> {
    let shards = cluster.operator.json("shard list");
    let replicas = shards[shard]["replicas"].as_array().expect("a list");
    replicas.iter().map(|replica| replica["node_id"].as_u64().expect("an id")).collect()
}

#[test]
fn a_cluster_grows_by_a_plan_and_shrinks_by_a_drain() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three_nodes(dir.path());
    let balanced = cluster.operator.json("shard plan");
    assert_eq!(balanced["moves"].as_array().map(Vec::len), Some(0));
    cluster.operator.expect_refusal("node drain 2", &["NOWHERE_TO_GO", "node add"]);
    cluster.operator.expect_refusal("node remove 2", &["HAS_REPLICAS", "node drain"]);
    cluster.operator.expect_refusal("shard move 0 --from 1 --to 2", &["HAS_REPLICA"]);
    cluster.operator.expect_refusal("shard abort 0", &["could not be undone"]);

    add_node(&mut cluster, dir.path(), 4);
    let plan = dir.path().join("plan.json");
    let plan = plan.to_str().unwrap();
    let planned = cluster.operator.json(&["shard", "plan", "--output-file", plan]);
    let moves = planned["moves"].as_array().map_or(0, Vec::len);
    assert!(moves > 0, "{planned}");
    let events = cluster.operator.json_lines(&["shard", "apply", plan]);
    let end = events.last().expect("an end");
    assert_eq!((&end["event"], &end["done"]), (&"end".into(), &moves.into()), "{events:?}");
    assert_eq!(events.iter().filter(|event| event["event"] == "ended").count(), moves);
    cluster
        .operator
        .expect_refusal(&["shard", "apply", plan], &["PLACEMENT_MOVED_ON", "shard plan"]);

    // Node 4 lacks a replica of at least one shard, so the backup also reads from other nodes.
    let file = dir.path().join("backup.sbb");
    let file = file.to_str().unwrap();
    let lacks_replica =
        (0..SHARDS as usize).any(|shard| !list_replicas(&cluster, shard).contains(&4));
    assert!(lacks_replica, "every shard has a replica on node 4");
    run_successfully(["backup", "create", file, "--store", &cluster.node_address(4)]);
    let verified = run_successfully(["backup", "verify", file, "--output", "json"]);
    let verified: Value = serde_json::from_str(&verified).unwrap();
    assert_eq!(verified["groups"].as_array().map(Vec::len), Some(SHARDS as usize + 1));

    let events = cluster.operator.json_lines("node drain 1 --wait");
    assert_eq!(events.last().map(|end| &end["state"]), Some(&"empty".into()), "{events:?}");
    for shard in 0..SHARDS as usize {
        wait_for_replicas(&cluster, shard, [2, 3, 4]);
    }
    assert!(cluster.stores[1].metrics().contains("switchboard_store_applied_index{"));
    wait_until("replicas that have moved away have no metrics", || {
        !cluster.stores[0].metrics().contains("switchboard_store_applied_index{")
    });
    cluster.operator.json("node remove 1");
    assert!(cluster.stores[0].terminate().unwrap().success(), "it stops cleanly");
    cluster.operator.addresses = store_addresses(&cluster.stores[1..]);
    let nodes = cluster.operator.json("node list");
    let ids: Vec<_> = nodes.as_array().unwrap().iter().map(|node| &node["node_id"]).collect();
    assert_eq!(ids, [2, 3, 4], "{nodes}");
    assert_eq!(nodes[2]["zone"], "rack-b");
    cluster.operator.expect_refusal("node remove 9", &["UNKNOWN_NODE"]);
    // A shard whose leader was on the removed node may still be electing a new leader.
    cluster.operator.retry("cluster status");
    cluster.operator.retry("shard compare");
}

#[test]
fn shards_split_without_one_node_and_can_then_move_and_be_restored() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three_nodes(dir.path());
    let keys: Vec<_> = (0..12).map(|n| format!("key-{n}")).collect();
    for key in &keys {
        cluster.operator.retry(&["value", "put", key, key]);
    }
    for count in ["1", "6", "8192"] {
        cluster
            .operator
            .expect_refusal(&["shard", "split", "--to", count], &["SHARD_COUNT", "from 2 to 4096"]);
    }
    let plan = cluster.operator.json("shard split --to 8 --dry-run");
    assert_eq!((&plan[1]["first"], &plan[1]["last"]), (&4.into(), &7.into()), "{plan}");

    cluster.stores[2].kill().unwrap();
    cluster.operator.retry("shard split --to 4");
    cluster.stores[2].restart().unwrap();
    cluster.operator.retry("shard compare");
    add_node(&mut cluster, dir.path(), 4);
    cluster.operator.json_lines("shard move 1 --from 1 --to 4");
    wait_for_replicas(&cluster, 1, [2, 3, 4]);
    wait_for_replicas(&cluster, 2, [1, 2, 3]);

    let [file, data] =
        ["backup.sbb", "restored"].map(|it| dir.path().join(it).display().to_string());
    operator_at(&cluster.stores[3]).retry(&["backup", "create", &file]);
    run_successfully(["backup", "restore", &file, "--data", &data]);
    let mut restored = start_single_store(data.as_ref(), &[]);
    restored.wait_ready().unwrap();
    let store = restored.arg("--listen");
    run_successfully(["shard", "split", "--to", "8", "--store", &store]);
    for key in &keys {
        assert!(run_successfully(["value", "get", key, "--store", &store]).contains(key));
    }
}

#[test]
fn two_plans_turn_one_node_into_three_replicas() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start_single_store(&dir.path().join("store-1"), &["--shards", "1"]);
    store.wait_ready().unwrap();
    let mut cluster = ProcessCluster::new(binary(), vec![store]);
    add_node(&mut cluster, dir.path(), 2);
    add_node(&mut cluster, dir.path(), 3);
    let plan = dir.path().join("plan.json");
    let plan = plan.to_str().unwrap();
    for _ in 0..2 {
        // A node that is slow to answer gets no replica.
        wait_until("a plan adds a replica", || {
            let planned = cluster.operator.json(&["shard", "plan", "--output-file", plan]);
            planned["moves"][0]["from"] == 0
        });
        cluster.operator.json_lines(&["shard", "apply", plan]);
    }
    wait_for_replicas(&cluster, 0, [1, 2, 3]);
}

#[test]
fn a_move_survives_its_command_and_can_be_aborted() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three_nodes(dir.path());
    add_node(&mut cluster, dir.path(), 4);
    cluster.stores[3].kill().unwrap();
    let args = cluster.operator.args("shard move 0 --from 1 --to 4 --output json");
    let mut move_command = start_process(args);
    move_command.wait_for_line("\"event\":\"move\"");
    move_command.signal(Signal::INT).unwrap();
    assert_eq!(move_command.wait().unwrap().code(), Some(1));
    let errors = move_command.stderr();
    for part in ["the moves continue", "shard list", "shard abort"] {
        assert!(errors.contains(part), "`{part}` is missing: {errors}");
    }
    assert_eq!(cluster.operator.json("shard list")[0]["move"]["to"], 4);
    cluster
        .operator
        .expect_refusal("shard move 0 --from 2 --to 4", &["MOVE_UNDER_WAY", "shard list"]);
    wait_until("a metric shows the stalled move", || {
        let is_stalled = |store: &TestProcess| store.metrics().contains("store_moves_stalled 1\n");
        cluster.stores[..3].iter().any(is_stalled)
    });
    let aborted = cluster.operator.json("shard abort");
    assert_eq!(aborted[0]["aborted"], true, "{aborted}");
    wait_until("the move is undone", || cluster.operator.json("shard list")[0]["move"].is_null());
    wait_for_replicas(&cluster, 0, [1, 2, 3]);
}

#[test]
fn a_node_without_a_majority_is_not_ready_and_leads_no_shard() {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), 1);
    let leads = |store: &TestProcess, shard: &str| {
        store.metrics().contains(&format!("switchboard_store_leader{{shard=\"{shard}\"}} 1\n"))
    };
    for survivor_leads in [true, false] {
        let mut survivor = None;
        wait_until("the shard has a leader", || {
            let leader = stores.iter().position(|store| leads(store, "0"));
            survivor = leader.map(|leader| (leader + usize::from(!survivor_leads)) % stores.len());
            survivor.is_some()
        });
        stores.swap(0, survivor.unwrap());
        stores[1..].iter_mut().for_each(|store| store.kill().unwrap());
        wait_until("the metrics show the loss of the majority", || {
            let is_ready = !stores[0].metrics().contains("switchboard_ready{server=\"store\"} 0\n");
            !is_ready && !leads(&stores[0], "0") && !leads(&stores[0], "meta")
        });
        stores[1..].iter_mut().for_each(|store| store.restart().unwrap());
    }
}

#[test]
fn the_other_zones_serve_when_the_zone_with_most_nodes_and_a_whole_shard_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three_nodes(dir.path());
    add_node(&mut cluster, dir.path(), 4);
    add_node(&mut cluster, dir.path(), 5);
    let wait_for_metric = |stores: &[TestProcess], line: &str| {
        wait_until(line, || stores.iter().all(|store| store.metrics().contains(line)));
    };
    wait_for_metric(&cluster.stores, "switchboard_store_voters{shard=\"meta\"} 5\n");
    for (node, zone) in [(5, "c"), (1, "a"), (2, "a"), (3, "a")] {
        let address = cluster.node_address(node);
        cluster.operator.json(&["node", "add", &node.to_string(), &address, "--zone", zone]);
    }
    wait_for_metric(&cluster.stores, "switchboard_store_voters{shard=\"meta\"} 3\n");
    for (from, to, replicas) in [("1", "4", [2, 3, 4]), ("2", "5", [3, 4, 5])] {
        cluster.operator.json_lines(&["shard", "move", "0", "--from", from, "--to", to]);
        wait_for_replicas(&cluster, 0, replicas);
    }
    wait_for_metric(&cluster.stores[3..], "switchboard_store_voters{shard=\"0\"} 3\n");

    // After a restart, no leader and no readiness is left over from before the loss.
    cluster.stores.iter_mut().for_each(|store| store.kill().unwrap());
    let others = &mut cluster.stores[3..];
    for store in others.iter_mut() {
        store.respawn().unwrap();
        store.wait_listening(2).unwrap();
    }
    wait_for_metric(others, "switchboard_ready{server=\"store\"} 1\n");
    wait_until("the meta group has a leader", || {
        others
            .iter()
            .any(|it| it.metrics().contains("switchboard_store_leader{shard=\"meta\"} 1\n"))
    });

    let key_in = |shard| {
        (0..).map(|n: u32| n.to_string()).find(|key| shard_of(key.as_bytes(), SHARDS) == shard)
    };
    let served = key_in(0).unwrap();
    let lost = key_in(1).unwrap();
    others[0].wait_ready().unwrap();
    let mut redis = BlockingRespClient::connect(&others[0]);
    redis.send(format!("GET {lost}\n"));
    assert!(redis.read_line().starts_with("-TRYAGAIN"));
    redis.send(format!("GET {lost}\nINCR {served}\n"));
    assert!(redis.read_line().starts_with("-TRYAGAIN"));
    assert_eq!(redis.read_line(), ":1");
}

#[test]
fn invalid_plans_and_moves_are_usage_errors() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("plan.json");
    std::fs::write(&path, "{\"moves\": []}").unwrap();
    let output = run(["shard", "apply", path.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("shard plan --output-file"), "{}", text(&output.stderr));
    let output = run(["shard", "move", "0", "--from", "1", "--to", "1"]);
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn a_performance_check_measures_and_removes_its_messages() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let args = ["store", "--single", "--shards", "2", "--listen", "127.0.0.1:0"];
    let more = ["--http", "127.0.0.1:0", "--data", data.to_str().unwrap()];
    let mut store = start_process([&args[..], &more].concat());
    let store_address = store.wait_ready().unwrap()["store-grpc"].to_string();
    let check = ["cluster", "check", "perf", "--rate", "100", "--seconds", "0.5"];
    let report =
        run_successfully([&check[..], &["--output", "json", "--store", &store_address]].concat());
    let report: Value = serde_json::from_str(&report).unwrap();
    assert!(report["nodes"][0]["sync_ms"]["p50"].as_f64() > Some(0.0), "{report}");
    let load = report["load"].as_array().expect("a list");
    assert_eq!(load.len(), 3, "{report}");
    for measured in load {
        assert!(measured["items_per_s"].as_f64() > Some(0.0), "{measured}");
    }
    let shards = run_successfully(["shard", "list", "--output", "json", "--store", &store_address]);
    let shards: Value = serde_json::from_str(&shards).unwrap();
    let messages = shards.as_array().unwrap().iter().map(|shard| shard["messages"].as_u64());
    assert_eq!(messages.map(Option::unwrap).sum::<u64>(), 0, "{shards}");
    assert!(!data.join("probe").exists());
}
