//! How a connection reports its transfers and their progress to its account.

use std::{
    ops::Deref,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Context,
    time::Duration,
};

use tokio::{
    net::TcpStream,
    time::{Instant, Sleep, sleep},
};

use super::{ClientAccount, PerShare, TransferDirection};

/// How often a connection that cannot write asks the system what has reached the client.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Exists while the node is ready to move bytes that have room in a share. So the client decides
/// when that room comes back.
#[derive(Debug)]
pub struct ClientTransfer {
    account: Arc<ClientAccount>,
    direction: TransferDirection,
    shares: PerShare<bool>,
}

impl ClientTransfer {
    pub(super) fn begin(
        account: &Arc<ClientAccount>,
        direction: TransferDirection,
        shares: PerShare<bool>,
    ) -> Self {
        for transfers in account.pace(direction).select(shares) {
            transfers.fetch_add(1, Relaxed);
        }
        Self { account: account.clone(), direction, shares }
    }
}

impl Drop for ClientTransfer {
    fn drop(&mut self) {
        for transfers in self.account.pace(self.direction).select(self.shares) {
            transfers.fetch_sub(1, Relaxed);
        }
    }
}

/// Notices a client that takes its replies slowly.
///
/// Writes alone do not show that. A full socket becomes writable only when a third of its buffer is
/// free again, which can be a megabyte.
#[derive(Debug, Default)]
pub struct DeliveryWatch {
    next_check: Option<Pin<Box<Sleep>>>,
    /// The result of the last check, unless a write has followed.
    undelivered_bytes: Option<u64>,
}

impl DeliveryWatch {
    pub fn note_written(&mut self, account: &ClientAccount, bytes: usize) {
        account.note_moved(TransferDirection::Outgoing, bytes);
        self.undelivered_bytes = None;
    }

    /// Call this whenever replies wait for the client. Returns true if bytes have reached it.
    pub fn poll_delivery<S: Deref<Target = TcpStream>>(
        &mut self,
        context: &mut Context<'_>,
        account: &ClientAccount,
        socket: impl FnOnce() -> Option<S>,
    ) -> bool {
        let timer = self.next_check.get_or_insert_with(|| Box::pin(sleep(DELIVERY_CHECK_INTERVAL)));
        if timer.as_mut().poll(context).is_pending() {
            return false;
        }
        timer.as_mut().reset(Instant::now() + DELIVERY_CHECK_INTERVAL);
        // This registers the task. The new deadline has not passed.
        let _ = timer.as_mut().poll(context);
        let now = socket().and_then(|socket| account.count_undelivered(&socket));
        let before = std::mem::replace(&mut self.undelivered_bytes, now);
        let delivered = before.zip(now).map_or(0, |(before, now)| before.saturating_sub(now));
        account.pace(TransferDirection::Outgoing).add_moved(delivered);
        delivered > 0
    }
}
