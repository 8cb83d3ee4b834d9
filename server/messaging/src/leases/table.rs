//! The leases of gateway and chat processes, timed by this node's monotonic clock.
//!
//! Only the end of an incarnation is replicated, not its renewals. A node that has just started or
//! has just been elected therefore grants every live incarnation a full lease. It may end an
//! incarnation too late, but never too early.
//!
//! Invariants:
//! - After [`LeaseTable::expire`], every incarnation that is live in the meta group has a lease in
//!   this table.
//! - An expired lease is never renewed, because the command that ends the incarnation may already
//!   be in flight.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use switchboard_engine::MetaState;

/// One incarnation of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Incarnation {
    pub(crate) gateway_id: u32,
    pub(crate) incarnation: u64,
}

/// What a process reports of itself with each renewal.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessReport {
    pub(crate) connections: u64,
    pub(crate) load: f64,
    pub(crate) alarms: Vec<String>,
}

#[derive(Clone)]
struct ProcessLease {
    /// Monotonic time.
    expires_at: Duration,
    is_expired: bool,
    report: ProcessReport,
}

/// The leases that this node grants. All times are monotonic.
pub(crate) struct LeaseTable {
    duration: Duration,
    /// The lock is held to access one lease or to scan all of them, one per process.
    leases: Mutex<HashMap<Incarnation, ProcessLease>>,
}

impl LeaseTable {
    pub(crate) fn new(duration: Duration) -> Self {
        Self { duration, leases: Mutex::default() }
    }

    /// The full duration of a lease.
    pub(crate) fn duration(&self) -> Duration {
        self.duration
    }

    /// Extends a lease to its full duration from `now`, and returns that duration. Returns `None`
    /// if the lease has already expired.
    pub(crate) fn renew(
        &self,
        incarnation: Incarnation,
        report: ProcessReport,
        now: Duration,
    ) -> Option<Duration> {
        let mut leases = self.leases.lock();
        if leases.get(&incarnation).is_some_and(|lease| lease.is_expired) {
            return None;
        }
        let expires_at = now.saturating_add(self.duration);
        leases.insert(incarnation, ProcessLease { expires_at, is_expired: false, report });
        Some(self.duration)
    }

    /// Returns the time left on a lease, and the process's last report. A process that has not
    /// renewed since this node started counts as having a full lease.
    pub(crate) fn time_left(
        &self,
        incarnation: Incarnation,
        now: Duration,
    ) -> (Duration, ProcessReport) {
        let lease = self.leases.lock().get(&incarnation).cloned();
        lease.map_or((self.duration, ProcessReport::default()), |lease| {
            (lease.expires_at.saturating_sub(now), lease.report)
        })
    }

    /// Gives every live incarnation a full lease again, and keeps the recent reports. Called after an
    /// election or a pause of this process, when renewals may have been missed.
    pub(crate) fn extend_all(&self, now: Duration) {
        let mut leases = self.leases.lock();
        leases.retain(|_, lease| !lease.is_expired && lease.expires_at > now);
        for lease in leases.values_mut() {
            lease.expires_at = now.saturating_add(self.duration);
        }
    }

    /// Returns the live incarnations whose lease has expired, and marks them as expired. Removes
    /// the leases of incarnations that are not live.
    pub(crate) fn expire(&self, meta: &MetaState, now: Duration) -> Vec<Incarnation> {
        let mut leases = self.leases.lock();
        leases.retain(|i, _| meta.is_live(i.gateway_id, i.incarnation));
        let live = meta.gateways().filter(|gateway| gateway.live).map(|gateway| Incarnation {
            gateway_id: gateway.gateway_id,
            incarnation: gateway.incarnation,
        });
        let whole = ProcessLease {
            expires_at: now.saturating_add(self.duration),
            is_expired: false,
            report: ProcessReport::default(),
        };
        let mut expired = Vec::new();
        for incarnation in live {
            let lease = leases.entry(incarnation).or_insert_with(|| whole.clone());
            if lease.expires_at <= now {
                lease.is_expired = true;
                expired.push(incarnation);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(10);
    const NOW: Duration = Duration::from_secs(100);
    const INCARNATION: Incarnation = Incarnation { gateway_id: 1, incarnation: 7 };

    #[test]
    fn a_renewal_counts_from_its_own_time() {
        let leases = LeaseTable::new(LEASE);
        assert_eq!(leases.time_left(INCARNATION, NOW).0, LEASE);
        let report = ProcessReport { connections: 3, ..ProcessReport::default() };
        leases.renew(INCARNATION, report, NOW).expect("renewed");
        let (left, report) = leases.time_left(INCARNATION, NOW + Duration::from_secs(4));
        assert_eq!((left, report.connections), (Duration::from_secs(6), 3));
        assert_eq!(leases.time_left(INCARNATION, NOW + 2 * LEASE).0, Duration::ZERO);
    }

    #[test]
    fn a_new_leader_keeps_the_report_that_it_has_just_received() {
        let leases = LeaseTable::new(LEASE);
        let report = ProcessReport { connections: 3, ..ProcessReport::default() };
        leases.renew(INCARNATION, report, NOW).expect("renewed");
        for (now, connections) in [(NOW + LEASE / 2, 3), (NOW + 3 * LEASE, 0)] {
            leases.extend_all(now);
            let (left, report) = leases.time_left(INCARNATION, now);
            assert_eq!((left, report.connections), (LEASE, connections));
        }
    }

    #[test]
    fn an_incarnation_that_is_not_live_does_not_expire() {
        let leases = LeaseTable::new(LEASE);
        leases.renew(INCARNATION, ProcessReport::default(), NOW).expect("renewed");
        assert!(leases.expire(&MetaState::default(), NOW + 2 * LEASE).is_empty());
        assert!(leases.leases.lock().is_empty());
    }
}
