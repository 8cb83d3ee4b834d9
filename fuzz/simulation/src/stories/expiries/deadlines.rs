//! A story of messages with deadlines. Each gives a notice if and only if no device acknowledges it in time.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result};
use switchboard_campaign::checks::DELIVERY_TIMEOUT;
use switchboard_engine::DeviceId;
use switchboard_engine::directory::{SendOptions, SenderRule};
use tokio::time::{sleep, timeout};

use super::ledger::{Fate, NoticeLedger};
use super::worker::{NoticeSource, describe_deadline};
use super::{WITNESS_NAMESPACE, act_as_new_users, choose_delay, choose_lifetime, run_with_workers};
use crate::stories::scene::Scene;

const SENDER: (&str, u16) = ("shop", 1);
const MESSAGE_PAUSE_MS_MAX: u64 = 800;

/// Devices and tabs acknowledge early, late or never. Some recipients block the sender, or are erased.
pub(in crate::stories) async fn remind_of_unread(scene: Scene) -> Result<()> {
    let write = |ledger: Arc<NoticeLedger>| {
        act_as_new_users(scene, MESSAGE_PAUSE_MS_MAX, move |scene| notify(scene, ledger.clone()))
    };
    run_with_workers(scene, NoticeSource::Deadlines, write).await
}

async fn notify(scene: Scene, ledger: Arc<NoticeLedger>) -> Result<()> {
    let directory = &scene.here.directory;
    let id = rand::random();
    let note = format!("order of {}", scene.user);
    let from = DeviceId::from(SENDER);
    let deadline = describe_deadline(scene.user.as_bytes(), &from, id, note.as_bytes());
    let time = choose_lifetime();
    let send = || async {
        let options = SendOptions::new().ack_within(time).note(&note);
        directory.send_with(SENDER, id, scene.user, "shipped", options).await?;
        anyhow::Ok(())
    };
    ledger.set_fate(&deadline, Fate::Unknown);
    let fate = match rand::random_range(0..8) {
        0 => {
            directory.set_sender_rule(scene.user, SENDER.0, SenderRule::Blocked).await?;
            send().await?;
            Fate::Settled
        }
        1 => {
            send().await?;
            sleep(choose_delay(time)).await;
            directory.erase(scene.user).await?;
            Fate::Erased(Instant::now())
        }
        2 | 3 => {
            send().await?;
            ledger.set_fate(&deadline, Fate::Expired);
            sleep(choose_delay(time)).await;
            // The repeat must not set a second deadline.
            send().await?;
            Fate::Expired
        }
        _ => send_and_acknowledge(scene, time, send()).await?,
    };
    ledger.set_fate(&deadline, fate);
    Ok(())
}

/// The deadline lies between the expiries of two witnesses.
async fn send_and_acknowledge(
    scene: Scene,
    time: Duration,
    send: impl Future<Output = Result<()>>,
) -> Result<Fate> {
    let gateway = &scene.here.gateway;
    let connection = if rand::random() {
        gateway.connect((scene.user, 1), SystemTime::now()).await?
    } else {
        gateway.connect_shared(scene.user, SystemTime::now()).await?
    };
    let witnesses = scene.here.client.values().in_namespace(WITNESS_NAMESPACE).of_user(scene.user);
    witnesses.put("earlier", "", time).await?;
    send.await?;
    let pause = sleep(choose_delay(time));
    witnesses.put("later", "", time).await?;
    let message = timeout(DELIVERY_TIMEOUT, connection.next()).await??;
    let message = message.context("the connection has ended")?;
    pause.await;

    let is_late = witnesses.get("later").await?.is_none();
    connection.ack(&message).await?;
    if is_late {
        return Ok(Fate::Expired);
    }
    let was_in_time = witnesses.get("earlier").await?.is_some();
    Ok(if was_in_time { Fate::Settled } else { Fate::Unknown })
}
