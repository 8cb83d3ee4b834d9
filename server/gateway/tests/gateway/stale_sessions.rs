//! Tests stale sessions: a session without a connection, a session replaced by a connection that
//! has already ended, and a session whose login was revoked.

use std::time::Duration;

use crate::in_process::TestCluster;
use crate::support::raw_device::RawDevice;
use crate::test_device::TestDevice;
use switchboard_api::{
    device::v1::{error::Code, redirect::Reason, server_frame::Frame},
    v1::{
        DeliverRequest, DeviceRef, ItemStatus, SessionInfo, claim_request,
        deliver_request::Replaced, delivery_service_client::DeliveryServiceClient,
    },
};
use switchboard_harness::with_timeout;
use switchboard_sdk::{Client, ClientOptions};
use tokio::time::sleep;

async fn find_session(cluster: &TestCluster, user: &str) -> SessionInfo {
    cluster.locate(user).await.pop().expect("a session")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_without_a_connection_ends_with_the_first_push() {
    let cluster = TestCluster::start().await;
    let mut alice = TestDevice::start("alice", vec![cluster.gateway.tcp_address()]);
    alice.wait_until_online().await;
    // A claim that the gateway does not know of, as if its answer was lost.
    let gateway = find_session(&cluster, "alice").await;
    let stores = [cluster.store_address.to_string()];
    let client = Client::connect(&stores, ClientOptions::default()).unwrap();
    let claim = claim_request::Item {
        device: Some(DeviceRef { user: "absent".into(), device: 1 }),
        connection_id: 1 << 40,
        ..claim_request::Item::default()
    };
    client.claim(gateway.gateway_id, gateway.incarnation, vec![claim]).await.unwrap();
    assert_eq!(cluster.locate("absent").await.len(), 1);
    alice.send_text("absent", "hello");
    with_timeout("the end of the session", async {
        while !cluster.locate("absent").await.is_empty() {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert_eq!(cluster.locate("alice").await, [gateway]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_or_erased_user_is_disconnected_before_the_call_returns() {
    let cluster = TestCluster::start().await;
    let stores = [cluster.store_address.to_string()];
    let client = Client::connect(&stores, ClientOptions::default()).unwrap();
    for erases in [false, true] {
        let mut bob = RawDevice::connect_as(&cluster, "bob").await;
        if erases {
            let erased = client.erase(vec!["bob".into()]).await.unwrap().remove(0);
            assert_eq!((erased.status(), erased.devices), (ItemStatus::Ok, 1));
        } else {
            let bob = DeviceRef { user: "bob".into(), device: 0 };
            let revoked = client.revoke(vec![bob]).await.unwrap().remove(0);
            assert_eq!((revoked.status(), revoked.sessions), (ItemStatus::Ok, 1));
        }
        assert_eq!(cluster.locate("bob").await, []);
        let Some(Frame::Error(error)) = bob.next_frame().await else { panic!("no error") };
        let reason = (error.code(), &error.message[..]);
        assert_eq!(reason, (Code::Unauthenticated, "the login was revoked"));
        assert_eq!(bob.next_frame().await, None);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_replaced_by_an_ended_connection_connects_again() {
    let cluster = TestCluster::start().await;
    let address = cluster.gateway.listener_address("gateway-grpc");
    let mut gateway = DeliveryServiceClient::connect(format!("http://{address}")).await.unwrap();
    for (is_successor_gone, reason) in [(true, Reason::LeaseLost), (false, Reason::Replaced)] {
        let mut bob = RawDevice::connect_as(&cluster, "bob").await;
        let SessionInfo { device, connection_id, epoch, .. } = find_session(&cluster, "bob").await;
        // The notice that another gateway sends after a claim.
        let replaced = vec![Replaced { device, connection_id, epoch, gone: is_successor_gone }];
        let notice = DeliverRequest { replaced, ..DeliverRequest::default() };
        gateway.deliver(tokio_stream::once(notice)).await.unwrap();
        let Some(Frame::Redirect(redirect)) = bob.next_frame().await else { panic!("no redirect") };
        assert_eq!((redirect.reason(), redirect.retry_after_ms), (reason, 0));
    }
    cluster.shutdown().await;
}
