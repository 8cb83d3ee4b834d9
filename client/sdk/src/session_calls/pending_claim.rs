//! A claim from its first attempt until its answer.

use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_api::v1::{ItemStatus, claim_response};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tokio_util::task::TaskTracker;

use super::{BatchQueueFull, SessionCalls, SessionClaim};
use crate::{Error, error, limits::LATE_CLAIM_WAIT};

type ClaimResult = Result<claim_response::Result, Error>;

/// Makes the attempts of one connection's claim. If it is dropped while an attempt may have got a
/// session that its caller does not know, it finds and releases that session.
#[derive(Debug)]
pub struct PendingClaim {
    calls: Arc<SessionCalls>,
    in_flight: TaskTracker,
    /// The lock is held to begin or to end an attempt.
    progress: Mutex<ClaimProgress>,
}

#[derive(Debug, Default)]
struct ClaimProgress {
    first_attempt_at: Option<Instant>,
    /// The last attempt whose outcome is unknown.
    unknown: Option<SessionClaim>,
}

impl PendingClaim {
    #[must_use]
    pub fn new(calls: Arc<SessionCalls>) -> Self {
        Self { calls, in_flight: TaskTracker::new(), progress: Mutex::default() }
    }

    /// Makes an attempt, unless too many claims wait for a batch.
    pub fn try_attempt(
        &self,
        claim: SessionClaim,
    ) -> Result<impl Future<Output = ClaimResult>, BatchQueueFull> {
        let (on_result, result) = self.make_channel();
        self.calls.claims.try_submit(self.with_age(&claim), on_result)?;
        let earlier = self.progress.lock().unknown.replace(claim);
        Ok(self.wait_for_result(result, earlier))
    }

    /// Like [`Self::try_attempt`], but waits while too many claims do.
    pub async fn attempt(&self, claim: SessionClaim) -> ClaimResult {
        let (on_result, result) = self.make_channel();
        self.calls.claims.submit(self.with_age(&claim), on_result).await;
        let earlier = self.progress.lock().unknown.replace(claim);
        self.wait_for_result(result, earlier).await
    }

    fn with_age(&self, claim: &SessionClaim) -> SessionClaim {
        let mut claim = claim.clone();
        let mut progress = self.progress.lock();
        match progress.first_attempt_at {
            Some(at) => {
                claim.item.waited_ms = at.elapsed().as_millis().try_into().unwrap_or(u32::MAX)
            }
            None => progress.first_attempt_at = Some(Instant::now()),
        }
        claim
    }

    /// The attempt counts as in flight until its callback has run, even if its caller has left.
    fn make_channel(
        &self,
    ) -> (impl FnOnce(ClaimResult) + Send + use<>, oneshot::Receiver<ClaimResult>) {
        let (caller, result) = oneshot::channel();
        let in_flight = self.in_flight.token();
        let on_result = move |result| {
            let _ = caller.send(result);
            drop(in_flight);
        };
        (on_result, result)
    }

    async fn wait_for_result(
        &self,
        result: oneshot::Receiver<ClaimResult>,
        earlier: Option<SessionClaim>,
    ) -> ClaimResult {
        let result = result.await.unwrap_or_else(|_| Err(error::runtime_ended()))?;
        match result.status() {
            ItemStatus::Unavailable => {}
            ItemStatus::Ok => self.progress.lock().unknown = None,
            // This attempt has had no effect, but an earlier one may have.
            _ => self.progress.lock().unknown = earlier,
        }
        Ok(result)
    }
}

impl Drop for PendingClaim {
    fn drop(&mut self) {
        let Some(claim) = self.progress.get_mut().unknown.take() else { return };
        let Ok(permit) = self.calls.claim_searches.clone().try_acquire_owned() else { return };
        let calls = self.calls.clone();
        let in_flight = self.in_flight.clone();
        let undo = async move {
            let _permit = permit;
            in_flight.close();
            in_flight.wait().await;
            // An attempt that was given up may still be on its way to the leader.
            let user = claim.item.device.map(|device| device.user).unwrap_or_default();
            let connection = (claim.gateway_id, claim.incarnation, claim.item.connection_id);
            if !calls.release_unknown_session(&user, connection).await {
                sleep(LATE_CLAIM_WAIT).await;
                calls.release_unknown_session(&user, connection).await;
            }
        };
        let core = self.calls.client.core();
        core.runtime.spawn(self.calls.stop.clone().run_until_cancelled_owned(undo));
    }
}
