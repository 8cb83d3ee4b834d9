//! Says when the replicas of each silent node will be replaced, as a pure function of the view.

use std::time::Duration;

use switchboard_raft::NodeId;

use crate::{error::PlacementError, planner::plan_round, view::PlacementView};

/// What becomes of the replicas of a node if it stays silent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplacementForecast {
    pub node: NodeId,
    /// Zero once the time has come.
    pub due_in: Duration,
    /// Why the replicas will stay where they are.
    pub obstacle: Option<String>,
}

pub(crate) fn forecast_replacements(
    view: &PlacementView,
    replace_after: Duration,
) -> Vec<ReplacementForecast> {
    let mut silent = Vec::from_iter(view.nodes.iter().filter(|(_, node)| node.is_silent()));
    silent.retain(|(id, _)| view.shards_on(**id).next().is_some());
    if silent.is_empty() {
        return Vec::new();
    }
    let mut later = view.clone();
    for node in later.nodes.values_mut().filter(|node| node.is_silent()) {
        node.silent_for = node.silent_for.max(replace_after);
    }
    later.mark_lost_nodes(replace_after);
    let obstacles = plan_round(&later).obstacles;

    let mut forecasts = Vec::new();
    for (&id, node) in silent {
        let obstacle = if !later.keeps_replicas(id) {
            let concerns_node = |it: &&PlacementError| matches!(it, PlacementError::CannotLeave { node, .. } if *node == id);
            obstacles.iter().find(concerns_node).map(ToString::to_string)
        } else if replace_after.is_zero() {
            Some("`replace_after_ms` is 0".to_owned())
        } else {
            Some("so many nodes are silent that the network may be at fault".to_owned())
        };
        let wait = if node.is_draining { Duration::ZERO } else { replace_after };
        let due_in = wait.saturating_sub(node.silent_for);
        forecasts.push(ReplacementForecast { node: id, due_in, obstacle });
    }
    forecasts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{limits::REPLACE_AFTER, test_views::cluster};

    fn find_obstacle(view: &PlacementView, replace_after: Duration) -> String {
        forecast_replacements(view, replace_after).remove(0).obstacle.unwrap()
    }

    #[test]
    fn a_silent_node_with_replicas_has_a_time_or_an_obstacle() {
        let mut view = cluster(&[""; 5], 1, &[1, 2, 3]);
        view.silence(5, 60);
        assert_eq!(forecast_replacements(&view, REPLACE_AFTER), []);
        view.silence(3, 60);
        let due_in = REPLACE_AFTER - Duration::from_secs(60);
        let expected = ReplacementForecast { node: 3, due_in, obstacle: None };
        assert_eq!(forecast_replacements(&view, REPLACE_AFTER), [expected]);
        assert!(find_obstacle(&view, Duration::ZERO).contains("replace_after_ms"));
        view.silence(4, 1);
        assert!(find_obstacle(&view, REPLACE_AFTER).starts_with("no other node can take shard 0"));
        view.silence(2, 1);
        assert!(find_obstacle(&view, REPLACE_AFTER).contains("the network"));
    }
}
