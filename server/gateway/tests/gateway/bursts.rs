//! Tests of many logins or frames that arrive at once.

use bytes::BytesMut;
use futures::future::join_all;
use switchboard_api::{
    device::v1::{
        ClientFrame, Send, client_frame, error::Code, redirect::Reason, server_frame::Frame,
    },
    frame,
};
use tokio::io::AsyncWriteExt as _;

use crate::in_process::{TestCluster, start_gateway_named};
use crate::support::raw_device::{RawDevice, hello};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logins_beyond_the_budget_wait_and_are_not_refused() {
    let cluster = TestCluster::start_with_store(|it| it.logins_per_second = 500).await;
    let users = Vec::from_iter((0..200).map(|number| format!("user-{number}")));
    for mut device in join_all(users.iter().map(|it| RawDevice::connect_as(&cluster, it))).await {
        device.check_gateway_answers().await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_of_many_turns_arrive_although_the_end_of_the_socket_follows_them() {
    let cluster = TestCluster::start().await;
    let mut alice = RawDevice::connect_as(&cluster, "alice").await;
    let users = Vec::from_iter((0..100).map(|number| format!("user-{number}")));
    let recipients = join_all(users.iter().map(|it| RawDevice::connect_as(&cluster, it))).await;
    let mut bytes = BytesMut::new();
    for (user, number) in users.into_iter().zip(1..) {
        let send =
            Send { message_id: vec![number; 16].into(), to_user: user.into(), ..<_>::default() };
        frame::encode(&ClientFrame { frame: Some(client_frame::Frame::Send(send)) }, &mut bytes)
            .unwrap();
    }
    alice.write_bytes(&bytes).await;
    alice.stream.shutdown().await.unwrap();
    for mut recipient in recipients {
        assert!(matches!(recipient.next_frame().await, Some(Frame::Deliver(_))));
    }
    drop(alice);
    cluster.shutdown().await;
}

async fn begin_login(cluster: &TestCluster, user: &str) -> RawDevice {
    let mut device = RawDevice::connect(cluster).await;
    device.write_frame(client_frame::Frame::Hello(hello(user))).await;
    device
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_that_has_waited_replaces_an_older_one_but_no_newer_one() {
    let cluster = TestCluster::start_with_store(|config| config.logins_per_second = 500).await;
    let other = start_gateway_named(cluster.store_address, "gateway-2").await;
    let log_in_elsewhere = async |user| {
        let mut device = RawDevice::connect_to(&other).await;
        device.log_in(user).await;
        device
    };
    let mut older_alice = log_in_elsewhere("alice").await;
    let mut crowd = Vec::new();
    for _ in 0..600 {
        crowd.push(RawDevice::connect(&cluster).await);
    }
    for (number, device) in crowd.iter_mut().enumerate() {
        device.write_frame(client_frame::Frame::Hello(hello(&format!("user-{number}")))).await;
    }
    let mut waiting_alice = begin_login(&cluster, "alice").await;
    let mut waiting_bob = begin_login(&cluster, "bob").await;
    // The gateway has read those two when it refuses a later one.
    begin_login(&cluster, "").await.expect_close(Code::Invalid).await;
    let mut newer_bob = log_in_elsewhere("bob").await;

    assert!(matches!(waiting_alice.next_frame().await, Some(Frame::Welcome(_))));
    let Some(Frame::Redirect(redirect)) = older_alice.next_frame().await else { panic!() };
    assert_eq!(redirect.reason(), Reason::Replaced);
    // On a slow machine, the waiting login has had its turn first.
    if let Some(Frame::Error(error)) = waiting_bob.next_frame().await {
        assert_eq!(error.code(), Code::Unavailable);
    }
    let busy_gateway_id = cluster.locate("alice").await[0].gateway_id;
    assert_ne!(cluster.locate("bob").await[0].gateway_id, busy_gateway_id);
    newer_bob.check_gateway_answers().await;
    drop((crowd, older_alice, waiting_alice, waiting_bob, newer_bob));
    other.server.shutdown().await;
    cluster.shutdown().await;
}
