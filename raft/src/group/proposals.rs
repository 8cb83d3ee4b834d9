//! Admits commands and steps, and passes them to the writer of the group.

use std::time::Duration;

use switchboard_engine::internal::Command;

use super::Group;
use crate::admission::may_use_reserve;
use crate::error::{OverloadReason, Overloaded, ProposeError};
use crate::executor::{StepAnswer, StepRequest};
use crate::limits::OVERLOADED_RETRY_MAX;
use crate::propose::{queue::QueueUsage, replies::PendingReplies};

/// The longest time for which commands wait to share the entry of a later proposal.
const DEFERRED_WAIT_MAX: Duration = Duration::from_secs(1);

/// Proposals.
impl Group {
    /// Proposes commands. They are appended in the order of the calls.
    ///
    /// The future resolves with one reply for each command, once the commands are durable on a
    /// majority and applied on this node. The commands are queued by this call, whether or not the
    /// future is polled.
    pub fn propose(&self, commands: Vec<Command>) -> Result<PendingReplies, Overloaded> {
        self.propose_within(commands, Duration::ZERO)
    }

    /// Like [`Self::propose`], but a few commands wait up to `wait_max`, and at most a second, to
    /// share the entry and the sync of a later proposal.
    pub fn propose_within(
        &self,
        commands: Vec<Command>,
        wait_max: Duration,
    ) -> Result<PendingReplies, Overloaded> {
        if self.is_withdrawn() {
            let refusal = ProposeError::NotLeader { leader: self.leader() };
            return Ok(PendingReplies::ready(Err(refusal)));
        }
        if self.is_cut_off_leader() {
            return Ok(PendingReplies::ready(Err(ProposeError::NotLeader { leader: None })));
        }
        if !self.admission.accepts_write(|| commands.iter().any(|it| self.needs_ample_space(it))) {
            let reason = OverloadReason::DiskReserve;
            return Err(Overloaded { retry_after: OVERLOADED_RETRY_MAX, reason });
        }
        if self.executor.would_disturb(&commands) {
            return Err(self.proposer.overload_error(QueueUsage::default()));
        }
        self.proposer.propose_within(commands, wait_max.min(DEFERRED_WAIT_MAX))
    }

    /// Whether the disks have room for a command, so that it would not make a proposal fail.
    #[must_use]
    pub fn has_room_for(&self, command: &Command) -> bool {
        // A withdrawn replica refuses for another reason, and the next leader may have room.
        self.admission.accepts_write(|| self.needs_ample_space(command)) || self.is_withdrawn()
    }

    fn needs_ample_space(&self, command: &Command) -> bool {
        let has_messages = |device: &_| self.shard.stat(device).messages > 0;
        command.stores_data() && !may_use_reserve(command, || self.log.stats().space, has_messages)
    }

    /// Whether the entry in flight has waited much longer than usual for its commit.
    #[must_use]
    pub fn has_stalled(&self) -> bool {
        self.proposer.has_stalled()
    }

    /// Runs steps after those of all earlier calls, whether or not the future is polled.
    #[doc(hidden)]
    pub fn run_steps(&self, request: StepRequest) -> impl Future<Output = StepAnswer> + use<> {
        self.executor.submit(request)
    }
}
