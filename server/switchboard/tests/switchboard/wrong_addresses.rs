//! `--store` has addresses of other clusters, of a removed node, or of a node that has lost its disk.

use std::fs;
use std::path::Path;
use std::process::Output;

use switchboard_api::v1::{self, cluster_service_client::ClusterServiceClient};
use switchboard_harness::{TestProcess, parse_json, wait_until};

use crate::last_copies::{data_of, expect_reply, has_alarm};
use crate::support::{operate, run, start_node, start_nodes, start_single_store, text};

fn start_lone_node(data: &Path) -> TestProcess {
    let mut node = start_single_store(data, &[]);
    node.wait_ready().unwrap();
    node
}

fn operate_through(nodes: &[&TestProcess], line: &str) -> Output {
    let addresses = Vec::from_iter(nodes.iter().map(|node| node.arg("--listen"))).join(",");
    run(line.split(' ').chain(["--store", &addresses]))
}

#[track_caller]
fn assert_fails_with(output: &Output, words: &str) {
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains(words), "{errors}");
    assert!(!errors.contains("restore") && !text(&output.stdout).contains("restore"), "{errors}");
}

#[test]
fn the_addresses_of_three_single_nodes_are_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = ["a", "b", "c"].map(|name| start_lone_node(&dir.path().join(name)));
    let backup = format!("backup create {}", dir.path().join("all.sbb").display());
    for line in ["directory --name edge-1", "cluster status", "value get key", &backup] {
        let output = operate_through(&nodes.each_ref(), line);
        assert_fails_with(&output, "3 separate clusters");
        for node in &nodes {
            assert_fails_with(&output, &format!(" at {}", node.arg("--listen")));
        }
    }
}

#[test]
fn commands_pass_over_a_foreign_address_and_the_status_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, _third] = start_nodes(dir.path(), 2);
    let foreign = start_lone_node(&dir.path().join("foreign"));
    let list = [&foreign, &first, &second];
    let backup = format!("backup create {} --output json", dir.path().join("own.sbb").display());
    let created = parse_json(&text(&operate_through(&list, &backup).stdout));
    assert_eq!(created["shards"], 2);

    let own_id = created["cluster_id"].as_str().unwrap().replace('-', "");
    let status = operate_through(&list, "cluster status");
    let printed = text(&status.stdout);
    assert!(status.status.success(), "{printed}");
    assert!(
        printed.contains(&format!("alarm: --store: the store is cluster {own_id}")),
        "{printed}"
    );
    assert!(printed.contains(&format!(" at {}. ", foreign.arg("--listen"))), "{printed}");
}

#[test]
fn a_removed_node_says_so_and_commands_skip_it() {
    let dir = tempfile::tempdir().unwrap();
    let [mut removed, second, third] = start_nodes(dir.path(), 1);
    let added = start_node(dir.path(), 4);
    let add = format!("node add 4 {}", added.arg("--listen"));
    for line in [&add, "node drain 1 --wait", "node remove 1"] {
        wait_until(line, || operate(&second, line).status.success());
    }
    wait_until("the node has saved its removal", || data_of(&removed).join("removed").exists());
    let says_so = format!("the node at {} was removed", removed.arg("--listen"));
    assert_fails_with(&operate(&removed, "cluster status"), &says_so);
    expect_reply(&removed, "PING", "-");

    let backup = format!("backup create {}", dir.path().join("all.sbb").display());
    for line in ["shard compare", "shard list", "node list", "cluster events", &backup] {
        let output = operate_through(&[&removed, &second], line);
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    }
    assert!(operate(&removed, "shard compare").status.success());
    let status = operate_through(&[&removed, &second], "cluster status");
    assert!(status.status.success() && text(&status.stdout).contains(&says_so), "{status:?}");

    drop([second, third, added]);
    removed.respawn().unwrap();
    removed.wait_for_message("it was removed from its cluster");
    wait_until("an alarm", || has_alarm(&removed, "refused"));
}

#[test]
fn a_node_with_an_emptied_disk_does_not_deny_that_a_shard_exists() {
    let dir = tempfile::tempdir().unwrap();
    let [mut emptied, _second, _third] = start_nodes(dir.path(), 1);
    emptied.kill().unwrap();
    fs::remove_dir_all(data_of(&emptied)).unwrap();
    emptied.respawn().unwrap();
    emptied.wait_for_message("its disk is empty");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let errors = runtime.block_on(async {
        let address = format!("http://{}", emptied.arg("--listen"));
        let mut node = ClusterServiceClient::connect(address).await.unwrap();
        let transfer = v1::TransferLeaderRequest { to_node_id: 2, ..Default::default() };
        [
            node.transfer_leader(transfer).await.unwrap_err(),
            node.compare_replicas(v1::CompareReplicasRequest::default()).await.unwrap_err(),
        ]
    });
    for error in errors {
        assert!(error.message().contains("does not belong to a cluster"), "{error}");
    }
}
