//! Stories of a back end that uses the SDK. Most check that a call has no effect after its answer.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use futures::future::try_join_all;
use switchboard_api::v1::DeviceRef;
use switchboard_campaign::checks::Guarantee;
use switchboard_engine::directory::{AccessPolicy, SenderRule};
use switchboard_engine::{DirectoryError, Expiry};
use tokio::time::sleep;

use super::scene::Scene;
use crate::cluster::connect_client;

const SENDER: (&str, u16) = ("sender", 1);
/// A login has to be issued this long after a revocation.
const REVOCATION_MARGIN: Duration = Duration::from_secs(1);

pub(super) async fn send_after_erasure(scene: Scene) -> Result<()> {
    scene.call("erase", scene.here.directory.erase(scene.user)).await?;
    check_that_message_stays(scene).await
}

pub(super) async fn send_after_removal(scene: Scene) -> Result<()> {
    scene.call("remove_device", scene.here.directory.remove_device((scene.user, 1))).await?;
    check_that_message_stays(scene).await
}

pub(super) async fn send_after_purge(scene: Scene) -> Result<()> {
    let device = DeviceRef { user: scene.user.into(), device: 1 };
    // The SDK repeats a purge only if no attempt can have run, so one lost answer may fail it.
    scene.here.client.purge(device, "a story").await?;
    check_that_message_stays(scene).await
}

async fn check_that_message_stays(scene: Scene) -> Result<()> {
    let directory = &scene.here.directory;
    scene.call("send", directory.send(SENDER, 1, scene.user, "welcome back")).await?;
    scene.wait_for_late_attempts().await;
    let devices = scene.insist(|| directory.devices(scene.user)).await?;
    let waiting: u64 = devices.iter().map(|device| device.waiting_messages).sum();
    let violation = format!("one message was acknowledged, but {waiting} wait");
    scene.check(Guarantee::SentIsSafe, waiting == 1, violation);
    Ok(())
}

pub(super) async fn log_in_after_revocation(scene: Scene) -> Result<()> {
    scene.call("revoke", scene.here.directory.revoke(scene.user)).await?;
    sleep(REVOCATION_MARGIN).await;
    let issued_at = SystemTime::now();
    scene.wait_for_late_attempts().await;
    let login = scene.insist(|| scene.here.gateway.connect((scene.user, 1), issued_at)).await;
    let is_revoked = matches!(login, Err(DirectoryError::LoginRevoked { .. }));
    scene.check(Guarantee::Linearizable, !is_revoked, "a revocation has ended a later login");
    Ok(())
}

pub(super) async fn change_sender_rule(scene: Scene) -> Result<()> {
    for rule in [SenderRule::Allowed, SenderRule::Forbidden] {
        let change = scene.here.directory.set_sender_rule(scene.user, SENDER.0, rule);
        scene.call("set_sender_rule", change).await?;
    }
    check_that_sender_is_refused(scene).await
}

pub(super) async fn change_policy(scene: Scene) -> Result<()> {
    for policy in [AccessPolicy::Everybody, AccessPolicy::AllowedOnly] {
        scene.call("set_policy", scene.here.directory.set_policy(scene.user, policy)).await?;
    }
    check_that_sender_is_refused(scene).await
}

async fn check_that_sender_is_refused(scene: Scene) -> Result<()> {
    scene.wait_for_late_attempts().await;
    let sent = scene.insist(|| scene.here.directory.send(SENDER, 1, scene.user, "me again")).await;
    let is_refused = matches!(sent, Err(DirectoryError::NotAllowed { .. }));
    let violation = format!("the last change keeps the sender out, but a send returns {sent:?}");
    scene.check(Guarantee::Linearizable, is_refused, violation);
    Ok(())
}

/// Each increment counts once, the other app sees it, and none brings a deleted value back.
pub(super) async fn count_and_delete(scene: Scene) -> Result<()> {
    let values = scene.here.client.values();
    let read = |scene: Scene| async move {
        let value = scene.call("get", scene.here.client.values().get(scene.user)).await?;
        anyhow::Ok(value.map(|value| String::from_utf8_lossy(value.as_ref()).into_owned()))
    };
    for expected in 1..=3 {
        let sum = scene.call("increment", values.increment(scene.user, 1, Expiry::Never)).await?;
        let seen = scene.run_there(read).await?;
        let is_right = sum == expected && seen == Some(expected.to_string());
        let violation = format!("increment {expected} returns {sum}, and then a read {seen:?}");
        scene.check(Guarantee::Values, is_right, violation);
    }
    scene.call("delete", values.delete(scene.user)).await?;
    scene.wait_for_late_attempts().await;
    let seen = read(scene).await?;
    scene.check(Guarantee::Values, seen.is_none(), format!("a deleted value is back: {seen:?}"));
    Ok(())
}

/// A program starts and sends at once, before it knows which nodes it can reach.
pub(super) async fn send_at_start(scene: Scene) -> Result<()> {
    const MESSAGES: u32 = 4;
    const SEND_INTERVAL: Duration = Duration::from_millis(200);
    let directory = &connect_client().directory();
    let send = |number: u32| async move {
        sleep(number * SEND_INTERVAL).await;
        let recipient = format!("{}-{number}", scene.user);
        scene.call("send", directory.send(SENDER, 1, recipient, "hello")).await
    };
    try_join_all((0..MESSAGES).map(send)).await?;
    Ok(())
}
