//! Notices when a rebalance would help a node that is short of memory.

use std::{sync::Arc, time::Duration};

use switchboard_api::alarm;
use switchboard_controller::{Controller, RoomChange, plan_rebalance};
use switchboard_node::NodeValues;
use tokio::{task::spawn_blocking, time::sleep};

use super::status::NodeStatuses;

const ALARM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A plan asks every node for its status, so the advice is renewed less often.
const ADVICE_AGE_MAX: Duration = Duration::from_secs(5);

/// Keeps the advice in the alarm `memory` up to date. Does not return.
pub(crate) async fn watch_memory_alarm(
    values: Arc<NodeValues>,
    statuses: Arc<NodeStatuses>,
    controller: Arc<Controller>,
) {
    loop {
        sleep(ALARM_CHECK_INTERVAL).await;
        let has_alarm = values.memory_alarms().any(|(name, _)| name == alarm::MEMORY);
        if has_alarm {
            statuses.set_rebalance_gain(find_gain(&controller).await);
            sleep(ADVICE_AGE_MAX - ALARM_CHECK_INTERVAL).await;
        } else {
            statuses.set_rebalance_gain(None);
        }
    }
}

async fn find_gain(controller: &Controller) -> Option<RoomChange> {
    if controller.intent().is_rebalancing {
        return None;
    }
    let view = controller.observe().await;
    let plan = spawn_blocking(move || plan_rebalance(view, false)).await.ok()?;
    plan.room.filter(|room| room.is_gain())
}
