//! A gateway and a chat whose store is simulated, so that another cell can hang at an exact moment.

use switchboard_api::{
    device::v1::{
        Hello, KeyRequest, Send, client_frame, error::Code, key_request::Request,
        key_response::Response, server_frame::Frame,
    },
    v1::{DevicesRequest, enqueue_request},
};
use switchboard_harness::with_timeout;

use crate::{
    fake_store::{
        FakeStore,
        cells::{FAR_SHARD, HOME_SHARD, THIRD_SHARD, user_in},
    },
    in_process::{TestGateway, start_chat_named, start_gateway_named},
    support::raw_device::{RawDevice, hello},
    test_device::TestDevice,
};

const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

async fn say_hello(gateway: &TestGateway, user: &str) -> RawDevice {
    let mut device = RawDevice::connect_to(gateway).await;
    device
        .write_frame(client_frame::Frame::Hello(Hello { parks_sends: true, ..hello(user) }))
        .await;
    device
}

async fn log_in(gateway: &TestGateway, user: &str) -> RawDevice {
    let mut device = say_hello(gateway, user).await;
    assert!(matches!(device.next_frame().await, Some(Frame::Welcome(_))));
    assert!(matches!(device.next_frame().await, Some(Frame::Drained(_))));
    device
}

async fn send(device: &mut RawDevice, n: u8, to: &str) {
    let message_id = vec![n; 16].into();
    let body = vec![n].into();
    let send = Send { message_id, to_user: to.to_owned().into(), body, ..Send::default() };
    device.write_frame(client_frame::Frame::Send(send)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cell_that_hangs_and_is_then_lost_holds_up_no_other_traffic() {
    let store = FakeStore::start().await;
    let cells = &store.shared.cells;
    cells.add_with_far_hanging();
    let chat = start_chat_named(store.shared.address, "chat").await;
    let gateway = start_gateway_named(store.shared.address, "gateway").await;
    let far = user_in(FAR_SHARD, 0);
    // As many batches of claims as may be in flight.
    let mut guests = Vec::new();
    for n in 1..=16 {
        guests.push(say_hello(&gateway, &user_in(FAR_SHARD, n)).await);
        with_timeout("a claim", cells.wait_for_hanging_requests(n)).await;
    }
    let mut waiting = log_in(&gateway, &user_in(HOME_SHARD, 0)).await;
    send(&mut waiting, 1, &far).await;
    with_timeout("an enqueue", cells.wait_for_hanging_requests(17)).await;
    let mut alice = log_in(&gateway, &user_in(HOME_SHARD, 1)).await;
    for (n, user) in [(2, user_in(HOME_SHARD, 2)), (3, user_in(THIRD_SHARD, 0))] {
        let mut recipient = log_in(&gateway, &user).await;
        send(&mut alice, n, &user).await;
        assert!(matches!(alice.next_frame().await, Some(Frame::Accepted(_))));
        assert!(matches!(recipient.next_frame().await, Some(Frame::Deliver(_))));
    }

    cells.lose_far();
    // The simulated store has no keys, so the answer is another error until the cell is cut off.
    let request = Some(Request::Devices(DevicesRequest { user: far.clone().into() }));
    with_timeout("the cell is cut off", async {
        loop {
            let request = KeyRequest { id: 1, request: request.clone(), ..Default::default() };
            alice.write_frame(client_frame::Frame::KeyRequest(request)).await;
            let Some(Frame::KeyResponse(answer)) = alice.next_frame().await else { panic!() };
            if matches!(answer.response, Some(Response::Error(it)) if it.message.contains("of this user")) {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    say_hello(&gateway, &far).await.expect_close(Code::Unavailable).await;
    send(&mut alice, 4, &far).await;
    let error = alice.next_error().await;
    assert_eq!((error.code(), error.retry_after_ms), (Code::Unavailable, 1_000));

    cells.heal();
    for (device, n) in [(&mut waiting, 1), (&mut alice, 4)] {
        with_timeout("the send is accepted", async {
            send(device, n, &far).await;
            while !matches!(device.next_frame().await, Some(Frame::Accepted(_))) {
                tokio::time::sleep(PAUSE).await;
                send(device, n, &far).await;
            }
        })
        .await;
    }
    assert_eq!(store.bodies(&far), [&[1][..], &[4]]);
    drop((guests, waiting, alice));
    gateway.server.shutdown().await;
    chat.shutdown().await;
}

/// Like a store of release 0.2, the simulated one has no `GatewayEventService`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushed_and_unpushed_messages_arrive_after_the_gateway_has_got_another_id() {
    let store = FakeStore::with_lease(6_000).await;
    let chat = start_chat_named(store.shared.address, "chat").await;
    let gateway = start_gateway_named(store.shared.address, "gateway").await;
    let mut bob = TestDevice::start("bob", vec![gateway.tcp_address()]);
    bob.wait_until_online().await;
    let new_id = 2 << 24 | 1;
    store.shared.change_gateways(|stored| {
        let entry = stored.gateways.iter_mut().find(|it| it.name == "gateway").unwrap();
        entry.gateway_id = new_id;
        entry.live = false;
    });
    let session = || store.shared.stored.lock().sessions.get(&b"bob"[..]).cloned();
    while session().is_none_or(|it| it.gateway_id != new_id) {
        bob.wait_until_online().await;
    }
    let to = session().unwrap().device;
    let alice = TestDevice::start("alice", vec![gateway.tcp_address()]);
    alice.send_text("bob", "pushed");
    assert_eq!(bob.next_message().await.body, "pushed");
    let message_id = vec![1; 16].into();
    let body = "found".into();
    store.shared.enqueue(vec![enqueue_request::Item {
        from: to.clone(),
        to,
        message_id,
        body,
        ..<_>::default()
    }]);
    assert_eq!(bob.next_message().await.body, "found");
    gateway.server.shutdown().await;
    chat.shutdown().await;
}
