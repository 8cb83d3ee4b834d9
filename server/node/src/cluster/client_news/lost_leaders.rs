//! Closes the connections of subscribers when a leader is lost. It may have committed a step without
//! sending its publications, and no other node knows them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, atomic::Ordering::Relaxed};

use futures::future::join_all;
use switchboard_api::v1::TellClientsRequest;
use switchboard_raft::NodeId;
use tokio::time::sleep;

use super::ClientNews;
use crate::{cluster::leaders::Leaders, limits::PUBLISHER_CHECK_INTERVAL};

impl ClientNews {
    /// Also asks the other nodes, because this one may have missed the announcement.
    async fn may_steps_have_published(&self) -> bool {
        if self.steps_publish.load(Relaxed) {
            return true;
        }
        let mut nodes = self.list_other_members();
        nodes.retain(|node| self.peers.is_connected(*node));
        let asked =
            nodes.into_iter().map(|node| self.tell_node(node, TellClientsRequest::default()));
        let answers = join_all(asked).await;
        answers.iter().flatten().any(|it| it.steps_publish)
    }

    /// Does not return.
    pub(super) async fn watch_leaders(self: Arc<Self>, leaders: Arc<Leaders>) {
        // The other nodes that have led since their last answer, with the run id in that answer.
        let mut watched = BTreeMap::<NodeId, Option<u64>>::new();
        loop {
            sleep(PUBLISHER_CHECK_INTERVAL).await;
            let Some(port) = self.port.get() else { continue };
            let current =
                BTreeSet::from_iter(leaders.remote_leaders_in_cell().into_iter().flatten());
            for node in &current {
                watched.entry(*node).or_default();
            }
            let asked =
                watched.keys().map(|node| self.tell_node(*node, TellClientsRequest::default()));
            let answers = join_all(asked).await;
            // A node that has just started has heard no publication yet.
            let steps_publish = answers.iter().flatten().any(|it| it.steps_publish);
            self.steps_publish.fetch_or(steps_publish, Relaxed);
            let mut is_any_lost = false;
            for ((node, known_run), answer) in watched.iter_mut().zip(answers) {
                is_any_lost |= match answer {
                    Some(it) => known_run.replace(it.run_id).is_some_and(|run| run != it.run_id),
                    // A leader that is only slow still publishes, or reports what was missed.
                    None => !current.contains(node),
                };
            }
            watched.retain(|node, _| current.contains(node));
            // If only `PUBLISH` is used, nothing was lost, and closing would cause a gap.
            if is_any_lost && self.may_steps_have_published().await {
                port.close_subscribers_of_steps();
                let others = self.list_all_others().into_iter();
                self.note_misses(others.filter(|node| self.peers.is_other_cell(*node)));
            }
        }
    }
}
