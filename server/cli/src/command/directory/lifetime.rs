//! Decides when `switchboard directory` stops although its input has not ended.

use std::io::{self, IsTerminal as _};
use std::os::unix::process::parent_id;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// How often `directory` checks that its parent process lives.
const PARENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a token that is cancelled at SIGTERM, and when the parent process has died.
///
/// A terminal sends SIGINT and SIGHUP to the gateway and to its child. The gateway may still need its
/// child to shut down, so these signals count only if a person types the lines.
pub(super) fn follow_parent(runtime: &Runtime) -> io::Result<CancellationToken> {
    let _entered = runtime.enter();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let is_typed = io::stdin().is_terminal();
    let parent = parent_id();
    let stop = CancellationToken::new();
    let trigger = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv(), if is_typed => {}
            _ = hangup.recv(), if is_typed => {}
            () = wait_for_death_of(parent) => tracing::info!("the parent process has ended"),
        }
        trigger.cancel();
    });
    Ok(stop)
}

/// The input does not end with the parent if a worker that the parent has forked keeps it open.
async fn wait_for_death_of(parent: u32) {
    while parent_id() == parent {
        tokio::time::sleep(PARENT_POLL_INTERVAL).await;
    }
}
