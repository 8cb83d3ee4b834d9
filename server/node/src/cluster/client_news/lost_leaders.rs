//! Closes the connections of subscribers when a leader is lost. It may have committed a step without
//! sending its publications, and no other node knows them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use switchboard_api::v1::TellClientsRequest;
use switchboard_engine::GroupId;
use switchboard_raft::NodeId;
use tokio::time::{sleep, timeout};

use super::ClientNews;
use crate::{cluster::leaders::Leaders, limits::CLIENT_NEWS_TIMEOUT};

/// How often a node with a Redis port checks that the leaders, which publish, have kept running.
const PUBLISHER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Notices a leader that has come and gone between two checks.
#[derive(Default)]
struct LeaderTerms {
    /// The last term in which a check has found a leader, for each group with a local replica.
    last_seen: BTreeMap<GroupId, u64>,
}

impl LeaderTerms {
    /// Takes the term of each group's present leader, if there is one. Returns true if a group has
    /// skipped a term. A failed election does that too, and cannot be told from a lost leader.
    fn update(&mut self, terms: &BTreeMap<GroupId, Option<u64>>) -> bool {
        self.last_seen.retain(|group, _| terms.contains_key(group));
        let mut has_skipped = false;
        for (&group, &term) in terms {
            let Some(term) = term else { continue };
            let previous = self.last_seen.insert(group, term);
            has_skipped |= previous.is_some_and(|previous| term > previous + 1);
        }
        has_skipped
    }
}

impl ClientNews {
    /// The term of the leader that each local replica of a shard knows.
    fn read_leader_terms(&self) -> BTreeMap<GroupId, Option<u64>> {
        let statuses = self.replicas.local_shards().into_iter().map(|(_, group)| group.status());
        statuses.map(|it| (it.group, it.leader.is_some().then_some(it.term))).collect()
    }

    /// Learns the channels that the connected members know.
    async fn poll_members(&self) {
        let mut nodes = self.list_other_members();
        nodes.retain(|node| self.peers.is_connected(*node));
        join_all(nodes.into_iter().map(|node| self.poll_node(node))).await;
    }

    /// Returns the run id of a node that answers, and learns the channels that it knows.
    async fn poll_node(&self, node: NodeId) -> Option<u64> {
        // An item without news has no effect. An empty batch would wait for the node's queues.
        let asked = self.send_batch(node, vec![TellClientsRequest::default()]);
        let answer = timeout(CLIENT_NEWS_TIMEOUT, asked).await.ok()?.ok()?;
        self.step_channels.lock().add_all(&answer.step_channel_prefixes);
        Some(answer.run_id)
    }

    /// Does not return.
    pub(super) async fn watch_leaders(self: Arc<Self>, leaders: Arc<Leaders>) {
        // The other nodes that have led since their last answer, with the run id in that answer.
        let mut watched = BTreeMap::<NodeId, Option<u64>>::new();
        let mut terms = LeaderTerms::default();
        loop {
            sleep(PUBLISHER_CHECK_INTERVAL).await;
            let Some(port) = self.port.get() else { continue };
            let has_skipped_term = terms.update(&self.read_leader_terms());
            let current =
                BTreeSet::from_iter(leaders.remote_leaders_in_cell().into_iter().flatten());
            for node in &current {
                watched.entry(*node).or_default();
            }
            let answers = join_all(watched.keys().map(|node| self.poll_node(*node))).await;
            let mut is_any_lost = has_skipped_term;
            for ((node, known_run), answer) in watched.iter_mut().zip(answers) {
                is_any_lost |= match answer {
                    Some(run_id) => known_run.replace(run_id).is_some_and(|run| run != run_id),
                    // A leader that is only slow still publishes, or reports what was missed.
                    None => !current.contains(node),
                };
            }
            watched.retain(|node, _| current.contains(node));
            if !is_any_lost {
                continue;
            }
            // The poll also brings the announcements that this node has missed.
            self.poll_members().await;
            // A channel that only `PUBLISH` uses has lost nothing, and closing would cause a gap.
            let channels = self.copy_step_channels();
            if !channels.as_slice().is_empty() {
                port.close_subscribers_of(&channels);
                let others = self.list_all_others().into_iter();
                let cells = others.filter(|node| self.peers.is_other_cell(*node));
                self.note_misses(cells);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_came_and_went_between_two_checks_counts_as_lost() {
        let mut terms = LeaderTerms::default();
        let mut check = |term: Option<u64>| terms.update(&BTreeMap::from([(1, term)]));
        assert!(!check(Some(5)));
        assert!(!check(Some(6)));
        // No check finds the leader of term 7.
        assert!(!check(None));
        assert!(check(Some(8)));
        assert!(!check(Some(8)));
    }

    #[test]
    fn a_replica_that_returns_to_this_node_has_skipped_no_term() {
        let mut terms = LeaderTerms::default();
        assert!(!terms.update(&BTreeMap::from([(1, Some(5))])));
        assert!(!terms.update(&BTreeMap::new()));
        assert!(!terms.update(&BTreeMap::from([(1, Some(9))])));
    }
}
