//! Decides whether a node stops because one of its essential tasks is stuck.
//!
//! A restart mends a fault of this process. But the task may also fail on replicated data, and then it
//! fails at each leader in turn. So a node stops only if the other nodes show no sign of that.
//!
//! - A node raises its alarm before it asks the others. So two nodes never stop together.
//! - The next leader finds the stopped node silent, or just restarted.
//! - The node decides once for each row of panics. So the nodes do not take turns later.

use std::time::Duration;

use switchboard_api::v1::StatusResponse;
use switchboard_service::tasks::{StuckTask, TASK_ALARM_DURATION};

use crate::admin::Admin;

/// Why a node goes on with a stuck task.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum StopObstacle {
    #[error("the other node would have no majority")]
    NoMajority,
    #[error("another node does not answer")]
    Silence,
    #[error("node {0} has an alarm too")]
    Alarm(u64),
    #[error("node {0} has just restarted")]
    Restart(u64),
}

pub(super) async fn wait_until_node_must_stop(admin: &Admin) -> StuckTask {
    let tasks = admin.shutdown.background();
    loop {
        let task = tasks.wait_for_stuck_task().await;
        let own = admin.statuses.status();
        let mut members = admin.statuses.list_nodes().await.nodes;
        members.retain(|it| it.node.as_ref().is_some_and(|node| node.node_id != own.node_id));
        let others = Vec::from_iter(members.into_iter().map(|it| it.status));
        match check_stop(Duration::from_millis(own.uptime_ms), &others) {
            Ok(()) => return task,
            Err(obstacle) => tracing::error!("{task}. This node goes on, because {obstacle}"),
        }
        tasks.tolerate_stuck_task();
    }
}

/// `others` has `None` for a member that does not answer.
fn check_stop(uptime: Duration, others: &[Option<StatusResponse>]) -> Result<(), StopObstacle> {
    if others.len() == 1 {
        return Err(StopObstacle::NoMajority);
    }
    // A restart clears the alarm. Nodes that have started together with this one have not restarted.
    let uptime_min = TASK_ALARM_DURATION.min(uptime / 2);
    for status in others {
        let status = status.as_ref().ok_or(StopObstacle::Silence)?;
        if !status.alarms.is_empty() {
            return Err(StopObstacle::Alarm(status.node_id));
        }
        if Duration::from_millis(status.uptime_ms) < uptime_min {
            return Err(StopObstacle::Restart(status.node_id));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: u64, uptime_s: u64, alarms: &[&str]) -> Option<StatusResponse> {
        let alarms = alarms.iter().map(ToString::to_string).collect();
        Some(StatusResponse { node_id, uptime_ms: uptime_s * 1_000, alarms, ..Default::default() })
    }

    #[test]
    fn a_node_with_a_stuck_task_stops_only_if_it_is_alone_or_all_others_are_well() {
        let day = Duration::from_secs(86_400);
        let well = || node(2, 3_600, &[]);
        assert_eq!(check_stop(day, &[]), Ok(()));
        assert_eq!(check_stop(day, &[well(), node(3, 600, &[])]), Ok(()));
        assert_eq!(check_stop(Duration::from_secs(9), &[well(), node(3, 8, &[])]), Ok(()));

        assert_eq!(check_stop(day, &[well()]), Err(StopObstacle::NoMajority));
        assert_eq!(check_stop(day, &[well(), None]), Err(StopObstacle::Silence));
        let failing = node(3, 3_600, &["a task has panicked"]);
        assert_eq!(check_stop(day, &[well(), failing]), Err(StopObstacle::Alarm(3)));
        assert_eq!(check_stop(day, &[well(), node(3, 599, &[])]), Err(StopObstacle::Restart(3)));
    }
}
