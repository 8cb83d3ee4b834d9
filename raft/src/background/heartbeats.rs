//! Sends the heartbeats of the groups that this node leads.
//!
//! openraft can send heartbeats itself, but its heartbeat interval is also the timeout of a
//! response. A follower with a longer round trip would never respond in time, and a leader without
//! responses must not write. Sending heartbeats from this module allows an interval that is shorter
//! than the timeout.
//!
//! A leader that has not heard from a majority for a while pauses its heartbeats.
//! Without the pause, followers that still receive the heartbeats would never elect another leader.
//! After the pause, the leader sends heartbeats again for a while, because the followers may be
//! reachable again. It repeats this until a majority responds.
//!
//! A leader that is too sick to lead sends none at all.
//!
//! openraft would pause the heartbeats as soon as the lease ends, which a full link also causes.
//! The price of waiting longer is that a leader which can send but not receive is replaced later.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use switchboard_engine::GroupId;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::local_node::GroupTable;
use crate::openraft::config::{ElectionTiming, HEARTBEAT_INTERVAL};

/// For each group that this node leads: the term, and when this task first saw the node lead in
/// that term.
type LedTerms = HashMap<GroupId, (u64, Instant)>;

/// A group that this node leads and that has other members.
struct Leadership {
    term: u64,
    /// The time since the last contact with a majority, or `None` before the first contact.
    quorum_silence: Option<Duration>,
}

impl Leadership {
    fn of(group: &Group) -> Option<Self> {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        if metrics.state != ServerState::Leader || membership.nodes().count() < 2 {
            return None;
        }
        let is_only_voter = membership.voter_ids().eq([metrics.id]);
        let quorum_silence = match &metrics.last_quorum_acked {
            _ if is_only_voter => Some(Duration::ZERO),
            Some(acked) => Some(openraft::Instant::elapsed(&**acked)),
            None => None,
        };
        Some(Self { term: metrics.current_term, quorum_silence })
    }
}

pub(crate) async fn run(groups: Arc<GroupTable>, timing: ElectionTiming, stop: CancellationToken) {
    let mut interval = tokio::time::interval(HEARTBEAT_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut led_terms = LedTerms::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = interval.tick() => {}
        }
        let mut still_led = LedTerms::new();
        for group in groups.all() {
            let Some(Leadership { term, quorum_silence }) = Leadership::of(&group) else {
                continue;
            };
            let previous = led_terms.get(&group.id()).filter(|(led_term, _)| *led_term == term);
            let led_since = previous.map_or_else(Instant::now, |(_, since)| *since);
            still_led.insert(group.id(), (term, led_since));
            // A new leader has had no contact with a majority yet, so its silence counts from the
            // start of its leadership.
            let silence = quorum_silence.unwrap_or(Duration::MAX).min(led_since.elapsed());
            if is_heartbeat_due(silence, timing) && !group.health().must_yield() {
                // This fails if the group has stopped, which the failure watch reports. It waits only
                // if the replica hangs, which must not hold up the other groups.
                let _ = unconstrained(group.raft().trigger().heartbeat()).now_or_never();
            }
        }
        led_terms = still_led;
    }
}

/// Whether a leader should send a heartbeat. `silence` is the time since it last heard from a
/// majority.
fn is_heartbeat_due(silence: Duration, timing: ElectionTiming) -> bool {
    let Some(excess) = silence.checked_sub(timing.quorum_silence_max()) else { return true };
    (excess.as_millis() / timing.quorum_loss_pause().as_millis()) % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openraft::config::{ELECTION_TIMEOUT_MIN, QUORUM_LOSS_PAUSE, QUORUM_SILENCE_MAX};

    #[test]
    fn a_leader_without_a_quorum_pauses_its_heartbeats_and_resumes_them() {
        let moment = Duration::from_millis(1);
        let timing = ElectionTiming(ELECTION_TIMEOUT_MIN);
        let is_heartbeat_due = |silence| is_heartbeat_due(silence, timing);
        let resumed = QUORUM_SILENCE_MAX + QUORUM_LOSS_PAUSE;
        assert!(is_heartbeat_due(Duration::ZERO));
        assert!(is_heartbeat_due(QUORUM_SILENCE_MAX - moment));
        assert!(!is_heartbeat_due(QUORUM_SILENCE_MAX));
        assert!(!is_heartbeat_due(resumed - moment));
        assert!(is_heartbeat_due(resumed));
        assert!(!is_heartbeat_due(resumed + QUORUM_LOSS_PAUSE));
    }
}
