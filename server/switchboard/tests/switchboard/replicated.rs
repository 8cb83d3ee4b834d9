//! The command line inspects, backs up and grows a cluster that runs inside a program.

use std::net::SocketAddr;

use serde_json::Value;
use switchboard_harness::{TIMEOUT, free_addresses, wait_until};
use switchboard_replicated::{ClusterOptions, ReplicatedStore};
use tokio::runtime::Runtime;

use crate::support::{run, run_successfully};

#[test]
fn commands_grow_a_program_from_one_copy_to_three_and_restore_its_backup() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let peers: Vec<(u64, SocketAddr)> = (1..).zip(free_addresses(3).unwrap()).collect();
    let start = |options: ClusterOptions| {
        runtime.spawn(ReplicatedStore::start(options.start_timeout(TIMEOUT)))
    };
    let options =
        |id: u64, peers: &[_]| ClusterOptions::new(id, path(&id.to_string()), peers.to_vec());
    let first = runtime.block_on(start(options(1, &peers[..1]))).unwrap().unwrap();
    runtime.block_on(first.put("greeting", "hello", None)).unwrap();
    let at = first.address().to_string();
    let ask = |args: &[&str]| run_successfully([args, &["--store", &at]].concat());
    assert!(ask(&["value", "get", "greeting"]).contains("hello"));

    let joining = [2, 3].map(|id| start(options(id, &peers).join(true)));
    for (id, address) in &peers[1..] {
        let add = ["node", "add", &id.to_string(), &address.to_string(), "--store", &at];
        wait_until("the node is added", || run(add).status.success());
    }
    for plan in ["second.json", "third.json"] {
        ask(&["shard", "plan", "--output-file", &path(plan)]);
        ask(&["shard", "apply", &path(plan)]);
    }
    let [second, third] = joining.map(|it| runtime.block_on(it).unwrap().unwrap());
    runtime.block_on(first.close()).unwrap();
    let first = runtime.block_on(start(options(1, &peers))).unwrap().unwrap();
    wait_until("the cluster is healthy", || {
        run(["cluster", "status", "--store", &at]).status.success()
    });
    let nodes: Value = serde_json::from_str(&ask(&["node", "list", "--output", "json"])).unwrap();
    assert!((0..3).all(|at| nodes[at]["replicas"].as_u64() > Some(0)), "{nodes}");

    runtime.block_on(third.put("greeting", "again", None)).unwrap();
    ask(&["backup", "create", &path("backup.sbb")]);
    for store in [first, second, third] {
        runtime.block_on(store.close()).unwrap();
    }
    run_successfully(["backup", "restore", &path("backup.sbb"), "--data", &path("restored")]);
    let restored = start(ClusterOptions::new(1, path("restored"), [peers[0]]));
    let restored = runtime.block_on(restored).unwrap().unwrap();
    assert_eq!(runtime.block_on(restored.get("greeting")).unwrap().as_deref(), Some(&b"again"[..]));
    runtime.block_on(restored.close()).unwrap();
}
