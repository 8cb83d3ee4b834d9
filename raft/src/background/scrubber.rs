//! Reads all files of the node slowly, again and again. So damage is found while other replicas are
//! still whole, and not only when a client asks or the node restarts.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::limits::{SCRUB_BYTES_PER_SECOND, SCRUB_PAUSE_FACTOR, SCRUB_SLEEP};
use crate::local_node::{GroupTable, LocalNode};
use crate::tasks;

pub(crate) async fn run(local: Arc<LocalNode>, groups: Arc<GroupTable>, stop: CancellationToken) {
    let interval = local.options().scrub_interval;
    let mut pause = interval;
    while stop.run_until_cancelled(sleep(pause)).await.is_some() {
        let started = Instant::now();
        let (log, mut pace) = (local.log().clone(), pace_until(stop.clone()));
        if let Err(error) = tasks::run_or_panic(move || log.scrub(&mut pace)).await {
            tracing::debug!(%error, "log was not scrubbed");
        }
        for group in groups.all().into_iter().take_while(|_| !stop.is_cancelled()) {
            let (id, shard, mut pace) =
                (group.id(), group.shard().clone(), pace_until(stop.clone()));
            match tasks::run_or_panic(move || shard.scrub(&mut pace)).await {
                Ok(mended) => mended.iter().for_each(|damage| {
                    tracing::warn!(group = id, damage, "damaged file was written again");
                }),
                Err(error) => tracing::warn!(group = id, %error, "damaged file was not mended"),
            }
        }
        pause = interval.max(started.elapsed() * SCRUB_PAUSE_FACTOR);
    }
}

/// Returns a function that sleeps for the bytes that were read, and says whether to go on.
fn pace_until(stop: CancellationToken) -> impl FnMut(u64) -> bool + Send {
    let mut owed = Duration::ZERO;
    move |bytes| {
        owed += Duration::from_secs_f64(bytes as f64 / SCRUB_BYTES_PER_SECOND as f64);
        while owed >= SCRUB_SLEEP && !stop.is_cancelled() {
            tasks::sleep_blocking(SCRUB_SLEEP);
            owed -= SCRUB_SLEEP;
        }
        !stop.is_cancelled()
    }
}
