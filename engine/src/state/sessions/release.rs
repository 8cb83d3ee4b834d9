//! Applies `Release`, which ends a session, and `Unregister`, which removes a device.

use crate::{
    command::{Release, Unregister},
    reply::{CommandStatus, ReleaseReply, UnregisterReply},
    state::{ReplicatedState, apply::ApplyContext},
};

impl ReplicatedState {
    pub(in crate::state) fn release(
        &self,
        context: &ApplyContext,
        command: &Release,
    ) -> ReleaseReply {
        let name = &command.device.user;
        let number = command.device.device;
        self.users.write(name, |user| {
            let is_addressed = |epoch| command.epoch == 0 || command.epoch == epoch;
            let ended = user
                .device_mut(number)
                .filter(|device| device.session.is_some_and(|s| is_addressed(s.epoch)))
                .and_then(|device| device.end_session(context.now_ms));
            let session = ended.map(|ended| ended.to_session(name, number));
            let is_fenced = session.is_none() && command.epoch != 0;
            ReleaseReply {
                status: if is_fenced { CommandStatus::Fenced } else { CommandStatus::Ok },
                session,
            }
        })
    }

    pub(in crate::state) fn unregister(&self, command: &Unregister) -> UnregisterReply {
        let name = &command.device.user;
        let number = command.device.device;
        self.users.write(name, |user| {
            let removed = user.remove(number);
            let session = removed.as_ref().and_then(|device| device.session);
            UnregisterReply {
                status: CommandStatus::Ok,
                session: session.map(|session| session.to_session(name, number)),
                messages: removed.map_or(0, |device| device.mailbox.usage().messages),
            }
        })
    }
}
