//! Applies the commands of the meta group.

use super::MetaState;
use crate::{
    FORMAT_HASH_TAGS,
    command::{Command, RaiseFormat},
    reply::{CommandStatus, Reply},
    state::ApplyContext,
};

impl MetaState {
    /// Applies a command that changes only this state. The caller handles `Tick`, `CorrectDate` and
    /// `InitCluster`, which concern the header of the group.
    pub(in crate::state) fn apply(&mut self, context: &ApplyContext, command: &Command) -> Reply {
        let position = context.position.get();
        let now_ms = context.unix_ms;
        match command {
            command if self.cluster.is_none() => command.build_refusal(CommandStatus::Unavailable),
            Command::SetNode(c) => Reply::Done(self.set_node(c)),
            Command::RegisterGateway(c) => {
                Reply::Registered(self.register_gateway(c, position, now_ms))
            }
            Command::RaiseFormat(c) => Reply::Done(self.raise_format(c)),
            Command::EndIncarnation(c) => Reply::Ended(self.end_incarnation(c)),
            Command::SetNodeState(c) => Reply::Done(self.set_node_state(c)),
            Command::SetPlacement(c) => Reply::Done(self.set_placement(c)),
            Command::BeginMoves(c) => Reply::Done(self.begin_moves(c, position, now_ms)),
            Command::NoteMove(c) => Reply::Done(self.placement.note_move(c, now_ms)),
            Command::ReadmitNode(c) => Reply::Done(self.readmit_node(c, position, now_ms)),
            Command::AddApiKey(c) => Reply::Done(self.add_api_key(c, now_ms)),
            Command::RemoveApiKey(c) => Reply::Done(self.remove_api_key(c.id)),
            Command::EndMove(c) => Reply::Done(self.placement.end_move(c.shard, c.id, c.end)),
            Command::Split(c) => Reply::Done(self.apply_split(*c)),
            Command::Cell(c) => Reply::Done(self.apply_cell(c)),
            Command::SetIntent(c) => Reply::Done(self.set_intent(c)),
            Command::Tick
            | Command::CorrectDate(_)
            | Command::InitCluster(_)
            | Command::Init(_)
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
