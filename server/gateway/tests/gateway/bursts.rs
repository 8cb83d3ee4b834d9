//! Tests of many logins or frames that arrive at once.

use bytes::BytesMut;
use futures::future::join_all;
use switchboard_api::{
    device::v1::{ClientFrame, Send, client_frame, server_frame::Frame},
    frame,
};
use tokio::io::AsyncWriteExt as _;

use crate::support::{TestCluster, raw_device::RawDevice};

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
