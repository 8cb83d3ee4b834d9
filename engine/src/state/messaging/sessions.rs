//! Session commands and look-ups: which device is connected to which gateway.
//!
//! | command | effect |
//! |---|---|
//! | `Claim` | starts a session; the newest claim wins |
//! | `ClaimShared` | starts a session beside the others, as a new tab |
//! | `ResumeTab` | starts a session for an earlier tab |
//! | `Release` | ends a session |
//! | `Unregister` | removes a device |
//! | `ForgetPushToken` | removes a push token that no longer wakes its device |
//! | `Sweep` | removes the sessions of ended gateway incarnations |
//!
//! Look-ups hide the sessions of an ended incarnation even before a sweep. A sweep frees their
//! memory, some buckets at a time, so that no entry takes long to apply.

mod locate;

use parking_lot::RwLock;

use super::{
    device_rules::{DeviceRemovals, find_tab_to_replace, has_used_device},
    primary_logins::PrimaryLogins,
    tabs,
    user_map::{DeviceView, DeviceWriter, UserMap, UserView, UserWriter},
    users::SessionRecord,
};
use crate::{
    command::{
        Claim, ClaimReply, CommandStatus, DeviceId, ForgetPushToken, PRIMARY_DEVICE, Release,
        ReleaseReply, Session, Sweep, SweepReply, TabRefusal, Unregister, UnregisterReply,
    },
    format::{FORMAT_UNUSED_PRIMARY, replayed::FORMAT_LISTED_DEVICES},
    limits::{SWEEP_SESSIONS_MAX, USER_BUCKETS},
    state::ApplyContext,
};

pub use locate::{CompactUserPresence, UserPresence};

/// The part of a shard's state that session commands and look-ups use.
pub(crate) struct ShardSessions<'a> {
    pub(in crate::state) users: &'a UserMap,
    pub(in crate::state) primary_logins: &'a RwLock<PrimaryLogins>,
}

