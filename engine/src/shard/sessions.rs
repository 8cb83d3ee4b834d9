//! Reads of sessions and mailboxes with which a leader decides what to propose.

use std::collections::BTreeSet;

use super::Shard;
use crate::{Claim, ClaimReply, DeviceId, Session};

impl Shard {
    /// The reply to a claim whose connection has the device's session already. `None` if the claim
    /// would change something, or if the session was revoked.
    #[doc(hidden)]
    #[must_use]
    pub fn answer_repeated_claim(&self, claim: &Claim) -> Option<ClaimReply> {
        let state = self.state();
        state.logins().answer_repeated_claim(claim, &state.mailboxes())
    }

    /// When the last message of a mailbox was stored, in Unix milliseconds; 0 if it is empty.
    #[doc(hidden)]
    #[must_use]
    pub fn newest_message_at_ms(&self, device: &DeviceId) -> u64 {
        self.state().mailboxes().newest_message_at_ms(device)
    }

    /// The gateway id and the incarnation of all sessions. The time does not grow with their number.
    #[doc(hidden)]
    #[must_use]
    pub fn session_gateways(&self) -> BTreeSet<(u32, u64)> {
        self.state().sessions().session_gateways()
    }

    /// Visits the users from `cursor` on, until it has found `count_min` sessions of `gateways`.
    /// Returns these sessions, and the next cursor unless all users were visited.
    #[doc(hidden)]
    #[must_use]
    pub fn find_sessions(
        &self,
        gateways: &BTreeSet<(u32, u64)>,
        cursor: usize,
        count_min: usize,
    ) -> (Vec<Session>, Option<usize>) {
        self.state().sessions().find_sessions(gateways, cursor, count_min)
    }
}
