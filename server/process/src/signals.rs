//! Ends a process gracefully at a signal.

use switchboard_service::Shutdown;
use switchboard_service::tasks::start_thread;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{limits::SHUTDOWN_MAX, telemetry};

/// The exit code if the shutdown takes longer than [`SHUTDOWN_MAX`].
const EXIT_TIMEOUT: i32 = 1;
/// The exit code after a second signal (128 + SIGINT).
const EXIT_SECOND_SIGNAL: i32 = 130;

/// Begins the shutdown at the first SIGTERM or SIGINT. Exits the process at the second signal,
/// or [`SHUTDOWN_MAX`] after the first signal, before a supervisor would kill the process.
/// SIGHUP does not end the process: [`FileChanges`](crate::FileChanges) handles it.
///
/// Signals are handled in a thread with a runtime of its own, so that they work even if all
/// threads of the server's runtime are blocked.
///
/// # Errors
/// When the signal handlers cannot be installed.
pub fn shut_down_on_signals(shutdown: &Shutdown) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let installed = {
        let _entered = runtime.enter();
        Signals::install()
    };
    let mut signals = match installed {
        Ok(signals) => signals,
        Err(error) => {
            // A plain drop of the runtime would panic, because this code runs in a task of
            // another runtime.
            runtime.shutdown_background();
            return Err(error);
        }
    };
    let token = shutdown.token();
    start_thread("signals", move || runtime.block_on(handle_signals(&mut signals, &token)))
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn install() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal that asks the process to end.
    async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => {
                    tracing::info!(
                        "SIGHUP reloads certificates and login keys; other settings need a restart"
                    );
                }
            }
        }
    }
}

/// Cancels `token` at the first signal. Exits the process at the second signal or after
/// `SHUTDOWN_MAX`. Does not return: in a normal shutdown, the process exits while this function
/// waits for the second signal.
async fn handle_signals(signals: &mut Signals, token: &CancellationToken) {
    let signal = signals.next().await;
    tracing::info!(signal, "shutting down");
    token.cancel();
    let code = match tokio::time::timeout(SHUTDOWN_MAX, signals.next()).await {
        Ok(signal) => {
            tracing::warn!(signal, "second signal: exiting at once");
            EXIT_SECOND_SIGNAL
        }
        Err(_) => {
            tracing::error!("shutdown timed out after {SHUTDOWN_MAX:?}: exiting at once");
            EXIT_TIMEOUT
        }
    };
    telemetry::flush();
    std::process::exit(code);
}
