//! Limits the logins per second of each gateway, so that reconnecting devices do not overload the
//! store.
//!
//! All gateways share one budget. Unless `logins_per_second` is set, the leader of the meta group
//! lowers the budget while logins delay its commits, and raises it otherwise. A lower budget
//! protects the latency of connected devices, but the other devices take longer to return.
//!
//! Limits:
//! - Gateways learn the budget when they renew their lease, every 2 s by default. So a storm of
//!   logins begins at the full rate.
//! - A node that leads the meta group and no shard sees no delay.
//! - A store that shares its cores with the gateways is not protected.

use std::time::{Duration, Instant};

use switchboard_api::v1::ActivityResponse;
use switchboard_engine::internal::{GatewayInfo, GatewayKind};

use super::{Incarnation, Leases};
use crate::limits;

/// The default budget of logins shrinks while the median commit takes this much longer than at
/// best.
const LOGIN_QUEUE_DELAY_MAX: Duration = Duration::from_millis(10);

/// The logins per second that all gateways together may accept. The budget shrinks below this limit
/// as proposals queue up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoginLimit {
    /// The limit.
    pub(crate) per_s: u32,
    /// True if the budget also shrinks while logins delay commits.
    pub(crate) is_adaptive: bool,
}

/// The budget after a slow second, as a part of its logins: at least, and at most.
const SHRINK_FACTORS: (f64, f64) = (0.5, 0.9);
/// The growth of the budget in any other second.
const GROWTH_FACTOR: f64 = 1.25;

impl Leases {
    /// How many logins per second one gateway may accept now.
    pub(super) fn login_budget(&self, now: Duration) -> u32 {
        budget_per_gateway(
            self.total_login_budget(),
            self.login_limit.per_s,
            self.proposal_queue_fullness(),
            self.active_gateways(now),
        )
    }

    fn total_login_budget(&self) -> u32 {
        if !self.login_limit.is_adaptive {
            return self.login_limit.per_s;
        }
        let shards = self.replicas.shard_table();
        let led = shards.iter().flatten().filter(|group| group.is_leader()).count();
        let share = led.max(1) as f64 / self.replicas.own_shards().len().max(1) as f64;
        follow_queue_delay(
            self.login_limit.per_s,
            &self.replicas.activity().report(Instant::now()),
            share,
        )
    }

    /// The number of gateways that renewed their lease recently. A gateway that missed its last
    /// renewal has probably failed. Its devices then connect to the other gateways, which need its
    /// share of the login budget.
    fn active_gateways(&self, now: Duration) -> usize {
        let is_active = |gateway: &&GatewayInfo| {
            let GatewayInfo { gateway_id, incarnation, live, kind, .. } = **gateway;
            let left = || self.table.time_left(Incarnation { gateway_id, incarnation }, now).0;
            live && kind == GatewayKind::Gateway && left() > self.table.duration() / 2
        };
        self.replicas.read_meta(|meta| meta.gateways().filter(is_active).count())
    }

    /// Returns the highest utilization of any proposal queue on this node, from 0 to 1.
    fn proposal_queue_fullness(&self) -> f64 {
        let options = self.replicas.raft().options();
        let fullness = |waiting: usize, max: usize| waiting as f64 / max.max(1) as f64;
        let groups = self.replicas.raft().groups();
        groups.iter().map(|group| group.status().proposer).fold(0.0, |fullest: f64, proposer| {
            let items = fullness(proposer.waiting_items, options.waiting_items_max);
            let bytes = fullness(proposer.waiting_bytes, options.waiting_bytes_max);
            fullest.max(items).max(bytes)
        })
    }
}

