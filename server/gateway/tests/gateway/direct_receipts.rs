//! *Delivered* receipts that are not stored, on one gateway and on two.
//!
//! A receipt is stored whenever its message was fetched or an answer was late. So each test repeats
//! its exchange with new users until the receipt is direct.

use std::time::Duration;

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Ack, Hello, Receipt, Send, client_frame, server_frame::Frame},
    direct_receipt::is_direct,
    v1::{DeviceRef, stat_request},
};
use switchboard_device::new_message_id;
use switchboard_harness::with_timeout;
use switchboard_sdk::{Client, ClientOptions};
use tokio::time::sleep;

use crate::in_process::{TestCluster, TestGateway, start_gateway_named};
use crate::support::raw_device::{RawDevice, hello};
use crate::test_device::TestDevice;

/// A sender whose message the recipient has acknowledged.
struct Exchange {
    sender: RawDevice,
    sender_name: String,
    recipient: TestDevice,
    receipt: Receipt,
}

async fn log_in(gateway: &TestGateway, user: &str, accepts_direct_receipts: bool) -> RawDevice {
    let mut device = RawDevice::connect_to(gateway).await;
    let hello = Hello { accepts_direct_receipts, ..hello(user) };
    device.write_frame(client_frame::Frame::Hello(hello)).await;
    device
}

async fn next_receipt(device: &mut RawDevice) -> Receipt {
    loop {
        if let Frame::Receipt(receipt) = device.next_frame().await.expect("an open connection") {
            return receipt;
        }
    }
}

async fn exchange(from: &TestGateway, to: &TestGateway, accepts_direct_receipts: bool) -> Exchange {
    let message_id = Bytes::copy_from_slice(&new_message_id());
    let [sender_name, recipient_name] =
        ["alice", "bob"].map(|name| format!("{name}{message_id:x}"));
    let mut recipient = TestDevice::start(&recipient_name, vec![to.tcp_address()]);
    recipient.wait_for_backlog().await;
    let mut sender = log_in(from, &sender_name, accepts_direct_receipts).await;
    let to_user = recipient.user.clone();
    let send = Send { message_id: message_id.clone(), to_user, ..Send::default() };
    sender.write_frame(client_frame::Frame::Send(send)).await;
    let receipt = next_receipt(&mut sender).await;
    assert_eq!((&receipt.message_id, &receipt.by_user), (&message_id, &recipient.user));
    Exchange { sender, sender_name, recipient, receipt }
}

async fn exchange_until_direct(from: &TestGateway, to: &TestGateway) -> Exchange {
    with_timeout("a direct receipt", async {
        loop {
            let exchange = exchange(from, to, true).await;
            if is_direct(exchange.receipt.seq) {
                return exchange;
            }
        }
    })
    .await
}

async fn count_messages(store: &Client, user: Bytes) -> u64 {
    let device = Some(DeviceRef { user, device: 1 });
    let stats =
        store.stat(vec![stat_request::Item { device, ..Default::default() }]).await.unwrap();
    stats[0].messages
}

#[tokio::test]
async fn a_receipt_that_the_sender_acknowledges_is_never_stored() {
    let cluster = TestCluster::start().await;
    let second = start_gateway_named(cluster.store_address, "gateway-2").await;
    let store = [cluster.store_address.to_string()];
    let store = Client::connect(&store, ClientOptions::default()).unwrap();
    for gateway in [&cluster.gateway, &second] {
        let is_receipt_stored = async || {
            let mut exchange = exchange_until_direct(&cluster.gateway, gateway).await;
            let ack = Ack { up_to_seq: 0, seqs: vec![exchange.receipt.seq], ..<_>::default() };
            exchange.sender.write_frame(client_frame::Frame::Ack(ack)).await;
            while count_messages(&store, exchange.recipient.user.clone()).await > 0 {
                sleep(Duration::from_millis(20)).await;
            }
            count_messages(&store, exchange.sender_name.into()).await > 0
        };
        with_timeout("a receipt that is not stored", async { while is_receipt_stored().await {} })
            .await;
    }
    second.server.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_receipt_that_the_sender_does_not_acknowledge_is_stored() {
    let cluster = TestCluster::start().await;
    let mut exchange = exchange_until_direct(&cluster.gateway, &cluster.gateway).await;
    let stored = next_receipt(&mut exchange.sender).await;
    assert!(!is_direct(stored.seq));
    assert_eq!(stored, Receipt { seq: stored.seq, ..exchange.receipt });
    drop(exchange.sender);
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_sender_who_disconnects_before_the_acknowledgement_gets_the_receipt_later() {
    let cluster = TestCluster::start().await;
    let second = start_gateway_named(cluster.store_address, "gateway-2").await;
    let exchange = exchange_until_direct(&cluster.gateway, &second).await;
    drop(exchange.sender);
    let stored = next_receipt(&mut log_in(&second, &exchange.sender_name, true).await).await;
    assert_eq!(stored, Receipt { seq: stored.seq, ..exchange.receipt });
    second.server.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_replaced_connection_stores_the_receipts_that_have_no_answer() {
    let cluster = TestCluster::start().await;
    let mut exchange = exchange_until_direct(&cluster.gateway, &cluster.gateway).await;
    // The new connection acknowledges nothing, so only the old one can store the receipt.
    let recipient = std::str::from_utf8(&exchange.recipient.user).unwrap();
    let newer = log_in(&cluster.gateway, recipient, true).await;
    assert!(!is_direct(next_receipt(&mut exchange.sender).await.seq));
    drop((newer, exchange.sender));
    cluster.shutdown().await;
}

#[tokio::test]
async fn receipts_are_stored_unless_both_device_and_gateway_allow_direct_ones() {
    for (by_device, by_gateway) in [(false, true), (true, false)] {
        let cluster = TestCluster::start_with(|config| config.direct_receipts = by_gateway).await;
        for _ in 0..3 {
            let exchange = exchange(&cluster.gateway, &cluster.gateway, by_device).await;
            assert!(!is_direct(exchange.receipt.seq));
        }
        cluster.shutdown().await;
    }
}
