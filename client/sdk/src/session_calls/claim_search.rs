//! Finds and releases the session of a claim that was given up, in a cluster whose format cannot cancel
//! claims yet. An attempt that arrives after the last search stays unnoticed.

use std::time::Duration;

use switchboard_api::v1::{SessionInfo, release_request};
use tokio::time::sleep;

use super::{ClaimId, SessionCalls};
use crate::error::check_answered;

/// The session of an unanswered claim is searched for at once, and again after this time.
const LATE_CLAIM_WAIT: Duration = Duration::from_secs(5);

impl SessionCalls {
    pub(super) async fn search_and_release(&self, claim: &ClaimId) {
        if !self.release_unknown_session(claim).await {
            // An attempt that was given up may still be on its way to the leader.
            sleep(LATE_CLAIM_WAIT).await;
            self.release_unknown_session(claim).await;
        }
    }

    /// Releases the session of a claim whose epoch is unknown. Returns whether there was such a session.
    pub(crate) async fn release_unknown_session(&self, claim: &ClaimId) -> bool {
        let user = &claim.device.user;
        let attempt = || async {
            let ticket =
                self.client.core().queues_for(user).look_ups.push_item((), user.clone())?;
            let located = ticket.wait_for_result().await?.result;
            check_answered(located.status())?;
            Ok(located.sessions)
        };
        let Ok(sessions) = self.repeat_until_answered(attempt).await else { return false };
        let is_own = |session: &SessionInfo| {
            session.gateway_id == claim.gateway_id
                && session.incarnation == claim.incarnation
                && session.connection_id == claim.connection_id
        };
        let Some(SessionInfo { device, epoch, .. }) = sessions.into_iter().find(is_own) else {
            return false;
        };
        // The store that has just answered refuses this only if the client has stopped.
        let _ = self.release(release_request::Item { device, epoch }).await;
        true
    }
}
