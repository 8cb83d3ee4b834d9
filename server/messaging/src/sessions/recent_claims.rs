//! What a leader remembers of the last claims, so that a repeated or held claim changes nothing that
//! it should not.
//!
//! | the claim | gets |
//! |---|---|
//! | has its session already | the epoch of that session |
//! | waits for its commit | UNAVAILABLE, and its next repeat finds the session |
//! | was replaced, or is older than the device's latest claim | `is_overtaken` |
//! | was answered at a repeat, and its session has ended since | `is_overtaken` |
//!
//! This is not replicated. A new leader compares a held claim with the time of the session instead.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    time::Instant,
};

use parking_lot::Mutex;
use switchboard_engine::{Claim, ClaimReply, CommandStatus, DeviceId, SessionRecord, Shard};

use crate::limits::{
    CLAIM_PENDING_MAX, CLAIMS_REMEMBERED_FOR, CLAIMS_REMEMBERED_MAX, LOST_ATTEMPT_AGE_MAX,
};

/// What to do with a claim.
#[derive(Debug)]
pub(super) enum ClaimDecision {
    Propose,
    Answer(Box<ClaimReply>),
    Pending,
    Overtaken,
}

/// The hash of a device, or of a device and its connection.
type Fingerprint = u64;

#[derive(Clone, Copy)]
enum ConnectionMark {
    ProposedAt(Instant),
    Replaced,
}

#[derive(Clone, Copy)]
struct LatestClaim {
    connection: Fingerprint,
    /// When the client has made the claim, in Unix milliseconds.
    called_at_ms: u64,
    /// True once the claim has got a session, even if that has ended since.
    has_succeeded: bool,
}

#[derive(Default)]
struct ClaimGeneration {
    connections: HashMap<Fingerprint, ConnectionMark>,
    devices: HashMap<Fingerprint, LatestClaim>,
}

/// The older generation is forgotten when the newer one is full, or old enough.
struct ClaimMemory {
    generations: [ClaimGeneration; 2],
    newer_since: Instant,
    lost_attempts: LostAttempts,
}

impl ClaimMemory {
    fn forget_old(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.newer_since);
        let [newer, older] = &mut self.generations;
        let count = newer.devices.len().max(newer.connections.len());
        if age < CLAIMS_REMEMBERED_FOR && count < CLAIMS_REMEMBERED_MAX {
            return;
        }
        *older = std::mem::take(newer);
        if age >= 2 * CLAIMS_REMEMBERED_FOR {
            *older = ClaimGeneration::default();
        }
        self.newer_since = now;
    }

    fn mark_of(&self, connection: Fingerprint) -> Option<ConnectionMark> {
        self.generations.iter().find_map(|it| it.connections.get(&connection).copied())
    }

    /// A mark expires, because the outcome of its claim may stay unknown.
    fn is_pending(&self, connection: Fingerprint, now: Instant) -> bool {
        matches!(self.mark_of(connection), Some(ConnectionMark::ProposedAt(at))
            if now.saturating_duration_since(at) < CLAIM_PENDING_MAX)
    }
}

/// The connections whose claims were answered at a repeat. The first attempt may still lie in the socket
/// of a frozen node. It would bring back a session that no gateway knows.
#[derive(Default)]
struct LostAttempts {
    newer: HashMap<Fingerprint, Instant>,
    older: HashMap<Fingerprint, Instant>,
}

impl LostAttempts {
    fn expect(&mut self, connection: Fingerprint) {
        if self.newer.len() >= CLAIMS_REMEMBERED_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(connection, Instant::now());
    }

    /// True only once, in case a gateway uses the id of a connection again.
    fn take(&mut self, connection: Fingerprint) -> bool {
        let expected_since = self.newer.remove(&connection).or(self.older.remove(&connection));
        expected_since.is_some_and(|since| since.elapsed() < LOST_ATTEMPT_AGE_MAX)
    }
}

pub(super) struct RecentClaims {
    hasher: RandomState,
    /// The lock is held for one claim.
    memory: Mutex<ClaimMemory>,
}

impl RecentClaims {
    pub(super) fn new() -> Self {
        let memory = ClaimMemory {
            generations: Default::default(),
            newer_since: Instant::now(),
            lost_attempts: LostAttempts::default(),
        };
        Self { hasher: RandomState::new(), memory: Mutex::new(memory) }
    }

    fn of_claim(&self, claim: &Claim) -> Fingerprint {
        let connection = (claim.gateway_id, claim.incarnation, claim.connection_id);
        self.hasher.hash_one((&claim.device, connection))
    }

