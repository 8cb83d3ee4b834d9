//! Proposes a batch of commands for many shards, in order, and returns a reply for each item.
//!
//! [`BatchProposal::propose`] does not wait, so a caller that reads requests one after the other
//! keeps their order within every shard. All commands for one shard go into one proposal. If a
//! proposal fails with an error that permits a retry, all its commands fail. So no later item
//! succeeds while an earlier one must be retried.
//!
//! A command that is invalid, or that the disks or the memory have no room for, stays out of the proposal.
//! So it fails alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt as _, future::MaybeDone};
use switchboard_api::v1::ItemStatus;
use switchboard_engine::{
    CommandStatus, GroupId, MessageKind,
    internal::{
        Command, Enqueue, FORMAT_OLDEST_SERVED, MemoryLevels, RaiseFormat, Reply, ValueKey,
    },
};
use switchboard_raft::{
    Group, OverloadReason, Overloaded, PendingReplies, ProposeError, limits::OVERLOADED_RETRY_MAX,
    shard_of,
};
use tokio::time::timeout;
use tonic::Status;

use super::{Replicas, activity::ActivityHistory};
use crate::errors;

/// How often a request of messages checks whether the shards that it waits for have stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Why a command has no reply.
#[derive(Clone, Copy)]
pub enum ProposalFailure {
    /// The command has had no effect.
    Refused(CommandStatus),
    /// The command would make the state grow beyond its memory limit. It has had no effect.
    MemoryFull,
    OutcomeUnknown,
}

impl ProposalFailure {
    const UNAVAILABLE: Self = Self::Refused(CommandStatus::Unavailable);
    const OVERLOADED: Self = Self::Refused(CommandStatus::Overloaded);

    /// If one command has caused `error`, it gets its own status, and the others can be repeated.
    fn of_command(error: &ProposeError, index: usize) -> Self {
        match error {
            ProposeError::Refused { index: refused, status } if *refused == index => {
                Self::Refused(*status)
            }
            ProposeError::Refused { .. }
            | ProposeError::NotLeader { .. }
            | ProposeError::Stopped => Self::UNAVAILABLE,
            ProposeError::OutcomeUnknown => Self::OutcomeUnknown,
        }
    }
}

impl From<ProposalFailure> for ItemStatus {
    fn from(failure: ProposalFailure) -> Self {
        match failure {
            ProposalFailure::Refused(status) => errors::item_status(status),
            ProposalFailure::MemoryFull => Self::Overloaded,
            ProposalFailure::OutcomeUnknown => Self::Unavailable,
        }
    }
}

/// What a command lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    Disk,
    Memory,
}

pub(super) fn count_memory_refusal() {
    metrics::counter!("switchboard_store_memory_full_total").increment(1);
}

/// Picks out the commands that would make a whole proposal fail, or the memory overflow.
#[derive(Default)]
struct CommandAdmission {
    /// Of the last refused command.
    shortage: Option<Shortage>,
    /// If true, the call must not fail as a whole, which would hide this answer.
    has_dropped_receipt: bool,
    /// A refused write may be repeated, so no later write of its key may overtake it.
    refused_keys: BTreeSet<ValueKey>,
    /// The same holds for the messages to one user.
    refused_recipients: BTreeSet<Bytes>,
}

impl CommandAdmission {
    fn check(
        &mut self,
        group: &Group,
        command: &Command,
        levels: MemoryLevels,
    ) -> Result<(), ProposalFailure> {
        command.check().map_err(ProposalFailure::Refused)?;
        // A follower refuses for another reason, and the leader may know more.
        let shortage = if !group.shard().admits(command, levels) && group.is_leader() {
            count_memory_refusal();
            Some(Shortage::Memory)
        } else if !group.has_room_for(command) {
            Some(Shortage::Disk)
        } else {
            None
        };
        self.admit(command, shortage)
    }

    fn admit(
        &mut self,
        command: &Command,
        shortage: Option<Shortage>,
    ) -> Result<(), ProposalFailure> {
        let keys = || command.value_writes().iter().map(|write| &write.key);
        // A receipt has no order with messages, and is needed to make room.
        let content = command.message().filter(|message| message.kind == MessageKind::Content);
        let recipient = content.map(|message| &message.to_user);
        let would_overtake = keys().any(|key| self.refused_keys.contains(key))
            || recipient.is_some_and(|user| self.refused_recipients.contains(user));
        let earlier_shortage = if would_overtake { self.shortage } else { None };
        let Some(shortage) = shortage.or(earlier_shortage) else { return Ok(()) };
        // Only a process that would otherwise be killed refuses this receipt. A gateway removes its message
        // only after a final answer, so a receipt that waited would keep that memory from becoming free.
        let is_for_drain = command.message().is_some_and(Enqueue::is_delivery_receipt);
        if shortage == Shortage::Memory && is_for_drain {
            metrics::counter!("switchboard_store_dropped_receipts_total").increment(1);
            self.has_dropped_receipt = true;
            return Err(ProposalFailure::Refused(CommandStatus::MailboxFull));
        }
        self.refused_keys.extend(keys().cloned());
        self.refused_recipients.extend(recipient.cloned());
        self.shortage = Some(shortage);
        Err(match shortage {
            Shortage::Disk => ProposalFailure::OVERLOADED,
            Shortage::Memory => ProposalFailure::MemoryFull,
        })
    }

