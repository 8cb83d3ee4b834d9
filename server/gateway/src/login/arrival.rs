//! Decides whether a login is older than the session that it would replace.
//!
//! While a login waits, its device may change the network and log in again, and the old socket does
//! not show that. On one gateway, the ids of the connections give the order. The clocks of two
//! gateways cannot, so a login that waits notes the device's session, and yields to any other one.

use switchboard_api::v1::SessionInfo;
use switchboard_sdk::Lease;

/// What a gateway knew when a Hello arrived.
pub(super) struct LoginArrival {
    pub(super) connection_id: u64,
    pub(super) unix_ms: u64,
    /// The epoch of the device's session, or 0 if it had none. `None` unless the login has waited.
    pub(super) known_epoch: Option<u64>,
}

impl LoginArrival {
    /// True if `session` may belong to a newer login. If it does not, the device only has to try
    /// again.
    pub(super) fn is_overtaken_by(
        &self,
        session: &SessionInfo,
        lease: &Lease,
        now_ms: u64,
    ) -> bool {
        if (session.gateway_id, session.incarnation) == (lease.gateway_id, lease.incarnation) {
            return session.connection_id > self.connection_id;
        }
        // A slow store may have answered the first look-up with the newer session.
        let is_recent = (self.unix_ms + 1..=now_ms).contains(&session.connected_at_ms);
        self.known_epoch.is_some_and(|epoch| epoch != session.epoch || is_recent)
    }
}

#[cfg(test)]
mod tests {
    use switchboard_sdk::LeaseState;

    use super::*;

    #[test]
    fn a_login_yields_only_to_a_session_that_came_after_it_whatever_the_clocks_say() {
        let state = LeaseState::Held { fence_at: tokio::time::Instant::now() };
        let lease = Lease { gateway_id: 1, incarnation: 0, state, reconnect_budget_per_s: 0 };
        let arrival = LoginArrival { connection_id: 5, unix_ms: 1_000, known_epoch: Some(7) };
        let yields = |gateway_id, connection_id, epoch, connected_at_ms| {
            let session =
                SessionInfo { gateway_id, connection_id, epoch, connected_at_ms, ..<_>::default() };
            arrival.is_overtaken_by(&session, &lease, 2_000)
        };
        assert!(yields(1, 6, 8, 1_500));
        assert!(!yields(1, 4, 8, 1_500), "an earlier login of the same queue");
        assert!(yields(2, 1, 8, 1), "the store's clock is behind");
        assert!(!yields(2, 9, 7, 9_000), "the store's clock is ahead");
        assert!(yields(2, 1, 7, 1_500), "the first look-up was slow");
    }
}
