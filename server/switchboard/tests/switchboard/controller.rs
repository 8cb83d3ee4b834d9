//! The controller keeps the replicas where they belong, with real processes of which some die for good.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;
use switchboard_harness::{Operator, TestProcess, ask_redis, parse_json, wait_until};
use tempfile::TempDir;

use crate::support::{
    command, operator_at, run, server_binary, start_cluster_with_settings, text, write_store_config,
};

const KEYS: [&str; 4] = ["ann", "bob", "carol", "dave"];

/// Two clusters run at a time, because twenty unoptimized nodes starve each other on a small machine.
static CLUSTER_TURNS: [Mutex<()>; 2] = [Mutex::new(()), Mutex::new(())];
static CLUSTER_COUNT: AtomicUsize = AtomicUsize::new(0);

struct MortalCluster {
    /// The running nodes.
    nodes: BTreeMap<u64, TestProcess>,
    dir: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl MortalCluster {
    /// Nodes 1 to 3 have all replicas, and the others none.
    fn start(node_count: u64, shards: u32, settings: &str) -> Self {
        let index = CLUSTER_COUNT.fetch_add(1, Ordering::Relaxed) % CLUSTER_TURNS.len();
        let _turn = CLUSTER_TURNS[index].lock().unwrap_or_else(PoisonError::into_inner);
        let dir = tempfile::tempdir().unwrap();
        let nodes = (1..).zip(start_cluster_with_settings(settings, dir.path(), shards)).collect();
        let mut cluster = Self { nodes, dir, _turn };
        for id in 4..=node_count {
            cluster.add(id, settings, "");
        }
        for key in KEYS {
            cluster.must(&format!("value put {key} {key}"));
        }
        cluster
    }

    /// Starts a node on an empty disk, and adds it.
    fn add(&mut self, id: u64, settings: &str, flags: &str) {
        let home = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        let config = ["--config", &write_store_config(settings, &home)];
        let node = server_binary("store").start_store(id, &home.join("data"), &config).unwrap();
        self.must(&format!("node add {id} {} {flags}", node.arg("--listen")));
        self.nodes.insert(id, node);
    }

    fn set_zones(&self, zones: &[&str]) {
        for ((id, node), zone) in self.nodes.iter().zip(zones) {
            self.must(&format!("node add {id} {} --zone {zone}", node.arg("--listen")));
        }
    }

    fn kill(&mut self, id: u64) -> TestProcess {
        let mut node = self.nodes.remove(&id).unwrap();
        node.kill().unwrap();
        node
    }

    fn restart(&mut self, id: u64, mut node: TestProcess) {
        node.respawn().unwrap();
        self.nodes.insert(id, node);
    }

    /// Knows only the first running node.
    fn operator(&self) -> Operator {
        operator_at(self.nodes.values().next().unwrap())
    }

    /// Repeats a command until it succeeds, and returns its standard output.
    fn must(&self, line: &str) -> String {
        text(&self.operator().retry(line).stdout)
    }

    fn list(&self, noun: &str) -> Vec<Value> {
        parse_json(&self.must(&format!("{noun} list --output json"))).as_array().unwrap().clone()
    }

    fn wait_for_output(&self, line: &str, part: &str) {
        wait_until(part, || text(&self.operator().run(line).stdout).contains(part));
    }

    fn expect_refusal(&self, line: &str, part: &str) {
        wait_until(part, || {
            let output = self.operator().run(line);
            assert!(!output.status.success(), "{output:?}");
            text(&output.stderr).contains(part)
        });
    }

    /// The nodes of each shard. A moving shard has none.
    fn placement(&self) -> Vec<Vec<u64>> {
        let nodes_of = |shard: &Value| {
            if !shard["move"].is_null() {
                return Vec::new();
            }
            let replicas = shard["replicas"].as_array().into_iter().flatten();
            replicas.map(|it| it["node_id"].as_u64().unwrap()).collect()
        };
        self.list("shard").iter().map(nodes_of).collect()
    }

    /// Runs a command, again if it is refused, and kills it once a replica moves.
    fn interrupt_at_first_move(&self, line: &str) {
        let before = self.placement();
        let start = || {
            let mut command = command(self.operator().args(line));
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
        };
        let mut running = start();
        wait_until("a move has begun", || {
            if running.try_wait().unwrap().is_some() {
                running = start();
            }
            self.placement() != before
        });
        running.kill().unwrap();
        running.wait().unwrap();
    }

    fn wait_for_all_shards_on(&self, nodes: &[u64]) {
        wait_until("the shards have moved", || self.placement().iter().all(|it| it == nodes));
    }

    fn meta_voters(&self) -> Vec<u64> {
        let voters = self.list("node").into_iter().filter(|node| node["meta_voter"] == true);
        voters.map(|node| node["node_id"].as_u64().unwrap()).collect()
    }

    fn assert_serves(&self) {
        for key in KEYS {
            assert_eq!(self.must(&format!("value get {key}")).trim(), key);
            self.must(&format!("value put {key} {key}"));
        }
    }
}

#[test]
fn a_lost_node_is_replaced_without_a_command_and_can_come_back() {
    let mut cluster = MortalCluster::start(3, 2, "replace_after_ms = 3000");
    let lost = cluster.kill(1);
    cluster.wait_for_output("cluster status", "no other node can take shards 0 and 1 from node 1");
    cluster.add(4, "replace_after_ms = 3000", "");
    cluster.wait_for_all_shards_on(&[2, 3, 4]);
    wait_until("node 4 has the vote", || cluster.meta_voters() == [2, 3, 4]);
    cluster.wait_for_output("cluster events", "node 1 is lost");
    cluster.wait_for_output("cluster status", "copies that it had have been replaced");

    cluster.kill(2);
    cluster.assert_serves();
    cluster.restart(1, lost);
    cluster.wait_for_all_shards_on(&[1, 3, 4]);
    cluster.assert_serves();
}

#[test]
fn a_dead_node_blocks_no_move_no_drain_and_no_split() {
    let mut cluster = MortalCluster::start(4, 4, "");
    cluster.kill(3);
    cluster.wait_for_output("cluster status", "its copies will be replaced in 1");
    cluster.must("shard move 0 --from 2 --to 4");
    cluster.expect_refusal("shard rebalance --yes", "node 3 (unreachable)");
    cluster.must("node drain 3 --wait");
    cluster.must("node remove 3");
    cluster.wait_for_all_shards_on(&[1, 2, 4]);
    cluster.must("shard split --to 8");
    cluster.assert_serves();
}

#[test]
fn a_target_that_dies_during_a_move_can_be_drained_and_removed() {
    let mut cluster = MortalCluster::start(4, 1, "");
    cluster.interrupt_at_first_move("shard move 0 --from 1 --to 4");
    cluster.kill(4);
    cluster.must("node drain 4 --wait");
    cluster.must("node remove 4");
    cluster.wait_for_all_shards_on(&[1, 2, 3]);
    cluster.assert_serves();
}

#[test]
fn a_rebalance_outlasts_its_command_and_a_restart_of_all_nodes() {
    let mut cluster = MortalCluster::start(5, 2, "");
    cluster.set_zones(&["a", "a", "a", "b", "c"]);
    cluster.wait_for_output("shard plan", "more moves are needed");
    cluster.interrupt_at_first_move("shard rebalance --yes");
    cluster.nodes.values_mut().for_each(|node| node.kill().unwrap());
    cluster.nodes.values_mut().for_each(|node| node.respawn().unwrap());
    wait_until("each shard is in three zones", || {
        cluster.placement().iter().all(|nodes| nodes.contains(&4) && nodes.contains(&5))
    });
}

#[test]
fn a_sound_shard_is_mended_beside_one_that_has_lost_two_disks() {
    let mut cluster = MortalCluster::start(5, 2, "");
    for (shard, from, to) in [(0, 3, 4), (1, 2, 4), (1, 3, 5)] {
        cluster.must(&format!("shard move {shard} --from {from} --to {to}"));
    }
    cluster.kill(4);
    cluster.kill(5);
    cluster.add(4, "", "--lost-disk");
    cluster.add(5, "", "--lost-disk");
    let report = format!("node add 5 {} --lost-disk", cluster.nodes[&5].arg("--listen"));
    wait_until("the command names the lost shard", || {
        text(&cluster.operator().retry(&report).stderr).contains("shard 1 from node 5: no majority")
    });
    wait_until("shard 0 has three copies", || cluster.placement()[0] == [1, 2, 3]);
}

#[test]
fn the_report_of_a_lost_disk_can_wait_for_the_replicas() {
    let mut cluster = MortalCluster::start(3, 2, "");
    cluster.kill(3);
    cluster.add(3, "", "--lost-disk --wait");
    assert_eq!(cluster.placement(), [[1, 2, 3]; 2]);
    assert_eq!(cluster.list("node")[2]["keys"], KEYS.len());
}

#[test]
fn a_node_with_too_little_memory_gets_a_replica_only_by_force() {
    let mut cluster = MortalCluster::start(3, 1, r#"listen_resp = "127.0.0.1:0""#);
    let fill =
        "for key = 1, 200 do redis.call('SET', ARGV[1] .. key, string.rep('v', 3000)) end return 1";
    for prefix in ["a", "b"] {
        let write = || ask_redis(&cluster.nodes[&1], &["EVAL", fill, "0", prefix]);
        wait_until("the values are written", || write().starts_with(":1"));
    }
    cluster.add(4, "limits.value_memory_bytes_max = 1048576", "");
    let figures = "node 4 would need 2 MiB of memory for values, and its limit is 1 MiB";
    cluster.expect_refusal("node drain 3", figures);
    cluster.expect_refusal("shard move 0 --from 3 --to 4", figures);
    cluster.must("value put new session");
    cluster.must("node drain 3 --wait --force");
    cluster.wait_for_all_shards_on(&[1, 2, 4]);
}

#[test]
fn a_drain_gives_a_zone_a_majority_only_by_force_and_only_until_a_better_node_is_back() {
    let mut cluster = MortalCluster::start(5, 1, "");
    cluster.set_zones(&["a", "b", "c", "a", "c"]);
    let successor = cluster.kill(5);
    cluster.expect_refusal("node drain 3", "zone `a` would have most replicas of shard 0");
    cluster.must("node drain 3 --wait --force");
    cluster.wait_for_output("cluster status", "The loss of zone a would stop shard 0");
    cluster.restart(5, successor);
    wait_until("zone c has its copy", || cluster.placement()[0].contains(&5));
}

#[test]
fn a_fourth_copy_goes_by_a_drain_or_a_rebalance() {
    let cluster = MortalCluster::start(4, 1, "");
    for line in ["node drain 4 --wait", "shard rebalance --yes"] {
        cluster.must("node drain 4 --undo");
        cluster.must("shard move 0 --to 4");
        cluster.wait_for_all_shards_on(&[1, 2, 3, 4]);
        cluster.must(line);
        cluster.wait_for_all_shards_on(&[1, 2, 3]);
    }
}

#[test]
fn a_backup_passes_over_a_removed_node_and_the_status_needs_no_majority() {
    let mut cluster = MortalCluster::start(4, 1, "");
    let removed = cluster.nodes.remove(&4).unwrap();
    cluster.must("node remove 4");
    let store =
        format!("--store={},{}", removed.arg("--listen"), cluster.nodes[&1].arg("--listen"));
    let file = cluster.dir.path().join("backup.sbb");
    wait_until("a backup is made", || {
        run(["backup", "create", file.to_str().unwrap(), &store]).status.success()
    });
    cluster.wait_for_output("cluster events", "a backup is complete");

    cluster.kill(2);
    cluster.kill(3);
    wait_until("the status names the lost majority", || {
        text(&run(["cluster", "status", &store]).stdout).contains("No majority for shard 0")
    });
}

#[test]
fn the_second_of_two_zones_gets_its_copy_back() {
    let mut cluster = MortalCluster::start(4, 1, "replace_after_ms = 3000");
    cluster.set_zones(&["home", "home", "remote", "home"]);
    let remote = cluster.kill(3);
    cluster.wait_for_all_shards_on(&[1, 2, 4]);
    cluster.restart(3, remote);
    wait_until("the zone has its copy", || cluster.placement()[0].contains(&3));
    cluster.assert_serves();
}

#[test]
fn five_nodes_in_three_zones_are_told_which_zone_needs_a_node() {
    let cluster = MortalCluster::start(5, 2, "");
    cluster.set_zones(&["rack-a", "rack-b", "rack-c", "rack-a", "rack-b"]);
    let output = cluster.must("shard rebalance --yes");
    assert!(output.contains("zone `rack-c` limits the room"), "{output}");
    let plan = parse_json(&cluster.must("shard rebalance --dry-run --output json"));
    assert!(plan["room_bytes_before"].as_u64() > Some(0), "{plan}");
    assert_eq!(plan["room_bytes_before"], plan["room_bytes_after"]);
}

#[test]
fn several_nodes_are_drained_together_or_not_at_all() {
    let cluster = MortalCluster::start(5, 2, "");
    cluster.expect_refusal("node drain 1 2 3", "NOWHERE_TO_GO");
    cluster.expect_refusal("node drain 1 9", "UNKNOWN_NODE");
    assert!(cluster.list("node").iter().all(|node| node["state"] == "active"));
    let count_draining = || cluster.list("node").iter().filter(|it| it["draining"] == true).count();
    cluster.must("node drain 4,5,4");
    wait_until("both nodes are draining", || count_draining() == 2);
    cluster.must("node drain 4 5 --undo");
    wait_until("both nodes are active", || count_draining() == 0);

    let output = cluster.must("node drain 1 2 --wait --output json");
    let events = Vec::from_iter(output.lines().map(parse_json));
    let ends = events.iter().filter(|event| event["event"] == "end" && event["state"] == "empty");
    assert_eq!(Vec::from_iter(ends.map(|end| &end["node_id"])), [1, 2], "{output}");
    cluster.wait_for_all_shards_on(&[3, 4, 5]);
    cluster.wait_for_output("cluster events", "drain nodes 1 and 2");
    cluster.assert_serves();
}
