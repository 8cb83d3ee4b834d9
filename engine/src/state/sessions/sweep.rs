//! `Sweep`: removes the sessions of ended gateway incarnations.
//!
//! Look-ups already hide these sessions. A sweep frees their memory, some buckets at a time, so
//! that no entry takes long to apply.

use crate::{
    command::Sweep,
    limits::{SWEEP_SESSIONS_MAX, USER_BUCKETS},
    reply::{CommandStatus, SweepReply},
    state::{
        ReplicatedState,
        apply::ApplyContext,
        users::{SessionRecord, UserRecord},
    },
};

impl ReplicatedState {
    pub(in crate::state) fn sweep(&self, context: &ApplyContext, command: &Sweep) -> SweepReply {
        let sessions_max = command.sessions_max.clamp(1, SWEEP_SESSIONS_MAX);
        let first = usize::try_from(command.cursor).unwrap_or(usize::MAX);
        let mut sessions = 0_u32;
        for bucket in first..USER_BUCKETS {
            sessions = sessions.saturating_add(self.sweep_bucket(bucket, context, command));
            let next = bucket + 1;
            if sessions >= sessions_max && next < USER_BUCKETS {
                let next_cursor = u32::try_from(next).ok();
                return SweepReply { status: CommandStatus::Ok, sessions, next_cursor };
            }
        }
        SweepReply { status: CommandStatus::Ok, sessions, next_cursor: None }
    }

    /// Sweeps one bucket, and returns the number of sessions removed.
    fn sweep_bucket(&self, bucket: usize, context: &ApplyContext, command: &Sweep) -> u32 {
        let has_ended = |session: &SessionRecord| {
            session.gateway_id == command.gateway_id
                && session.incarnation <= command.up_to_incarnation
        };
        let is_affected = |user: &UserRecord| {
            user.devices().iter().any(|device| device.session.as_ref().is_some_and(has_ended))
        };
        let mut sessions = 0;
        self.users.write_bucket(bucket, is_affected, |_, user| {
            for device in user.devices_mut() {
                if device.session.as_ref().is_some_and(has_ended) {
                    device.end_session(context.now_ms);
                    sessions += 1;
                }
            }
        });
        sessions
    }
}
