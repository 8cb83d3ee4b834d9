//! Threads that verify the signatures of login tokens, so that the event loop stays free for the
//! messages of other devices (`docs/design/messenger.md#connections`).

use std::{io, sync::Arc};

use parking_lot::Mutex;
use switchboard_process::tasks::start_thread;
use tokio::sync::{mpsc, oneshot};

use super::{claims::TokenGrant, refusal::TokenRefusal};

/// Maximum number of tokens queued for signature verification. Further logins wait.
const SIGNATURES_QUEUED_MAX: usize = 1_024;

/// A thread verifies at most this many signatures before it reports the results. That is 1 to 2 ms
/// of work.
const SIGNATURES_PER_BATCH_MAX: usize = 32;

type TokenResult = Result<TokenGrant, TokenRefusal>;

struct QueuedCheck {
    check: Box<dyn FnOnce() -> TokenResult + Send>,
    reply: oneshot::Sender<TokenResult>,
}

/// A thread pool for signature verification. The threads exit when the pool is dropped.
#[derive(Debug)]
pub(super) struct SignatureThreads {
    queue: mpsc::Sender<QueuedCheck>,
}

impl SignatureThreads {
    pub(super) fn start(threads: usize) -> io::Result<Self> {
        let (queue, checks) = mpsc::channel(SIGNATURES_QUEUED_MAX);
        // Locked by the thread that waits for the next batch.
        let checks = Arc::new(Mutex::new(checks));
        for _ in 0..threads {
            let checks = checks.clone();
            start_thread("signatures", move || run_checks(&checks))?;
        }
        Ok(Self { queue })
    }

    /// Runs `check` on one of the threads. `check` is skipped if the future is dropped before a
    /// thread gets to it.
    pub(super) async fn run(
        &self,
        check: impl FnOnce() -> TokenResult + Send + 'static,
    ) -> TokenResult {
        let (reply, result) = oneshot::channel();
        let queued = QueuedCheck { check: Box::new(check), reply };
        self.queue.send(queued).await.map_err(|_| TokenRefusal::Unavailable)?;
        result.await.unwrap_or(Err(TokenRefusal::Unavailable))
    }
}

fn run_checks(queue: &Mutex<mpsc::Receiver<QueuedCheck>>) {
    let mut batch = Vec::new();
    while queue.lock().blocking_recv_many(&mut batch, SIGNATURES_PER_BATCH_MAX) > 0 {
        let awaited = batch.drain(..).filter(|queued| !queued.reply.is_closed());
        // All results are sent together, so that the event loop wakes up once for the batch.
        let results: Vec<_> = awaited.map(|queued| (queued.reply, (queued.check)())).collect();
        for (reply, result) in results {
            let _ = reply.send(result);
        }
    }
}
