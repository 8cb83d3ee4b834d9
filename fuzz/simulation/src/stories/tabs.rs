//! Stories of shared connections at both apps.

use std::time::{Instant, SystemTime};

use anyhow::Result;
use switchboard_campaign::checks::{DELIVERY_TIMEOUT, Guarantee, PRESENCE_TIMEOUT};
use switchboard_engine::DirectoryError;
use switchboard_engine::directory::Connection;
use tokio::time::{sleep, timeout};

use super::scene::{Scene, up_to_ms};

const MESSAGES: u128 = 3;

async fn open_tab(scene: Scene) -> Result<Connection, DirectoryError> {
    let connect = scene.here.gateway.connect_shared(scene.user, SystemTime::now());
    scene.call("connect_shared", connect).await
}

/// Opens tabs that acknowledge what they get, and that may be given up at any time.
async fn reload_impatiently(scene: Scene) {
    for _ in 0..3 {
        let visit = async {
            let tab = open_tab(scene).await?;
            while let Some(message) = tab.next().await? {
                tab.ack_up_to(message.seq()).await?;
            }
            Ok::<_, DirectoryError>(())
        };
        let _ = timeout(up_to_ms(2_500), visit).await;
    }
}

/// A tab that stays gets every message in order, whatever other tabs do. No tab leaves a device behind.
pub(super) async fn read_in_several_tabs(scene: Scene) -> Result<()> {
    let staying = open_tab(scene).await?;
    let reloads = scene.run_there(reload_impatiently);
    for id in 1..=MESSAGES {
        sleep(up_to_ms(1_000)).await;
        scene.insist(|| scene.here.directory.send(("sender", 1), id, scene.user, "")).await?;
    }
    reloads.await;
    read_all(scene, &staying).await;
    drop(staying);

    scene.wait_for_late_attempts().await;
    let observe = || async move {
        match scene.here.directory.devices(scene.user).await {
            Ok(devices) if devices.len() == 1 => Ok(()),
            devices => Err(format!("all tabs have left, but the user has {devices:?}")),
        }
    };
    scene.check_eventually(Guarantee::DirectoryAgrees, PRESENCE_TIMEOUT, observe).await;
    Ok(())
}

/// A tab that reconnects at both apps gets every message in order, although other tabs acknowledge them
/// first. It may lose its place only in an outage.
pub(super) async fn resume_a_tab(scene: Scene) -> Result<()> {
    let first = open_tab(scene).await?;
    let mut place = TabPlace { tab: first.device().device, last_id: 0 };
    drop(first);
    let reloads = scene.run_there(reload_impatiently);
    for id in 1..=MESSAGES {
        let ended_at = Instant::now();
        scene.insist(|| scene.here.directory.send(("sender", 1), id, scene.user, "")).await?;
        sleep(up_to_ms(1_000)).await;
        let next = if rand::random() {
            scene.run_there(move |scene| resume_and_read(scene, place, ended_at)).await
        } else {
            resume_and_read(scene, place, ended_at).await
        };
        let Some(next) = next? else { break };
        place = next;
    }
    reloads.await;
    scene.check_offline().await;
    Ok(())
}

#[derive(Clone, Copy)]
struct TabPlace {
    tab: u16,
    /// The last message that the tab has acknowledged.
    last_id: u128,
}

/// Reads and acknowledges one message. Returns `None` if the tab is gone or has ended.
async fn resume_and_read(
    scene: Scene,
    place: TabPlace,
    ended_at: Instant,
) -> Result<Option<TabPlace>, DirectoryError> {
    let resume = || scene.here.gateway.resume_shared(scene.user, place.tab, SystemTime::now());
    // An attempt that is given up must leave the tab as it is.
    let _ = timeout(up_to_ms(20), resume()).await;
    let tab = scene.insist(resume).await?;
    if !tab.is_resumed() {
        let has_clock_stepped = scene.world.last_clock_step.lock().is_some();
        let is_excused = has_clock_stepped || !scene.world.timeline.was_service_due(ended_at);
        scene.check(
            Guarantee::NothingMissed,
            is_excused,
            "a tab is not resumed, without an outage",
        );
        return Ok(None);
    }
    let Some(message) = tab.next().await? else { return Ok(None) };
    let id = place.last_id + 1;
    let violation = format!("a resumed tab gets message {} in place of {id}", message.id());
    scene.check(Guarantee::InOrder, message.id() == id, violation);
    tab.ack(&message).await?;
    Ok(Some(TabPlace { last_id: id, ..place }))
}

/// Stops early if an outage has ended the tab.
async fn read_all(scene: Scene, tab: &Connection) {
    let read = async {
        for id in 1..=MESSAGES {
            let Ok(Some(message)) = tab.next().await else { return };
            let violation = format!("a tab gets message {} in place of {id}", message.id());
            scene.check(Guarantee::InOrder, message.id() == id, violation);
        }
    };
    let never_done = || async { Err("a tab that stays misses a message".to_owned()) };
    tokio::select! {
        () = read => scene.check(Guarantee::NothingMissed, true, ""),
        () = scene.check_eventually(Guarantee::NothingMissed, DELIVERY_TIMEOUT, never_done) => {}
    }
}
