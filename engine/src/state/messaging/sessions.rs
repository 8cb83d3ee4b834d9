//! Session commands and look-ups: which device is connected to which gateway.
//!
//! | command | effect |
//! |---|---|
//! | `Claim` | starts a session; the newest claim wins |
//! | `Release` | ends a session |
//! | `Unregister` | removes a device |
//! | `ForgetPushToken` | removes a push token that no longer wakes its device |
//! | `Sweep` | removes the sessions of ended gateway incarnations |
//!
//! Look-ups hide the sessions of an ended incarnation even before a sweep. A sweep frees their
//! memory, some buckets at a time, so that no entry takes long to apply.

mod inspect;
mod locate;
mod revoke;

use super::users::{SessionRecord, UserRecord};
use crate::{
    FORMAT_LISTED_DEVICES,
    command::{Claim, ForgetPushToken, Release, Rules, Sweep, Unregister},
    limits::{SWEEP_SESSIONS_MAX, USER_BUCKETS},
    reply::{ClaimReply, CommandStatus, ReleaseReply, SweepReply, UnregisterReply},
    state::{ApplyContext, ReplicatedState},
};

pub use locate::{CompactUserPresence, UserPresence};
pub use revoke::RevokedSessions;

impl ReplicatedState {
    pub(in crate::state) fn claim(&self, context: &ApplyContext, command: &Claim) -> ClaimReply {
        let name = &command.device.user;
        let number = command.device.device;
        self.users.write(name, |user| {
            user.forget_unlinked_devices(number, context.unix_ms);
            let evicted_device = match admit_device(user, number, context.unix_ms, &context.rules) {
                Ok(evicted) => evicted,
                Err(status) => return ClaimReply::refused(status),
            };
            if context.has_format(FORMAT_LISTED_DEVICES) && user.device(number).is_none() {
                let waiting = user.messages_for_first_device();
                user.device_or_insert(number).mailbox = waiting;
            }
            let device = user.device_or_insert(number);
            context.drop_expired(device);
            let session = SessionRecord {
                gateway_id: command.gateway_id,
                incarnation: command.incarnation,
                connection_id: command.connection_id,
                epoch: context.position.get(),
                connected_at_ms: context.unix_ms,
            };
            let replaced = device.session.replace(session).map(|old| old.to_session(name, number));
            device.last_seen_ms = context.unix_ms;
            device.is_erased = false;
            if !command.push_token.is_empty() {
                device.push_token = Some(command.push_token.as_ref().into());
            }
            ClaimReply {
                status: CommandStatus::Ok,
                epoch: session.epoch,
                connected_at_ms: session.connected_at_ms,
                replaced,
                tail: device.mailbox.tail(),
                backlog: device.mailbox.usage().messages,
                evicted_device,
            }
        })
    }

    pub(in crate::state) fn forget_push_token(&self, command: &ForgetPushToken) -> CommandStatus {
        self.users.write(&command.device.user, |user| {
            let device = user.device_mut(command.device.device);
            let is_forgotten = device.is_some_and(|device| {
                device.push_token.take_if(|token| **token == command.push_token[..]).is_some()
            });
            if is_forgotten { CommandStatus::Ok } else { CommandStatus::Fenced }
        })
    }
}

/// Checks that the user may have this device. At the device limit, a new device evicts one that was
/// never linked, or else the one that has been idle for the longest time. Returns the number of the
/// evicted device, or 0.
fn admit_device(
    user: &mut UserRecord,
    number: u16,
    now_ms: u64,
    rules: &Rules,
) -> Result<u16, CommandStatus> {
    if user.has_device(number) || user.device_count() < usize::from(rules.devices_max) {
        return Ok(0);
    }
    let longest_idle = || user.longest_idle_device(now_ms.checked_sub(rules.device_idle_ms)?);
    let evicted = user.oldest_unlinked_device().or_else(longest_idle);
    let evicted = evicted.ok_or(CommandStatus::Invalid)?;
    user.remove(evicted);
    Ok(evicted)
}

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
                .and_then(|device| device.end_session(context.unix_ms));
            let session = ended.map(|ended| ended.to_session(name, number));
            let is_fenced = session.is_none() && command.epoch != 0;
            ReleaseReply {
                status: if is_fenced { CommandStatus::Fenced } else { CommandStatus::Ok },
                session,
            }
        })
    }

    #[inline(never)]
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

impl ReplicatedState {
    #[inline(never)]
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
                    device.end_session(context.unix_ms);
                    sessions += 1;
                }
            }
        });
        sessions
    }
}