impl ShardSessions<'_> {
    pub(in crate::state) fn claim(&self, context: &ApplyContext, command: &Claim) -> ClaimReply {
        self.users.write_hashed(&command.device.user, context.hashes.user, |user| {
            let is_first_device = self.is_first_device(user.view(), context, &command.device);
            let reply = claim_device(user, context, command);
            if is_first_device && reply.status == CommandStatus::Ok {
                user.mark_primary_as_unused();
            }
            reply
        })
    }

    /// True if a claim of `device` marks the primary device as unused.
    #[inline]
    fn is_first_device(
        &self,
        user: UserView<'_>,
        context: &ApplyContext,
        device: &DeviceId,
    ) -> bool {
        device.device != PRIMARY_DEVICE
            && context.has_format(FORMAT_UNUSED_PRIMARY)
            && !has_used_device(user, context.now_ms)
            && !self.primary_logins.read().contains(&device.user, context.now_ms)
    }

    /// Remembers the login, if `device` has a session of the primary device or of a tab. A revoked session
    /// does not count, because its user may have been erased. A device with keys stays stored anyway.
    #[inline]
    fn remember_primary_login(&self, context: &ApplyContext, name: &[u8], device: DeviceView<'_>) {
        if device.login_number() == PRIMARY_DEVICE
            && device.is_connected()
            && !device.is_revoked()
            && !device.has_keys()
            && context.has_format(FORMAT_UNUSED_PRIMARY)
        {
            self.primary_logins.write().remember(name, context.now_ms);
        }
    }

    /// Call it before a revocation, after which the sessions of the user no longer count.
    pub(super) fn remember_primary_login_of(&self, context: &ApplyContext, name: &[u8]) {
        self.users.read(name, |user| {
            for device in user.devices() {
                self.remember_primary_login(context, name, device);
            }
        });
    }

    /// The device of `command` has the number of the new tab.
    #[inline(never)]
    pub(in crate::state) fn claim_tab(
        &self,
        context: &ApplyContext,
        command: &Claim,
    ) -> Result<ClaimReply, TabRefusal> {
        let number = command.device.device;
        self.users.write_hashed(&command.device.user, context.hashes.user, |user| {
            tabs::remove_expired_tabs(user, context.now_ms);
            tabs::check_new_tab(user.view(), number)?;
            let mut replaced = None;
            if user.view().device_count() >= usize::from(context.rules.devices_max) {
                let tab = tabs::find_dispensable_tab(user.view());
                let tab_number = tab.ok_or(TabRefusal::TooManyDevices)?.number();
                replaced = replace_tab(user, command, tab_number);
            }
            tabs::add_tab(user, context, number);
            // A tab can also be removed without the end of its session.
            if context.has_format(FORMAT_UNUSED_PRIMARY) {
                self.primary_logins.write().remember(&command.device.user, context.now_ms);
            }
            Ok(ClaimReply { replaced, ..begin_tab_session(user, context, command) })
        })
    }

    #[inline(never)]
    pub(in crate::state) fn resume_tab(
        &self,
        context: &ApplyContext,
        command: &Claim,
    ) -> Result<ClaimReply, TabRefusal> {
        self.users.write_hashed(&command.device.user, context.hashes.user, |user| {
            let tab = user.view().device(command.device.device);
            if !tab.is_some_and(|tab| tabs::is_resumable(tab, context)) {
                return Err(TabRefusal::NotResumable);
            }
            Ok(begin_tab_session(user, context, command))
        })
    }

    pub(crate) fn has_used_device(&self, name: &[u8], now_ms: u64) -> bool {
        self.users.read(name, |user| has_used_device(user, now_ms))
    }

    /// The tabs of a restored shard may have missed the messages that came after its backup.
    pub(in crate::state) fn forbid_resuming_any_tab(&self) {
        for bucket in 0..USER_BUCKETS {
            self.users.write_bucket(bucket, tabs::has_tabs, |_, user| {
                tabs::for_each_tab(user, tabs::forbid_resuming);
            });
        }
    }

    pub(in crate::state) fn forget_push_token(&self, command: &ForgetPushToken) -> CommandStatus {
        self.users.write(&command.device.user, |user| match user.device(command.device.device) {
            Some(mut device) if device.view().push_token() == Some(&command.push_token) => {
                device.set_push_token(None);
                CommandStatus::Ok
            }
            _ => CommandStatus::Fenced,
        })
    }

    pub(in crate::state) fn release(
        &self,
        context: &ApplyContext,
        command: &Release,
    ) -> ReleaseReply {
        let name = &command.device.user;
        let number = command.device.device;
        self.users.write_hashed(name, context.hashes.user, |user| {
            let mut session = None;
            if let Some(mut device) = user.device(number)
                && let Some(current) = device.view().session()
                && (command.epoch == 0 || command.epoch == current.epoch)
            {
                self.remember_primary_login(context, name, device.view());
                end_session(&mut device, context);
                session = Some(current.to_session(name, number));
            }
            let is_fenced = session.is_none() && command.epoch != 0;
            ReleaseReply {
                status: if is_fenced { CommandStatus::Fenced } else { CommandStatus::Ok },
                session,
            }
        })
    }

    #[inline(never)]
    pub(in crate::state) fn unregister(
        &self,
        context: &ApplyContext,
        command: &Unregister,
    ) -> UnregisterReply {
        let name = &command.device.user;
        let number = command.device.device;
        self.users.write(name, |user| {
            let session = user.view().device(number).and_then(DeviceView::session);
            let messages = user.view().mailbox(number).usage().messages;
            user.remove_device(number);
            if number == PRIMARY_DEVICE {
                self.primary_logins.write().forget(name);
                tabs::for_each_tab(user, |tab| tabs::remove_tab(tab, context, name));
            }
            UnregisterReply {
                status: CommandStatus::Ok,
                session: session.map(|session| session.to_session(name, number)),
                messages,
            }
        })
    }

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
        let has_ended = |device: DeviceView<'_>| {
            device.session().is_some_and(|session| {
                session.gateway_id == command.gateway_id
                    && session.incarnation <= command.up_to_incarnation
            })
        };
        let is_affected = |user: UserView<'_>| user.devices().any(has_ended);
        let mut sessions = 0;
        self.users.write_bucket(bucket, is_affected, |name, user| {
            user.for_each_device(|device| {
                if has_ended(device.view()) {
                    self.remember_primary_login(context, name, device.view());
                    end_session(device, context);
                    sessions += 1;
                }
            });
        });
        sessions
    }
}

