//! Says on standard error what a command waits for, once it has waited for two seconds.
//!
//! Waits nest: a command waits for the store, and within that for a connection. Only the innermost
//! wait counts its time and speaks.

use std::{
    fmt::Display,
    io::IsTerminal as _,
    sync::atomic::{AtomicUsize, Ordering},
};

use switchboard_process::{limits::WAIT_NOTICE_DELAY, telemetry};

/// The delay is counted in steps. So a question that blocks the thread counts as only one step.
const STEPS: u32 = 8;

/// The number of waits that have begun and not ended. A process runs one command.
static OPEN_WAITS: AtomicUsize = AtomicUsize::new(0);

struct OpenWait {
    depth: usize,
}

impl OpenWait {
    fn begin() -> Self {
        Self { depth: OPEN_WAITS.fetch_add(1, Ordering::Relaxed) + 1 }
    }

    /// Returns when this has been the innermost wait for the whole delay.
    async fn pass_delay(&self) {
        let mut steps = 0;
        while steps < STEPS {
            tokio::time::sleep(WAIT_NOTICE_DELAY / STEPS).await;
            let is_innermost = OPEN_WAITS.load(Ordering::Relaxed) <= self.depth;
            steps = if is_innermost { steps + 1 } else { 0 };
        }
    }
}

impl Drop for OpenWait {
    fn drop(&mut self) {
        OPEN_WAITS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs `work`, which waits for `awaited`.
pub fn wait_for<T>(
    awaited: impl Display,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    wait_and_explain(async move { Some(awaited.to_string()) }, work)
}

/// Like [`wait_for`], for work that draws its progress or asks a question on a terminal. A line would
/// disturb that.
pub fn wait_with_progress<T>(
    awaited: impl Display,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    let is_hidden = !std::io::stderr().is_terminal();
    wait_and_explain(async move { is_hidden.then(|| awaited.to_string()) }, work)
}

/// Like [`wait_for`], but finds out what `work` waits for only after the delay.
pub fn wait_and_explain<T>(
    find_awaited: impl Future<Output = Option<String>>,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    // The futures of commands are large, and each level of nesting would hold two copies.
    let work = Box::pin(work);
    async move {
        let wait = OpenWait::begin();
        let notice = async {
            wait.pass_delay().await;
            if let Some(awaited) = find_awaited.await {
                telemetry::print(&format!("waiting for {awaited}"));
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            result = work => result,
            never = notice => never,
        }
    }
}