    fn describe_shortage(&self) -> Option<Status> {
        let reason = OverloadReason::DiskReserve;
        self.shortage.map(|shortage| match shortage {
            Shortage::Disk => {
                errors::overloaded(Overloaded { retry_after: OVERLOADED_RETRY_MAX, reason })
            }
            Shortage::Memory => errors::memory_full(),
        })
    }
}

type ShardTable = Arc<[Option<Arc<Group>>]>;

/// True if `group` has stalled, and this node leads no other shard or one that still works.
/// If all of its shards stall together, the node or its disk has only paused. Callers then wait.
fn stalls_alone(group: &Group, shards: &ShardTable) -> bool {
    if !group.has_stalled() {
        return false;
    }
    let is_other = |other: &&Arc<Group>| other.id() != group.id() && other.is_leader();
    let mut others = shards.iter().flatten().filter(is_other).peekable();
    others.peek().is_none() || others.any(|other| !other.has_stalled())
}

/// False for a write that has come around the gate: from a node of the release before, from another
/// cell, or on a stream that was opened earlier. The shard counts too, because the meta group may lag here.
fn has_served_format(replicas: &Replicas, group: &Group) -> bool {
    !replicas.is_rising() || group.shard().format() >= FORMAT_OLDEST_SERVED
}

/// Queues the cluster's format if a shard lacks it, so that it applies to the commands that follow.
/// Without this, a shard would keep its old format for up to a second after `cluster upgrade`.
pub(crate) fn raise_format_first(replicas: &Replicas, group: &Group) -> Result<(), Overloaded> {
    let format = replicas.active_format();
    if group.shard().format() < format {
        // Proposals are appended in order, so there is no need to wait for the reply.
        drop(group.propose(vec![Command::RaiseFormat(RaiseFormat { to: format })])?);
    }
    Ok(())
}

/// The commands of a batch that are for one shard.
struct ShardProposal {
    group: Arc<Group>,
    /// The positions of the commands in the batch.
    positions: Vec<usize>,
    replies: MaybeDone<PendingReplies>,
}

/// A batch whose commands have been proposed. `E` is the error of one item.
pub struct BatchProposal<E = ItemStatus> {
    replies: Vec<Result<Reply, E>>,
    proposals: Vec<ShardProposal>,
    /// All shards, if the batch does not wait for one that has stalled.
    watched_shards: Option<ShardTable>,
    refusal: Option<Status>,
    /// `None` if the commands may wait, because their time then says nothing about the store.
    started: Option<Instant>,
    activity: Arc<ActivityHistory>,
}

/// The replies to a batch, in the order of its items.
pub struct BatchReplies<E> {
    replies: Vec<Result<Reply, E>>,
    refusal: Option<Status>,
}

impl<E: From<ProposalFailure> + Clone> BatchProposal<E> {
    /// Proposes the command of each item to the shard of the item's user. If an item is an error,
    /// that becomes the reply.
    pub fn propose<I>(replicas: &Replicas, items: I) -> Self
    where
        I: IntoIterator<Item = Result<Command, E>>,
    {
        Self::propose_within(replicas, items, Duration::ZERO)
    }

    /// Like [`Self::propose`], but the commands wait up to `wait_max` for their shard's next entry.
    pub fn propose_within<I>(replicas: &Replicas, items: I, wait_max: Duration) -> Self
    where
        I: IntoIterator<Item = Result<Command, E>>,
    {
        Self::propose_to_shards(replicas, items, wait_max, None)
    }

    /// Like [`Self::propose`], but the commands for a shard that has stalled soon fail as unavailable.
    /// So they hold up no commands for other shards, neither here nor in the queues of the caller.
    pub fn propose_to_working_shards<I>(replicas: &Replicas, items: I) -> Self
    where
        I: IntoIterator<Item = Result<Command, E>>,
    {
        let watched_shards = Some(replicas.shard_table()).filter(|shards| shards.len() > 1);
        Self::propose_to_shards(replicas, items, Duration::ZERO, watched_shards)
    }

