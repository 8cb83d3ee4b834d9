//! What a leader remembers of the last claims, so that a repeated or held claim changes nothing that
//! it should not.
//!
//! | the claim | gets |
//! |---|---|
//! | waits for its commit | UNAVAILABLE, and its next repeat finds the session |
//! | was replaced, or is older than the device's latest claim | `is_overtaken` |
//!
//! This is not replicated. A new leader compares a held claim with the time of the session instead,
//! or with the time in the mark of a claim that was committed late. Late attempts of an answered claim
//! are refused by its mark in the log.

use std::{
    collections::VecDeque,
    hash::{BuildHasher as _, RandomState},
    hint::black_box,
    time::{Duration, Instant},
};

use switchboard_engine::{
    CommandStatus, DeviceId,
    internal::{Claim, ClaimReply, SessionRecord},
};

/// For how long a leader remembers a claim. Two nodes may hold a call one after the other.
const CLAIMS_REMEMBERED_FOR: Duration = switchboard_node::limits::HOLD_MAX.saturating_mul(2);
/// A leader forgets sooner beyond this many notes. A claim leaves one, and one for the session that it
/// has replaced.
const CLAIM_NOTES_MAX: usize = 1 << 18;
/// For how long the repeat of a claim waits for the commit of the first attempt.
const CLAIM_PENDING_MAX: Duration = Duration::from_secs(5);

/// What to do with a claim that does not have its session yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimDecision {
    Propose,
    Pending,
    Overtaken,
}

/// The keyed hash of a device, or of a device and its connection.
type Fingerprint = u64;

