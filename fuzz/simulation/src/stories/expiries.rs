//! Stories of kept expiries. Each writes down what it has stored and what became of it, while a worker
//! at each app takes the notices.
//!
//! No check reads a clock, because log time may lag. Where an answer does not tell whether a call came in
//! time, a *witness* does: a value in the same shard that expires just before or just after.

pub(super) mod carts;
pub(super) mod deadlines;
mod ledger;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use switchboard_campaign::checks::{Guarantee, RECOVERY_TIMEOUT};
use tokio::time::sleep;

use self::ledger::NoticeLedger;
use self::worker::{LEASE, NoticeSource, work};
use super::scene::{Scene, up_to_ms};

const LIFETIME_MS_MAX: u64 = 3_000;
/// A call that races with an expiry begins at most this long before or after it.
const RACE_WINDOW: Duration = Duration::from_millis(60);
/// This namespace has no rule.
const WITNESS_NAMESPACE: &str = "witnesses";

/// Runs `write` beside two workers, and then checks that they have got the right notices.
async fn run_with_workers<F>(
    scene: Scene,
    source: NoticeSource,
    write: impl FnOnce(Arc<NoticeLedger>) -> F,
) -> Result<()>
where
    F: Future<Output = ()>,
{
    let ledger = Arc::new(NoticeLedger::new(scene));
    let workers = [scene, Scene { here: scene.there, there: scene.here, ..scene }]
        .map(|scene| scene.here.runtime.spawn(work(scene, source, ledger.clone())));
    write(ledger.clone()).await;
    let observe = || async { ledger.find_missing() };
    scene.check_eventually(Guarantee::Values, RECOVERY_TIMEOUT, observe).await;
    // A wrong notice needs this time to appear.
    sleep(Duration::from_millis(LIFETIME_MS_MAX) + LEASE).await;
    for worker in workers {
        worker.abort();
    }
    ledger.check_fates();
    Ok(())
}

/// Begins `act` for a new user after each pause, until the faults have ended. Returns when all are over.
async fn act_as_new_users<F>(scene: Scene, pause_ms_max: u64, act: impl Fn(Scene) -> F)
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut tasks = Vec::new();
    while !scene.have_faults_ended() {
        let scene = Scene::new(scene.world, format!("{}-{}", scene.user, tasks.len()).leak());
        let action = act(scene);
        tasks.push(scene.here.runtime.spawn(async move {
            if let Err(error) = action.await {
                tracing::info!("{} gives up: {error:#}", scene.user);
            }
        }));
        sleep(up_to_ms(pause_ms_max)).await;
    }
    join_all(tasks).await;
}

fn choose_lifetime() -> Duration {
    Duration::from_millis(rand::random_range(100..=LIFETIME_MS_MAX))
}

/// How long to wait before a call that an expiry after `lifetime` would change. Most such calls race.
fn choose_delay(lifetime: Duration) -> Duration {
    if rand::random_ratio(3, 4) {
        lifetime - RACE_WINDOW + RACE_WINDOW.mul_f64(rand::random_range(0.0..2.0))
    } else {
        lifetime.mul_f64(rand::random_range(0.0..1.5))
    }
}
