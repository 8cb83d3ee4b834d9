//! A claim from its first attempt until its answer, or until it is cancelled.

use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::v1::{ItemStatus, claim_response};
use switchboard_engine::internal::planted::PlantedBug;
use tokio::time::Instant;

use super::{ClaimId, SessionCalls, SessionClaim};
use crate::{
    error::Error,
    nodes::QueuedClaim,
    queue::{BatchTicket, CallSize, ItemResults},
};

/// A gateway does not cancel the claims that it gives up.
const CLAIM_NOT_CANCELLED: PlantedBug = PlantedBug("claim-not-cancelled");

/// Makes the attempts of one connection's claim. If it is dropped while an attempt may have got a
/// session that its caller does not know, it cancels the claim.
pub struct PendingClaim {
    calls: Arc<SessionCalls>,
    called_at: Instant,
    /// The lock is held to begin or to end an attempt.
    progress: Mutex<ClaimProgress>,
}

#[derive(Default)]
struct ClaimProgress {
    has_attempted: bool,
    /// The last attempt whose outcome is unknown.
    unknown: Option<ClaimAttempt>,
}

struct ClaimAttempt {
    claim: ClaimId,
    ticket: BatchTicket<ItemResults<claim_response::Result>>,
}

impl PendingClaim {
    #[must_use]
    pub fn new(calls: Arc<SessionCalls>) -> Self {
        Self { calls, called_at: Instant::now(), progress: Mutex::default() }
    }

    /// # Errors
    /// `Retryable` if too many claims wait for the node.
    pub async fn attempt(&self, claim: SessionClaim) -> Result<claim_response::Result, Error> {
        let SessionClaim { gateway_id, incarnation, item } = claim;
        let device = item.claimed_device().unwrap_or_default();
        let queues = self.calls.client.core().queues_for(&device.user);
        let claim = ClaimId { device, gateway_id, incarnation, connection_id: item.connection_id };
        let size = CallSize::new(1, item.encoded_len());
        let is_repeat = std::mem::replace(&mut self.progress.lock().has_attempted, true);
        let queued = QueuedClaim { item, called_at: self.called_at, is_repeat };
        let ticket =
            queues.claims.push((gateway_id, incarnation), size, |claims| claims.push(queued))?;
        let attempt = ClaimAttempt { claim, ticket: ticket.clone() };
        let earlier = self.progress.lock().unknown.replace(attempt);

        let result = ticket.wait_for_result().await?;
        match result.status() {
            // A node may have lost an attempt before a leader that lags has refused the gateway.
            ItemStatus::Unavailable | ItemStatus::UnknownGateway => {}
            ItemStatus::Ok => self.progress.lock().unknown = None,
            // This attempt has had no effect, but an earlier one may have.
            _ => self.progress.lock().unknown = earlier,
        }
        Ok(result)
    }
}

impl Drop for PendingClaim {
    fn drop(&mut self) {
        let Some(attempt) = self.progress.get_mut().unknown.take() else { return };
        let Ok(permit) = self.calls.cancellations.clone().try_acquire_owned() else { return };
        let calls = self.calls.clone();
        let cancellation = async move {
            attempt.take_back(&calls).await;
            drop(permit);
        };
        let core = self.calls.client.core();
        core.runtime.spawn(self.calls.stop.clone().run_until_cancelled_owned(cancellation));
    }
}

impl ClaimAttempt {
    async fn take_back(self, calls: &SessionCalls) {
        if CLAIM_NOT_CANCELLED.is_planted() {
            return;
        }
        let Self { claim, ticket } = self;
        // The ticket keeps the results of its whole batch in memory, so it ends as soon as it can.
        let attempt_ends = async move { drop(ticket.wait().await) };
        let ((), cancelled) = tokio::join!(attempt_ends, calls.cancel_claim(&claim));
        if cancelled != Ok(ItemStatus::Ok) {
            tracing::debug!(?cancelled, "claim not cancelled");
        }
    }
}