#[inline]
fn claim_device(user: &mut UserWriter<'_>, context: &ApplyContext, command: &Claim) -> ClaimReply {
    let number = command.device.device;
    // A user with tabs has no keys, and so no unlinked devices.
    if let Some(tab) = find_tab_to_replace(user.view(), number, &context.rules) {
        let tab_number = tab.number();
        let replaced = replace_tab(user, command, tab_number);
        let reply = begin_session(user, context, command, &DeviceRemovals::default());
        return ClaimReply { replaced, ..reply };
    }
    let mut removals = DeviceRemovals::of_unlinked(user.view(), number, context.unix_ms);
    let reply = match removals.admit(user.view(), number, context.unix_ms, &context.rules) {
        Some(evicted_device) => {
            ClaimReply { evicted_device, ..begin_session(user, context, command, &removals) }
        }
        None => ClaimReply::refused(CommandStatus::Invalid),
    };
    for removed in &removals.numbers {
        user.remove_device(*removed);
    }
    reply
}

/// Removes a tab that is in the way of a claim, and returns its session.
fn replace_tab(user: &mut UserWriter<'_>, command: &Claim, tab_number: u16) -> Option<Session> {
    let session = user.view().device(tab_number).and_then(DeviceView::session);
    user.remove_device(tab_number);
    session.map(|session| session.to_session(&command.device.user, tab_number))
}

fn begin_tab_session(
    user: &mut UserWriter<'_>,
    context: &ApplyContext,
    command: &Claim,
) -> ClaimReply {
    if !command.push_token.is_empty() {
        user.device_or_insert(PRIMARY_DEVICE).set_push_token(Some(&command.push_token));
    }
    let mut tab = user.device_or_insert(command.device.device);
    context.drop_expired(&mut tab);
    set_session(&mut tab, context, command)
}

fn begin_session(
    user: &mut UserWriter<'_>,
    context: &ApplyContext,
    command: &Claim,
    removals: &DeviceRemovals,
) -> ClaimReply {
    let number = command.device.device;
    if number == PRIMARY_DEVICE {
        user.mark_primary_as_used();
    }
    if context.has_format(FORMAT_LISTED_DEVICES) && user.view().device(number).is_none() {
        let waiting = removals.messages_for_new_device(user.view());
        user.device_or_insert(number).change_mailbox(|mailbox| mailbox.replace(waiting));
    }
    let mut device = user.device_or_insert(number);
    context.drop_expired(&mut device);
    if !command.push_token.is_empty() {
        device.set_push_token(Some(&command.push_token));
    }
    set_session(&mut device, context, command)
}

#[inline]
fn set_session(
    device: &mut DeviceWriter<'_, '_>,
    context: &ApplyContext,
    command: &Claim,
) -> ClaimReply {
    let number = command.device.device;
    let session = SessionRecord {
        gateway_id: command.gateway_id,
        incarnation: command.incarnation,
        connection_id: command.connection_id,
        epoch: context.position.get(),
        connected_at_ms: context.unix_ms,
    };
    let replaced = device.view().session().map(|old| old.to_session(&command.device.user, number));
    device.set_online(&session, context.unix_ms);
    device.set_erased(false);
    let mailbox = device.view().mailbox();
    ClaimReply {
        status: CommandStatus::Ok,
        epoch: session.epoch,
        connected_at_ms: session.connected_at_ms,
        replaced,
        tail: mailbox.tail(),
        backlog: mailbox.usage().messages,
        evicted_device: 0,
    }
}

/// The device must have a session.
fn end_session(device: &mut DeviceWriter<'_, '_>, context: &ApplyContext) {
    if device.view().is_tab() {
        return tabs::end_tab_session(device, context);
    }
    device.set_offline(context.unix_ms);
    // Without its messages, an erased device is removed. It may have got new ones.
    if device.view().is_erased() {
        device.clear_mailbox();
    }
}