/// Identifies a claim among the recent ones.
#[derive(Clone, Copy, Default)]
pub(super) struct ClaimFingerprints {
    device: Fingerprint,
    connection: Fingerprint,
    /// False for the connection id 0, whose repeats cannot be recognised.
    has_connection_id: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClaimPhase {
    Proposed,
    /// The claim has got a session, which may have ended since.
    Succeeded,
    Refused,
    Replaced,
}

#[derive(Clone, Copy)]
struct ClaimNote {
    connection: Fingerprint,
    phase: ClaimPhase,
    /// When the client has made the claim, in Unix milliseconds.
    called_at_ms: u64,
    /// On the clock of [`RecentClaims`].
    noted_at_ms: u64,
}

pub(super) struct RecentClaims {
    hasher: RandomState,
    started_at: Instant,
    /// Milliseconds from `started_at` to the present batch.
    now_ms: u64,
    /// A device's latest claim is filed under the device, and an earlier one under its connection.
    claims: NoteTable,
}

impl RecentClaims {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            started_at: Instant::now(),
            now_ms: 0,
            claims: NoteTable::default(),
        }
    }

    /// Sets the time for the calls of one batch, and forgets what is too old.
    pub(super) fn advance_to(&mut self, now: Instant) {
        self.now_ms = now.saturating_duration_since(self.started_at).as_millis() as u64;
        self.claims.forget_before(self.time_ago_ms(CLAIMS_REMEMBERED_FOR));
    }

    fn time_ago_ms(&self, age: Duration) -> u64 {
        self.now_ms.saturating_sub(age.as_millis() as u64)
    }

    pub(super) fn identify(&self, claim: &Claim) -> ClaimFingerprints {
        let device = self.hasher.hash_one(&claim.device);
        let connection =
            hash_connection(device, claim.gateway_id, claim.incarnation, claim.connection_id);
        ClaimFingerprints { device, connection, has_connection_id: claim.connection_id != 0 }
    }

    /// Loads what [`Self::decide`] will read for these claims, so that their cache misses overlap.
    pub(super) fn prefetch(&self, claims: impl Iterator<Item = ClaimFingerprints>) {
        let mut numbers = Vec::with_capacity(2 * claims.size_hint().0);
        for claim in claims {
            numbers.push(self.claims.newest_in_bucket(claim.device));
            numbers.push(self.claims.newest_in_bucket(claim.connection));
        }
        for number in numbers {
            // For a forgotten note, this reads the oldest one. That saves a branch.
            let index = number.saturating_sub(self.claims.forgotten + 1) as usize;
            black_box(self.claims.ring.get(index).map(|chained| chained.key));
        }
    }

    /// If the claim was held, `session` is the device's present one, read after all entries of earlier
    /// leaders were applied. After `Propose`, the caller has to propose the claim at once, and to call
    /// [`Self::finish`] if it learns the outcome.
    pub(super) fn decide(
        &mut self,
        claim: ClaimFingerprints,
        session: Option<SessionRecord>,
        called_at_ms: u64,
        was_held: bool,
    ) -> ClaimDecision {
        let latest = self.claims.find(claim.device).copied();
        if claim.has_connection_id {
            let earlier = self.claims.find(claim.connection).copied();
            if earlier.is_some_and(|note| note.phase == ClaimPhase::Replaced) {
                return ClaimDecision::Overtaken;
            }
            let own = latest.filter(|note| note.connection == claim.connection).or(earlier);
            if own.is_some_and(|note| self.is_pending(&note)) {
                return ClaimDecision::Pending;
            }
        }
        if was_held && self.latest_login_at_ms(claim.device, session) > called_at_ms {
            return ClaimDecision::Overtaken;
        }
        // The new note hides the device's latest one, whose repeats may still have to wait.
        if let Some(latest) = latest
            && self.is_pending(&latest)
            && !self.was_replaced(latest.connection)
        {
            self.claims.push(latest.connection, latest);
        }
        let note = self.new_note(claim.connection, ClaimPhase::Proposed);
        self.claims.push(claim.device, ClaimNote { called_at_ms, ..note });
        ClaimDecision::Propose
    }

    /// `reply` is `None` if the proposal was refused.
    pub(super) fn finish(&mut self, claim: ClaimFingerprints, reply: Option<&ClaimReply>) {
        let has_succeeded = reply.is_some_and(|reply| reply.status == CommandStatus::Ok);
        let phase = if has_succeeded { ClaimPhase::Succeeded } else { ClaimPhase::Refused };
        if let Some(latest) = self.claims.find(claim.device)
            && latest.connection == claim.connection
        {
            latest.phase = phase;
        } else if let Some(earlier) = self.claims.find(claim.connection)
            && earlier.phase == ClaimPhase::Proposed
        {
            earlier.phase = phase;
        }

        let Some(old) = reply.and_then(|reply| reply.replaced.as_ref()) else { return };
        let replaced =
            hash_connection(claim.device, old.gateway_id, old.incarnation, old.connection_id);
        if replaced != claim.connection {
            self.claims.push(replaced, self.new_note(replaced, ClaimPhase::Replaced));
        }
    }

    /// True if a claim that was made after `at_ms` has got a session, or is about to get one.
    pub(super) fn has_login_after(
        &mut self,
        device: &DeviceId,
        session: Option<SessionRecord>,
        at_ms: u64,
    ) -> bool {
        self.latest_login_at_ms(self.hasher.hash_one(device), session) > at_ms
    }

    fn latest_login_at_ms(&mut self, device: Fingerprint, session: Option<SessionRecord>) -> u64 {
        let connected_at_ms = session.map_or(0, |session| session.connected_at_ms);
        let Some(latest) = self.claims.find(device).copied() else { return connected_at_ms };
        let has_last_session = match session {
            Some(held) => {
                hash_connection(device, held.gateway_id, held.incarnation, held.connection_id)
                    == latest.connection
            }
            None => latest.phase == ClaimPhase::Succeeded,
        };
        if has_last_session || self.is_pending(&latest) {
            latest.called_at_ms
        } else {
            connected_at_ms
        }
    }

    /// A claim is pending only for a while, because its outcome may stay unknown.
    fn is_pending(&self, note: &ClaimNote) -> bool {
        note.phase == ClaimPhase::Proposed
            && note.noted_at_ms >= self.time_ago_ms(CLAIM_PENDING_MAX)
    }

    fn was_replaced(&mut self, connection: Fingerprint) -> bool {
        self.claims.find(connection).is_some_and(|note| note.phase == ClaimPhase::Replaced)
    }

    fn new_note(&self, connection: Fingerprint, phase: ClaimPhase) -> ClaimNote {
        ClaimNote { connection, phase, called_at_ms: 0, noted_at_ms: self.now_ms }
    }
}

/// The device's fingerprint is the key of this hash.
fn hash_connection(
    device: Fingerprint,
    gateway_id: u32,
    incarnation: u64,
    connection_id: u64,
) -> Fingerprint {
    let words = [gateway_id.into(), incarnation, connection_id].map(u64::to_le_bytes);
    xxhash_rust::xxh3::xxh3_64_with_seed(words.as_flattened(), device)
}

