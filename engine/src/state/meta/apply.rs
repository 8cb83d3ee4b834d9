//! Applies the commands of the meta group.

use std::sync::Arc;

use super::{ClusterInfo, MetaState};
use crate::{
    FORMAT_HASH_TAGS,
    command::{Command, InitCluster, RaiseFormat},
    limits::{GENERATION_MAX, SHARDS_MAX},
    reply::{CommandStatus, Reply},
    state::{ApplyContext, ReplicatedState},
};

impl ReplicatedState {
    #[inline(never)]
    pub(in crate::state) fn apply_meta(&self, context: &ApplyContext, command: &Command) -> Reply {
        let mut meta = self.meta.write();
        let mut next = Arc::unwrap_or_clone(Arc::clone(&meta));
        let reply = self.change_meta(&mut next, context, command);
        if next != **meta {
            next.version = context.position.get();
            if next.placement.invalidates_plans_for(&meta.placement) {
                next.placement.version = next.version;
            }
            *meta = Arc::new(next);
        }
        reply
    }

    fn change_meta(
        &self,
        meta: &mut MetaState,
        context: &ApplyContext,
        command: &Command,
    ) -> Reply {
        let position = context.position.get();
        let now_ms = context.unix_ms;
        match command {
            Command::Tick => Reply::Done(CommandStatus::Ok),
            Command::CorrectDate(c) => Reply::Done(self.correct_date(context.now_ms, *c)),
            Command::InitCluster(c) => Reply::Done(self.init_cluster(meta, c)),
            command if meta.cluster.is_none() => command.build_refusal(CommandStatus::Unavailable),
            Command::SetNode(c) => Reply::Done(meta.set_node(c)),
            Command::RegisterGateway(c) => {
                Reply::Registered(meta.register_gateway(c, position, now_ms))
            }
            Command::RaiseFormat(c) => Reply::Done(meta.raise_format(c)),
            Command::EndIncarnation(c) => Reply::Ended(meta.end_incarnation(c)),
            Command::SetNodeState(c) => Reply::Done(meta.set_node_state(c)),
            Command::SetPlacement(c) => Reply::Done(meta.set_placement(c)),
            Command::BeginMoves(c) => Reply::Done(meta.begin_moves(c, position, now_ms)),
            Command::NoteMove(c) => Reply::Done(meta.placement.note_move(c, now_ms)),
            Command::ReadmitNode(c) => Reply::Done(meta.readmit_node(c, position, now_ms)),
            Command::AddApiKey(c) => Reply::Done(meta.add_api_key(c, now_ms)),
            Command::RemoveApiKey(c) => Reply::Done(meta.remove_api_key(c.id)),
            Command::EndMove(c) => Reply::Done(meta.placement.end_move(c.shard, c.id, c.end)),
            Command::Split(c) => Reply::Done(meta.apply_split(*c)),
            Command::Cell(c) => Reply::Done(meta.apply_cell(c)),
            Command::SetIntent(c) => Reply::Done(meta.set_intent(c)),
            Command::Init(_)
            | Command::HandOver(_)
            | Command::SetRules(_)
            | Command::Sweep(_)
            | Command::Claim(_)
            | Command::ClaimWithToken(_)
            | Command::Release(_)
            | Command::Unregister(_)
            | Command::ForgetPushToken(_)
            | Command::Revoke(_)
            | Command::Erase(_)
            | Command::PublishKeys(_)
            | Command::ClaimKey(_)
            | Command::SetDeviceList(_)
            | Command::SetListedDevices(_)
            | Command::Enqueue(_)
            | Command::EnqueueForDevices(_)
            | Command::EnqueueFromUser(_)
            | Command::Access(..)
            | Command::Ack(_)
            | Command::Purge(_)
            | Command::UseHashTags
            | Command::RequireFormat(_)
            | Command::StepEffects(_)
            | Command::WriteValue(_)
            | Command::WriteBatch(_) => command.build_refusal(CommandStatus::Invalid),
        }
    }

    fn init_cluster(&self, meta: &mut MetaState, command: &InitCluster) -> CommandStatus {
        let InitCluster { cluster_id, shards, generation } = *command;
        if !shards.is_power_of_two() || shards > SHARDS_MAX || generation > GENERATION_MAX {
            return CommandStatus::Invalid;
        }
        meta.cluster.get_or_insert(ClusterInfo { cluster_id, shards });
        let mut header = self.header.write();
        if !header.is_initialized || generation > header.generation {
            header.is_initialized = true;
            header.generation = generation;
        }
        CommandStatus::Ok
    }
}

impl MetaState {
    /// Raises the cluster's format. Does not check that this build supports the new format, because
    /// `apply` must behave identically on every build. A node that cannot read the new format stops
    /// itself.
    fn raise_format(&mut self, command: &RaiseFormat) -> CommandStatus {
        if command.to < self.format {
            return CommandStatus::Invalid;
        }
        if command.to >= FORMAT_HASH_TAGS {
            self.use_hash_tags();
        }
        self.format = command.to;
        CommandStatus::Ok
    }
}