    fn propose_to_shards(
        replicas: &Replicas,
        items: impl IntoIterator<Item = Result<Command, E>>,
        wait_max: Duration,
        watched_shards: Option<ShardTable>,
    ) -> Self {
        let shards = replicas.shard_table();
        let count = u32::try_from(shards.len()).unwrap_or(0);
        let items = items.into_iter();
        let mut replies = Vec::with_capacity(items.size_hint().0);
        let mut by_group = BTreeMap::<GroupId, (&Arc<Group>, Vec<usize>, Vec<Command>)>::new();
        // Each shard's list gets room for 25 % more items than the average, so that few lists
        // reallocate.
        let capacity = items.size_hint().0 * 5 / 4 / shards.len().max(1) + 1;
        let mut admission = CommandAdmission::default();
        let memory = replicas.memory_shares();
        for item in items {
            let position = replies.len();
            // For a valid item, this is a placeholder until its reply arrives.
            let error = item.as_ref().err().cloned();
            replies.push(Err(error.unwrap_or_else(|| ProposalFailure::UNAVAILABLE.into())));
            let Ok(command) = item else { continue };
            if count == 0 {
                continue;
            }
            let Some(user) = replicas.route_command(&command) else { continue };
            // During a split, two shards have one group, and their commands keep their order.
            let Some(Some(group)) = shards.get(shard_of(user, count) as usize) else { continue };
            if let Err(failure) = admission.check(group, &command, memory.levels(group.id())) {
                replies[position] = Err(failure.into());
                continue;
            }
            let (_, positions, commands) = by_group.entry(group.id()).or_insert_with(|| {
                (group, Vec::with_capacity(capacity), Vec::with_capacity(capacity))
            });
            positions.push(position);
            commands.push(command);
        }
        let mut batch = Self {
            replies,
            proposals: Vec::new(),
            watched_shards,
            refusal: None,
            started: wait_max.is_zero().then(Instant::now),
            activity: replicas.activity.clone(),
        };
        let mut refused = None::<Overloaded>;
        for (group, positions, commands) in by_group.into_values() {
            if batch.gives_up_on(group) || !has_served_format(replicas, group) {
                fail_items(&mut batch.replies, &positions, |_| ProposalFailure::UNAVAILABLE);
                continue;
            }
            let raised = raise_format_first(replicas, group);
            match raised.and_then(|()| group.propose_within(commands, wait_max)) {
                Ok(proposed) => {
                    let replies = MaybeDone::Future(proposed);
                    batch.proposals.push(ShardProposal {
                        group: group.clone(),
                        positions,
                        replies,
                    });
                }
                Err(overloaded) => {
                    fail_items(&mut batch.replies, &positions, |_| ProposalFailure::OVERLOADED);
                    let longest = refused.map_or(Duration::ZERO, |other| other.retry_after);
                    refused = Some(overloaded).filter(|o| o.retry_after >= longest).or(refused);
                }
            }
        }
        if batch.proposals.is_empty() && !admission.has_dropped_receipt {
            batch.refusal = admission.describe_shortage().or(refused.map(errors::overloaded));
        }
        batch
    }

    fn gives_up_on(&self, group: &Group) -> bool {
        self.watched_shards.as_ref().is_some_and(|shards| stalls_alone(group, shards))
    }

    /// Waits for the replies to all items.
    pub async fn replies(mut self) -> BatchReplies<E> {
        if self.watched_shards.is_some() {
            self.wait_for_working_shards().await;
        } else {
            self.wait_for_all_shards().await;
        }
        self.collect_replies()
    }

    async fn wait_for_all_shards(&mut self) {
        for proposal in &mut self.proposals {
            (&mut proposal.replies).await;
        }
    }

    /// Waits for the replies of all shards that have not stalled. It gives up only if two checks in a
    /// row find a stall, because after a pause of the disk some shards resume later than others.
    async fn wait_for_working_shards(&mut self) {
        let mut had_stalled = false;
        while timeout(STALL_CHECK_INTERVAL, self.wait_for_all_shards()).await.is_err() {
            // Takes the replies that have arrived behind the first shard without one.
            for proposal in &mut self.proposals {
                (&mut proposal.replies).now_or_never();
            }
            let has_stalled = self.proposals.iter().all(|proposal| {
                matches!(proposal.replies, MaybeDone::Done(_)) || self.gives_up_on(&proposal.group)
            });
            if had_stalled && has_stalled {
                return;
            }
            had_stalled = has_stalled;
        }
    }