/// Derives the budget from the last seconds of a node that commits this `share` of all logins.
///
/// The fastest second shows what disks and network take; the rest of a commit's time is waiting. A
/// slow second cuts from the logins that it really had. So the budget does not keep falling while
/// gateways still use an older one.
fn follow_queue_delay(budget_max: u32, seconds: &ActivityResponse, share: f64) -> u32 {
    let fastest_us = seconds.commit_p50_us.iter().copied().filter(|us| *us > 0).min().unwrap_or(0);
    let delay_max_us = LOGIN_QUEUE_DELAY_MAX.as_micros() as f64;
    let mut budget = f64::from(budget_max);
    for (commit_us, logins) in seconds.commit_p50_us.iter().zip(&seconds.logins) {
        let delay_us = f64::from(commit_us.saturating_sub(fastest_us));
        let logins = f64::from(*logins) / share;
        // A few logins are not the cause of a delay.
        budget = if delay_us > delay_max_us && logins > f64::from(limits::LOGINS_MIN_PER_S) {
            budget.min(logins * (delay_max_us / delay_us).clamp(SHRINK_FACTORS.0, SHRINK_FACTORS.1))
        } else {
            (budget * GROWTH_FACTOR).min(f64::from(budget_max))
        };
    }
    budget as u32
}

/// Scales `total` by `1 - fullness`, and divides the result equally among the gateways. Load lowers
/// it to no less than `LOGINS_MIN_PER_S`, but it never exceeds `limit`.
fn budget_per_gateway(total: u32, limit: u32, fullness: f64, gateways: usize) -> u32 {
    let free = 1.0 - fullness.clamp(0.0, 1.0);
    let available = (f64::from(total) * free) as u32;
    let gateways = u32::try_from(gateways.max(1)).unwrap_or(u32::MAX);
    (available.max(limits::LOGINS_MIN_PER_S).min(limit) / gateways).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each second is `(logins, median commit in ms)`.
    fn budget_after(seconds: &[(u32, u32)], share: f64) -> u32 {
        let (logins, commit_p50_us) =
            seconds.iter().map(|(logins, ms)| (*logins, ms * 1_000)).unzip();
        follow_queue_delay(
            20_000,
            &ActivityResponse { logins, commit_p50_us, ..Default::default() },
            share,
        )
    }

    #[test]
    fn only_waiting_behind_logins_lowers_the_budget() {
        assert_eq!(budget_after(&[], 1.0), 20_000);
        assert_eq!(budget_after(&[(0, 0), (9, 80), (8_000, 85)], 1.0), 20_000, "a slow link");
        assert_eq!(budget_after(&[(9, 1), (9, 500)], 1.0), 20_000, "a flood of messages");
        let mut storm = vec![(9, 1), (8_000, 90), (8_000, 90)];
        assert_eq!([1.0, 0.25].map(|share| budget_after(&storm, share)), [4_000, 16_000]);
        storm.extend([(0, 0); 8]);
        assert_eq!(budget_after(&storm, 1.0), 20_000);
    }

    #[test]
    fn a_long_storm_uses_most_of_the_capacity_and_seldom_more() {
        const CAPACITY: u32 = 6_000;
        let mut seconds = vec![(9, 1)];
        for _ in 0..50 {
            let budget = budget_after(&seconds, 1.0);
            // Gateways learn the budget every two seconds.
            seconds.extend([(budget.min(CAPACITY), if budget > CAPACITY { 200 } else { 3 }); 2]);
        }
        assert!(seconds.iter().map(|it| it.0).sum::<u32>() > 70 * CAPACITY);
        assert!(seconds.iter().filter(|it| it.1 == 200).count() < 40);
    }

    #[test]
    fn gateways_share_the_free_capacity_and_each_gets_something() {
        let total = 40_000;
        assert_eq!(budget_per_gateway(total, u32::MAX, 0.0, 1), total);
        assert_eq!(budget_per_gateway(total, u32::MAX, 0.0, 8), total / 8);
        assert_eq!(budget_per_gateway(total, u32::MAX, 0.5, 1), total / 2);
        for full in [1.0, 7.0] {
            assert_eq!(budget_per_gateway(total, u32::MAX, full, 1), limits::LOGINS_MIN_PER_S);
            assert_eq!(budget_per_gateway(total, u32::MAX, full, usize::MAX), 1);
        }
        assert_eq!(budget_per_gateway(total, u32::MAX, 0.0, 0), total);
    }

    #[test]
    fn a_low_limit_is_not_raised() {
        assert_eq!(budget_per_gateway(100, 100, 0.0, 2), 50);
        assert_eq!(budget_per_gateway(100, 100, 1.0, 1), 100);
    }
}
