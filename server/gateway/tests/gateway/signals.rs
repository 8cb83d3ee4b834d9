//! Signals between devices, on one gateway and on two.

use std::time::{Duration, Instant};

use crate::in_process::{TestCluster, TestGateway, start_gateway_named};
use crate::support::raw_device::RawDevice;
use crate::test_device::TestDevice;
use bytes::Bytes;
use switchboard_api::{
    device::v1::{Send, SendSignal, client_frame, error::Code, server_frame::Frame},
    limits::{SIGNAL_BYTES_MAX, SIGNALS_BURST, SIGNALS_PER_SECOND},
};
use switchboard_device::{Device, DeviceOptions, Event, new_message_id};
use switchboard_harness::with_timeout;
use switchboard_messenger::{DatabaseKey, Messenger, MessengerEvent, Update};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::sleep};

fn signal(to_user: &'static str, body: impl Into<Bytes>) -> client_frame::Frame {
    client_frame::Frame::Signal(SendSignal { to_user: to_user.into(), body: body.into() })
}

async fn connect(gateway: &TestGateway, user: &str, number: u16) -> TestDevice {
    let gateways = vec![gateway.tcp_address()];
    let mut device = TestDevice::start_with(user, gateways, |options| options.device = number);
    device.device.receive_signals();
    device.wait_for_backlog().await;
    device
}

/// Repeats `send` until `arrival` resolves, because signals may be lost.
async fn repeat_until<T>(mut send: impl AsyncFnMut(), arrival: impl Future<Output = T>) -> T {
    let mut arrival = Box::pin(arrival);
    loop {
        send().await;
        tokio::select! {
            arrived = &mut arrival => return arrived,
            () = sleep(Duration::from_millis(500)) => {}
        }
    }
}

#[tokio::test]
async fn a_signal_reaches_the_connected_devices_that_accept_signals_and_is_not_stored() {
    let cluster = TestCluster::start().await;
    let second = start_gateway_named(cluster.store_address, "gateway-2").await;
    let mut alice = RawDevice::connect_as(&cluster, "alice").await;
    let mut without_signals = RawDevice::connect_as(&cluster, "bob").await;
    alice.write_frame(signal("carol", "for an offline user")).await;
    let body = Bytes::from(vec![7; SIGNAL_BYTES_MAX]);
    let expected = Event::Signal { from_user: "alice".into(), from_device: 1, body: body.clone() };
    for (gateway, number) in [(&cluster.gateway, 2), (&second, 3)] {
        let mut bob = connect(gateway, "bob", number).await;
        let send = async || alice.write_frame(signal("bob", body.clone())).await;
        assert_eq!(repeat_until(send, bob.next_event()).await, expected);
    }
    // Neither Alice nor the device without signals has got a frame, and Carol's mailbox is empty.
    alice.check_gateway_answers().await;
    without_signals.check_gateway_answers().await;
    drop((alice, without_signals, RawDevice::connect_as(&cluster, "carol").await));
    second.server.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn signals_beyond_their_rate_are_dropped_and_do_not_count_as_sends() {
    let cluster =
        TestCluster::start_with(|it| (it.sends_per_second, it.sends_burst) = (1, 1)).await;
    let mut alice = RawDevice::connect_as(&cluster, "alice").await;
    let mut bob = connect(&cluster.gateway, "bob", 1).await;
    let started_at = Instant::now();
    for _ in 0..5 * SIGNALS_BURST {
        alice.write_frame(signal("bob", "one of many")).await;
    }
    let message_id = new_message_id().to_vec().into();
    let send = Send { message_id, to_user: "carol".into(), ..Send::default() };
    alice.write_frame(client_frame::Frame::Send(send)).await;
    assert!(matches!(alice.next_frame().await, Some(Frame::Accepted(_))));
    let seconds = started_at.elapsed().as_secs() as u32 + 1;
    let mut count: u32 = 0;
    let arrival = bob.wait_for("the last signal", |event| {
        let Event::Signal { body, .. } = event else { return None };
        count += u32::from(body != "last");
        (body == "last").then_some(())
    });
    repeat_until(async || alice.write_frame(signal("bob", "last")).await, arrival).await;
    assert!(count <= SIGNALS_BURST + seconds * SIGNALS_PER_SECOND, "{count} in {seconds} s");
    drop(alice);
    cluster.shutdown().await;
}

#[tokio::test]
async fn an_invalid_signal_ends_the_connection() {
    let cluster = TestCluster::start().await;
    let too_large = signal("bob", vec![0; SIGNAL_BYTES_MAX + 1]);
    for (frame, code) in [(too_large, Code::TooLarge), (signal("", "typing"), Code::Invalid)] {
        let mut alice = RawDevice::connect_as(&cluster, "alice").await;
        alice.write_frame(frame).await;
        alice.expect_close(code).await;
    }
    cluster.shutdown().await;
}

async fn open_messenger(
    gateway: &TestGateway,
    user: &'static str,
    data: &TempDir,
) -> (Messenger, mpsc::Receiver<Update>) {
    let options = DeviceOptions::new(user, 1, vec![gateway.tcp_address()]);
    let device = Device::start(DeviceOptions { manual_ack: true, ..options });
    let path = data.path().join(user);
    let key = DatabaseKey::create();
    let (messenger, mut updates) = Messenger::open(user, 1, &path, &key, device).await.unwrap();
    wait_for(&mut updates, |event| *event == MessengerEvent::Linked).await;
    (messenger, updates)
}

async fn wait_for(
    updates: &mut mpsc::Receiver<Update>,
    is_expected: impl Fn(&MessengerEvent) -> bool,
) {
    loop {
        let update = with_timeout("an update", updates.recv()).await.unwrap();
        if matches!(update, Update::Messenger(event) if is_expected(&event)) {
            return;
        }
    }
}

#[tokio::test]
async fn messengers_on_two_gateways_see_typing_and_presence() {
    let cluster = TestCluster::start().await;
    let data = tempfile::tempdir().unwrap();
    let second = start_gateway_named(cluster.store_address, "gateway-2").await;
    let (alice, mut alice_updates) = open_messenger(&cluster.gateway, "alice", &data).await;
    let (bob, mut bob_updates) = open_messenger(&second, "bob", &data).await;
    for (from, to, updates) in
        [(&alice, "bob", &mut bob_updates), (&bob, "alice", &mut alice_updates)]
    {
        from.allow_presence(true).await.unwrap();
        from.send(to, "hello").await.unwrap();
        wait_for(updates, |event| matches!(event, MessengerEvent::Message(_))).await;
    }
    alice.watch_presence(vec!["bob".into()]).await.unwrap();
    let present = MessengerEvent::Presence { user: "bob".into(), is_present: true };
    wait_for(&mut alice_updates, |event| *event == present).await;

    let typing = |is_typing: bool| MessengerEvent::Typing { user: "alice".into(), is_typing };
    let arrival = wait_for(&mut bob_updates, |event| *event == typing(true));
    repeat_until(async || alice.set_typing("bob", true).await.unwrap(), arrival).await;
    // Without a connection, only Bob's timer can end the typing.
    bob.connection().go_offline(switchboard_device::Offline::Drop).await;
    wait_for(&mut bob_updates, |event| *event == typing(false)).await;
    second.server.shutdown().await;
    cluster.shutdown().await;
}
