//! The reply to a command that was refused.

use super::Command;
use crate::reply::{
    AckReply, ClaimReply, CommandStatus, EnqueueReply, EraseReply, KeyClaimReply, PurgeReply,
    RegisterReply, ReleaseReply, Reply, RevokeReply, SweepReply, UnregisterReply,
};

impl Command {
    /// Builds the reply that refuses this command. Only its `status` is set.
    pub(crate) fn build_refusal(&self, status: CommandStatus) -> Reply {
        match self {
            Self::Claim(_) | Self::ClaimWithToken(_) => Reply::Claimed(ClaimReply::refused(status)),
            Self::Release(_) => Reply::Released(ReleaseReply { status, session: None }),
            Self::Unregister(_) => {
                Reply::Unregistered(UnregisterReply { status, session: None, messages: 0 })
            }
            Self::Revoke(_) => Reply::Revoked(RevokeReply::refused(status)),
            Self::Erase(_) => Reply::Erased(EraseReply::refused(status)),
            Self::Sweep(_) => Reply::Swept(SweepReply { status, sessions: 0, next_cursor: None }),
            Self::ClaimKey(_) => Reply::KeyClaimed(KeyClaimReply { status, key: None }),
            Self::Enqueue(_) | Self::EnqueueForDevices(_) | Self::EnqueueFromUser(_) => {
                Reply::Enqueued(EnqueueReply::refused(status))
            }
            Self::Ack(_) => Reply::Acked(AckReply::refused(status)),
            Self::Purge(_) => Reply::Purged(PurgeReply { status, messages: 0, bytes: 0 }),
            Self::RegisterGateway(_) => {
                Reply::Registered(RegisterReply { status, gateway_id: 0, incarnation: 0 })
            }
            Self::EndIncarnation(_) => Reply::Ended(status),
            Self::Init(_)
            | Self::SetRules(_)
            | Self::ForgetPushToken(_)
            | Self::PublishKeys(_)
            | Self::SetDeviceList(_)
            | Self::SetListedDevices(_)
            | Self::Access(..)
            | Self::Tick
            | Self::InitCluster(_)
            | Self::SetNode(_)
            | Self::RaiseFormat(_)
            | Self::SetNodeState(_)
            | Self::SetPlacement(_)
            | Self::BeginMoves(_)
            | Self::NoteMove(_)
            | Self::EndMove(_)
            | Self::ReadmitNode(_)
            | Self::AddApiKey(_)
            | Self::RemoveApiKey(_) => Reply::Done(status),
        }
    }
}