    /// `shard` must have applied all entries of earlier leaders. After `Propose`, the caller has to
    /// propose the claim at once, and to call [`Self::finish`] if it learns the outcome.
    pub(super) fn decide(
        &self,
        shard: &Shard,
        claim: &Claim,
        called_at_ms: u64,
        was_held: bool,
    ) -> ClaimDecision {
        let now = Instant::now();
        let connection = self.of_claim(claim);
        let mut memory = self.memory.lock();
        // Read under the lock. An earlier attempt gets its session before it loses its mark.
        let session = shard.session(&claim.device.user, claim.device.device);
        memory.forget_old(now);
        if claim.connection_id != 0 {
            let may_be_own = session.is_some_and(|it| it.connection_id == claim.connection_id);
            if let Some(reply) = may_be_own.then(|| shard.answer_repeated_claim(claim)).flatten() {
                return ClaimDecision::Answer(Box::new(reply));
            }
            if memory.is_pending(connection, now) {
                return ClaimDecision::Pending;
            }
            let was_replaced = matches!(memory.mark_of(connection), Some(ConnectionMark::Replaced));
            if was_replaced || memory.lost_attempts.take(connection) {
                return ClaimDecision::Overtaken;
            }
        }
        if was_held && self.latest_login_at_ms(&memory, &claim.device, session) > called_at_ms {
            return ClaimDecision::Overtaken;
        }
        let newer = &mut memory.generations[0];
        newer.connections.insert(connection, ConnectionMark::ProposedAt(now));
        let latest = LatestClaim { connection, called_at_ms, has_succeeded: false };
        newer.devices.insert(self.hasher.hash_one(&claim.device), latest);
        ClaimDecision::Propose
    }

    /// `reply` is `None` if the proposal was refused.
    pub(super) fn finish(&self, claim: &Claim, reply: Option<&ClaimReply>) {
        let connection = self.of_claim(claim);
        let replaced = reply.and_then(|reply| reply.replaced.as_ref()).map(|session| {
            let replaced = (session.gateway_id, session.incarnation, session.connection_id);
            self.hasher.hash_one((&claim.device, replaced))
        });
        let mut memory = self.memory.lock();
        if !matches!(memory.mark_of(connection), Some(ConnectionMark::Replaced)) {
            for generation in &mut memory.generations {
                generation.connections.remove(&connection);
            }
        }
        let device = self.hasher.hash_one(&claim.device);
        let latest = memory.generations.iter_mut().find_map(|it| it.devices.get_mut(&device));
        if let Some(latest) = latest.filter(|latest| latest.connection == connection) {
            latest.has_succeeded = reply.is_some_and(|reply| reply.status == CommandStatus::Ok);
        }
        if let Some(replaced) = replaced.filter(|replaced| *replaced != connection) {
            memory.generations[0].connections.insert(replaced, ConnectionMark::Replaced);
        }
    }

    /// For a claim that the client has repeated, and that has its session now.
    pub(super) fn expect_lost_attempt(&self, claim: &Claim) {
        self.memory.lock().lost_attempts.expect(self.of_claim(claim));
    }

    /// True if a claim that was made after `at_ms` has got a session, or is about to get one.
    pub(super) fn has_login_after(&self, shard: &Shard, device: &DeviceId, at_ms: u64) -> bool {
        let memory = self.memory.lock();
        let session = shard.session(&device.user, device.device);
        self.latest_login_at_ms(&memory, device, session) > at_ms
    }

    fn latest_login_at_ms(
        &self,
        memory: &ClaimMemory,
        device: &DeviceId,
        session: Option<SessionRecord>,
    ) -> u64 {
        let key = self.hasher.hash_one(device);
        let latest = memory.generations.iter().find_map(|it| it.devices.get(&key));
        let has_session = |latest: &LatestClaim| {
            let held = session.map(|it| (it.gateway_id, it.incarnation, it.connection_id));
            held.is_some_and(|held| self.hasher.hash_one((device, held)) == latest.connection)
        };
        match latest {
            Some(latest) if has_session(latest) => latest.called_at_ms,
            Some(latest) if latest.has_succeeded && session.is_none() => latest.called_at_ms,
            Some(latest) if memory.is_pending(latest.connection, Instant::now()) => {
                latest.called_at_ms
            }
            _ => session.map_or(0, |session| session.connected_at_ms),
        }
    }
}
