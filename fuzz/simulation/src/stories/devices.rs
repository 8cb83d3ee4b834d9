//! Stories of devices at Switchboard's own gateways, with the client library.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use parking_lot::Mutex;
use switchboard_campaign::checks::{DELIVERY_TIMEOUT, Guarantee, SEND_TIMEOUT};
use switchboard_device::{
    Device, DeviceOptions, Event, GatewayAddress, Offline, Outgoing, new_message_id,
};
use tokio::sync::mpsc::Receiver;
use tokio::time::{sleep, timeout};

use super::scene::{Scene, up_to_ms};
use crate::cluster::list_addresses;
use crate::host::{Host, Port};

/// An impatient device gives its login up within this time.
const PATIENCE_MS_MAX: u64 = 4_000;
/// The default lets a device stay away for longer than the stories wait.
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) fn device_options(user: &str, gateways: &[Host]) -> DeviceOptions {
    let addresses = list_addresses(gateways, Port::Devices).into_iter().map(GatewayAddress::Tcp);
    let mut options = DeviceOptions::new(user.to_owned(), 1, addresses.collect());
    options.backoff.1 = RECONNECT_PAUSE_MAX;
    options
}

pub(super) fn shuffle_gateways() -> [Host; 2] {
    let [first, second] = Host::GATEWAYS;
    if rand::random() { [first, second] } else { [second, first] }
}

/// Returns false if an attempt to connect has failed first.
async fn wait_until_online(events: &mut Receiver<Event>) -> bool {
    let mut is_first_attempt = true;
    while let Some(event) = events.recv().await {
        match event {
            Event::Online { .. } => break,
            Event::Offline { .. } => is_first_attempt = false,
            _ => {}
        }
    }
    is_first_attempt
}

/// Logs in and leaves again, or gives the login up. Returns true if its only login was answered.
async fn come_and_go(scene: Scene, gateway: Host) -> bool {
    let (device, mut events) = Device::start(device_options(scene.user, &[gateway]));
    let online = timeout(up_to_ms(PATIENCE_MS_MAX), wait_until_online(&mut events)).await;
    let mut was_answered = online == Ok(true);
    if was_answered {
        sleep(up_to_ms(1_000)).await;
    }
    while let Ok(event) = events.try_recv() {
        was_answered &= !matches!(event, Event::Offline { .. });
    }
    device.go_offline(Offline::Drop).await;
    was_answered
}

/// A device leaves and never returns. No late claim may give it a session.
pub(super) async fn visit(scene: Scene) -> Result<()> {
    come_and_go(scene, shuffle_gateways()[0]).await;
    scene.check_offline().await;
    Ok(())
}

/// A device leaves, and stays at the other gateway. It is not replaced there, and gets its messages.
pub(super) async fn change_gateway(scene: Scene) -> Result<()> {
    let [first, second] = shuffle_gateways();
    let was_answered = come_and_go(scene, first).await;
    let (device, mut events) = Device::start(device_options(scene.user, &[second]));
    // A claim that was given up may still take effect until its gateway has cancelled it.
    let may_be_replaced = Mutex::new(!was_answered);
    let has_message = Mutex::new(false);
    let follow = async {
        while let Some(event) = events.recv().await {
            match event {
                Event::Offline { replaced: true, .. } if *may_be_replaced.lock() => {
                    device.go_online()
                }
                Event::Offline { replaced: true, .. } => {
                    scene.check(Guarantee::OneConnection, false, "the only connection is replaced");
                }
                Event::Message(_) => *has_message.lock() = true,
                _ => {}
            }
        }
    };
    let send_and_wait = async {
        if !was_answered {
            scene.world.timeline.wait_for_background_calls().await;
            *may_be_replaced.lock() = false;
        }
        scene.wait_for_late_attempts().await;
        let directory = scene.world.operator.directory();
        scene.insist(|| directory.send(("sender", 1), 1, scene.user, "are you there?")).await?;
        let observe = || async {
            if *has_message.lock() { Ok(()) } else { Err("a message does not arrive".to_owned()) }
        };
        scene.check_eventually(Guarantee::NothingMissed, DELIVERY_TIMEOUT, observe).await;
        Ok(())
    };
    tokio::select! {
        result = send_and_wait => result,
        () = follow => unreachable!("the device runs until it is dropped"),
    }
}

/// A device that knows both gateways writes at a steady pace. Each message is accepted in time.
pub(super) async fn keep_writing(scene: Scene) -> Result<()> {
    const MESSAGES: u32 = 4;
    const SEND_INTERVAL: Duration = Duration::from_millis(700);
    let (device, _events) = &Device::start(device_options(scene.user, &Host::GATEWAYS));
    let send = |number: u32| async move {
        sleep(number * SEND_INTERVAL).await;
        let message = Outgoing {
            message_id: new_message_id(),
            to_user: format!("{}-friend", scene.user).into(),
            to_device: 0,
            ttl_ms: 0,
            body: "hello".into(),
        };
        let began = Instant::now();
        let result = device.send(message).await;
        let time = began.elapsed();
        let is_in_time = time <= SEND_TIMEOUT || !scene.world.timeline.was_service_due(began);
        let violation = format!("a send returns {result:?} after {time:.1?}");
        scene.check(Guarantee::SendsAccepted, result.is_ok() && is_in_time, violation);
        result
    };
    try_join_all((0..MESSAGES).map(send)).await?;
    Ok(())
}
