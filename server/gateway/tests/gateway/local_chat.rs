//! A gateway and a chat that share a process and exchange messages in memory.

use std::net::TcpListener;

use switchboard_chat::ChatConfig;
use switchboard_device::Event;
use switchboard_gateway::GatewayConfig;
use switchboard_harness::{ANY_PORT, with_timeout};
use switchboard_transport::InProcessNetwork;

use crate::in_process::{TestGateway, gateway_config, start_ready_store};
use crate::test_device::TestDevice;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_receipts_pass_although_neither_server_answers_at_its_address() {
    let data = tempfile::tempdir().unwrap();
    let (store, store_address) = start_ready_store(data.path(), |_| {}).await;
    let silent = [(); 2].map(|()| TcpListener::bind(ANY_PORT).unwrap());
    let advertise = |index: usize| Some(silent[index].local_addr().unwrap().to_string());
    let local = InProcessNetwork::default();
    let config = ChatConfig {
        store: vec![store_address.to_string()],
        listen: ANY_PORT,
        http: ANY_PORT,
        advertise: advertise(0),
        ..ChatConfig::default()
    };
    let chat = switchboard_chat::start_in(config, local.clone()).await.unwrap();
    let config =
        GatewayConfig { advertise: advertise(1), ..gateway_config(store_address, "gateway-1") };
    let server = switchboard_gateway::start_in(config, local).await.unwrap();
    let gateway = TestGateway { server };

    let mut alice = TestDevice::start("alice", vec![gateway.tcp_address()]);
    let mut bob = TestDevice::start("bob", vec![gateway.tcp_address()]);
    bob.wait_for_backlog().await;
    let id = alice.send_text("bob", "hello");
    assert_eq!(bob.next_message().await.message_id, id);
    let receipt = alice.wait_for("a receipt", |event| match event {
        Event::Receipt { message_id, .. } => Some(message_id),
        _ => None,
    });
    assert_eq!(receipt.await, id);
    // The store does call the chat's address, to ask whether it has a webhook.
    silent[1].set_nonblocking(true).unwrap();
    assert!(silent[1].accept().is_err(), "the chat has connected over the network");

    drop((alice, bob));
    with_timeout("the gateway's shutdown", gateway.server.shutdown()).await;
    with_timeout("the chat's shutdown", chat.shutdown()).await;
    with_timeout("the store's shutdown", store.shutdown()).await;
}
