//! An operator drains a gateway: its devices move to another one, unless the drain is aborted.

use std::time::Duration;

use crate::in_process::{TestCluster, start_gateway_named};
use crate::test_device::TestDevice;
use switchboard_api::v1::{DrainRequest, DrainResponse, drain_service_client::DrainServiceClient};
use switchboard_harness::with_timeout;
use tonic::{Code, Streaming};

async fn drain(cluster: &TestCluster, rate_per_s: u32) -> Streaming<DrainResponse> {
    let address = cluster.gateway.listener_address("gateway-grpc");
    let mut gateway = DrainServiceClient::connect(format!("http://{address}")).await.unwrap();
    gateway.drain(DrainRequest { rate_per_s }).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_gateway_has_no_devices_and_accepts_none() {
    const DEVICES: usize = 12;
    let cluster = TestCluster::start().await;
    let other = start_gateway_named(cluster.store_address, "gateway-2").await;
    let mut devices: Vec<_> = (0..DEVICES)
        .map(|n| TestDevice::start(&format!("user-{n}"), vec![cluster.gateway.tcp_address()]))
        .collect();
    for device in &mut devices {
        device.wait_until_online().await;
    }
    let mut answers = drain(&cluster, 1_000).await;
    let last = with_timeout("the end of the drain", async {
        loop {
            let answer = answers.message().await.unwrap().expect("a last response with `done`");
            assert_eq!(answer.connections, DEVICES as u64);
            if answer.done {
                return answer;
            }
        }
    });
    assert_eq!(last.await.left, 0);
    assert!(with_timeout("the end of the stream", answers.message()).await.unwrap().is_none());
    // A new device is redirected, and logs in at the other gateway.
    let gateways = vec![cluster.gateway.tcp_address(), other.tcp_address()];
    let mut late = TestDevice::start("late", gateways);
    late.wait_until_online().await;
    let address = cluster.gateway.listener_address("gateway-grpc");
    let mut gateway = DrainServiceClient::connect(format!("http://{address}")).await.unwrap();
    let again = gateway.drain(DrainRequest::default()).await.unwrap_err();
    assert_eq!(again.code(), Code::FailedPrecondition);
    with_timeout("the other gateway's shutdown", other.server.shutdown()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_is_aborted_when_its_caller_disconnects() {
    let cluster = TestCluster::start().await;
    let mut devices: Vec<_> = (0..3)
        .map(|n| TestDevice::start(&format!("user-{n}"), vec![cluster.gateway.tcp_address()]))
        .collect();
    for device in &mut devices {
        device.wait_until_online().await;
    }
    // The drain is so slow that no device is redirected before it is aborted.
    let mut answers = drain(&cluster, 1).await;
    let first = with_timeout("the first answer", answers.message()).await.unwrap().unwrap();
    assert!(!first.done);
    drop(answers);
    let mut late = TestDevice::start_with("late", vec![cluster.gateway.tcp_address()], |options| {
        options.backoff = (Duration::from_millis(5), Duration::from_millis(50));
    });
    late.wait_until_online().await;
    cluster.shutdown().await;
}
