//! Measures the notices that wait for a worker, for the metrics and the alarm `notices`.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use switchboard_api::v1::list_expiry_rules_response::Rule;
use switchboard_raft::Group;

use crate::{
    cluster::{notice_limits::measure_notices, replicas::Replicas},
    limits::{NOTICE_ALARM_AGE, NOTICE_ALARM_PERCENT},
};

/// The notices of one namespace, in the shards that a node leads.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NoticeBacklog {
    /// Printable, with other bytes escaped.
    pub namespace: String,
    pub notices: u64,
    pub memory_bytes: u64,
    pub oldest_age: Duration,
    lifetime: Duration,
    /// How much of their memory limit the notices take, in all replicas on the node.
    limit_percent: u64,
}

impl NoticeBacklog {
    /// True if the namespace refuses new values.
    #[must_use]
    pub fn refuses_values(&self) -> bool {
        self.limit_percent >= 100
    }

    /// The text of the alarm, if the notices are old or many.
    #[must_use]
    pub fn explain_alarm(&self) -> Option<String> {
        let Self { namespace, notices, limit_percent, .. } = self;
        let alarm_age = NOTICE_ALARM_AGE.min(self.lifetime * NOTICE_ALARM_PERCENT / 100);
        let effect = if self.refuses_values() {
            "They have reached their memory limit, so the namespace refuses new values".to_owned()
        } else if *limit_percent >= NOTICE_ALARM_PERCENT.into() {
            format!("They take {limit_percent} % of the memory at which it refuses new values")
        } else if self.oldest_age >= alarm_age {
            format!("Each is lost after {}", describe_duration(self.lifetime))
        } else {
            return None;
        };
        Some(format!(
            "{notices} expired values of the namespace `{namespace}` wait for a worker, the oldest \
             for {}. {effect}. Start a worker that takes and acknowledges them",
            describe_duration(self.oldest_age)
        ))
    }
}

fn describe_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} minutes", seconds / 60),
        seconds @ ..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// The rules of one replica.
pub(super) fn describe_rules(group: &Group) -> Vec<Rule> {
    let now_ms = group.log_time_now_ms();
    let rules = group.shard().list_expiry_rules().into_iter().map(|rule| Rule {
        namespace: rule.namespace,
        lifetime_ms: rule.lifetime_ms,
        notices: rule.notices,
        memory_bytes: rule.memory_bytes,
        oldest_age_ms: rule.oldest_expired_at_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms)),
        shards_without_rule: 0,
    });
    rules.collect()
}

/// Only leaders count, so that the figures of all nodes add up.
pub(super) fn measure(replicas: &Replicas) -> Vec<NoticeBacklog> {
    let percents = measure_notices(replicas);
    let mut backlogs = BTreeMap::<Bytes, NoticeBacklog>::new();
    for group in replicas.shard_replicas() {
        if !group.shard().has_expiry_rules() || !group.is_leader() {
            continue;
        }
        for rule in describe_rules(&group) {
            let backlog = backlogs.entry(rule.namespace.clone()).or_insert_with(|| NoticeBacklog {
                namespace: rule.namespace.escape_ascii().to_string(),
                lifetime: Duration::from_millis(rule.lifetime_ms),
                limit_percent: percents.get(&rule.namespace).copied().unwrap_or(0),
                ..NoticeBacklog::default()
            });
            backlog.notices += rule.notices;
            backlog.memory_bytes += rule.memory_bytes;
            backlog.oldest_age = backlog.oldest_age.max(Duration::from_millis(rule.oldest_age_ms));
        }
    }
    backlogs.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain(age: Duration, lifetime: Duration, limit_percent: u64) -> Option<String> {
        let namespace = "carts".to_owned();
        let oldest_age = age;
        NoticeBacklog {
            namespace,
            notices: 3,
            memory_bytes: 9,
            oldest_age,
            lifetime,
            limit_percent,
        }
        .explain_alarm()
    }

    #[test]
    fn the_alarm_begins_long_before_the_lifetime_or_the_memory_limit_is_reached() {
        let minutes = Duration::from_mins;
        let week = Duration::from_hours(7 * 24);
        assert_eq!(explain(minutes(14), week, 24), None);
        let old = explain(minutes(15), week, 0).unwrap();
        assert!(old.contains("the oldest for 15 minutes. Each is lost after 7 days"), "{old}");
        assert_eq!(explain(minutes(1), minutes(8), 0), None);
        assert!(explain(minutes(2), minutes(8), 0).is_some());
        assert!(explain(minutes(0), week, 25).unwrap().contains("take 25 % of the memory"));
        assert!(explain(minutes(0), week, 100).unwrap().contains("the namespace refuses"));
    }
}
