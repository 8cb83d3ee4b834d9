//! Lets the writer wait for the callers of the last entry, by the engine's
//! [rule](switchboard_engine::internal::gather).

use futures::future::OptionFuture;
use switchboard_engine::internal::gather::{FinishedCommit, GatherRule, GatherWait};
use tokio::time::{Instant, timeout};

use super::proposer::Proposer;
use crate::executor::Executor;

/// A larger entry takes its time from its bytes, so joining two of them saves nothing.
const GATHERED_ENTRY_BYTES_MAX: usize = 256 << 10;

/// What an entry carries. Steps count as commands.
#[derive(Clone, Copy, Default)]
pub(super) struct EntryLoad {
    pub(super) calls: usize,
    pub(super) commands: usize,
    pub(super) bytes: usize,
}

/// A wait that has not begun yet.
pub(super) struct PlannedWait {
    wait: GatherWait,
    committed_at: Instant,
}

#[derive(Default)]
pub(super) struct Gatherer {
    rule: GatherRule,
}

impl Gatherer {
    /// Decides on a wait for the callers of `answered`, which have not got their replies yet.
    pub(super) fn plan(
        &mut self,
        answered: EntryLoad,
        proposer: &Proposer,
        executor: Option<&Executor>,
    ) -> Option<PlannedWait> {
        if answered.calls == 0 || answered.bytes > GATHERED_ENTRY_BYTES_MAX {
            return None;
        }
        let due_commands = if proposer.is_due() { proposer.usage().commands } else { 0 };
        let wait = self.rule.plan(FinishedCommit {
            calls: answered.calls,
            commands: answered.commands,
            duration: proposer.last_commit_time(),
            waiting: due_commands + count_steps(executor),
        })?;
        Some(PlannedWait { wait, committed_at: Instant::now() })
    }

    /// Runs steps until the next entry should leave.
    pub(super) async fn gather(
        &mut self,
        PlannedWait { mut wait, committed_at }: PlannedWait,
        proposer: &Proposer,
        mut executor: Option<&mut Executor>,
    ) {
        loop {
            if executor.as_deref().is_some_and(Executor::is_blocked) {
                return;
            }
            let queued = proposer.usage().commands;
            let waiting = queued + count_steps(executor.as_deref());
            let Some(left) = wait.observe(waiting, committed_at.elapsed()) else {
                return self.rule.judge(&wait);
            };
            let steps = executor.as_deref_mut().map(Executor::serve_until_changed);
            let arrival = async {
                tokio::select! {
                    biased;
                    Some(()) = OptionFuture::from(steps) => {}
                    () = proposer.wait_for_more_than(queued) => {}
                }
            };
            // The next look at the clock finds a timeout too.
            let _ = timeout(left, arrival).await;
        }
    }
}

fn count_steps(executor: Option<&Executor>) -> usize {
    executor.map_or(0, Executor::ready_steps)
}
