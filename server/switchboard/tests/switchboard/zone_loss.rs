//! Loses each of three zones in turn, with its store nodes and its gateway.

use std::path::Path;

use serde_json::Value;
use switchboard_device::{DeviceOptions, Event};
use switchboard_harness::{Operator, TIMEOUT, TestProcess, store_addresses, wait_until};
use tokio::runtime::Runtime;

use crate::support::{binary, start_cluster_with_settings, start_gateway, start_server};
use crate::test_device::TestDevice;

/// The zones of nodes 1 to 5. The first has most nodes, and at first all replicas.
const ZONE_OF_NODE: [usize; 5] = [0, 0, 0, 1, 2];
const ZONES: usize = 3;
const SHARDS: u32 = 2;
/// No lease ends only because the machine is slow.
const SETTINGS: &str = "lease_ms = 600000";

async fn connect(user: String, gateway: &TestProcess) -> TestDevice {
    let gateways = vec![gateway.arg("--listen-tcp").parse().unwrap()];
    let mut device = TestDevice::from_options(DeviceOptions::new(user, 1, gateways));
    device.wait_until_online().await;
    device
}

async fn expect_on_first_connection(device: &mut TestDevice, text: &str) {
    loop {
        match device.next_event().await {
            Event::Message(message) => return assert_eq!(message.body, text),
            closed @ Event::Offline { .. } => panic!("{:?}: {closed:?}", device.user),
            _ => {}
        }
    }
}

fn user_in_shard(prefix: &str, shard: u32) -> String {
    let mut names = (0..u32::MAX).map(|number| format!("{prefix}-{number}"));
    names.find(|name| switchboard_api::shard_of(name.as_bytes(), SHARDS) == shard).unwrap()
}

/// Follows the manual: adds the nodes with their zones, and applies plans until nothing is left.
fn start_stores_in_zones(dir: &Path) -> Vec<TestProcess> {
    let path = |name: &str| dir.join(name).display().to_string();
    let mut stores = start_cluster_with_settings(SETTINGS, dir, SHARDS);
    let operator = Operator::new(binary(), store_addresses(&stores));
    let operate = |args: &[&str]| operator.run([args, &["--output", "json"]].concat().as_slice());
    for id in ["4", "5"] {
        let args = ["--config", &path("store.toml"), "--node-id", id, "--data", &path(id)];
        stores.push(start_server("store", &args, &["--listen", "--http"]));
    }
    for (index, store) in stores.iter().enumerate() {
        let id = (index + 1).to_string();
        let zone = ZONE_OF_NODE[index].to_string();
        let add = ["node", "add", &id, &store.arg("--listen"), "--zone", &zone];
        wait_until("the node has its zone", || operate(&add).status.success());
    }
    let has_three_voters = |group: &str| {
        let line = format!("switchboard_store_voters{{shard=\"{group}\"}} 3\n");
        stores[3..].iter().all(|store| store.metrics().contains(&line))
    };
    wait_until("each shard has a replica in each zone", || {
        operate(&["shard", "plan", "--output-file", &path("plan.json")]);
        operate(&["shard", "apply", &path("plan.json")]).status.success()
            && (0..SHARDS).all(|shard| has_three_voters(&shard.to_string()))
    });
    wait_until("the meta group has a voter in each zone", || {
        let nodes: Value =
            serde_json::from_slice(&operate(&["node", "list"]).stdout).unwrap_or_default();
        let voters = (0..stores.len()).filter(|index| nodes[index]["meta_voter"] == true);
        voters.map(|index| ZONE_OF_NODE[index]).eq(0..ZONES) && has_three_voters("meta")
    });
    stores
}

fn start_gateway_in_zone(zone: usize, stores: &[TestProcess]) -> TestProcess {
    let name = format!("gateway-{zone}");
    let flags = ["--name", &name, "--with-chat", "--chat-port", "0"];
    let mut gateway = start_gateway(&store_addresses(stores), &flags);
    gateway.wait_ready().unwrap();
    gateway
}

fn finish<T>(runtime: &Runtime, step: impl Future<Output = T>) -> T {
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, step).await }).expect("the step ends")
}

#[test]
fn the_loss_of_any_zone_loses_no_message_and_closes_no_connection_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let mut stores = start_stores_in_zones(dir.path());
    let mut gateways: Vec<_> =
        (0..ZONES).map(|zone| start_gateway_in_zone(zone, &stores)).collect();
    for lost in 0..ZONES {
        let [mut alice, mut bob] = [0, 1].map(|shard| {
            let user = user_in_shard(&format!("online-{lost}"), shard);
            let gateway = &gateways[(lost + 1 + shard as usize) % ZONES];
            finish(&runtime, connect(user, gateway))
        });
        let absent = [0, 1].map(|shard| user_in_shard(&format!("absent-{lost}"), shard));
        absent.iter().for_each(|user| finish(&runtime, alice.send_and_wait(user, "before")));

        let nodes = || (0..ZONE_OF_NODE.len()).filter(|node| ZONE_OF_NODE[*node] == lost);
        nodes().for_each(|node| stores[node].kill().unwrap());
        gateways[lost].kill().unwrap();
        absent.iter().for_each(|user| finish(&runtime, alice.send_and_wait(user, "after")));
        // A replacement gets a lease only from a working meta group, which also renews the others.
        gateways[lost] = start_gateway_in_zone(lost, &stores);
        for user in absent {
            finish(&runtime, async {
                let mut returned = connect(user, &gateways[lost]).await;
                expect_on_first_connection(&mut returned, "before").await;
                expect_on_first_connection(&mut returned, "after").await;
            });
        }
        finish(&runtime, async {
            tokio::join!(
                alice.send_and_wait(&bob.user, "to bob"),
                bob.send_and_wait(&alice.user, "to alice")
            );
            expect_on_first_connection(&mut bob, "to bob").await;
            expect_on_first_connection(&mut alice, "to alice").await;
        });
        nodes().for_each(|node| stores[node].restart().unwrap());
    }
}
