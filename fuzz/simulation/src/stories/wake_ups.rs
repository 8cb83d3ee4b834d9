//! Stories of devices that get a message while they are connected, and then leave.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use switchboard_campaign::checks::{DELIVERY_TIMEOUT, Guarantee};
use switchboard_device::{Device, DeviceOptions, Event, Offline};
use tokio::time::{sleep, timeout};

use super::devices::{device_options, shuffle_gateways};
use super::scene::{Scene, up_to_ms};

const PUSH_TOKEN: &str = "token";
/// A phone stays this long at most. Meanwhile its gateway may lose its lease.
const STAY_MS_MAX: u64 = 8_000;
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);
const OFFLINE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A phone or a tab at an app is woken if it has not acknowledged its message, and otherwise not.
pub(super) async fn leave_app(scene: Scene) -> Result<()> {
    let since = Instant::now();
    let gateway = &scene.here.gateway;
    let now = SystemTime::now();
    let connection = if rand::random() {
        gateway.connect_with_push_token((scene.user, 2), now, PUSH_TOKEN).await?
    } else {
        gateway.connect_shared_with_push_token(scene.user, now, PUSH_TOKEN).await?
    };
    scene.insist(|| scene.here.directory.send(("sender", 1), 1, scene.user, "hello")).await?;
    let sessions = scene.locate().await?;
    ensure!(!sessions.is_empty(), "the session may have ended before the message");

    if rand::random_bool(0.75) {
        let _ = timeout(up_to_ms(STAY_MS_MAX), connection.ended()).await;
        drop(connection);
        return check_woken(scene, since).await;
    }
    let message = connection.next().await?.context("the connection has ended")?;
    connection.ack(&message).await?;
    drop(connection);
    // An outage can hide a session, and then the message itself causes a wake-up.
    if scene.world.timeline.was_service_due(since) {
        scene.world.timeline.wait_for_background_calls().await;
        let is_woken = scene.world.webhook.has_woken(scene.user);
        scene.check(Guarantee::NothingMissed, !is_woken, "a device is woken without a message");
    }
    Ok(())
}

/// A device at Switchboard's gateway gets a message, and loses its connection before it acknowledges.
pub(super) async fn leave_gateway(scene: Scene) -> Result<()> {
    let since = Instant::now();
    let (device, mut events) = Device::start(DeviceOptions {
        push_token: PUSH_TOKEN.to_owned(),
        manual_ack: true,
        ..device_options(scene.user, &shuffle_gateways())
    });
    let event = timeout(EVENT_TIMEOUT, events.recv()).await?;
    ensure!(matches!(event, Some(Event::Online { .. })), "the first login fails");
    let directory = scene.world.operator.directory();
    scene.insist(|| directory.send(("sender", 1), 1, scene.user, "hello")).await?;
    loop {
        match timeout(EVENT_TIMEOUT, events.recv()).await? {
            Some(Event::Message(_)) => break,
            Some(Event::Offline { .. }) | None => bail!("the connection ends before the message"),
            Some(_) => {}
        }
    }
    device.go_offline(Offline::Drop).await;
    check_woken(scene, since).await
}

async fn check_woken(scene: Scene, since: Instant) -> Result<()> {
    let world = scene.world;
    while !scene.locate().await?.is_empty() {
        sleep(OFFLINE_CHECK_INTERVAL).await;
    }
    world.timeline.wait_for_background_calls().await;
    // Wake-ups wait in memory. They outlive one process, but not every outage that ends several.
    let may_be_lost =
        world.cluster.has_stopped_server(since) && !world.timeline.was_service_due(since);
    ensure!(!may_be_lost, "servers have stopped during an outage");
    let observe = || async move {
        if world.webhook.has_woken(scene.user) {
            Ok(())
        } else {
            Err("a device has left with a message unread, and is not woken".to_owned())
        }
    };
    scene.check_eventually(Guarantee::NothingMissed, DELIVERY_TIMEOUT, observe).await;
    Ok(())
}
