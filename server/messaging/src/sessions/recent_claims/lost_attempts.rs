//! Guesses which claims are late attempts, in a cluster whose format has no marks yet. A new leader
//! knows none of them.

use super::{ClaimNote, ClaimPhase, Fingerprint, NoteTable};

/// For how long a leader expects the first attempt of a claim that it has answered at a repeat.
const AGE_MAX_MS: u64 = 600_000;
/// For how long after one lost attempt a leader expects further ones.
const SPREAD_MAX_MS: u64 = 5_000;

/// The connections whose claims were answered at a repeat. The first attempt may still lie in the
/// socket of a frozen node. It would bring back a session that no gateway knows.
#[derive(Default)]
pub(super) struct LostAttempts(NoteTable);

impl LostAttempts {
    pub(super) fn expect(&mut self, connection: Fingerprint, now_ms: u64) {
        self.add(connection, ClaimPhase::Expected, now_ms);
    }

    /// True for the first lost attempt of a claim, and for further ones that follow it closely. Later
    /// claims pass, in case a gateway uses the id of the connection again.
    pub(super) fn recognize(&mut self, connection: Fingerprint, now_ms: u64) -> bool {
        let Some(note) = self.0.find(connection).copied() else { return false };
        if note.phase == ClaimPhase::Expected {
            self.add(connection, ClaimPhase::Refused, now_ms);
            return true;
        }
        note.noted_at_ms >= now_ms.saturating_sub(SPREAD_MAX_MS)
    }

    pub(super) fn forget_old(&mut self, now_ms: u64) {
        self.0.forget_before(now_ms.saturating_sub(AGE_MAX_MS));
    }

    fn add(&mut self, connection: Fingerprint, phase: ClaimPhase, noted_at_ms: u64) {
        self.0.push(connection, ClaimNote { connection, phase, called_at_ms: 0, noted_at_ms });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lost_attempts_are_refused_and_their_id_is_free_afterwards() {
        let mut lost = LostAttempts::default();
        lost.expect(1, 0);
        let arrived_at_ms = AGE_MAX_MS / 2;
        lost.forget_old(arrived_at_ms);
        assert!(lost.recognize(1, arrived_at_ms));
        assert!(lost.recognize(1, arrived_at_ms + SPREAD_MAX_MS));
        assert!(!lost.recognize(1, arrived_at_ms + 2 * SPREAD_MAX_MS));
    }
}