    fn collect_replies(mut self) -> BatchReplies<E> {
        let proposed_count = self.proposals.len();
        let mut rejected_count = 0;
        for ShardProposal { positions, mut replies, .. } in self.proposals {
            let result = Pin::new(&mut replies).take_output();
            match result.unwrap_or(Err(ProposeError::OutcomeUnknown)) {
                Ok(replies) => {
                    for (position, reply) in positions.into_iter().zip(replies) {
                        if let Some(slot) = self.replies.get_mut(position) {
                            *slot = Ok(reply);
                        }
                    }
                }
                Err(error) => {
                    fail_items(&mut self.replies, &positions, |index| {
                        ProposalFailure::of_command(&error, index)
                    });
                    if matches!(error, ProposeError::NotLeader { .. } | ProposeError::Stopped) {
                        rejected_count += 1;
                        self.refusal.get_or_insert_with(|| errors::from_propose_error(&error));
                    }
                }
            }
        }
        if proposed_count > 0
            && let Some(started) = self.started
        {
            metrics::histogram!("switchboard_store_commit_seconds").record(started.elapsed());
        }
        self.activity.record(self.replies.iter().flatten(), self.started, Instant::now());
        // The call fails as a whole only if no proposal was accepted.
        let refusal = if rejected_count == proposed_count { self.refusal } else { None };
        BatchReplies { replies: self.replies, refusal }
    }
}

impl<E> BatchReplies<E> {
    /// Returns the replies for a unary call. If no command was accepted, the whole call fails, so
    /// that the client learns when to retry. A batch with only invalid items does not fail: a retry
    /// would not help.
    pub fn into_call_replies(self) -> Result<Vec<Result<Reply, E>>, Status> {
        self.refusal.map_or(Ok(self.replies), Err)
    }

    /// Returns the replies for a request on a stream, where items can fail but the request as a
    /// whole cannot.
    pub fn into_stream_replies(self) -> Vec<Result<Reply, E>> {
        self.replies
    }
}

fn fail_items<E: From<ProposalFailure>>(
    replies: &mut [Result<Reply, E>],
    positions: &[usize],
    failure: impl Fn(usize) -> ProposalFailure,
) {
    for (index, position) in positions.iter().enumerate() {
        if let Some(reply) = replies.get_mut(*position) {
            *reply = Err(failure(index).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::{
        DeviceId, MessageKind,
        internal::{AccessPolicy, EnqueueForDevices, EnqueueFromUser},
    };

    use super::*;

    /// The same message in each command that can carry one.
    fn commands_with_message(to_user: &'static str) -> [Command; 3] {
        let enqueue = Enqueue {
            to_user: to_user.into(),
            to_device: 1,
            message_id: [0; 16],
            from: DeviceId::new("alice", 1),
            ttl_ms: 0,
            kind: MessageKind::Content,
            body: Bytes::new(),
        };
        let from_user = EnqueueFromUser::new(AccessPolicy::Everybody, None, enqueue.clone());
        let for_devices = EnqueueForDevices { device_list_version: 1, enqueue: enqueue.clone() };
        [
            Command::Enqueue(enqueue),
            Command::EnqueueFromUser(from_user),
            Command::EnqueueForDevices(for_devices),
        ]
    }

    #[test]
    fn only_a_receipt_that_holds_up_the_drain_gets_a_final_refusal_for_memory() {
        let [Command::Enqueue(message), content, _] = commands_with_message("bob") else {
            panic!()
        };
        let delivered = Enqueue { kind: MessageKind::Receipt, ..message };
        let read = Command::Enqueue(Enqueue { to_device: 0, ..delivered.clone() });
        let receipt = Command::Enqueue(delivered);
        let mut admission = CommandAdmission::default();
        let mut admit =
            |command, shortage| admission.admit(command, shortage).map_err(ItemStatus::from);
        assert_eq!(admit(&content, Some(Shortage::Memory)), Err(ItemStatus::Overloaded));
        assert_eq!(admit(&receipt, None), Ok(()));
        assert_eq!(admit(&read, Some(Shortage::Memory)), Err(ItemStatus::Overloaded));
        assert_eq!(admit(&receipt, Some(Shortage::Memory)), Err(ItemStatus::MailboxFull));
        assert!(admission.has_dropped_receipt);
    }

    #[test]
    fn no_message_overtakes_one_that_had_no_room() {
        for refused in commands_with_message("bob") {
            let mut admission = CommandAdmission::default();
            assert!(admission.admit(&refused, Some(Shortage::Disk)).is_err());
            for later in commands_with_message("bob") {
                assert!(admission.admit(&later, None).is_err(), "{later:?} after {refused:?}");
            }
            for other in commands_with_message("carol") {
                assert!(admission.admit(&other, None).is_ok());
            }
        }
    }
}
