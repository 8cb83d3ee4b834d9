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
//! Shortly after the first pause begins, the leader counts as *cut off*, and fails what waits for
//! it.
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
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::limits::VOTE_WRITE_MAX;
use crate::local_node::GroupTable;
use crate::openraft::config::{ElectionTiming, HEARTBEAT_INTERVAL};
use crate::openraft::lease_instant::LeaseInstant;

/// A group that this node leads and that has other members.
#[derive(Clone, Copy)]
struct Leadership {
    term: u64,
    is_only_voter: bool,
    /// When the latest message was sent that a majority has answered.
    acked_at: Option<LeaseInstant>,
    /// The time since an answer last advanced `acked_at`. It is a sum of ticks, so a pause of this
    /// process does not count.
    unanswered_time: Duration,
}

impl Leadership {
    fn of(group: &Group) -> Option<Self> {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        if metrics.state != ServerState::Leader || membership.nodes().count() < 2 {
            return None;
        }
        Some(Self {
            term: metrics.current_term,
            is_only_voter: membership.voter_ids().eq([metrics.id]),
            acked_at: metrics.last_quorum_acked.map(|at| *at),
            unanswered_time: Duration::ZERO,
        })
    }

    /// Continues the silence of the previous tick, unless a majority has answered since.
    fn continue_from(&mut self, previous: &Self) {
        if self.term == previous.term && !self.is_only_voter && self.acked_at <= previous.acked_at {
            self.unanswered_time = previous.unanswered_time + HEARTBEAT_INTERVAL;
        }
    }

    /// How long a majority has been silent. Followers first answer after they have stored who
    /// leads, so a new leader allows for that write.
    fn quorum_silence(&self) -> Duration {
        match self.acked_at {
            Some(_) => self.unanswered_time,
            None => self.unanswered_time.saturating_sub(VOTE_WRITE_MAX),
        }
    }
}

pub(crate) async fn run(groups: Arc<GroupTable>, timing: ElectionTiming, stop: CancellationToken) {
    let mut interval = tokio::time::interval(HEARTBEAT_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut led_groups = HashMap::<GroupId, Leadership>::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = interval.tick() => {}
        }
        let mut still_led = HashMap::new();
        for group in groups.all() {
            let Some(mut leadership) = Leadership::of(&group) else {
                group.set_cut_off(false);
                continue;
            };
            if let Some(previous) = led_groups.get(&group.id()) {
                leadership.continue_from(previous);
            }
            still_led.insert(group.id(), leadership);
            let silence = leadership.quorum_silence();
            group.set_cut_off(silence >= timing.cut_off_after());
            if is_heartbeat_due(silence, timing) && !group.health().must_yield() {
                // This fails if the group has stopped, which the failure watch reports. It waits only
                // if the replica hangs, which must not hold up the other groups.
                let _ = unconstrained(group.raft().trigger().heartbeat()).now_or_never();
            }
        }
        led_groups = still_led;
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

    fn leadership(acked_at: Option<LeaseInstant>) -> Leadership {
        Leadership { term: 1, is_only_voter: false, acked_at, unanswered_time: Duration::ZERO }
    }

    #[test]
    fn a_sync_that_blocks_the_followers_for_a_second_does_not_cut_a_leader_off() {
        let sent_at = LeaseInstant::now();
        let mut previous = leadership(Some(sent_at));
        // The last answer came one heartbeat before the sync.
        for _ in 0..11 {
            let mut current = leadership(Some(sent_at));
            current.continue_from(&previous);
            previous = current;
        }
        assert!(previous.quorum_silence() < ElectionTiming(ELECTION_TIMEOUT_MIN).cut_off_after());
        let mut answered = leadership(Some(sent_at + HEARTBEAT_INTERVAL));
        answered.continue_from(&previous);
        assert_eq!(answered.quorum_silence(), Duration::ZERO);
    }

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