/// The newest notes in one ring, numbered from 1. A bucket is a chain from its newest note to older
/// ones. A chain ends at a number that has left the ring, so forgetting a note changes no bucket.
#[derive(Default)]
struct NoteTable {
    ring: VecDeque<ChainedNote>,
    /// The number of notes that have left the ring.
    forgotten: u64,
    /// The number of the newest note in each bucket, or 0. The length is 0 or a power of two.
    buckets: Vec<u64>,
}

struct ChainedNote {
    key: Fingerprint,
    /// The number of the next older note in the same bucket.
    older: u64,
    note: ClaimNote,
}

impl NoteTable {
    /// The newest note that is filed under `key`.
    fn find(&mut self, key: Fingerprint) -> Option<&mut ClaimNote> {
        let mut number = self.newest_in_bucket(key);
        while number > self.forgotten {
            let index = (number - self.forgotten - 1) as usize;
            if self.ring[index].key == key {
                return Some(&mut self.ring[index].note);
            }
            number = self.ring[index].older;
        }
        None
    }

    fn push(&mut self, key: Fingerprint, note: ClaimNote) {
        if self.ring.len() == CLAIM_NOTES_MAX {
            self.ring.pop_front();
            self.forgotten += 1;
        }
        if 2 * self.ring.len() >= self.buckets.len() {
            self.buckets = vec![0; (2 * self.ring.len() + 1).next_power_of_two()];
            for index in 0..self.ring.len() {
                self.link(index);
            }
        }
        self.ring.push_back(ChainedNote { key, older: 0, note });
        self.link(self.ring.len() - 1);
    }

    fn link(&mut self, index: usize) {
        let bucket = self.bucket_of(self.ring[index].key);
        self.ring[index].older = self.buckets[bucket];
        self.buckets[bucket] = self.forgotten + index as u64 + 1;
    }

    fn newest_in_bucket(&self, key: Fingerprint) -> u64 {
        self.buckets.get(self.bucket_of(key)).copied().unwrap_or(0)
    }

    fn bucket_of(&self, key: Fingerprint) -> usize {
        key as usize & self.buckets.len().saturating_sub(1)
    }

    fn forget_before(&mut self, time_ms: u64) {
        while self.ring.pop_front_if(|oldest| oldest.note.noted_at_ms < time_ms).is_some() {
            self.forgotten += 1;
        }
        // Gives back the memory of a storm of logins.
        if self.buckets.len() > 64 * (self.ring.len() + 1) {
            for chained in std::mem::take(self).ring {
                self.push(chained.key, chained.note);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ClaimDecision::{Pending, Propose},
        *,
    };

    fn identify(recent: &RecentClaims, connection_id: u64) -> ClaimFingerprints {
        let device = DeviceId::new("bob", 1);
        let push_token = Default::default();
        recent.identify(&Claim { device, gateway_id: 1, incarnation: 1, connection_id, push_token })
    }

    #[test]
    fn a_repeat_waits_for_its_first_attempt_also_behind_later_claims_of_the_device() {
        let mut recent = RecentClaims::new();
        let claims = [1, 2, 3].map(|connection_id| identify(&recent, connection_id));
        assert_eq!(claims.map(|claim| recent.decide(claim, None, 0, false)), [Propose; 3]);
        assert_eq!(claims.map(|claim| recent.decide(claim, None, 0, false)), [Pending; 3]);
        recent.finish(claims[0], None);
        assert_eq!(recent.decide(claims[0], None, 0, false), Propose);
        recent.advance_to(Instant::now() + CLAIM_PENDING_MAX + Duration::from_secs(1));
        assert_eq!(recent.decide(claims[1], None, 0, false), Propose);
    }

    #[test]
    fn the_table_keeps_exactly_its_newest_notes_and_shrinks_after_a_storm() {
        let key = |number| hash_connection(0, 0, 0, number);
        let note = RecentClaims::new().new_note(0, ClaimPhase::Replaced);
        let mut table = NoteTable::default();
        let count = CLAIM_NOTES_MAX as u64 + 100;
        for number in 0..count {
            table.push(key(number), ClaimNote { noted_at_ms: number, ..note });
        }
        for number in 0..count {
            assert_eq!(table.find(key(number)).is_some(), number >= 100);
        }
        table.forget_before(count - 2);
        assert!(table.find(key(count - 3)).is_none());
        assert!(table.find(key(count - 2)).is_some());
        assert!(table.ring.capacity() + table.buckets.len() < 100);
    }
}
