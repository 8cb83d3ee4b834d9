//! Reads all files of the node slowly, again and again. So damage is found while other replicas are
//! still whole, and not only when a client asks or the node restarts.

use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::internal::budget::Urgency;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::limits::SCRUB_BYTES_PER_SECOND;
use crate::local_node::{GroupTable, LocalNode};
use crate::tasks;

pub(crate) async fn run(local: Arc<LocalNode>, groups: Arc<GroupTable>, stop: CancellationToken) {
    let interval = local.options().scrub_interval;
    let mut pause = interval;
    while stop.run_until_cancelled(sleep(pause)).await.is_some() {
        let log = local.log().clone();
        let (result, mut bytes) = scrub(&local, &stop, move |on_read| log.scrub(on_read)).await;
        if let Err(error) = result {
            tracing::debug!(%error, "log was not scrubbed");
        }
        for group in groups.all().into_iter().take_while(|_| !stop.is_cancelled()) {
            let id = group.id();
            let shard = group.shard().clone();
            let (result, shard_bytes) =
                scrub(&local, &stop, move |on_read| shard.scrub(on_read)).await;
            bytes += shard_bytes;
            match result {
                Ok(mended) => mended.iter().for_each(|damage| {
                    tracing::warn!(group = id, damage, "damaged file was written again");
                }),
                Err(error) => tracing::warn!(group = id, %error, "damaged file was not mended"),
            }
        }
        pause = interval.max(Duration::from_secs(bytes / SCRUB_BYTES_PER_SECOND));
    }
}

/// Runs `verify` as a job of the budget, until the node stops. Also returns the bytes that it has read.
async fn scrub<T: Send + 'static>(
    local: &LocalNode,
    stop: &CancellationToken,
    verify: impl FnOnce(&mut dyn FnMut(u64) -> bool) -> T + Send + 'static,
) -> (T, u64) {
    let budget = local.log().budget().clone();
    let stop = stop.clone();
    tasks::run_or_panic(move || {
        let _job = budget.begin_job(Urgency::Low, u64::MAX);
        let mut total_bytes = 0;
        let result = verify(&mut |bytes| {
            total_bytes += bytes;
            !stop.is_cancelled()
        });
        (result, total_bytes)
    })
    .await
}
