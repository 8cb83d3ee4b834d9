//! Watches for failures after which the process has to end: a stopped group, a closed log, or a
//! data format that this build cannot read.
//!
//! Without this task, these failures would go unnoticed until a group writes.

use std::sync::Arc;

use switchboard_engine::internal::log::Log;
use switchboard_engine::internal::{Formats, META_GROUP, MetaState};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::error::NodeFailure;
use crate::group::Group;
use crate::limits::FAILURE_CHECK_INTERVAL;
use crate::local_node::GroupTable;
use crate::tasks::join_all;

/// Checks for a failure repeatedly, and ends when it has reported one.
pub(crate) async fn run(
    log: Log,
    groups: Arc<GroupTable>,
    formats: Formats,
    report: watch::Sender<Option<NodeFailure>>,
    stop: CancellationToken,
) {
    let mut interval = tokio::time::interval(FAILURE_CHECK_INTERVAL);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = interval.tick() => {}
        }
        if let Some(failure) = find_failure(&log, &groups.all(), formats).await {
            tracing::error!(%failure, "node failed and has to be restarted");
            report.send_replace(Some(failure));
            return;
        }
    }
}

/// Returns the cluster's active format if this node cannot read it, that is, if it is outside
/// `formats`.
pub(crate) fn find_unreadable_format(meta: &Group, formats: Formats) -> Option<u32> {
    let active = meta.shard().meta(MetaState::format);
    (!formats.reads(active)).then_some(active)
}

async fn find_failure(log: &Log, groups: &[Arc<Group>], formats: Formats) -> Option<NodeFailure> {
    let meta = groups.iter().find(|group| group.id() == META_GROUP);
    if let Some(active) = meta.and_then(|meta| find_unreadable_format(meta, formats)) {
        return Some(NodeFailure::Format { active, formats });
    }
    // If openraft's task has panicked, its call fails. The metrics would still show their last
    // value.
    let answers = join_all(groups.iter().map(|group| group.raft().read_membership())).await;
    for (group, answer) in groups.iter().zip(answers) {
        if let Err(error) = answer
            && !group.is_leaving()
        {
            return Some(NodeFailure::Group { group: group.id(), reason: error.to_string() });
        }
    }
    log.stats().closed.then_some(NodeFailure::Log)
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::fs::sim::SimFiles;

    use super::*;
    use crate::limits::SEGMENT_BYTES_MIN;
    use crate::local_node::NodeOptions;
    use crate::node::Node;

    #[tokio::test]
    async fn a_panic_in_openraft_is_reported_as_a_failure_of_its_group() {
        let mut options = NodeOptions::new("/data", 1, "node-1");
        options.files = Arc::new(SimFiles::new(1));
        options.log.segment_bytes = SEGMENT_BYTES_MIN;
        let node = Node::open(options).await.expect("opens");
        assert_eq!(find_failure(node.log(), &node.groups(), Formats::OF_THIS_BUILD).await, None);

        // The panic ends openraft's task for the group.
        let result = node.meta().raft().with_raft_state(|_| -> () { panic!("on purpose") }).await;
        assert!(result.is_err(), "{result:?}");
        let failure = find_failure(node.log(), &node.groups(), Formats::OF_THIS_BUILD).await;
        assert!(matches!(failure, Some(NodeFailure::Group { group: 0, .. })), "{failure:?}");
        node.shutdown().await;
    }
}
